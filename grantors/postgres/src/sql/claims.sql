-- Job queues: the functions that claim items, and renew and end claims. Times are in microseconds.
--
-- Each step first locks its rows with SKIP LOCKED and then changes them all by `ctid` in one statement. So it never waits
-- for a user's transaction. `planner.rs` explains why its plans need no statistics.

-- Returns whether new sessions of this role are read-only. The queue's own session may predate that.
CREATE OR REPLACE FUNCTION {schema}.is_read_only() RETURNS boolean LANGUAGE plpgsql STABLE AS $leasehold$
DECLARE
    configured boolean := (
        SELECT split_part(c.entry, '=', 2) FROM pg_db_role_setting s, unnest(s.setconfig) AS c (entry)
            WHERE split_part(c.entry, '=', 1) = 'default_transaction_read_only'
                AND s.setdatabase IN (0, (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()))
                AND s.setrole IN (0, (SELECT r.oid FROM pg_roles r WHERE r.rolname = session_user))
            ORDER BY s.setrole DESC, s.setdatabase DESC LIMIT 1
    );
BEGIN
    IF configured THEN
        -- The options of a connection override it.
        RETURN (SELECT s.source <> 'client' FROM pg_settings s WHERE s.name = 'default_transaction_read_only');
    END IF;
    RETURN current_setting('default_transaction_read_only')::boolean;
END
$leasehold$;

-- Takes back the attempt of a claim that has lapsed only because its client could not reach the database.
CREATE OR REPLACE FUNCTION {schema}.refund(id uuid) RETURNS void LANGUAGE plpgsql AS $leasehold$
DECLARE
    lapsed {schema}.lapsed_claim;
BEGIN
    UPDATE {schema}.item i SET claim = NULL, attempts = i.attempts - 1 WHERE i.ctid = (
        SELECT o.ctid FROM {schema}.item o WHERE o.claim = id AND o.due <= clock_timestamp() FOR UPDATE SKIP LOCKED);
    -- Another client may have reconnected first, and claimed or buried the item.
    DELETE FROM {schema}.lapsed_claim l WHERE l.claim = id RETURNING l.* INTO lapsed;
    IF FOUND THEN
        UPDATE {schema}.item i SET attempts = i.attempts - 1, due = CASE i.due WHEN 'infinity' THEN now() ELSE i.due END
            WHERE i.ctid = (
                SELECT o.ctid FROM {schema}.item o
                    WHERE o.key = ANY (ARRAY[lapsed.key]) AND o.space = lapsed.space AND o.attempts >= lapsed.attempts
                        AND (o.due < 'infinity' OR o.token = lapsed.token) AND (o.claim IS NULL OR o.due <= clock_timestamp())
                    ORDER BY o.key FOR NO KEY UPDATE SKIP LOCKED);
        IF NOT FOUND THEN
            -- The row of a claimed item belongs to its worker.
            INSERT INTO {schema}.pending_refund (space, token, claim, key)
                SELECT o.space, o.token, id, o.key FROM {schema}.item o
                    WHERE o.key = ANY (ARRAY[lapsed.key]) AND o.space = lapsed.space AND o.attempts >= lapsed.attempts
                        AND o.claim IS NOT NULL ORDER BY o.key
                ON CONFLICT (space, token, claim) DO NOTHING;
        END IF;
    END IF;
END
$leasehold$;

-- Turns an end of `update_claims` that depends on its item into a plain one. The caller has locked the item at `place`.
-- `answer` is for the client, unless it is NULL.
CREATE OR REPLACE FUNCTION {schema}.resolve_end(
    place tid, old_place_us bigint, bound_us bigint, INOUT kind text, INOUT time_us bigint, OUT answer text
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    at timestamptz := clock_timestamp();
    job record;
    first_failure timestamptz;
BEGIN
    SELECT i.space, i.key, i.max_attempts = 20 AS has_default_limit,
            CASE WHEN kind = 'defer' THEN hashtextextended(i.item, 0) END AS hash
        INTO job FROM {schema}.item i WHERE i.ctid = place;
    IF kind IN ('retry', 'lose') THEN
        IF job.has_default_limit THEN
            kind := 'repeat';
            time_us := bound_us;
            answer := 'repeated';
        END IF;
        RETURN;
    ELSIF kind = 'postpone' AND NOT job.has_default_limit THEN
        kind := 'retry';
        RETURN;
    END IF;
    -- The item is deferred. If its last deferral has given it its old place, this one continues that history.
    time_us := time_us + (date_part('epoch', at) * 1000000)::bigint;
    INSERT INTO {schema}.deferral AS d (space, key, due, since, undecodable_since, undecodable_hash)
        VALUES (
            job.space, job.key, timestamptz 'epoch' + time_us * interval '1 microsecond',
            timestamptz 'epoch' + old_place_us * interval '1 microsecond', CASE WHEN kind = 'defer' THEN at END, job.hash)
        ON CONFLICT (space, key) DO UPDATE SET
            due = excluded.due,
            since = CASE WHEN d.due = excluded.since THEN d.since ELSE excluded.since END,
            undecodable_since = CASE WHEN d.due = excluded.since AND d.undecodable_hash = excluded.undecodable_hash
                THEN d.undecodable_since ELSE excluded.undecodable_since END,
            undecodable_hash = excluded.undecodable_hash
        RETURNING d.undecodable_since INTO first_failure;
    answer := CASE WHEN kind = 'postpone' THEN 'postponed' END;
    kind := CASE WHEN first_failure + bound_us * interval '1 microsecond' <= at THEN 'bury' ELSE 'restore' END;
END
$leasehold$;

-- Renews and ends claims.
--
--   kind     | the item                                                         | counts an attempt
--   renew    | stays claimed for `time`                                         |
--   finish   | is deleted                                                       |
--   repeat   | is ready after `time`, without attempts or an error              |
--   restore  | gets its old place back, which is `time` after 1970              | no
--   return   | is ready after `time`                                            | no
--   postpone | the same. If it has a limit of its own, this means `retry`       | no
--   defer    | the same, but is buried once it has been undecodable for `bound` | no
--   retry    | is ready after `time`, or buried if that was its last attempt    | yes
--   lose     | the same, but is not buried if it was part of a batch            | yes
--   bury     | is buried                                                        | yes
--   refund   | gets its attempt back if the claim has lapsed                    | no
--
-- While the database is read-only for its users, `retry` means `return`.
--
-- `times` has one `time` for each update. If any update needs more, an `old_place`, a `bound` and a `repeats` for each
-- follow, one kind after the other:
--
--   * `postpone` and `defer` need the `old_place`, by which the item keeps its age. `return` may have one;
--   * `retry` and `lose` with a `bound` give up the run of an item with the default limit. It repeats after that time;
--   * an end whose `repeats` is not NULL makes its item periodic, as `repeat` does. Its handler has asked for a repeat.
--
-- Returns only the exceptions, by their position: 'buried'; 'postponed' or 'repeated', if the item's limit allowed that;
-- 'over', if the claim had ended; 'busy', if its row is locked.
CREATE OR REPLACE FUNCTION {schema}.update_claims(ids uuid[], kinds text[], times bigint[], errors bytea[])
RETURNS TABLE (answer text, number int) LANGUAGE plpgsql AS $leasehold$
DECLARE
    places tid[];
    old_place bigint;
    bound bigint;
    repeats bigint[];
    resolved record;
BEGIN
    -- FOR UPDATE conflicts with the lock of `guard`, so what a worker writes under its claim is committed before the next
    -- claim. Renewals must not conflict with it.
    IF 'finish' = ALL (kinds) THEN
        -- The common case takes one index scan, as it needs no positions.
        places := ARRAY (
            SELECT i.ctid FROM {schema}.item i WHERE i.claim = ANY (ids) AND i.due > clock_timestamp()
                FOR UPDATE SKIP LOCKED);
        IF cardinality(places) = cardinality(ids) THEN
            DELETE FROM {schema}.item i WHERE i.ctid = ANY (places);
            RETURN;
        END IF;
    END IF;
    -- NULL where the row is gone, expired or locked.
    places := ARRAY (
        SELECT CASE m.kind
            WHEN 'refund' THEN NULL
            WHEN 'renew' THEN (
                SELECT i.ctid FROM {schema}.item i WHERE i.claim = m.id AND i.due > clock_timestamp()
                    FOR NO KEY UPDATE SKIP LOCKED)
            ELSE (
                SELECT i.ctid FROM {schema}.item i WHERE i.claim = m.id AND i.due > clock_timestamp()
                    FOR UPDATE SKIP LOCKED)
        END FROM unnest(ids, kinds) AS m (id, kind)
    );
    IF array_position(places, NULL) IS NOT NULL THEN
        RETURN QUERY
            SELECT coalesce(
                (SELECT 'busy' FROM {schema}.item i WHERE i.claim = m.id AND i.due > clock_timestamp()), 'over'
            ), m.n::int FROM unnest(ids, places, kinds) WITH ORDINALITY AS m (id, place, kind, n)
                WHERE m.place IS NULL AND m.kind <> 'refund';
        PERFORM {schema}.refund(m.id) FROM unnest(ids, kinds) AS m (id, kind) WHERE m.kind = 'refund';
    END IF;
    IF cardinality(times) > cardinality(ids) THEN
        FOR n IN 1 .. cardinality(ids) LOOP
            old_place := times[cardinality(ids) + n];
            bound := times[2 * cardinality(ids) + n];
            CONTINUE WHEN places[n] IS NULL OR coalesce(old_place, bound) IS NULL;
            resolved := {schema}.resolve_end(places[n], old_place, bound, kinds[n], times[n]);
            IF kinds[n] = 'defer' AND resolved.kind <> 'bury' THEN
                -- A worker that can decode the item must not see this as a failure.
                errors[n] := NULL;
            END IF;
            kinds[n] := resolved.kind;
            times[n] := resolved.time_us;
            IF resolved.answer IS NOT NULL THEN
                answer := resolved.answer;
                number := n;
                RETURN NEXT;
            END IF;
        END LOOP;
        repeats := times[3 * cardinality(ids) + 1:];
        times := times[:cardinality(ids)];
    END IF;
    IF 'retry' = ANY (kinds) THEN
        kinds := CASE WHEN {schema}.is_read_only() THEN array_replace(kinds, 'retry', 'return') ELSE kinds END;
    END IF;
    IF 'finish' = ANY (kinds) THEN
        DELETE FROM {schema}.item i WHERE i.ctid = ANY (ARRAY (
            SELECT m.place FROM unnest(places, kinds) AS m (place, kind) WHERE m.kind = 'finish'));
    END IF;
    IF 'finish' <> ANY (kinds) THEN
        RETURN QUERY WITH updated AS (
            UPDATE {schema}.item i SET
                claim = CASE WHEN m.kind = 'renew' THEN i.claim END,
                attempts = CASE WHEN m.kind = 'repeat' THEN 0 ELSE i.attempts - (m.kind IN ('restore', 'return'))::int END,
                holder = CASE
                    WHEN m.kind = 'repeat' THEN NULL
                    -- The run of a periodic item has ended, so a removal applies to it.
                    WHEN m.kind <> 'renew' AND (m.repeats IS NOT NULL OR {schema}.is_periodic(i.holder, i.token)) THEN NULL
                    ELSE i.holder
                END,
                last_error = coalesce({schema}.storable(m.error), CASE WHEN m.kind <> 'repeat' THEN i.last_error END),
                due = CASE
                    WHEN m.kind = 'renew' THEN greatest(i.due, clock_timestamp() + m.us * interval '1 microsecond')
                    WHEN m.kind = 'restore' THEN timestamptz 'epoch' + m.us * interval '1 microsecond'
                    WHEN m.kind = 'bury' OR i.attempts >= {attempt_limit}
                        AND (m.kind = 'retry' OR m.kind = 'lose' AND NOT {schema}.is_batched(i.claim))
                        AND i.attempts - {attempt_limit} >= (
                            SELECT count(*) FROM {schema}.pending_refund r WHERE r.space = i.space AND r.token = i.token
                        ) THEN 'infinity'
                    ELSE clock_timestamp() + m.us * interval '1 microsecond'
                END
                FROM unnest(places, kinds, times, repeats, errors) WITH ORDINALITY AS m (place, kind, us, repeats, error, n)
                WHERE i.ctid = m.place AND m.kind <> 'finish'
                RETURNING m.n, i.due
        ) SELECT 'buried', u.n::int FROM updated u WHERE u.due = 'infinity';
    END IF;
END
$leasehold$;

-- Claims ready items for several requests, in order: up to `sizes[n]` for the worker `holders[n]`.
--
-- The id of a claim is `prefix` (22 hex digits), a counter (4) and a mark (6): batched, isolated or none.
--
-- A *suspect* is an item that may have killed its process: its claim has lapsed for the second time in a row, or before
-- its last attempt. A client gets suspects only by asking with `sizes` '{0}'. That claims one item, and marks the claim
-- as isolated if the item is a suspect.
--
-- Returns
--   'granted' for each claim, with the number of its request and the item's old place as `time_us`. Key, item and error
--             are NULL for rows that do not fit into `budget` bytes: the client loads those on another connection;
--   'buried'  for each item that was buried instead;
--   'suspect' if a suspect was left out;
--   'waits'   if no ready item is left, with the time until the next one is due.
CREATE OR REPLACE FUNCTION {schema}.take_items(
    of_space text, holders bytea[], sizes int[], prefix text, promise interval, budget bigint
) RETURNS TABLE (
    answer text, number int, time_us bigint, id uuid, new_token bigint, attempt int, bytes bigint,
    of_key text, of_item text, error text
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    at timestamptz := clock_timestamp();
    is_utf8 boolean := getdatabaseencoding() = 'UTF8';
    level int := 32768;
    skips_suspects boolean := sizes <> '{0}';
    has_suspect boolean := false;
    -- A cursor locks only the rows that are fetched.
    candidates NO SCROLL CURSOR FOR
        SELECT i.ctid AS place, i.due, i.attempts, i.claim, i.token,
            i.claim IS NOT NULL AND (i.attempts >= {attempt_limit} - 1 OR i.last_error LIKE {schema}.lost('%')) AS is_suspect,
            octet_length(i.key)::bigint + octet_length(i.item) + coalesce(octet_length(i.last_error), 0) AS size,
            CASE
                WHEN i.claim IS NOT NULL AND i.attempts >= {attempt_limit} AND NOT {schema}.is_batched(i.claim)
                    THEN {schema}.lost(i.holder)
                WHEN NOT is_utf8 AND ({schema}.readable(i.key) <> i.key OR {schema}.readable(i.item) <> i.item)
                    THEN 'the key or the item cannot be converted to UTF-8'
            END AS fault
        FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due <= at
            -- An item with a follow-up was replaced, and a removal stops a periodic one. The first condition is evaluated
            -- once, and usually spares the lookups.
            AND (NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = of_space)
                OR (SELECT f.due = 'infinity' AND (i.holder IS NOT NULL OR i.token IS NULL)
                    FROM {schema}.follow_up f WHERE f.space = of_space AND f.key = i.key) IS NOT FALSE)
        ORDER BY i.due FOR UPDATE SKIP LOCKED;
    ready record;
    next_due timestamptz;
    burials int := 0;
    -- The request that is being served, and the size of its batch.
    request int := 1;
    batch_bytes bigint := 0;
    -- For each request.
    counts int[] := array_fill(0, ARRAY[cardinality(sizes)]);
    names text[];
    -- For each claim.
    places tid[];
    requests int[];
    dues timestamptz[];
    deferred bigint[];
BEGIN
    <<levels>> LOOP
        -- 1. Go to the next priority. In each, the index has the items in the order in which they are due. The default
        -- priority is assumed to exist: searching for it would pass the dead index entries of all recent claims.
        level := coalesce((
            SELECT i.priority FROM {schema}.item i
                WHERE i.space = of_space AND i.priority < level AND i.priority > CASE WHEN level > 0 THEN 0 ELSE -32769 END
                ORDER BY i.priority DESC LIMIT 1
        ), CASE WHEN level > 0 THEN 0 END);
        EXIT WHEN level IS NULL;
        -- 2. Lock its ready items one by one, and assign them to requests.
        OPEN candidates;
        LOOP
            FETCH candidates INTO ready;
            EXIT WHEN NOT FOUND;
            IF ready.claim IS NOT NULL THEN
                -- `settle` has skipped its refund, which a burial or a new claim would lose.
                CONTINUE WHEN EXISTS (SELECT FROM {schema}.pending_refund r WHERE r.space = of_space AND r.token = ready.token);
            END IF;
            IF ready.is_suspect AND ready.fault IS NULL THEN
                has_suspect := true;
                CONTINUE WHEN skips_suspects;
            END IF;
            -- An item that has failed before is delivered alone, so that it cannot take a batch down again.
            IF ready.attempts > 0 AND counts[request] > 0 AND ready.fault IS NULL THEN
                request := request + 1;
                EXIT levels WHEN request > cardinality(sizes);
            END IF;
            IF ready.claim IS NOT NULL THEN
                INSERT INTO {schema}.lapsed_claim SELECT i.claim, i.space, i.key, i.attempts, i.token FROM {schema}.item i
                    WHERE i.ctid = ready.place ON CONFLICT (claim) DO NOTHING;
            END IF;
            IF ready.fault IS NOT NULL THEN
                -- An unreadable key is replaced, so that clients can list and remove the item.
                UPDATE {schema}.item i SET claim = NULL, due = 'infinity', last_error = ready.fault,
                    key = CASE WHEN {schema}.readable(i.key) = i.key THEN i.key
                        ELSE left({schema}.readable(i.key), 1900) || ' ' || {schema}.next_token(NULL) END
                    WHERE i.ctid = ready.place
                    RETURNING 'buried', i.attempts, i.key, left({schema}.readable(i.last_error), 1000)
                    INTO answer, attempt, of_key, error;
                RETURN NEXT;
                burials := burials + 1;
                EXIT levels WHEN burials = 1000;
                CONTINUE;
            END IF;
            IF counts[request] = 0 THEN
                names[request] := {schema}.storable(holders[request]);
                batch_bytes := 0;
            END IF;
            counts[request] := counts[request] + 1;
            batch_bytes := batch_bytes + ready.size;
            places := array_append(places, ready.place);
            requests := array_append(requests, request);
            dues := array_append(dues, ready.due);
            deferred := array_append(deferred, CASE WHEN ready.size > budget THEN ready.size END);
            budget := CASE WHEN ready.size > budget THEN budget ELSE budget - ready.size END;
            IF ready.attempts > 0 OR counts[request] >= sizes[request] OR batch_bytes >= 16777216 THEN
                request := request + 1;
                EXIT levels WHEN request > cardinality(sizes);
            END IF;
        END LOOP;
        CLOSE candidates;
        next_due := least(next_due, (
            SELECT i.due FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due > at
                AND i.due < 'infinity' ORDER BY i.due LIMIT 1
        ));
    END LOOP;
    IF has_suspect AND skips_suspects THEN
        answer := 'suspect';
        RETURN NEXT;
    END IF;
    IF level IS NULL THEN
        answer := 'waits';
        time_us := date_part('epoch', next_due - clock_timestamp()) * 1000000;
        RETURN NEXT;
    ELSE
        CLOSE candidates;
    END IF;
    -- 3. Claim them all.
    IF places IS NOT NULL THEN
        RETURN QUERY UPDATE {schema}.item i SET
            claim = (
                prefix || lpad(to_hex(c.counter), 4, '0') || CASE
                    WHEN counts[c.n] > 1 THEN 'ba7c4d' WHEN has_suspect AND sizes = '{0}' THEN '501050' ELSE '000000'
                END
            )::uuid,
            last_error = CASE WHEN i.claim IS NULL THEN i.last_error ELSE {schema}.lost(i.holder) END,
            holder = {schema}.next_holder(names[c.n], i.holder, i.token),
            token = {schema}.next_token(i.token), attempts = i.attempts + 1,
            due = clock_timestamp() + promise
            FROM unnest(places, requests, dues, deferred) WITH ORDINALITY AS c (place, n, due, size, counter)
            WHERE i.ctid = c.place AND {item_has_key}
            RETURNING text 'granted', c.n, (date_part('epoch', greatest(c.due, 'epoch')) * 1000000)::bigint,
                i.claim, i.token, i.attempts, c.size,
                CASE WHEN c.size IS NULL THEN i.key END, CASE WHEN c.size IS NULL THEN i.item END,
                CASE WHEN c.size IS NULL THEN {schema}.readable(i.last_error) END;
    END IF;
END
$leasehold$;

-- The fast path of `take_items` for a backlog, without a loop over the items. It applies if the highest ready priority
-- is not negative and fills every request with items that have not failed before and fit into `budget`. Otherwise it
-- claims nothing.
CREATE OR REPLACE FUNCTION {schema}.take_backlog(
    of_space text, holders bytea[], sizes int[], prefix text, promise interval, budget bigint
) RETURNS TABLE (
    answer text, number int, time_us bigint, id uuid, new_token bigint, attempt int, bytes bigint,
    of_key text, of_item text, error text
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    at timestamptz := clock_timestamp();
    level int := 32768;
    total int := 0;
    -- For each request: its worker, and the counter of its first claim.
    names text[];
    firsts int[];
    -- For each claim.
    places tid[];
    dues timestamptz[];
BEGIN
    FOR request IN 1 .. cardinality(sizes) LOOP
        names[request] := convert_from(holders[request], 'UTF8');
        firsts[request] := total + 1;
        total := total + sizes[request];
    END LOOP;
    LOOP
        SELECT i.priority INTO level FROM {schema}.item i
            WHERE i.space = of_space AND i.priority < level AND i.priority > 0 ORDER BY i.priority DESC LIMIT 1;
        EXIT WHEN NOT FOUND;
        PERFORM FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due <= at ORDER BY i.due LIMIT 1;
        EXIT WHEN FOUND;
    END LOOP;
    level := coalesce(level, 0);
    -- A failed or a large item may cut a batch short. Check before locking, which would hide the rest from other clients.
    -- This is best effort: beside a concurrent claim, the rows locked below are later ones, and stay hidden until the commit.
    IF total > cardinality(sizes) THEN
        PERFORM FROM (
            SELECT i.attempts, octet_length(i.item) AS size FROM {schema}.item i
                WHERE i.space = of_space AND i.priority = level AND i.due <= at ORDER BY i.due LIMIT total
        ) c WHERE c.attempts > 0 OR c.size > 16777216 / total LIMIT 1;
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    SELECT array_agg(c.place), array_agg(c.due) INTO places, dues FROM (
        SELECT i.ctid AS place, i.due, i.attempts,
            octet_length(i.key) + octet_length(i.item) + coalesce(octet_length(i.last_error), 0) AS size
        FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due <= at
            -- As in `take_items`.
            AND (NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = of_space)
                OR (SELECT f.due = 'infinity' AND (i.holder IS NOT NULL OR i.token IS NULL)
                    FROM {schema}.follow_up f WHERE f.space = of_space AND f.key = i.key) IS NOT FALSE)
        ORDER BY i.due LIMIT total FOR UPDATE SKIP LOCKED
    ) c HAVING count(*) FILTER (WHERE c.attempts = 0) = total AND sum(c.size) <= budget;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    RETURN QUERY UPDATE {schema}.item i SET
        claim = (prefix || lpad(to_hex(counter), 4, '0')
            || CASE WHEN sizes[width_bucket(counter, firsts)] > 1 THEN 'ba7c4d' ELSE '000000' END)::uuid,
        holder = {schema}.next_holder(names[width_bucket(counter, firsts)], i.holder, i.token),
        attempts = 1, due = clock_timestamp() + promise,
        -- The checks of `next_token`, without the cost of a call.
        token = CASE
            WHEN nextval('{schema}.token') > greatest(i.token, date_part('epoch', clock_timestamp()) * 1000000 - 10000)
            THEN currval('{schema}.token') ELSE {schema}.next_token(i.token)
        END
        FROM generate_series(1, total) counter WHERE i.ctid = places[counter] AND {item_has_key}
        RETURNING text 'granted', width_bucket(counter, firsts),
            (date_part('epoch', greatest(dues[counter], 'epoch')) * 1000000)::bigint,
            i.claim, i.token, 1, NULL::bigint, i.key, i.item, i.last_error;
END
$leasehold$;

-- Does all that a client has collected since its last call: `update_claims`, then `take_items`, and returns their rows.
--
-- `process` identifies the client across reconnects. `prefix` rises with each call; `unanswered` is the prefix of the
-- first call whose response the client has missed. The client `waits` if it wants a notification of new items.
-- Further rows: 'locked' if nothing was done; 'empty' if `checks_empty`, and every item is buried or `keeps_failing`.
-- That row has the key and the attempts of one of the latter.
CREATE OR REPLACE FUNCTION {schema}.exchange_items(
    of_space text, process bigint, promise_us bigint, ids text[], kinds text[], times bigint[], errors bytea[],
    holders bytea[], sizes int[], prefix text, unanswered text, budget bigint,
    waits boolean, was_waiting boolean, checks_empty boolean
) RETURNS TABLE (
    answer text, number int, time_us bigint, id uuid, new_token bigint, attempt int, bytes bigint,
    of_key text, of_item text, error text
) LANGUAGE plpgsql
-- Planning would cost more than most calls.
SET plan_cache_mode = force_generic_plan {by_index}
AS $leasehold$
-- The `id` of a conflict target is also a variable.
#variable_conflict use_column
DECLARE
    promise interval := promise_us * interval '1 microsecond';
    client uuid := lpad(to_hex(process), 32, '0');
    is_served boolean := sizes = '{}';
    is_drained boolean := false;
    at timestamptz;
    level int;
    head record;
BEGIN
    -- A statement of the lost connection may still be running, and this one would not see its changes.
    IF NOT pg_try_advisory_xact_lock(process) THEN
        answer := 'locked';
        RETURN NEXT;
        RETURN;
    END IF;
    PERFORM {schema}.durable();
    -- A client with a session of its own has set this already.
    IF current_setting('tcp_user_timeout')::int NOT BETWEEN 1 AND promise_us / 1000 THEN
        PERFORM {schema}.limit_stall(promise);
    END IF;
    IF unanswered IS NOT NULL THEN
        -- No worker has seen these items. They were taken from the front, and go back there in their order.
        UPDATE {schema}.item i SET claim = NULL, attempts = i.attempts - 1,
            due = least(now(), (
                SELECT o.due FROM {schema}.item o WHERE o.space = i.space AND o.priority = i.priority ORDER BY o.due LIMIT 1
            )) - u.n * interval '1 microsecond'
            FROM unnest(ARRAY (
                SELECT o.ctid FROM {schema}.item o
                    WHERE o.claim BETWEEN rpad(unanswered, 32, '0')::uuid AND rpad(prefix, 32, '0')::uuid
                    ORDER BY o.claim DESC FOR UPDATE SKIP LOCKED
            )) WITH ORDINALITY AS u (place, n)
            WHERE i.ctid = u.place;
    END IF;
    IF ids <> '{}' THEN
        FOR answer, number IN SELECT * FROM {schema}.update_claims(ids::uuid[], kinds, times, errors) LOOP
            RETURN NEXT;
        END LOOP;
    END IF;
    PERFORM {schema}.settle(of_space) WHERE EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = of_space)
        OR EXISTS (SELECT FROM {schema}.pending_refund r WHERE r.space = of_space);
    IF NOT is_served AND NOT was_waiting AND getdatabaseencoding() = 'UTF8' THEN
        RETURN QUERY SELECT * FROM {schema}.take_backlog(of_space, holders, sizes, prefix, promise, budget);
        is_served := FOUND;
    END IF;
    IF NOT is_served THEN
        FOR answer, number, time_us, id, new_token, attempt, bytes, of_key, of_item, error IN
            SELECT * FROM {schema}.take_items(of_space, holders, sizes, prefix, promise, budget)
        LOOP
            is_drained := is_drained OR answer = 'waits';
            RETURN NEXT;
        END LOOP;
    END IF;
    IF is_drained AND checks_empty AND answer = 'waits' THEN
        of_key := NULL;
        at := clock_timestamp();
        level := -32769;
        LOOP
            SELECT i.priority, i.due, i.key, i.attempts INTO head FROM {schema}.item i
                WHERE i.space = of_space AND i.priority > level ORDER BY i.priority, i.due LIMIT 1;
            level := head.priority;
            EXIT WHEN level IS NULL;
            -- Buried items come last in each priority, so none of them is read but the first.
            CONTINUE WHEN head.due = 'infinity';
            PERFORM FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due < 'infinity'
                AND (NOT {schema}.keeps_failing(i.claim, i.due, i.attempts, i.max_attempts, at)
                    OR i.due = (SELECT d.due FROM {schema}.deferral d WHERE d.space = of_space AND d.key = i.key))
                ORDER BY i.due LIMIT 1;
            EXIT WHEN FOUND;
            of_key := {schema}.readable(head.key);
            attempt := head.attempts;
        END LOOP;
        IF level IS NULL AND NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = of_space AND f.due < 'infinity') THEN
            answer := 'empty';
            RETURN NEXT;
        END IF;
    END IF;
    IF is_drained AND waits THEN
        -- Most polls of an idle client must write nothing, and even a conflict would lock the row.
        INSERT INTO {schema}.idle SELECT client, of_space, clock_timestamp() + promise WHERE NOT EXISTS (
            SELECT FROM {schema}.idle w WHERE w.id = client AND w.expires >= clock_timestamp() + promise * 0.75
        ) ON CONFLICT (id) DO UPDATE SET expires = excluded.expires;
        RETURN;
    END IF;
    IF was_waiting THEN
        DELETE FROM {schema}.idle w WHERE w.id = client;
    END IF;
    -- Pass on a notification that this client may have consumed, or announce the items that it leaves.
    IF was_waiting OR sizes <> '{}' AND NOT is_drained OR NOT kinds <@ '{renew, finish, bury}' THEN
        PERFORM {schema}.wake(of_space);
    END IF;
END
$leasehold$;

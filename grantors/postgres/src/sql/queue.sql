-- Job queues: the tables, and the functions that add, list and remove items. Users call these in their own transactions,
-- so they follow the rules for SERIALIZABLE that `guard` explains. `planner.rs` explains the form of the lookups.

-- One row for each item of a queue. All that decides who works on it is in this row.
--
--   an item is | claim    | due
--   ready      | NULL     | since when
--   delayed    | NULL     | when it will be ready
--   claimed    | its id   | when the last promise to its worker is over
--   lost       | its id   | over: it is as good as ready, or is buried if that was its last attempt, unless it `is_batched`
--   buried     | NULL     | infinity
--
-- A renewal skips a locked row, so only its worker may keep the row of a claimed item locked. A condition does not ensure
-- that: an upsert locks a row before it checks it, and READ COMMITTED does so with a row that has changed since the snapshot.
-- So any other call that can run in a user's transaction locks an item in a block, which it rolls back (LH000) unless it
-- changes the item. The change belongs in the same block, or the row would need a multixact.
CREATE TABLE IF NOT EXISTS {schema}.item (
    key text COLLATE "C" NOT NULL,
    space text COLLATE "C" NOT NULL,
    item text NOT NULL,
    priority smallint NOT NULL,
    due timestamptz NOT NULL,
    -- How many have begun, without those that were given back.
    attempts int NOT NULL DEFAULT 0,
    -- 20 is the default, and -20 a limit of 20 that the user has set: see `stored_limit`.
    max_attempts int NOT NULL,
    last_error text,
    claim uuid,
    -- Of the last claim. A periodic item whose run has ended has a token, but no holder: see `is_periodic`.
    token bigint,
    holder text,
    PRIMARY KEY (key, space)
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05);

-- The workers that wait for an item. A notification takes a lock of the whole server: only if a worker waits.
CREATE TABLE IF NOT EXISTS {schema}.idle (
    id uuid PRIMARY KEY,
    space text COLLATE "C" NOT NULL,
    expires timestamptz NOT NULL
);

-- Items pushed with `rerun` while their key was claimed. Each replaces the row in `item` once that claim has ended.
-- Whoever reads the queue next does that (`settle`), so a push never has to synchronize with the end of a claim.
-- `settle` may have to skip one, so no item with a follow-up is ever claimed.
--
-- A row that is due at infinity is a *removal*: `remove` has met the item while it was claimed. It deletes the item
-- once that is periodic and its run has ended. Any other item is retried as usual. A removal is stored here
-- because every push of its key reads this table, and cancels it.
CREATE TABLE IF NOT EXISTS {schema}.follow_up (
    space text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    item text NOT NULL,
    priority smallint NOT NULL,
    due timestamptz NOT NULL,
    max_attempts int NOT NULL,
    PRIMARY KEY (space, key)
);

-- Removals whose place in `follow_up` is taken by a rerun. Each takes that place when the rerun is promoted. `due` is the
-- rerun's, so a later rerun cancels the removal. Whoever adds or cancels one locks the rerun first, as `promote` does.
CREATE TABLE IF NOT EXISTS {schema}.pending_removal (
    space text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due timestamptz NOT NULL,
    PRIMARY KEY (space, key, due)
);

-- Claims that have lapsed, and whose items have since been claimed again or buried. `is_batched` and `refund` need them.
CREATE TABLE IF NOT EXISTS {schema}.lapsed_claim (
    claim uuid PRIMARY KEY,
    space text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    attempts int NOT NULL,
    token bigint,
    noticed timestamptz NOT NULL DEFAULT now()
);

-- Attempts that `refund` could not take back, because another worker had the item. `settle` does so when that claim has ended.
CREATE TABLE IF NOT EXISTS {schema}.pending_refund (
    space text COLLATE "C" NOT NULL,
    -- Of the other worker's claim.
    token bigint NOT NULL,
    -- The claim that has lapsed.
    claim uuid NOT NULL,
    key text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, token, claim)
);

-- The history of items that were dropped, postponed or left to other workers. A row applies only while its item is due
-- at the same time, so whatever else changes or deletes an item can ignore it.
CREATE TABLE IF NOT EXISTS {schema}.deferral (
    space text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due timestamptz NOT NULL,
    -- When the item was ready before the first of these deferrals. Its age counts from then.
    since timestamptz NOT NULL,
    -- Since when no worker could decode it.
    undecodable_since timestamptz,
    -- Of the text that failed to decode. A rerun can replace that, and keep `due`.
    undecodable_hash bigint,
    PRIMARY KEY (space, key)
);

DO $leasehold$
BEGIN
    -- Only if they are missing: the statements lock the tables also if the indexes are there. They would wait for a
    -- transaction of a user that has pushed an item, and all workers would wait for them.
    IF to_regclass('{schema}.idle_expires') IS NULL THEN
        CREATE INDEX IF NOT EXISTS item_due ON {schema}.item (space, priority, due);
        CREATE INDEX IF NOT EXISTS item_claim ON {schema}.item (claim) WHERE claim IS NOT NULL;
        CREATE INDEX IF NOT EXISTS idle_expires ON {schema}.idle (space, expires);
    END IF;
END
$leasehold$;

-- Returns whether an item is periodic, which it is from its first request for a repeat until a rerun replaces it.
--
-- The holder shows that, as adding a column would block the table:
--
--   holder             | the last run of the periodic item
--   NULL, with a token | was ended by its client, with any outcome. A removal applies only to such an item
--   U+0001 and a name  | is going on, or was lost in a crash or an outage. No worker's name has that character
CREATE OR REPLACE FUNCTION {schema}.is_periodic(holder text, token bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT coalesce(starts_with(holder COLLATE "C", chr(1)), token IS NOT NULL) $leasehold$;

-- Returns the holder to store when `worker` claims an item that has this holder and token.
CREATE OR REPLACE FUNCTION {schema}.next_holder(worker text, holder text, token bigint) RETURNS text LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT CASE WHEN {schema}.is_periodic(holder, token) THEN chr(1) ELSE '' END || worker $leasehold$;

-- Has a worker that waits look for an item. If it finds one, it wakes the next worker. So this only reads, and a
-- transaction of a user that pushes an item blocks no other one. The newest promise is that of a worker that is alive.
CREATE OR REPLACE FUNCTION {schema}.wake(of_space text) RETURNS void LANGUAGE plpgsql AS $leasehold$
DECLARE
    of_id uuid;
    ends timestamptz;
BEGIN
    SELECT w.id, w.expires INTO of_id, ends FROM {schema}.idle w
        WHERE w.space = of_space COLLATE "C" ORDER BY w.expires DESC LIMIT 1;
    IF ends > clock_timestamp() THEN
        PERFORM pg_notify('{channel}', of_id::text);
    END IF;
END
$leasehold$;

-- Returns text that a UTF-8 client can receive. If the text has no UTF-8 form, its non-ASCII bytes are escaped.
CREATE OR REPLACE FUNCTION {schema}.readable(stored text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $leasehold$
BEGIN
    IF getdatabaseencoding() = 'UTF8' THEN
        RETURN stored;
    END IF;
    BEGIN
        PERFORM convert_to(stored, 'UTF8');
        RETURN stored;
    EXCEPTION WHEN character_not_in_repertoire OR untranslatable_character THEN
        RETURN encode(convert_to(stored, getdatabaseencoding()), 'escape');
    END;
END
$leasehold$;

-- Converts UTF-8 to the database's encoding. A character that the encoding lacks is written as its bytes, in hex.
CREATE OR REPLACE FUNCTION {schema}.storable(utf8 bytea) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $leasehold$
DECLARE
    -- Runs of ASCII, and single other characters.
    parts text[];
BEGIN
    IF getdatabaseencoding() = 'UTF8' THEN
        RETURN convert_from(utf8, 'UTF8');
    END IF;
    BEGIN
        RETURN convert_from(utf8, 'UTF8');
    EXCEPTION WHEN untranslatable_character THEN
        parts := ARRAY (SELECT m[1] FROM regexp_matches(encode(utf8, 'hex'), '(?:[0-7].)+|[c-f].(?:[89ab].)+', 'g') m);
    END;
    IF cardinality(parts) = 1 THEN
        RETURN regexp_replace(parts[1], '..', E'\\\\x\\&', 'g');
    END IF;
    RETURN array_to_string(ARRAY (SELECT {schema}.storable(decode(p, 'hex')) FROM unnest(parts) p), '');
END
$leasehold$;

-- Rejects a push beyond the limits, which `claims/options.rs` repeats.
CREATE OR REPLACE FUNCTION {schema}.check_push(queue text, new_key text, new_item text, delay interval) RETURNS void
LANGUAGE plpgsql AS $leasehold$
DECLARE
    excess text := CASE
        WHEN octet_length(queue) > 600 THEN 'the queue name is longer than 600 bytes'
        WHEN octet_length(new_key) > 2000 THEN 'the key is longer than 2000 bytes'
        WHEN octet_length(new_item) > 16777216 THEN 'the item is larger than 16 MiB'
        WHEN delay NOT BETWEEN interval '-366000 days' AND interval '366000 days' THEN 'the delay exceeds 1000 years'
    END;
BEGIN
    IF excess IS NOT NULL THEN
        RAISE program_limit_exceeded USING MESSAGE = excess;
    END IF;
END
$leasehold$;

-- Returns the `max_attempts` to store for a push. NULL asks for the default.
--
-- The default is stored as 20, which earlier revisions have used for it, so that a migration changes no row.
CREATE OR REPLACE FUNCTION {schema}.stored_limit(max_attempts int) RETURNS int LANGUAGE sql AS
    $leasehold$ SELECT CASE max_attempts WHEN 20 THEN -20 ELSE coalesce(max_attempts, 20) END $leasehold$;

-- Cancels the removal of a key that is pushed again, and has a follow-up that is due at `of_due`. Returns whether that
-- was the removal itself, and not a rerun.
CREATE OR REPLACE FUNCTION {schema}.cancel_removal(queue text, of_key text, of_due timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $leasehold$
BEGIN
    PERFORM FROM {schema}.pending_removal r WHERE r.space = queue AND r.key = of_key AND r.due = of_due;
    IF FOUND THEN
        -- `promote` sees that row until this commits. Make it skip the rerun, or wait for the removal that it leaves.
        PERFORM FROM {schema}.follow_up f WHERE f.space = queue AND f.key = of_key FOR UPDATE;
        DELETE FROM {schema}.pending_removal r WHERE r.space = queue AND r.key = of_key AND r.due = of_due;
    END IF;
    DELETE FROM {schema}.follow_up f WHERE f.space = queue AND f.key = of_key AND f.due = 'infinity';
    RETURN of_due = 'infinity';
END
$leasehold$;

-- Adds an item to a queue, and returns 'pushed'. Returns 'exists' if an unfinished item has this key, or 'buried' if a
-- dead letter has.
CREATE OR REPLACE FUNCTION {schema}.try_push(
    queue text, new_key text, new_item text,
    delay interval DEFAULT '0', priority int DEFAULT 0, max_attempts int DEFAULT NULL
) RETURNS text LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    is_buried boolean;
BEGIN
    PERFORM {schema}.check_push(queue, new_key, new_item, delay), {schema}.durable();
    INSERT INTO {schema}.item (key, space, item, priority, due, max_attempts)
        SELECT new_key, queue, new_item, try_push.priority, clock_timestamp() + delay, {schema}.stored_limit(try_push.max_attempts)
            -- A pending rerun is an unfinished item, and a removal is not.
            WHERE (
                SELECT {schema}.cancel_removal(f.space, f.key, f.due)
                    FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = new_key COLLATE "C"
            ) IS NOT FALSE
        ON CONFLICT (key, space) DO NOTHING;
    IF FOUND THEN
        PERFORM {schema}.wake(queue);
        RETURN 'pushed';
    END IF;
    IF current_setting('transaction_isolation') <> 'serializable' THEN
        SELECT i.due = 'infinity' INTO is_buried FROM {schema}.item i
            WHERE i.key = ANY (ARRAY[new_key COLLATE "C"]) AND i.space = queue COLLATE "C" ORDER BY i.key;
    ELSE
        -- That query would read the index page that other pushes write. An upsert finds the row without a predicate lock.
        -- It is rolled back, which also unlocks the row and restores the timeout.
        BEGIN
            PERFORM set_config('lock_timeout', '10ms', true);
            INSERT INTO {schema}.item AS i (key, space, item, priority, due, max_attempts)
                VALUES (new_key, queue, '', 0, now(), 0)
                ON CONFLICT (key, space) DO UPDATE SET due = i.due WHERE i.due = 'infinity'
                RETURNING i.due = 'infinity' INTO is_buried;
            RAISE SQLSTATE 'LH000';
        EXCEPTION WHEN SQLSTATE 'LH000' OR lock_not_available OR deadlock_detected OR serialization_failure THEN
            -- A row that is locked or has just changed is in use.
        END;
    END IF;
    IF is_buried THEN
        -- A follow-up is about to replace it.
        PERFORM FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = new_key COLLATE "C";
        is_buried := NOT FOUND;
    END IF;
    RETURN CASE WHEN is_buried THEN 'buried' ELSE 'exists' END;
END
$leasehold$;

-- Returns whether `try_push` has added the item. A dead letter causes a warning: an error would abort the caller's
-- transaction.
CREATE OR REPLACE FUNCTION {schema}.push(
    queue text, new_key text, new_item text,
    delay interval DEFAULT '0', priority int DEFAULT 0, max_attempts int DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $leasehold$
DECLARE
    answer text := {schema}.try_push(queue, new_key, new_item, delay, priority, max_attempts);
BEGIN
    IF answer = 'buried' THEN
        RAISE WARNING 'queue % has a dead letter with the key %, so nothing runs for it',
            quote_literal({schema}.readable(queue)), quote_literal({schema}.readable(new_key))
            USING HINT = 'Call unbury, remove or rerun. try_push returns ''buried'' for such a key.';
    END IF;
    RETURN answer = 'pushed';
END
$leasehold$;

-- Deletes a periodic item that waits for another run, and its removal. If the item is gone or buried, deletes only the
-- removal. The caller has locked the removal.
CREATE OR REPLACE FUNCTION {schema}.apply_removal(queue text, of_key text) RETURNS void LANGUAGE plpgsql AS $leasehold$
BEGIN
    -- No worker claims such an item, so this locks no row of theirs.
    DELETE FROM {schema}.item i WHERE i.ctid = (
        SELECT o.ctid FROM {schema}.item o
            WHERE o.key = ANY (ARRAY[of_key]) AND o.space = queue
                AND o.holder IS NULL AND o.token IS NOT NULL AND o.due < 'infinity'
            ORDER BY o.key FOR UPDATE SKIP LOCKED);
    -- During a restore, an item that is missing may only be late.
    DELETE FROM {schema}.follow_up f WHERE f.space = queue AND f.key = of_key AND {item_has_key} AND (
        SELECT i.due < 'infinity' FROM {schema}.item i WHERE i.key = ANY (ARRAY[of_key]) AND i.space = queue ORDER BY i.key
    ) IS NOT TRUE;
END
$leasehold$;

-- Replaces an item with its follow-up, unless the item is claimed or either row is locked.
CREATE OR REPLACE FUNCTION {schema}.promote(queue text, of_key text) RETURNS void
LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    later {schema}.follow_up;
    place tid;
BEGIN
    SELECT f.* INTO later FROM {schema}.follow_up f WHERE f.space = queue AND f.key = of_key FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN;
    ELSIF later.due = 'infinity' THEN
        PERFORM {schema}.apply_removal(queue, of_key);
        RETURN;
    END IF;
    BEGIN
        SELECT i.ctid INTO place FROM {schema}.item i
            WHERE i.key = ANY (ARRAY[of_key]) AND i.space = queue AND (i.claim IS NULL OR i.due <= clock_timestamp())
            ORDER BY i.key FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RAISE SQLSTATE 'LH000';
        END IF;
        UPDATE {schema}.item i SET
            item = later.item, priority = later.priority, max_attempts = later.max_attempts,
            attempts = 0, last_error = NULL, claim = NULL, holder = '',
            -- A ready item keeps its place, or frequent updates would starve it.
            due = CASE WHEN i.priority = later.priority AND later.due <= clock_timestamp()
                THEN least(i.due, later.due) ELSE later.due END
            WHERE i.ctid = place;
    EXCEPTION WHEN SQLSTATE 'LH000' THEN
        -- The item is missing, locked or claimed. The rollback has unlocked one that was claimed just now.
        -- ON CONFLICT alone would wait for a transaction that is finishing the item.
        INSERT INTO {schema}.item (key, space, item, priority, due, max_attempts)
            SELECT of_key, queue, later.item, later.priority, later.due, later.max_attempts WHERE (
                SELECT i.key FROM {schema}.item i WHERE i.key = ANY (ARRAY[of_key]) AND i.space = queue ORDER BY i.key
            ) IS NULL ON CONFLICT (key, space) DO NOTHING;
    END;
    IF FOUND THEN
        DELETE FROM {schema}.follow_up f WHERE f.space = queue AND f.key = of_key AND NOT EXISTS (
            SELECT FROM {schema}.pending_removal r WHERE r.space = queue AND r.key = of_key AND r.due = later.due);
        IF NOT FOUND THEN
            -- The key was removed after this rerun, which therefore runs but does not repeat.
            UPDATE {schema}.follow_up f SET item = '', due = 'infinity' WHERE f.space = queue AND f.key = of_key;
        END IF;
        PERFORM {schema}.wake(queue);
    END IF;
END
$leasehold$;

-- Adds an item or replaces the one with this key. If that is claimed, it is replaced when the claim ends. Returns true.
CREATE OR REPLACE FUNCTION {schema}.rerun(
    queue text, new_key text, new_item text,
    delay interval DEFAULT '0', priority int DEFAULT 0, max_attempts int DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    follow_up_place tid;
    item_place tid;
    users_timeout text;
    is_replaced boolean := false;
BEGIN
    PERFORM {schema}.check_push(queue, new_key, new_item, delay), {schema}.durable() WHERE {item_has_key};
    INSERT INTO {schema}.follow_up AS f (space, key, item, priority, due, max_attempts)
        VALUES (queue, new_key, new_item, rerun.priority, clock_timestamp() + delay, {schema}.stored_limit(rerun.max_attempts))
        ON CONFLICT (space, key) DO UPDATE SET
            item = excluded.item, priority = excluded.priority, due = excluded.due, max_attempts = excluded.max_attempts
        RETURNING f.ctid INTO follow_up_place;
    IF current_setting('transaction_isolation') = 'serializable'
        AND current_setting('leasehold.has_waited', true) IS DISTINCT FROM 'on'
    THEN
        -- `promote` reads the index pages that other reruns insert into, so they would abort each other. This block has
        -- the same effect through an upsert, which finds the row without a predicate lock.
        BEGIN
            -- 1. Replace the item. An upsert cannot skip a locked row, so it waits only as long as a worker's statement takes.
            users_timeout := current_setting('lock_timeout');
            PERFORM set_config('lock_timeout', '10ms', true);
            INSERT INTO {schema}.item AS i (key, space, item, priority, due, max_attempts)
                VALUES (new_key, queue, new_item, rerun.priority, clock_timestamp() + delay, {schema}.stored_limit(rerun.max_attempts))
                ON CONFLICT (key, space) DO UPDATE SET
                    item = excluded.item, priority = excluded.priority, max_attempts = excluded.max_attempts,
                    attempts = 0, last_error = NULL, claim = NULL, holder = '',
                    due = CASE WHEN i.priority = excluded.priority AND excluded.due <= clock_timestamp()
                        THEN least(i.due, excluded.due) ELSE excluded.due END
                    WHERE i.claim IS NULL OR i.due <= clock_timestamp()
                RETURNING i.ctid INTO item_place;
            PERFORM set_config('lock_timeout', users_timeout, true);
            -- 2. Only this lock conflicts with `guard`, whose transaction can outlast its claim.
            PERFORM FROM {schema}.item i WHERE i.ctid = item_place FOR UPDATE SKIP LOCKED;
            IF NOT FOUND THEN
                RAISE SQLSTATE 'LH000';
            END IF;
            -- 3. The follow-up has taken effect.
            DELETE FROM {schema}.follow_up f WHERE f.ctid = follow_up_place;
            is_replaced := true;
        EXCEPTION
            WHEN SQLSTATE 'LH000' THEN
                -- The item is claimed or guarded, so the follow-up stays. The rollback has unlocked the row for its worker.
                RETURN true;
            WHEN lock_not_available OR deadlock_detected THEN
                -- `promote` skips a locked row, and waits for an open push. Later calls of this transaction go there at
                -- once, so that the timeouts do not add up.
                PERFORM set_config('leasehold.has_waited', 'on', true);
            WHEN serialization_failure THEN
                -- The row is newer than the snapshot. `promote` fails unless the snapshot shows a claim, which may have ended.
                PERFORM {schema}.wake(queue);
        END;
    END IF;
    IF is_replaced THEN
        -- Outside the block, because a subtransaction that notifies keeps 8 kB until the transaction ends.
        PERFORM {schema}.wake(queue);
    ELSE
        PERFORM {schema}.promote(queue COLLATE "C", new_key);
    END IF;
    RETURN true;
END
$leasehold$;

-- Applies the refunds and promotes the follow-ups whose claims have ended, and the removals that are due.
CREATE OR REPLACE FUNCTION {schema}.settle(queue text) RETURNS void
LANGUAGE plpgsql {by_index} SET lock_timeout = '10ms' AS $leasehold$
DECLARE
    owed record;
    place tid;
    later record;
    timeouts int := 0;
BEGIN
    FOR owed IN
        SELECT r.token, r.claim, r.key FROM {schema}.pending_refund r WHERE r.space = queue AND (
            SELECT i.token = r.token AND i.claim IS NOT NULL AND i.due > clock_timestamp() FROM {schema}.item i
                WHERE i.key = ANY (ARRAY[r.key]) AND i.space = r.space ORDER BY i.key
        ) IS NOT TRUE LIMIT 1000 FOR UPDATE SKIP LOCKED
    LOOP
        SELECT i.ctid INTO place FROM {schema}.item i
            WHERE i.key = ANY (ARRAY[owed.key]) AND i.space = queue AND i.token = owed.token AND i.attempts > 0 ORDER BY i.key;
        IF FOUND THEN
            BEGIN
                UPDATE {schema}.item i SET attempts = i.attempts - 1 WHERE i.ctid = (
                    SELECT o.ctid FROM {schema}.item o WHERE o.ctid = place AND (o.claim IS NULL OR o.due <= clock_timestamp())
                        FOR NO KEY UPDATE SKIP LOCKED);
                IF NOT FOUND THEN
                    RAISE SQLSTATE 'LH000';
                END IF;
            EXCEPTION WHEN SQLSTATE 'LH000' THEN
                -- The row is locked or has just changed, so the refund is still owed.
                CONTINUE;
            END;
        END IF;
        DELETE FROM {schema}.pending_refund r WHERE r.space = queue AND r.token = owed.token AND r.claim = owed.claim;
    END LOOP;
    FOR later IN
        SELECT c.key, c.must_wait IS NOT NULL AS has_item FROM (
            SELECT f.key, (
                SELECT CASE WHEN f.due < 'infinity' THEN i.claim IS NOT NULL AND i.due > clock_timestamp()
                        ELSE i.due < 'infinity' AND (i.holder IS NOT NULL OR i.token IS NULL) END
                    FROM {schema}.item i WHERE i.key = ANY (ARRAY[f.key]) AND i.space = f.space ORDER BY i.key
            ) AS must_wait FROM {schema}.follow_up f WHERE f.space = queue OFFSET 0
        ) c WHERE c.must_wait IS NOT TRUE LIMIT 1000
    LOOP
        -- Only an insertion can wait. The statement also carries renewals, so the waits must not add up.
        CONTINUE WHEN timeouts >= 10 AND NOT later.has_item;
        BEGIN
            PERFORM {schema}.promote(queue, later.key);
        EXCEPTION WHEN lock_not_available THEN
            -- An open transaction has pushed the same key. It must not hold up the whole queue.
            timeouts := timeouts + 1;
        END;
    END LOOP;
END
$leasehold$;

-- Finishes the item of a claim in a transaction of the user: if that is rolled back, the claim is as it was.
CREATE OR REPLACE FUNCTION {schema}.finish(of_key text, of_token bigint) RETURNS void
LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    of_claim uuid := nullif(current_setting('leasehold.claim', true), '');
BEGIN
    PERFORM {schema}.guard(of_key, of_token), {schema}.durable();
    -- The key alone leads to its items in all queues.
    IF of_claim IS NOT NULL THEN
        DELETE FROM {schema}.item i WHERE i.claim = of_claim AND (i.key = of_key COLLATE "C" AND i.token = of_token) IS TRUE;
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    DELETE FROM {schema}.item i WHERE i.key = of_key COLLATE "C" AND i.token = of_token;
END
$leasehold$;

-- Returns the error of an attempt whose worker has crashed, or could not reach the database.
-- It leaves out the mark of `next_holder`.
CREATE OR REPLACE FUNCTION {schema}.lost(worker text) RETURNS text LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT 'no message from ' || ltrim(worker, chr(1)) || ' for too long' $leasehold$;

-- Returns the least (`fill` '0') or the greatest ('f') id that a claim of the same process can have.
CREATE OR REPLACE FUNCTION {schema}.process_bound(claim uuid, fill text) RETURNS uuid LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT rpad(left(replace(claim::text, '-', ''), 12), 32, fill)::uuid $leasehold$;

-- Returns whether the loss of a claim may be another item's fault, so that it must not bury its own. That is so if
--
--   * it was delivered together with others. `take_items` marks the ids of those; or
--   * it has lapsed, and its process died with other claims. The item then gets one isolated attempt, whose id has a
--     mark of its own.
--
-- It runs as the owner, so that a role which may only read `queue_depths` can call it.
CREATE OR REPLACE FUNCTION {schema}.is_batched(claim uuid) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp {by_index} AS $leasehold$
DECLARE
    id ALIAS FOR claim;
    low uuid := {schema}.process_bound(id, '0');
    high uuid := {schema}.process_bound(id, 'f');
    outlived timestamptz;
BEGIN
    IF right(id::text, 6) <> '000000' THEN
        RETURN right(id::text, 6) = 'ba7c4d';
    END IF;
    -- The first byte is 128 plus the logarithm of the promise. A claim that lasts so much longer was renewed by a process
    -- that was still alive.
    SELECT i.due + 2 ^ least(get_byte(uuid_send(id), 0) - 128, 45) * interval '1 millisecond' INTO outlived
        FROM {schema}.item i WHERE i.claim = id AND i.due <= clock_timestamp();
    RETURN FOUND AND (
        EXISTS (SELECT FROM {schema}.item i WHERE i.claim BETWEEN low AND high AND (i.claim <> id AND i.due < outlived) IS TRUE)
        OR EXISTS (SELECT FROM {schema}.lapsed_claim l WHERE l.claim BETWEEN low AND high AND l.claim <> id));
END
$leasehold$;

-- Returns whether a batch ends without an item: it has the default limit, and waits for its seventh attempt or a later one.
-- With the default backoff, six attempts outlast an outage of 30 s, and all twenty take hours.
-- A batch still waits for such an item if it has a `deferral`, which the caller checks.
CREATE OR REPLACE FUNCTION {schema}.keeps_failing(claim uuid, due timestamptz, attempts int, max_attempts int, at timestamptz)
RETURNS boolean LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT claim IS NULL AND due > at AND attempts >= 6 AND max_attempts = 20 $leasehold$;

-- Applies what follows from ended claims: promotes follow-ups, and buries items that were lost in their last attempt.
-- A logical subscriber gets these changes from its publisher. A duplicate key would stop the replication.
-- No worker hears of these burials, so each raises the warning LH003, which the client logs.
-- The search is left to the planner: the best index depends on whether there are more claims or more items of this queue.
CREATE OR REPLACE FUNCTION {schema}.bury_lost(of_space text) RETURNS void
LANGUAGE plpgsql SET client_min_messages = warning AS $leasehold$
DECLARE
    users_seqscan text := current_setting('enable_seqscan');
    job record;
BEGIN
    IF {schema}.is_replicated('{schema}.item') THEN
        RETURN;
    END IF;
    PERFORM {schema}.settle(of_space);
    FOR job IN
        SELECT i.ctid AS place, i.claim, i.key, i.attempts, i.token, {schema}.lost(i.holder) AS error FROM {schema}.item i
            WHERE i.claim IS NOT NULL AND i.space = of_space AND i.due <= clock_timestamp()
                AND CASE WHEN i.attempts >= {attempt_limit} THEN NOT {schema}.is_batched(i.claim) AND (
                    -- `settle` may have skipped its refund.
                    SELECT r.claim FROM {schema}.pending_refund r WHERE r.space = i.space AND r.token = i.token LIMIT 1
                ) IS NULL END
    LOOP
        -- A plan that was made for a small table would scan it for each `ctid`.
        PERFORM set_config('enable_seqscan', 'off', true);
        BEGIN
            UPDATE {schema}.item i SET claim = NULL, due = 'infinity', last_error = job.error
                WHERE i.ctid = (SELECT o.ctid FROM {schema}.item o WHERE o.ctid = job.place FOR UPDATE SKIP LOCKED);
            IF NOT FOUND THEN
                RAISE SQLSTATE 'LH000';
            END IF;
        EXCEPTION WHEN SQLSTATE 'LH000' THEN
            -- The row is locked or has just changed, as by a renewal that has committed late.
            CONTINUE;
        END;
        INSERT INTO {schema}.lapsed_claim VALUES (job.claim, of_space, job.key, job.attempts, job.token)
            ON CONFLICT (claim) DO NOTHING;
        RAISE WARNING 'job % of queue % was buried after attempt %: %', quote_literal({schema}.readable(job.key)),
            quote_literal({schema}.readable(of_space)), job.attempts, {schema}.readable(job.error)
            USING ERRCODE = 'LH003';
    END LOOP;
    IF FOUND THEN
        PERFORM set_config('enable_seqscan', users_seqscan, true);
    END IF;
END
$leasehold$;

-- Counts the items of a queue, and returns the age of the oldest that is ready or deferred, in microseconds.
CREATE OR REPLACE FUNCTION {schema}.figures(
    of_space text, OUT ready bigint, OUT claimed bigint, OUT delayed bigint, OUT buried bigint, OUT oldest_us bigint
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    at timestamptz;
    ready_since timestamptz;
    deferred_since timestamptz;
BEGIN
    PERFORM {schema}.bury_lost(of_space COLLATE "C");
    at := clock_timestamp();
    SELECT count(*) FILTER (WHERE i.due <= at), count(*) FILTER (WHERE i.due > at AND i.claim IS NOT NULL),
        count(*) FILTER (WHERE i.due > at AND i.claim IS NULL AND i.due < 'infinity'),
        count(*) FILTER (WHERE i.due = 'infinity'),
        min(i.due) FILTER (WHERE i.due <= at)
        INTO ready, claimed, delayed, buried, ready_since
        FROM {schema}.item i WHERE i.space = of_space COLLATE "C";
    SELECT min(d.since) INTO deferred_since FROM {schema}.deferral d WHERE d.space = of_space COLLATE "C" AND d.due = (
        SELECT i.due FROM {schema}.item i WHERE i.key = ANY (ARRAY[d.key]) AND i.space = d.space ORDER BY i.key);
    oldest_us := extract(epoch FROM at - least(ready_since, deferred_since)) * 1000000;
END
$leasehold$;

-- Returns buried items in key order, starting after `after` (NULL: at the first). The page ends after `max_items` rows,
-- or with the row that reaches `max_bytes`. NULL means no limit.
CREATE OR REPLACE FUNCTION {schema}.buried_page(
    queue text, after text, max_items bigint, max_bytes bigint DEFAULT NULL,
    OUT of_key text, OUT of_item text, OUT of_attempts int, OUT error text
) RETURNS SETOF record LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan AS $leasehold$
BEGIN
    PERFORM {schema}.bury_lost(queue COLLATE "C");
    FOR of_key, of_item, of_attempts, error IN
        SELECT i.key, i.item, i.attempts, i.last_error FROM {schema}.item i
            WHERE i.space = queue COLLATE "C" AND i.due = 'infinity' AND (after IS NULL OR i.key > after COLLATE "C")
            ORDER BY i.key LIMIT max_items
    LOOP
        of_item := {schema}.readable(of_item);
        error := {schema}.readable(error);
        RETURN NEXT;
        max_bytes := max_bytes - octet_length(of_key) - octet_length(of_item) - coalesce(octet_length(error), 0);
        EXIT WHEN max_bytes <= 0;
    END LOOP;
END
$leasehold$;

-- Returns the buried items of a queue.
CREATE OR REPLACE FUNCTION {schema}.buried(
    queue text, OUT of_key text, OUT of_item text, OUT of_attempts int, OUT error text
) RETURNS SETOF record LANGUAGE sql AS $leasehold$
    SELECT * FROM {schema}.buried_page(queue, NULL, NULL)
$leasehold$;

-- Removes an item that no worker has, and its follow-up. Returns the later of the two.
-- If a worker has the item, leaves a removal and returns NULL.
CREATE OR REPLACE FUNCTION {schema}.remove(queue text, of_key text) RETURNS text
LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    item_place tid;
    follow_up_place tid;
    removed text;
    later text;
    is_claimed boolean;
    follow_up_due timestamptz;
BEGIN
    PERFORM {schema}.durable();
    -- The common case: the item is not locked, and has no follow-up.
    BEGIN
        SELECT i.ctid INTO item_place FROM {schema}.item i
            WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C"
                AND (i.claim IS NULL OR i.due <= clock_timestamp())
                AND NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C")
            ORDER BY i.key FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RAISE SQLSTATE 'LH000';
        END IF;
        DELETE FROM {schema}.item i WHERE i.ctid = item_place RETURNING i.item INTO removed;
        RETURN {schema}.readable(removed);
    EXCEPTION WHEN SQLSTATE 'LH000' THEN
        -- The rollback has unlocked an item that was claimed just now.
    END;
    FOR attempt IN 1..1000 LOOP
        SELECT (
            SELECT i.claim IS NOT NULL AND i.due > clock_timestamp() FROM {schema}.item i
                WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C" ORDER BY i.key
        ), (SELECT f.due FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C")
            INTO is_claimed, follow_up_due;
        IF is_claimed AND follow_up_due IS NULL THEN
            INSERT INTO {schema}.follow_up (space, key, item, priority, due, max_attempts)
                VALUES (queue, of_key, '', 0, 'infinity', 0) ON CONFLICT (space, key) DO NOTHING;
            -- A rerun or another removal was added meanwhile.
            CONTINUE WHEN NOT FOUND;
        ELSIF is_claimed AND follow_up_due < 'infinity' THEN
            -- Keep `promote` off the rerun until it can see the removal. An update also fails a `promote` whose snapshot
            -- is older than the removal, which a mere lock would not.
            UPDATE {schema}.follow_up f SET due = f.due
                WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C" AND f.due < 'infinity'
                RETURNING f.due INTO follow_up_due;
            -- The rerun was promoted or removed meanwhile.
            CONTINUE WHEN NOT FOUND;
            INSERT INTO {schema}.pending_removal VALUES (queue, of_key, follow_up_due) ON CONFLICT (space, key, due) DO NOTHING;
        END IF;
        -- Go on while there is an item that no worker has, or only a follow-up.
        IF coalesce(is_claimed, follow_up_due IS NULL) THEN
            RETURN NULL;
        END IF;
        BEGIN
            -- 1. Wait for one row, without a lock on the other. Transactions lock them in either order, so that could deadlock.
            IF attempt % 2 = 1 THEN
                PERFORM FROM {schema}.item i
                    WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C"
                        AND (i.claim IS NULL OR i.due <= clock_timestamp())
                    ORDER BY i.key FOR UPDATE;
            ELSE
                PERFORM FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C" FOR UPDATE;
            END IF;
            -- 2. Lock both, without waiting.
            SELECT f.ctid INTO follow_up_place FROM {schema}.follow_up f
                WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C" FOR UPDATE SKIP LOCKED;
            SELECT i.ctid INTO item_place FROM {schema}.item i
                WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C"
                    AND (i.claim IS NULL OR i.due <= clock_timestamp())
                ORDER BY i.key FOR UPDATE SKIP LOCKED;
            -- 3. Check that neither was skipped. This takes one snapshot, as `promote` moves a job between the tables.
            IF follow_up_place IS DISTINCT FROM (
                SELECT f.ctid FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C"
            ) OR item_place IS DISTINCT FROM (
                SELECT i.ctid FROM {schema}.item i
                    WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C" ORDER BY i.key
            ) THEN
                RAISE SQLSTATE 'LH000';
            END IF;
            -- 4. Delete both. A user's trigger may keep a row or add one, so the check comes first.
            DELETE FROM {schema}.follow_up f WHERE f.ctid = follow_up_place
                RETURNING CASE WHEN f.due < 'infinity' THEN f.item END INTO later;
            DELETE FROM {schema}.item i WHERE i.ctid = item_place RETURNING i.item INTO removed;
            RETURN {schema}.readable(coalesce(later, removed));
        EXCEPTION WHEN SQLSTATE 'LH000' THEN
            -- The rollback has unlocked both rows, also an item that was claimed during the wait.
        END;
    END LOOP;
    RAISE 'cannot lock job % of queue %', quote_literal({schema}.readable(of_key)), quote_literal({schema}.readable(queue))
        USING HINT = 'A row security policy forbids it, or other transactions keep locking it.';
END
$leasehold$;

-- Makes a buried item ready again, with all its attempts. Returns whether there was one.
CREATE OR REPLACE FUNCTION {schema}.unbury(queue text, of_key text) RETURNS boolean
LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    is_ready boolean;
    place tid;
BEGIN
    PERFORM {schema}.durable();
    PERFORM {schema}.promote(queue COLLATE "C", of_key);
    IF EXISTS (
        SELECT FROM {schema}.follow_up f WHERE f.space = queue COLLATE "C" AND f.key = of_key COLLATE "C" AND f.due < 'infinity'
    ) THEN
        -- The item is claimed, or the follow-up is about to replace it.
        RETURN false;
    END IF;
    IF current_setting('transaction_isolation') = 'serializable' THEN
        -- An UPDATE would read the index page that it writes, as other calls do. An upsert finds the row without a
        -- predicate lock. It is rolled back unless it has found a buried item.
        BEGIN
            INSERT INTO {schema}.item AS i (key, space, item, priority, due, max_attempts)
                VALUES (of_key, queue, '', 0, 'infinity', 0)
                ON CONFLICT (key, space) DO UPDATE SET due = clock_timestamp(), attempts = 0 WHERE i.due = 'infinity'
                RETURNING i.due < 'infinity' INTO is_ready;
            IF is_ready IS NOT TRUE THEN
                RAISE SQLSTATE 'LH000';
            END IF;
        EXCEPTION WHEN SQLSTATE 'LH000' OR serialization_failure OR not_null_violation OR program_limit_exceeded THEN
        END;
    END IF;
    IF is_ready IS NOT TRUE THEN
        BEGIN
            -- An item that was lost in its last attempt is buried, even if `bury_lost` has not marked it yet.
            SELECT i.ctid INTO place FROM {schema}.item i
                WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C" AND CASE
                    WHEN i.claim IS NOT NULL AND i.due <= clock_timestamp() AND i.attempts - {attempt_limit} >= (
                        SELECT count(*) FROM {schema}.pending_refund r WHERE r.space = i.space AND r.token = i.token
                    ) THEN NOT {schema}.is_batched(i.claim)
                END ORDER BY i.key FOR UPDATE SKIP LOCKED;
            IF FOUND THEN
                INSERT INTO {schema}.lapsed_claim SELECT i.claim, i.space, i.key, i.attempts, i.token FROM {schema}.item i
                    WHERE i.ctid = place ON CONFLICT (claim) DO NOTHING;
            ELSE
                SELECT i.ctid INTO place FROM {schema}.item i
                    WHERE i.key = ANY (ARRAY[of_key COLLATE "C"]) AND i.space = queue COLLATE "C" AND i.due = 'infinity'
                    ORDER BY i.key FOR NO KEY UPDATE;
                IF NOT FOUND THEN
                    RAISE SQLSTATE 'LH000';
                END IF;
            END IF;
            UPDATE {schema}.item i SET due = clock_timestamp(), attempts = 0, claim = NULL,
                last_error = CASE WHEN i.claim IS NULL THEN i.last_error ELSE {schema}.lost(i.holder) END
                WHERE i.ctid = place;
        EXCEPTION WHEN SQLSTATE 'LH000' THEN
            -- The rollback has unlocked an item that was claimed or renewed just now.
            RETURN false;
        END;
    END IF;
    PERFORM {schema}.wake(queue);
    RETURN true;
END
$leasehold$;

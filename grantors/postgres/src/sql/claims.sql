-- One row for each item of a queue. All that decides who works on it is in this row.
--
--   an item is | claim    | due
--   ready      | NULL     | since when
--   delayed    | NULL     | when it will be ready
--   claimed    | its id   | when the last promise to its worker is over
--   lost       | its id   | over: it is as good as ready, or is buried if that was its last attempt
--   buried     | NULL     | infinity
CREATE TABLE IF NOT EXISTS {schema}.item (
    key text COLLATE "C" NOT NULL,
    space text COLLATE "C" NOT NULL,
    item text NOT NULL,
    priority smallint NOT NULL,
    due timestamptz NOT NULL,
    -- How many have begun, without those that were given back.
    attempts int NOT NULL DEFAULT 0,
    max_attempts int NOT NULL,
    last_error text,
    claim uuid,
    -- Of the last claim.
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

-- Has a worker that waits look for an item. If it finds one, it wakes the next worker. So this only reads, and a
-- transaction of a user that pushes an item blocks no other one. The newest promise is that of a worker that is alive.
CREATE OR REPLACE FUNCTION {schema}.wake(of_space text) RETURNS void LANGUAGE plpgsql AS $leasehold$
DECLARE
    of_id uuid;
BEGIN
    SELECT w.id INTO of_id FROM {schema}.idle w WHERE w.space = of_space AND w.expires > clock_timestamp()
        ORDER BY w.expires DESC LIMIT 1;
    IF FOUND THEN
        PERFORM pg_notify('{channel}', of_id::text);
    END IF;
END
$leasehold$;

-- Adds an item to a queue. Returns false if there is one with this key that is not finished.
CREATE OR REPLACE FUNCTION {schema}.push(
    queue text, new_key text, new_item text,
    delay interval DEFAULT '0', priority int DEFAULT 0, max_attempts int DEFAULT 5
) RETURNS boolean LANGUAGE plpgsql AS $leasehold$
BEGIN
    INSERT INTO {schema}.item (key, space, item, priority, due, max_attempts)
        VALUES (new_key, queue, new_item, push.priority, clock_timestamp() + delay, push.max_attempts)
        ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM {schema}.wake(queue);
    RETURN true;
END
$leasehold$;

-- Finishes the item of a claim in a transaction of the user: if that is rolled back, the claim is as it was.
CREATE OR REPLACE FUNCTION {schema}.finish(of_key text, of_token bigint) RETURNS void LANGUAGE plpgsql AS $leasehold$
BEGIN
    PERFORM {schema}.guard(of_key, of_token);
    DELETE FROM {schema}.item i WHERE i.key = of_key AND i.token = of_token;
END
$leasehold$;

-- Renews a claim: 'kept'; 'over'; 'busy', if a transaction of the user has finished it and is not over.
-- A request for an item that is repeated, as its answer was lost, gets back what it was given, also after the promise. With
-- another item it would have two.
CREATE OR REPLACE FUNCTION {schema}.renew_claim(of_id uuid, promise interval, is_request boolean) RETURNS text
LANGUAGE plpgsql AS $leasehold$
DECLARE
    item {schema}.item;
    at timestamptz;
BEGIN
    SELECT i.* INTO item FROM {schema}.item i WHERE i.claim = of_id FOR NO KEY UPDATE SKIP LOCKED;
    at := clock_timestamp();
    IF NOT FOUND THEN
        PERFORM FROM {schema}.item i WHERE i.claim = of_id;
        RETURN CASE WHEN FOUND THEN 'busy' ELSE 'over' END;
    ELSIF item.due <= at AND NOT is_request THEN
        RETURN 'over';
    END IF;
    UPDATE {schema}.item i SET due = greatest(i.due, at + promise) WHERE i.claim = of_id;
    RETURN 'kept';
END
$leasehold$;

-- Ends a claim: 'ended'; 'over', if it was over before; 'busy'. The kind says what becomes of the item: 'finish',
-- 'return', which costs no attempt, 'retry' or 'bury'.
CREATE OR REPLACE FUNCTION {schema}.end_claim(of_id uuid, kind text, delay interval, error text) RETURNS text
LANGUAGE plpgsql AS $leasehold$
DECLARE
    item {schema}.item;
    at timestamptz;
BEGIN
    -- This lock conflicts with that of `guard`: what the worker writes under the claim comes before the next claim.
    SELECT i.* INTO item FROM {schema}.item i WHERE i.claim = of_id FOR UPDATE SKIP LOCKED;
    at := clock_timestamp();
    IF NOT FOUND THEN
        DELETE FROM {schema}.idle w WHERE w.id = of_id;
        PERFORM FROM {schema}.item i WHERE i.claim = of_id;
        RETURN CASE WHEN FOUND THEN 'busy' ELSE 'over' END;
    ELSIF item.due <= at THEN
        RETURN 'over';
    ELSIF kind = 'finish' THEN
        DELETE FROM {schema}.item i WHERE i.claim = of_id;
        RETURN 'ended';
    END IF;
    IF kind = 'return' THEN
        item.attempts := item.attempts - 1;
    END IF;
    UPDATE {schema}.item i SET
        claim = NULL, attempts = item.attempts, last_error = coalesce(error, i.last_error),
        due = CASE WHEN kind = 'bury' OR item.attempts >= i.max_attempts THEN 'infinity' ELSE at + delay END
        WHERE i.claim = of_id;
    PERFORM {schema}.wake(item.space);
    RETURN 'ended';
END
$leasehold$;

-- Returns the error of an attempt whose worker has crashed, or could not reach the database.
CREATE OR REPLACE FUNCTION {schema}.lost(worker text) RETURNS text LANGUAGE sql IMMUTABLE AS
    $leasehold$ SELECT 'no message from ' || worker || ' for too long' $leasehold$;

-- Gives the items that are ready to those who ask, in the order of the ids. Returns when the next item is due.
CREATE OR REPLACE FUNCTION {schema}.claim(of_space text, ids uuid[], holders text[], promise interval)
RETURNS timestamptz LANGUAGE plpgsql AS $leasehold$
DECLARE
    level int := 32768;
    given int := 0;
    at timestamptz := clock_timestamp();
    next_due timestamptz;
    ready record;
    has_buried boolean;
BEGIN
    LOOP
        -- 1. Go to the next priority. In each, the index has the items in the order in which they are due.
        SELECT i.priority INTO level FROM {schema}.item i WHERE i.space = of_space AND i.priority < level
            ORDER BY i.priority DESC LIMIT 1;
        IF NOT FOUND THEN
            RETURN next_due;
        END IF;
        LOOP
            -- 2. Take as many as are asked for. By its place in the table, a row is found without statistics: there are
            -- none for a queue that is new.
            has_buried := false;
            FOR ready IN
                SELECT i.ctid AS place, i.attempts >= i.max_attempts AS is_lost FROM {schema}.item i
                    WHERE i.space = of_space AND i.priority = level AND i.due <= at
                    ORDER BY i.due LIMIT cardinality(ids) - given FOR UPDATE SKIP LOCKED
            LOOP
                IF ready.is_lost THEN
                    -- Its worker was lost in the last attempt. Another item is given in its place.
                    has_buried := true;
                    UPDATE {schema}.item i SET claim = NULL, due = 'infinity', last_error = {schema}.lost(i.holder)
                        WHERE i.ctid = ready.place;
                    CONTINUE;
                END IF;
                given := given + 1;
                UPDATE {schema}.item i SET
                    last_error = CASE WHEN i.claim IS NULL THEN i.last_error ELSE {schema}.lost(i.holder) END,
                    claim = ids[given], holder = holders[given], token = {schema}.next_token(i.token),
                    attempts = i.attempts + 1, due = clock_timestamp() + promise
                    WHERE i.ctid = ready.place;
            END LOOP;
            IF given = cardinality(ids) THEN
                -- There may be more.
                RETURN at;
            END IF;
            EXIT WHEN NOT has_buried;
        END LOOP;
        next_due := least(next_due, (
            SELECT i.due FROM {schema}.item i WHERE i.space = of_space AND i.priority = level AND i.due > at
                AND i.due < 'infinity' ORDER BY i.due LIMIT 1
        ));
    END LOOP;
END
$leasehold$;

-- Answers many messages about the items of a queue. `process` is a number of the program, also when its connection was
-- lost and made again. Times are in microseconds.
CREATE OR REPLACE FUNCTION {schema}.exchange_claims(
    of_space text, process bigint, promise_us bigint, kinds text[], ids text[], holders text[], queues boolean[],
    delays_us bigint[], errors text[]
) RETURNS TABLE (
    number bigint, answer text, new_token bigint, rest_us bigint, of_key text, of_item text, attempt int, error text
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    promise interval := promise_us * interval '1 microsecond';
    asked uuid[] := '{}';
    asking text[] := '{}';
    next_due timestamptz;
    m record;
BEGIN
    PERFORM {schema}.durable();
    -- As for leases: many items may arrive at once.
    PERFORM set_config('enable_seqscan', 'off', true);
    -- A statement of the lost connection may still be at work on the same messages, where this one cannot see it.
    IF NOT pg_try_advisory_xact_lock(process) THEN
        RETURN QUERY SELECT k.number, 'busy', NULL::bigint, NULL::bigint, NULL, NULL, NULL::int, NULL
            FROM unnest(kinds) WITH ORDINALITY AS k (kind, number);
        RETURN;
    END IF;
    -- Requests for items come last: what others give back can be claimed at once.
    FOR m IN
        SELECT * FROM unnest(kinds, ids::uuid[], holders, delays_us, errors)
            WITH ORDINALITY AS t (kind, id, holder, delay_us, error, number)
            ORDER BY t.kind = 'ask', t.number
    LOOP
        number := m.number;
        IF m.kind IN ('ask', 'renew') THEN
            answer := {schema}.renew_claim(m.id, promise, m.kind = 'ask');
        ELSE
            answer := {schema}.end_claim(m.id, m.kind, m.delay_us * interval '1 microsecond', m.error);
        END IF;
        IF m.kind <> 'ask' THEN
            RETURN NEXT;
        ELSIF answer = 'over' THEN
            -- A request that was repeated would have found its claim.
            asked := asked || m.id;
            asking := asking || m.holder;
        END IF;
    END LOOP;
    IF asked <> '{}' THEN
        next_due := {schema}.claim(of_space, asked, asking, promise);
        DELETE FROM {schema}.idle w USING {schema}.item i WHERE w.id = ANY (asked) AND i.claim = w.id;
        IF next_due <= clock_timestamp() THEN
            PERFORM {schema}.wake(of_space);
        END IF;
        -- A worker that waits looks often, and most of its looks must write nothing. So rows that are good for long enough
        -- are left out here: a conflict would lock them, which is a write, too.
        INSERT INTO {schema}.idle (id, space, expires)
            SELECT a.id, of_space, clock_timestamp() + promise
                FROM unnest(ids::uuid[], queues) AS a (id, queues)
                WHERE a.queues AND a.id = ANY (asked) AND NOT EXISTS (SELECT FROM {schema}.item i WHERE i.claim = a.id)
                    AND NOT EXISTS (
                        SELECT FROM {schema}.idle w
                            WHERE w.id = a.id AND w.expires >= clock_timestamp() + promise * 0.75
                    )
            ON CONFLICT (id) DO UPDATE SET expires = excluded.expires;
    END IF;
    RETURN QUERY
        SELECT a.number, CASE WHEN i.key IS NOT NULL THEN 'granted' WHEN a.queues THEN 'waits' ELSE 'held' END,
            i.token, (extract(epoch FROM next_due - clock_timestamp()) * 1000000)::bigint,
            i.key, i.item, i.attempts, i.last_error
        FROM unnest(kinds, ids::uuid[], queues) WITH ORDINALITY AS a (kind, id, queues, number)
            LEFT JOIN {schema}.item i ON i.claim = a.id AND i.due > clock_timestamp()
        WHERE a.kind = 'ask';
END
$leasehold$;

-- Buries what was lost in its last attempt, and was not looked at since.
CREATE OR REPLACE FUNCTION {schema}.bury_lost(of_space text) RETURNS void LANGUAGE sql AS $leasehold$
    UPDATE {schema}.item SET claim = NULL, due = 'infinity', last_error = {schema}.lost(holder)
        WHERE ctid = ANY (ARRAY (
            SELECT i.ctid FROM {schema}.item i
                WHERE i.claim IS NOT NULL AND i.space = of_space AND i.due <= clock_timestamp()
                    AND i.attempts >= i.max_attempts
                FOR UPDATE SKIP LOCKED
        ))
$leasehold$;

-- Counts the items of a queue, and returns for how long the oldest of the ready ones has been ready, in microseconds.
CREATE OR REPLACE FUNCTION {schema}.figures(
    of_space text, OUT ready bigint, OUT claimed bigint, OUT delayed bigint, OUT buried bigint, OUT oldest_us bigint
) LANGUAGE plpgsql AS $leasehold$
DECLARE
    at timestamptz;
BEGIN
    PERFORM {schema}.bury_lost(of_space);
    at := clock_timestamp();
    SELECT count(*) FILTER (WHERE i.due <= at), count(*) FILTER (WHERE i.due > at AND i.claim IS NOT NULL),
        count(*) FILTER (WHERE i.due > at AND i.claim IS NULL AND i.due < 'infinity'),
        count(*) FILTER (WHERE i.due = 'infinity'),
        (extract(epoch FROM at - min(i.due) FILTER (WHERE i.due <= at)) * 1000000)::bigint
        INTO ready, claimed, delayed, buried, oldest_us
        FROM {schema}.item i WHERE i.space = of_space;
END
$leasehold$;

-- Returns the buried items of a queue.
CREATE OR REPLACE FUNCTION {schema}.buried(
    queue text, OUT of_key text, OUT of_item text, OUT of_attempts int, OUT error text
) RETURNS SETOF record LANGUAGE plpgsql AS $leasehold$
BEGIN
    PERFORM {schema}.bury_lost(queue);
    RETURN QUERY SELECT i.key, i.item, i.attempts, i.last_error FROM {schema}.item i
        WHERE i.space = queue AND i.due = 'infinity' ORDER BY i.key;
END
$leasehold$;

-- Removes an item that no worker has, and returns it.
CREATE OR REPLACE FUNCTION {schema}.remove(queue text, of_key text) RETURNS text LANGUAGE sql AS $leasehold$
    DELETE FROM {schema}.item i WHERE i.key = of_key AND i.space = queue
        AND (i.claim IS NULL OR i.due <= clock_timestamp()) RETURNING i.item
$leasehold$;

-- Makes a buried item ready again, with all its attempts. Returns whether there was one.
CREATE OR REPLACE FUNCTION {schema}.unbury(queue text, of_key text) RETURNS boolean
LANGUAGE plpgsql AS $leasehold$
BEGIN
    PERFORM {schema}.bury_lost(queue);
    UPDATE {schema}.item i SET due = clock_timestamp(), attempts = 0
        WHERE i.key = of_key AND i.space = queue AND i.due = 'infinity';
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM {schema}.wake(queue);
    RETURN true;
END
$leasehold$;

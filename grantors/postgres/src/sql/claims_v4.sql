-- The claim protocol of schema 4 clients, which send one request for each item.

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
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $leasehold$
DECLARE
    of_space text := (SELECT i.space FROM {schema}.item i WHERE i.claim = of_id);
    answer text;
BEGIN
    SELECT u.answer INTO answer FROM {schema}.update_claims(
        ARRAY[of_id], ARRAY[kind], ARRAY[(date_part('epoch', delay) * 1000000)::bigint], ARRAY[convert_to(error, 'UTF8')]
    ) u;
    IF answer IN ('over', 'busy') THEN
        DELETE FROM {schema}.idle w WHERE w.id = of_id;
        RETURN answer;
    ELSIF kind <> 'finish' THEN
        PERFORM {schema}.wake(of_space);
    END IF;
    RETURN 'ended';
END
$leasehold$;

-- Gives the items that are ready to those who ask, in the order of the ids. Returns when the next item is due.
CREATE OR REPLACE FUNCTION {schema}.claim(of_space text, ids uuid[], holders text[], promise interval)
RETURNS timestamptz LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $leasehold$
DECLARE
    rest_us bigint;
BEGIN
    PERFORM {schema}.settle(of_space);
    SELECT t.time_us INTO rest_us FROM {schema}.take_items(
        of_space, ARRAY (SELECT convert_to(h, 'UTF8') FROM unnest(holders) h), array_fill(1, ARRAY[cardinality(ids)]),
        NULL, ids, promise, 0
    ) t WHERE t.answer = 'waits';
    RETURN clock_timestamp() + CASE WHEN FOUND THEN rest_us ELSE 0 END * interval '1 microsecond';
END
$leasehold$;

-- Answers many messages about the items of a queue. `process` is a number of the program, also when its connection was
-- lost and made again. Times are in microseconds.
CREATE OR REPLACE FUNCTION {schema}.exchange_claims(
    of_space text, process bigint, promise_us bigint, kinds text[], ids text[], holders text[], queues boolean[],
    delays_us bigint[], errors text[]
) RETURNS TABLE (
    number bigint, answer text, new_token bigint, rest_us bigint, of_key text, of_item text, attempt int, error text
) LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    promise interval := promise_us * interval '1 microsecond';
    asked uuid[] := '{}';
    asking text[] := '{}';
    next_due timestamptz;
    m record;
BEGIN
    PERFORM {schema}.durable(), {schema}.limit_stall(promise);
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
        DELETE FROM {schema}.idle w WHERE w.id = ANY (ARRAY (SELECT i.claim FROM {schema}.item i WHERE i.claim = ANY (asked)));
        IF next_due <= clock_timestamp() THEN
            PERFORM {schema}.wake(of_space);
        END IF;
        -- A worker that waits looks often, and most of its looks must write nothing. So rows that are good for long enough
        -- are left out here: a conflict would lock them, which is a write, too.
        INSERT INTO {schema}.idle (id, space, expires)
            SELECT a.id, of_space, clock_timestamp() + promise
                FROM unnest(ids::uuid[], queues) AS a (id, queues)
                WHERE a.queues AND a.id = ANY (asked)
                    AND (SELECT i.claim FROM {schema}.item i WHERE i.claim = a.id LIMIT 1) IS NULL
                    AND (
                        SELECT w.expires >= clock_timestamp() + promise * 0.75 FROM {schema}.idle w WHERE w.id = a.id
                    ) IS NOT TRUE
            ON CONFLICT (id) DO UPDATE SET expires = excluded.expires;
    END IF;
    RETURN QUERY
        SELECT a.number, CASE WHEN i.key IS NOT NULL THEN 'granted' WHEN a.queues THEN 'waits' ELSE 'held' END,
            i.token, (extract(epoch FROM next_due - clock_timestamp()) * 1000000)::bigint,
            i.key, i.item, i.attempts, i.last_error
        FROM unnest(kinds, ids::uuid[], queues) WITH ORDINALITY AS a (kind, id, queues, number)
            LEFT JOIN LATERAL (
                SELECT o.* FROM {schema}.item o WHERE o.claim = a.id AND o.due > clock_timestamp() LIMIT 1
            ) i ON true
        WHERE a.kind = 'ask';
END
$leasehold$;

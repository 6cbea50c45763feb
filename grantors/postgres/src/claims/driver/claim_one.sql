-- Claims the first ready item as `take_backlog` does, and returns the same row. Does nothing if the item has failed before
-- or is larger than the budget, or if `exchange_items` would have more to do.
--
-- $1 queue, $2 process, $3 id of the claim, $4 worker, $5 promise in microseconds, $6 budget in bytes.
WITH c AS MATERIALIZED (
    SELECT o.ctid AS place, o.due FROM {schema}.item o
        WHERE o.space = $1 AND o.due <= now() AND o.priority = coalesce((
            SELECT p.priority FROM {schema}.item p WHERE p.space = $1 AND p.priority > 0 ORDER BY p.priority DESC LIMIT 1
        ), 0)
        ORDER BY o.due LIMIT 1 FOR UPDATE SKIP LOCKED
)
UPDATE {schema}.item i SET
    claim = $3::text::uuid, holder = {schema}.next_holder(convert_from($4, 'UTF8'), i.holder, i.token),
    attempts = 1, token = {schema}.next_token(i.token), due = clock_timestamp() + $5::bigint * interval '1 microsecond'
    FROM c WHERE i.ctid = c.place AND i.attempts = 0 AND getdatabaseencoding() = 'UTF8' AND {item_has_key}
        AND octet_length(i.key) + octet_length(i.item) + coalesce(octet_length(i.last_error), 0) <= $6::bigint
        AND NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = $1) AND pg_try_advisory_xact_lock($2::bigint)
    RETURNING text 'granted', 1, (date_part('epoch', greatest(c.due, 'epoch')) * 1000000)::bigint,
        i.claim, i.token, 1, NULL::bigint, i.key, i.item, i.last_error, {schema}.durable(), {schema}.wake($1)

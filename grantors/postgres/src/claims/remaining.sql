-- Returns the items of the queue $1 that a batch waits for. Returns none if there are more than $2, if they have more than
-- $3 bytes, or if a rerun is pending.
WITH remaining AS MATERIALIZED (
    SELECT i.key, i.item FROM {schema}.item i
        WHERE i.space = $1 AND i.due < 'infinity'
            AND (NOT {schema}.keeps_failing(i.claim, i.due, i.attempts, i.max_attempts, now())
                OR i.due = (SELECT d.due FROM {schema}.deferral d WHERE d.space = $1 AND d.key = i.key))
        ORDER BY i.priority, i.due LIMIT $2 + 1
)
SELECT r.key, r.item FROM remaining r
    WHERE (SELECT count(*) <= $2 AND sum(octet_length(o.item)) <= $3 FROM remaining o)
        AND NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = $1 AND f.due < 'infinity')

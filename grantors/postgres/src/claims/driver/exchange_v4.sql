-- Stands in for `exchange_items`, with its parameters and rows, on a schema 4 that has not been migrated.
WITH message AS (
    SELECT row_number() OVER () AS line, m.* FROM (
        SELECT u.n, u.id, CASE u.kind WHEN 'restore' THEN 'return' WHEN 'lose' THEN 'retry' ELSE u.kind END AS kind,
            CASE u.kind WHEN 'restore' THEN 0 ELSE u.us END AS us, u.error AS note
            FROM unnest($4, $5, $6, $7) WITH ORDINALITY AS u (id, kind, us, error, n)
        UNION ALL
        SELECT NULL, i.claim::text, 'return', 0, NULL FROM {schema}.item i
            WHERE i.claim BETWEEN rpad($11, 32, '0')::uuid AND rpad($10, 32, '0')::uuid
        UNION ALL (
            SELECT a.n, $10 || lpad(to_hex(row_number() OVER ()), 10, '0'), 'ask', 0, a.holder
                FROM unnest($8, $9) WITH ORDINALITY AS a (holder, size, n), generate_series(1, a.size) LIMIT 1000
        )
    ) m
), response AS (
    SELECT e.* FROM (
        SELECT array_agg(kind) AS kinds, array_agg(id) AS ids, array_agg(us) AS times, array_agg(
            CASE getdatabaseencoding() WHEN 'UTF8' THEN convert_from(note, 'UTF8') ELSE encode(note, 'escape') END
        ) AS notes FROM message
    ) m, {schema}.exchange_claims($1, $2, $3, m.kinds, m.ids, m.notes, NULL, m.times, m.notes) e
)
SELECT
    CASE
        WHEN r.answer = 'busy' AND (m.kind = 'ask' OR m.n IS NULL) THEN 'locked'
        WHEN r.answer <> 'held' THEN r.answer
        WHEN $15 AND NOT EXISTS (SELECT FROM {schema}.item i WHERE i.space = $1 AND i.due < 'infinity') THEN 'empty'
        ELSE 'waits'
    END,
    m.n::int, r.rest_us, m.id::uuid, r.new_token, r.attempt, NULL::bigint, r.of_key, r.of_item, r.error
    FROM response r JOIN message m ON m.line = r.number WHERE r.answer NOT IN ('kept', 'ended')

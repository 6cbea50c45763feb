-- Returns the content of each claim in $1, in order, or NULLs if the claim has been lost.
SELECT i.key, i.item, {schema}.readable(i.last_error) FROM unnest($1::uuid[]) WITH ORDINALITY AS c (id, n)
    LEFT JOIN LATERAL (SELECT o.key, o.item, o.last_error FROM {schema}.item o WHERE o.claim = c.id LIMIT 1) i ON true
    ORDER BY c.n

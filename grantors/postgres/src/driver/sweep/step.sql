SET LOCAL enable_tidscan = on;
-- One step at a time in a schema, so that any number of clients keep at most one backend busy.
WITH turn AS (
    SELECT pg_try_advisory_xact_lock(hashtext('leasehold.sweep'), hashtext('{channel}')) AS has_turn
), found AS (
    -- Page by page, and lazily: locking a row writes its page, so nothing beyond the limits may be locked.
    SELECT page, tids FROM generate_series({start}, {end} - 1) page, LATERAL (SELECT ARRAY (
        -- IS TRUE rules out indexes and joins. OFFSET 0 keeps the planner from running this once per use of `tids`.
        SELECT r.ctid FROM {schema}.{table} r WHERE {is_in_page} AND ({is_unused}) IS TRUE FOR UPDATE SKIP LOCKED
    ) AS tids OFFSET 0) unused WHERE (TABLE turn) AND {is_own} AND cardinality(tids) > 0 LIMIT {max_written}
), swept AS (
    DELETE FROM {schema}.{table} t WHERE t.ctid = ANY (ARRAY (SELECT unnest(tids) FROM found LIMIT {max_rows}))
        RETURNING t.ctid AS tid, t.*
){dependents}
SELECT (TABLE turn) AS has_turn, count(*) AS deleted, CASE
    -- The last page may have more rows.
    WHEN count(*) = {max_rows} THEN (max(tid)::text::point)[0]::bigint
    ELSE (SELECT max(page) + 1 FROM found HAVING count(*) = {max_written})
END AS stopped_at FROM swept;
-- A commit waits for its WAL only if the transaction has an id. A step that deletes nothing would have none, but it can
-- still write every page that it prunes or sets hint bits on. A step that has written nothing does not wait.
SELECT txid_current();
-- A statement of its own, as the dependent rows are deleted after the query above has produced its row.
SELECT (date_part('epoch', clock_timestamp() - now()) * 1000000)::bigint AS micros

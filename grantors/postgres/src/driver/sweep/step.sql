SET LOCAL enable_seqscan = off;
SET LOCAL enable_tidscan = on;
SET LOCAL jit = off;
-- One step at a time in a schema, so that any number of clients keep at most one backend busy.
WITH turn AS (
    SELECT pg_try_advisory_xact_lock(hashtext('leasehold.sweep'), hashtext('{channel}')) AS has_turn
), swept AS (
    DELETE FROM {schema}.{table} t WHERE (TABLE turn) AND t.ctid = ANY (ARRAY (
        -- IS TRUE rules out indexes and joins, so the rows come in the order of their pages.
        SELECT r.ctid FROM {schema}.{table} r WHERE {is_in_pages} AND ({is_unused}) IS TRUE
            LIMIT {max_rows} FOR UPDATE SKIP LOCKED
    )) RETURNING t.ctid AS tid, t.*
){dependents}
SELECT (TABLE turn) AS has_turn, count(*) AS deleted, (max(tid)::text::point)[0]::bigint AS last_page FROM swept;
-- A commit waits for its WAL only if the transaction has an id. A step that deletes nothing would have none, but it can
-- still write every page that it prunes or sets hint bits on. A step that has written nothing does not wait.
SELECT txid_current();
-- A statement of its own, as the dependent rows are deleted after the query above has produced its row.
SELECT (date_part('epoch', clock_timestamp() - now()) * 1000000)::bigint AS micros

-- Finishes the item of a claim as `update_claims` does, and returns a row. Does nothing if the claim has ended or its row
-- is locked, or if `exchange_items` would have more to do.
--
-- $1 queue, $2 process, $3 id of the claim.
DELETE FROM {schema}.item i
    WHERE i.ctid = (
        SELECT o.ctid FROM {schema}.item o WHERE o.claim = $3::text::uuid AND o.due > clock_timestamp() FOR UPDATE SKIP LOCKED
    ) AND NOT EXISTS (SELECT FROM {schema}.follow_up f WHERE f.space = $1) AND pg_try_advisory_xact_lock($2::bigint)
    RETURNING {schema}.durable()

-- Deletes what has not been used for an hour, and the refunds, removals and deferrals that apply to no item.
-- Returns whether there is more.
--
-- Only the publisher sweeps a replicated table. A subscriber skips the update of a row that it lacks, and would miss a grant.
CREATE OR REPLACE FUNCTION {schema}.sweep() RETURNS boolean LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    deleted bigint;
BEGIN
    DELETE FROM {schema}.waiter WHERE {schema}.is_replicated('{schema}.waiter') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT w.ctid FROM {schema}.waiter w WHERE w.expires < clock_timestamp() - interval '1 hour'
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.idle WHERE {schema}.is_replicated('{schema}.idle') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT w.ctid FROM {schema}.idle w WHERE w.expires < clock_timestamp() - interval '1 hour'
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.lapsed_claim WHERE {schema}.is_replicated('{schema}.lapsed_claim') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT l.ctid FROM {schema}.lapsed_claim l WHERE CASE WHEN l.noticed < clock_timestamp() - interval '1 hour' THEN (
            SELECT i.claim FROM {schema}.item i
                WHERE i.claim BETWEEN {schema}.process_bound(l.claim, '0') AND {schema}.process_bound(l.claim, 'f') LIMIT 1
        ) IS NULL END LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.pending_refund WHERE {schema}.is_replicated('{schema}.pending_refund') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT r.ctid FROM {schema}.pending_refund r WHERE r.token IS DISTINCT FROM (
            SELECT i.token FROM {schema}.item i WHERE i.key = ANY (ARRAY[r.key]) AND i.space = r.space ORDER BY i.key
        ) LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.pending_removal WHERE {schema}.is_replicated('{schema}.pending_removal') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT r.ctid FROM {schema}.pending_removal r WHERE r.due IS DISTINCT FROM (
            SELECT f.due FROM {schema}.follow_up f WHERE f.space = r.space AND f.key = r.key
        ) LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.deferral WHERE {schema}.is_replicated('{schema}.deferral') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT d.ctid FROM {schema}.deferral d WHERE (
            SELECT i.due = d.due OR i.claim IS NOT NULL FROM {schema}.item i
                WHERE i.key = ANY (ARRAY[d.key]) AND i.space = d.space ORDER BY i.key
        ) IS NOT TRUE LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.lease_request WHERE {schema}.is_replicated('{schema}.lease_request') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT r.ctid FROM {schema}.lease_request r WHERE (SELECT w.id FROM {schema}.waiter w WHERE w.id = r.id) IS NULL
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM {schema}.lease_slot_request WHERE {schema}.is_replicated('{schema}.lease_slot_request') IS NOT TRUE AND ctid = ANY (ARRAY (
        SELECT s.ctid FROM {schema}.lease_slot_request s WHERE (SELECT w.id FROM {schema}.waiter w WHERE w.id = s.id) IS NULL
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    ));
    WITH swept AS (
        DELETE FROM {schema}.lease WHERE {schema}.is_replicated('{schema}.lease') IS NOT TRUE AND ctid = ANY (ARRAY (
            SELECT l.ctid FROM {schema}.lease l WHERE l.expires < clock_timestamp() - interval '1 hour'
                LIMIT 1000 FOR UPDATE SKIP LOCKED
        )) RETURNING key, space
    ), swept_values AS (
        DELETE FROM {schema}.lease_value WHERE {schema}.is_replicated('{schema}.lease_value') IS NOT TRUE AND ctid = ANY (ARRAY (
            SELECT (SELECT v.ctid FROM {schema}.lease_value v WHERE v.key = s.key AND v.space = s.space) FROM swept s))
    )
    SELECT count(*) INTO deleted FROM swept;
    RETURN deleted = 1000;
END
$leasehold$;

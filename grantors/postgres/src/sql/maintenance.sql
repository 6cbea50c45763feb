-- Deletes what has not been used for an hour. Returns whether there is more.
CREATE OR REPLACE FUNCTION {schema}.sweep() RETURNS boolean LANGUAGE plpgsql AS $leasehold$
DECLARE
    deleted bigint;
BEGIN
    DELETE FROM {schema}.waiter WHERE id IN (
        SELECT w.id FROM {schema}.waiter w WHERE w.expires < clock_timestamp() - interval '1 hour'
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    DELETE FROM {schema}.idle WHERE id IN (
        SELECT w.id FROM {schema}.idle w WHERE w.expires < clock_timestamp() - interval '1 hour'
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    DELETE FROM {schema}.lapsed_claim WHERE claim IN (
        SELECT l.claim FROM {schema}.lapsed_claim l WHERE l.noticed < clock_timestamp() - interval '1 hour' AND NOT EXISTS (
            SELECT FROM {schema}.item i
                WHERE i.claim BETWEEN {schema}.process_bound(l.claim, '0') AND {schema}.process_bound(l.claim, 'f')
        ) LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    DELETE FROM {schema}.lease_request WHERE id IN (
        SELECT r.id FROM {schema}.lease_request r WHERE NOT EXISTS (SELECT FROM {schema}.waiter w WHERE w.id = r.id)
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    DELETE FROM {schema}.lease_slot_request WHERE id IN (
        SELECT s.id FROM {schema}.lease_slot_request s WHERE NOT EXISTS (SELECT FROM {schema}.waiter w WHERE w.id = s.id)
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    WITH swept AS (
        DELETE FROM {schema}.lease WHERE (key, space) IN (
            SELECT l.key, l.space FROM {schema}.lease l WHERE l.expires < clock_timestamp() - interval '1 hour'
                LIMIT 1000 FOR UPDATE SKIP LOCKED
        ) RETURNING key, space
    ), swept_values AS (
        DELETE FROM {schema}.lease_value v USING swept s WHERE v.key = s.key AND v.space = s.space
    )
    SELECT count(*) INTO deleted FROM swept;
    RETURN deleted = 1000;
END
$leasehold$;

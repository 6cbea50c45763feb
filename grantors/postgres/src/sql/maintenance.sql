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
    DELETE FROM {schema}.lease WHERE (key, space) IN (
        SELECT l.key, l.space FROM {schema}.lease l WHERE l.expires < clock_timestamp() - interval '1 hour'
            LIMIT 1000 FOR UPDATE SKIP LOCKED
    );
    GET DIAGNOSTICS deleted = ROW_COUNT;
    RETURN deleted = 1000;
END
$leasehold$;

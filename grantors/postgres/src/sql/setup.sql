-- What `leasehold-postgres` needs in a database. It can be run again, and keeps the leases that are held.

DO $leasehold$
BEGIN
    -- Only if it is missing: the statement demands the right to make schemas also if it is there.
    IF to_regnamespace('{schema}') IS NULL THEN
        CREATE SCHEMA IF NOT EXISTS {schema};
    END IF;
END
$leasehold$;

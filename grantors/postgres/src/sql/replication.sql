-- Returns whether a logical subscription writes to a table. NULL: the administrator has hidden that even from the owner.
CREATE OR REPLACE FUNCTION {schema}.is_replicated(of_table regclass) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $leasehold$
BEGIN
    IF NOT has_table_privilege('pg_subscription_rel', 'SELECT') THEN
        RETURN NULL;
    END IF;
    RETURN EXISTS (SELECT FROM pg_subscription_rel s WHERE s.srrelid = of_table);
END
$leasehold$;

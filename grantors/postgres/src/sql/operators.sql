-- A view is created only if it is missing or outdated. Replacing it waits for every transaction that has read it.

-- Who holds what. The table `lease` also keeps released and expired rows.
IF to_regclass('{schema}.live_leases') IS NULL THEN
    CREATE VIEW {schema}.live_leases AS
        SELECT l.space AS name_space, l.key, l.holder, l.token, l.expires, l.grace IS NOT NULL AS is_revoked, v.bytes AS value
            FROM {schema}.lease l LEFT JOIN {schema}.lease_value v USING (key, space, token)
            WHERE l.id IS NOT NULL AND l.expires > statement_timestamp();
END IF;

-- Who waits for what. Position 1 is served next.
IF to_regclass('{schema}.lease_waiters') IS NULL THEN
    CREATE VIEW {schema}.lease_waiters AS
        SELECT w.space AS name_space, w.key, row_number() OVER (PARTITION BY w.space, w.key ORDER BY w.place) AS position,
                n.holder AS waiter, l.holder AS held_by
            FROM {schema}.waiter w
                LEFT JOIN {schema}.lease_request n USING (id)
                LEFT JOIN {schema}.live_leases l ON l.key = w.key AND l.name_space = w.space
            WHERE w.expires > statement_timestamp();
END IF;

-- The jobs of each queue by state. A job whose last attempt has expired counts as buried before anyone marks it so.
IF to_regclass('{schema}.queue_depths') IS NULL OR found_revision < 13 THEN
    CREATE OR REPLACE VIEW {schema}.queue_depths AS
        SELECT i.space AS queue,
                count(*) FILTER (WHERE s.state = 'ready') AS ready, count(*) FILTER (WHERE s.state = 'claimed') AS claimed,
                count(*) FILTER (WHERE s.state = 'delayed') AS delayed, count(*) FILTER (WHERE s.state = 'buried') AS buried,
                statement_timestamp() - least(min(i.due) FILTER (WHERE s.state = 'ready'), min(d.since)) AS oldest
            FROM {schema}.item i LEFT JOIN {schema}.deferral d USING (space, key, due), LATERAL (SELECT CASE
                WHEN i.due = 'infinity' THEN 'buried'
                WHEN i.due > statement_timestamp() THEN CASE WHEN i.claim IS NULL THEN 'delayed' ELSE 'claimed' END
                WHEN i.claim IS NOT NULL AND i.attempts >= {attempt_limit} AND NOT {schema}.is_batched(i.claim) THEN 'buried'
                ELSE 'ready'
            END) s (state)
            GROUP BY i.space;
END IF;

-- Revokes the live lease on a key, and returns whether there was one. It does not wait for the lease to end: that happens
-- when its holder releases it or its promise runs out.
CREATE OR REPLACE FUNCTION {schema}.revoke_lease(key text, name_space text DEFAULT '', grace interval DEFAULT '0')
RETURNS boolean LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    live {schema}.lease;
BEGIN
    IF key IS NULL OR name_space IS NULL OR (grace BETWEEN '0' AND '1000 years') IS NOT TRUE THEN
        RAISE 'revoke_lease needs a key, a name space, and a grace from 0 to 1000 years'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    PERFORM {schema}.durable();
    -- Waits for a renewal in progress, which `revoke` would answer with 'busy'. A call that would change nothing keeps no
    -- lock, as its transaction may stay open.
    BEGIN
        -- A mere lock of the subtransaction would need a multixact when `revoke` updates the row.
        UPDATE {schema}.lease l SET grace = l.grace
            WHERE l.key = revoke_lease.key COLLATE "C" AND l.space = name_space COLLATE "C"
                AND l.id IS NOT NULL AND l.expires > clock_timestamp()
                AND (l.grace IS NULL OR revoke_lease.grace < l.grace OR clock_timestamp() + revoke_lease.grace < l.grace_ends)
            RETURNING l.* INTO live;
        IF NOT FOUND THEN
            RAISE SQLSTATE 'LH000';
        END IF;
    EXCEPTION WHEN SQLSTATE 'LH000' THEN
        -- The rollback has unlocked a row that was released or revoked just now.
    END;
    -- Outside the block, because a subtransaction that notifies keeps 8 kB until the transaction ends.
    IF FOUND THEN
        PERFORM {schema}.revoke(name_space COLLATE "C", key, live.token, grace);
        RETURN true;
    END IF;
    RETURN EXISTS (
        SELECT FROM {schema}.lease l
            WHERE l.key = revoke_lease.key COLLATE "C" AND l.space = name_space COLLATE "C"
                AND l.id IS NOT NULL AND l.expires > clock_timestamp());
END
$leasehold$;

-- Has the server end this transaction if its client stops reading a result for `patience`. Such a session is not idle,
-- and `statement_timeout` does not interrupt a write. On a Unix socket the setting has no effect, and on systems other than
-- Linux it would only log a complaint.
CREATE OR REPLACE FUNCTION {schema}.limit_stall(patience interval) RETURNS void LANGUAGE plpgsql AS $leasehold$
DECLARE
    millis int := least(ceil(date_part('epoch', patience) * 1000), 2147483647);
BEGIN
    IF current_setting('tcp_user_timeout')::int NOT BETWEEN 1 AND millis AND pg_catalog.version() LIKE '%linux%' THEN
        PERFORM set_config('tcp_user_timeout', millis::text, true);
    END IF;
END
$leasehold$;

-- Lets a transaction go on only if it acts under the current lease of a resource, or the current claim of an item.
-- Until the transaction ends, no other holder is granted the resource. Call it first, and write afterwards.
--
-- Under SERIALIZABLE, a query takes predicate locks on every row and index page that it reads, and so conflicts with the
-- transactions that write them. Therefore the functions that users call in their transactions
--
--   * read only their own rows, in the way that `planner.rs` explains;
--   * find a claimed item by the id of its claim, if the client has set `leasehold.claim`. A push inserts into the pages
--     of the primary key, but never into the index of claims.
CREATE OR REPLACE FUNCTION {schema}.guard(of_key text, of_token bigint) RETURNS void
LANGUAGE plpgsql {by_index} AS $leasehold$
DECLARE
    of_claim uuid := nullif(current_setting('leasehold.claim', true), '');
    ends timestamptz;
    rest interval;
    idle interval := current_setting('idle_in_transaction_session_timeout')::interval;
BEGIN
    IF of_claim IS NOT NULL THEN
        SELECT i.due INTO ends FROM {schema}.item i
            WHERE i.claim = of_claim AND (i.key = of_key COLLATE "C" AND i.token = of_token AND i.due > clock_timestamp()) IS TRUE
            FOR KEY SHARE;
    END IF;
    IF ends IS NULL THEN
        SELECT l.expires INTO ends FROM {schema}.lease l
            WHERE l.key = of_key COLLATE "C" AND l.token = of_token AND l.id IS NOT NULL AND l.expires > clock_timestamp()
            FOR KEY SHARE;
    END IF;
    IF ends IS NULL THEN
        SELECT i.due INTO ends FROM {schema}.item i
            WHERE i.key = of_key COLLATE "C" AND i.token = of_token AND (i.claim IS NOT NULL AND i.due > clock_timestamp()) IS TRUE
            FOR KEY SHARE;
    END IF;
    -- It may have waited for the lock.
    rest := ends - clock_timestamp();
    IF rest IS NULL OR rest <= interval '0' THEN
        -- An old snapshot shows neither later renewals nor later grants, so the lease may well be valid.
        IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
            BEGIN
                -- These fail if the row has changed since the snapshot.
                PERFORM FROM {schema}.lease l
                    WHERE l.key = of_key COLLATE "C" AND l.token = of_token AND l.id IS NOT NULL FOR SHARE;
                PERFORM FROM {schema}.item i
                    WHERE i.key = of_key COLLATE "C" AND i.token = of_token AND (i.claim IS NOT NULL) IS TRUE
                    FOR SHARE;
                -- A token tells the time of its grant: see `next_token`.
                IF of_token / 1e6 BETWEEN date_part('epoch', now()) - 0.01 AND date_part('epoch', clock_timestamp()) THEN
                    RAISE serialization_failure;
                END IF;
            EXCEPTION WHEN serialization_failure THEN
                RAISE 'the snapshot is too old to check the lease on "%": retry, and call this first in the transaction',
                    of_key USING ERRCODE = 'serialization_failure';
            END;
        END IF;
        RAISE EXCEPTION 'the lease on "%" with token % is over', of_key, of_token
            USING ERRCODE = 'LH001', HINT = 'Roll back, and stop: another holder may have the resource.';
    END IF;
    -- If the program hangs in the transaction, others do not wait for it any longer than for its lease. The setting can be
    -- 24 days at most.
    IF idle = interval '0' OR idle > rest THEN
        PERFORM set_config(
            'idle_in_transaction_session_timeout', least(ceil(extract(epoch FROM rest) * 1000), 2147483647)::text, true);
    END IF;
    PERFORM {schema}.limit_stall(rest);
    -- If it dies during a long statement, the server notices that from PostgreSQL 14 on. Some systems reject the setting.
    IF current_setting('client_connection_check_interval', true) = '0' AND pg_catalog.version() LIKE '%linux%' THEN
        PERFORM set_config('client_connection_check_interval', '1000', true);
    END IF;
END
$leasehold$;

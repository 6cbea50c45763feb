CREATE SEQUENCE IF NOT EXISTS {schema}.token;

-- Makes the commit of this transaction wait for the disk, so that an acknowledged write survives a server crash.
CREATE OR REPLACE FUNCTION {schema}.durable() RETURNS void LANGUAGE plpgsql AS $leasehold$
BEGIN
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END
$leasehold$;

-- Moves the sequence up to the clock, and optionally past all stored tokens. It runs as the owner because `setval` needs
-- more than USAGE, and so it takes no number from its caller.
CREATE OR REPLACE FUNCTION {schema}.advance_tokens(past_rows boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $leasehold$
DECLARE
    target bigint;
BEGIN
    IF past_rows THEN
        target := 10000 + greatest(
            (SELECT max(l.token) FROM {schema}.lease l), (SELECT max(i.token) FROM {schema}.item i));
    END IF;
    -- Two concurrent calls of `setval` could move the sequence backwards. Concurrent calls of `nextval` cannot overtake
    -- the target: a session that draws a token this far behind comes here, and waits for the lock.
    PERFORM pg_advisory_xact_lock(hashtext('leasehold.token'), hashtext('{channel}'));
    target := greatest(target, (date_part('epoch', clock_timestamp()) * 1000000)::bigint);
    IF nextval('{schema}.token') <= target - 10000 THEN
        PERFORM setval('{schema}.token', target);
    END IF;
    -- Rolling this block back releases the lock now instead of at commit. Sequences are not rolled back.
    RAISE SQLSTATE 'LH000';
EXCEPTION WHEN SQLSTATE 'LH000' THEN
END
$leasehold$;

-- Returns a unique fencing token greater than `previous`, the last token of the row (NULL if it had none).
--
-- A sequence alone repeats itself after a failover, a restore or logical replication. So it is kept within 10 ms of the
-- clock, counted in microseconds since 1970, which stays below 2^53 until the year 2255. While the clock is set back, the
-- sequence just counts on.
CREATE OR REPLACE FUNCTION {schema}.next_token(previous bigint) RETURNS bigint LANGUAGE plpgsql AS $leasehold$
DECLARE
    token bigint := nextval('{schema}.token');
BEGIN
    IF token <= date_part('epoch', clock_timestamp()) * 1000000 - 10000 THEN
        PERFORM {schema}.advance_tokens(false);
        token := nextval('{schema}.token');
    END IF;
    IF token <= previous THEN
        -- The row comes from a server whose clock was ahead of this one.
        PERFORM {schema}.advance_tokens(true);
        token := nextval('{schema}.token');
    END IF;
    RETURN token;
END
$leasehold$;

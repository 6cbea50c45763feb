//! A call in a user's transaction keeps no lock on a row that it has lost to a worker or a holder.
//!
//! Under READ COMMITTED, a statement locks the latest version of a row before it checks its conditions again. Each test
//! pauses a call at every row that it reads, which is after a snapshot and before the lock, and changes the row meanwhile.

use crate::session::{HOLDER, Session, WAITER};

/// The read with the number `test.pause_at` waits for an advisory lock. A sequence also counts reads that are rolled back.
/// The function overrides the short timeout of `settle`.
const PAUSE: &str = "CREATE SEQUENCE reads;
    CREATE FUNCTION pause() RETURNS boolean LANGUAGE plpgsql SET lock_timeout = '60 s' AS $$ BEGIN
        IF nextval('reads') = current_setting('test.pause_at')::int THEN
            PERFORM pg_advisory_lock(1), pg_advisory_unlock(1);
        END IF;
        RETURN true;
    END $$;
    ALTER TABLE item ENABLE ROW LEVEL SECURITY; CREATE POLICY pauses ON item USING (pause());
    ALTER TABLE lease ENABLE ROW LEVEL SECURITY; CREATE POLICY pauses ON lease USING (pause());";

/// Stands for a renewal that was made just in time, and commits after the old promise has expired.
const LATE_RENEWAL: &str = "UPDATE item SET due = now() + '1 hour'";

/// A call and a competing change to the only row of a table.
struct Race<'a> {
    table: &'a str,
    setup: &'a str,
    call: &'a str,
    /// PL/pgSQL that commits during the pause, unless the call has locked the row by then.
    change: &'a str,
    /// What the call returns if the change comes first.
    result: &'a str,
}

impl Race<'_> {
    /// Runs the race once for each read of the call. `name` is that of the database, and of the user's role.
    async fn check(&self, name: &str) {
        let Self { table, setup, call, change, result } = self;
        let [user, other] = Session::open(name).await;
        user.run(&format!(
            "{PAUSE} CREATE TABLE changed AS SELECT t::text AS version FROM {table} t;
            CREATE ROLE {name}; GRANT USAGE ON SCHEMA leasehold TO {name};
            GRANT ALL ON ALL TABLES IN SCHEMA leasehold TO {name}; GRANT ALL ON reads TO {name}; SET ROLE {name}"
        ))
        .await;
        let unlocked = format!("FROM {table} FOR UPDATE SKIP LOCKED");
        let interfere = format!(
            "BEGIN; DO $$ BEGIN
                PERFORM {unlocked};
                IF FOUND THEN {change}; INSERT INTO changed SELECT t::text FROM {table} t; END IF;
            END $$; COMMIT; SELECT pg_advisory_unlock(1)"
        );
        let mut losses = 0;
        for read in 1.. {
            // 1. Make the call, and leave its transaction open.
            other
                .run("TRUNCATE item, follow_up, lapsed_claim, pending_refund, lease, changed")
                .await;
            other.run(setup).await;
            other.run("ALTER SEQUENCE reads RESTART; SELECT pg_advisory_lock(1)").await;
            user.run(&format!("BEGIN; SET LOCAL test.pause_at = {read}")).await;
            let returned = other.run_once_awaited(&interfere, user.get(call)).await;
            if other.get(&format!("SELECT last_value < {read} FROM reads")).await == "t" {
                break;
            }
            // 2. If the change came first, the call has neither locked nor changed the row.
            let version = other.get("TABLE changed").await;
            if !version.is_empty() {
                losses += 1;
                let count = other.get(&format!("SELECT count(*) FROM (SELECT {unlocked}) u")).await;
                assert_eq!(count, "1", "the row is locked after a pause at read {read}");
                assert_eq!(other.get(&format!("SELECT t::text FROM {table} t")).await, version);
                assert_eq!(returned, *result, "read {read}");
            }
            user.run("COMMIT").await;
        }
        assert!(losses > 0, "the change never came first");
    }
}

fn claim() -> String {
    format!("ASSERT take({HOLDER}) IS NOT NULL")
}

/// Returns a script that leaves a job whose claim has lapsed.
fn lapsed(max_attempts: u32) -> String {
    format!(
        "SELECT push('', 'k', 'old', max_attempts => {max_attempts}); SELECT take({HOLDER}); UPDATE item SET due = now()"
    )
}

#[tokio::test]
async fn rerun_leaves_a_job_that_is_claimed_meanwhile() {
    let race = Race {
        table: "item",
        setup: "SELECT push('', 'k', 'old')",
        call: "SELECT rerun('', 'k', 'new')",
        change: &claim(),
        result: "t",
    };
    race.check("racing_rerun").await;
}

#[tokio::test]
async fn remove_leaves_a_job_that_is_claimed_meanwhile() {
    let race = Race {
        table: "item",
        setup: "SELECT push('', 'k', 'old')",
        call: "SELECT remove('', 'k')",
        change: &claim(),
        result: "",
    };
    race.check("racing_remove").await;
}

#[tokio::test]
async fn unbury_leaves_a_job_that_is_unburied_and_claimed_meanwhile() {
    let race = Race {
        table: "item",
        setup: &format!("SELECT push('', 'k', 'old'), take({WAITER}), report('bury', {WAITER})"),
        call: "SELECT unbury('', 'k')",
        change: &format!("ASSERT unbury('', 'k'); {}", claim()),
        result: "f",
    };
    race.check("racing_unbury").await;
}

#[tokio::test]
async fn unbury_leaves_a_last_attempt_that_is_renewed_meanwhile() {
    let race = Race {
        table: "item",
        setup: &lapsed(1),
        call: "SELECT unbury('', 'k')",
        change: LATE_RENEWAL,
        result: "f",
    };
    race.check("racing_unbury_lost").await;
}

#[tokio::test]
async fn a_listing_does_not_bury_a_last_attempt_that_is_renewed_meanwhile() {
    let race = Race {
        table: "item",
        setup: &lapsed(1),
        call: "SELECT count(*) FROM buried('')",
        change: LATE_RENEWAL,
        result: "0",
    };
    race.check("racing_burial").await;
}

#[tokio::test]
async fn a_listing_does_not_replace_a_job_that_is_renewed_meanwhile() {
    let race = Race {
        table: "item",
        setup: &format!(
            "SELECT push('', 'k', 'old'), take({HOLDER}), rerun('', 'k', 'new'); UPDATE item SET due = now()"
        ),
        call: "SELECT count(*) FROM buried('')",
        change: LATE_RENEWAL,
        result: "0",
    };
    race.check("racing_promotion").await;
}

#[tokio::test]
async fn a_listing_does_not_refund_a_job_that_is_renewed_meanwhile() {
    let race = Race {
        table: "item",
        setup: &format!(
            "{}; SELECT take({WAITER}); SELECT report('refund', {HOLDER}); UPDATE item SET due = now()",
            lapsed(20)
        ),
        call: "SELECT count(*) FROM buried('')",
        change: LATE_RENEWAL,
        result: "0",
    };
    race.check("racing_refund").await;
}

#[tokio::test]
async fn revoke_lease_leaves_a_lease_that_is_revoked_meanwhile() {
    let race = Race {
        table: "lease",
        setup: &format!("SELECT send('ask', 'k', {HOLDER})"),
        call: "SELECT revoke_lease('k', '', '1 hour')",
        change: "ASSERT revoke_lease('k', '', '1 minute')",
        result: "t",
    };
    race.check("racing_revocation").await;
}

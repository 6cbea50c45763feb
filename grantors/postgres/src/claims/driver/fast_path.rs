//! Plain statements for a worker that claims and finishes one item at a time.
//!
//! For one item, the server spends much of `exchange_items` on starting its nested statements. Each statement here either
//! has the same effect as that function, or changes nothing and returns no row. After such a *miss*, the caller runs the
//! function.

use futures_util::future::try_join3;
use tokio_postgres::{Client, Error, Row, Statement};

use crate::driver::exchange::{Setting, micros};
use crate::schema::Schema;

/// The settings of `exchange_items`, without which a plan for an empty table would scan a full one.
const SETTINGS: &str = "SET plan_cache_mode = force_generic_plan; SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off";

/// How often a statement is skipped after a miss. A miss costs a round trip, and its cause tends to last.
const SKIPS: u32 = 32;

/// An exchange that does only one thing, to the claim with this `id`.
pub(super) enum Single<'a> {
    Claim { id: String, worker: &'a str, budget: usize },
    Finish { id: String },
}

/// The statements, prepared on one connection.
pub(super) struct FastPath {
    claim: Statement,
    finish: Statement,
    claim_skips: u32,
    finish_skips: u32,
}

impl FastPath {
    /// Prepares the statements, and changes the planner's settings for the rest of the session.
    pub(super) async fn prepare(client: &Client, schema: &Schema) -> Result<Self, Error> {
        let [claim, finish] = [include_str!("claim_one.sql"), include_str!("finish_one.sql")]
            .map(|sql| schema.fill(sql));
        let ((), claim, finish) = try_join3(
            client.batch_execute(SETTINGS),
            client.prepare(&claim),
            client.prepare(&finish),
        )
        .await?;
        Ok(Self { claim, finish, claim_skips: 0, finish_skips: 0 })
    }

    /// Returns the rows that `exchange_items` would have returned, or `None` if nothing was done.
    pub(super) async fn run(
        &mut self,
        client: &Client,
        Setting { space, process, timing, .. }: Setting<'_>,
        single: &Single<'_>,
    ) -> Result<Option<Vec<Row>>, Error> {
        let skips = match single {
            Single::Claim { .. } => &mut self.claim_skips,
            Single::Finish { .. } => &mut self.finish_skips,
        };
        if *skips > 0 {
            *skips -= 1;
            return Ok(None);
        }
        let rows = match single {
            Single::Claim { id, worker, budget } => {
                let (worker, promise, budget) =
                    (worker.as_bytes(), micros(timing.promise()), *budget as i64);
                let rows = client
                    .query(&self.claim, &[&space, &process, id, &worker, &promise, &budget])
                    .await?;
                (!rows.is_empty()).then_some(rows)
            }
            Single::Finish { id } => {
                let deleted = client.execute(&self.finish, &[&space, &process, id]).await?;
                (deleted > 0).then(Vec::new)
            }
        };
        if rows.is_none() {
            *skips = SKIPS;
        }
        Ok(rows)
    }
}

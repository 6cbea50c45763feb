//! One statement for many messages about items, and what its answers mean.

use std::time::Duration;

use leasehold::Token;
use leasehold::grantor::Request;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use super::item::{Content, Item, Outcome};
use crate::driver::exchange::{
    Answer, Answers, Failure, Setting, Verdict, micros, patience, transact,
};
use crate::driver::queue::Entry;

/// Sends messages, and returns their answers in the same order. To the worker of the connection, an item is a resource as
/// any other: that the database chooses it, and what becomes of it, is known here only.
pub(crate) fn exchange<'a>(
    client: &'a Client,
    setting: Setting<'a>,
    batch: &'a mut [Entry<Item>],
) -> Answers<'a> {
    Box::pin(async move {
        let answers = send(client, setting, batch).await;
        match &answers {
            // These are not repeated.
            Err(Failure::Refused(reason)) => fail(batch, reason),
            Err(Failure::Value(reason)) if batch.len() == 1 => fail(batch, reason),
            _ => {}
        }
        answers
    })
}

fn fail(batch: &[Entry<Item>], reason: &str) {
    batch.iter().for_each(|entry| entry.request.key().fail(entry.request.id().get(), reason));
}

/// The messages by columns, as the database takes them.
#[derive(Default)]
struct Columns {
    kinds: Vec<&'static str>,
    ids: Vec<String>,
    workers: Vec<Option<String>>,
    queues: Vec<bool>,
    delays: Vec<i64>,
    errors: Vec<Option<String>>,
}

impl Columns {
    fn of(batch: &mut [Entry<Item>]) -> Self {
        let mut columns = Self::default();
        for Entry { request, .. } in batch {
            let (mut worker, mut queues, mut delay, mut error) =
                (None, false, Duration::ZERO, None);
            columns.kinds.push(match request {
                Request::Ask(ask) => {
                    // It may have waited, and the time of the claim counts from here.
                    ask.sending();
                    (worker, queues) = (Some(text(ask.holder())), ask.queues());
                    "ask"
                }
                Request::Release(release) => match release.key().send_outcome(release.id().get()) {
                    Outcome::Returned => "return",
                    Outcome::Finished => "finish",
                    Outcome::Failed(after, reason) => {
                        (delay, error) = (after, Some(text(&reason)));
                        "retry"
                    }
                    Outcome::Buried(reason) => {
                        error = Some(text(&reason));
                        "bury"
                    }
                },
                // No other requests are made for items.
                _ => "renew",
            });
            columns.ids.push(request.id().to_string());
            columns.workers.push(worker);
            columns.queues.push(queues);
            columns.delays.push(micros(delay));
            columns.errors.push(error);
        }
        columns
    }
}

/// Returns what the database can store of a text.
fn text(text: &str) -> String {
    text.replace('\0', " ")
}

async fn send(
    client: &Client,
    Setting { schema, space, timing, process }: Setting<'_>,
    batch: &mut [Entry<Item>],
) -> Result<Vec<Answer>, Failure> {
    let statement = schema.fill(
        "SELECT * FROM {schema}.exchange_claims($1, $2, $3, $4, $5, $6, $7, $8, $9) ORDER BY 1",
    );
    let columns = Columns::of(batch);
    let promise = micros(timing.promise());
    let values: [(&(dyn ToSql + Sync), Type); 9] = [
        (&space, Type::TEXT),
        (&process, Type::INT8),
        (&promise, Type::INT8),
        (&columns.kinds, Type::TEXT_ARRAY),
        (&columns.ids, Type::TEXT_ARRAY),
        (&columns.workers, Type::TEXT_ARRAY),
        (&columns.queues, Type::BOOL_ARRAY),
        (&columns.delays, Type::INT8_ARRAY),
        (&columns.errors, Type::TEXT_ARRAY),
    ];
    let limit = patience(timing);
    let done = transact(client, (limit, limit, limit), &statement, &values).await;
    // What was done without BEGIN is found when the requests are repeated.
    let rows = done.and_then(|(rows, error)| error.map_or(Ok(rows), Err));
    let answers = rows.and_then(|rows| {
        rows.iter().zip(&*batch).map(|(row, entry)| answer(&entry.request, row)).collect()
    });
    answers.map_err(|error| Failure::of(&error))
}

/// Notes on the item what the database answers, and returns what the worker of the connection has to know.
fn answer(request: &Request<Item>, row: &Row) -> Result<Answer, Error> {
    let (item, id, what) = (request.key(), request.id().get(), row.try_get(1)?);
    let mut answer = Answer { what, ..Answer::default() };
    match (request, answer.what) {
        (Request::Ask(_), Verdict::Granted) => {
            answer.token = Token::new(row.try_get::<_, i64>(2)? as u64);
            answer.has_more = true;
            if let Some(token) = answer.token {
                let (value, attempt): (String, i32) = (row.try_get(5)?, row.try_get(6)?);
                let (key, last_error) = (row.try_get(4)?, row.try_get(7)?);
                let attempt = attempt.unsigned_abs();
                item.give(id, token, Content { key, value: value.into(), attempt, last_error });
            }
        }
        (Request::Ask(_), Verdict::Waits) => {
            // When the next item is due that has a delay, or may be lost.
            let rest: Option<i64> = row.try_get(3)?;
            answer.rest = rest.map(|micros| Duration::from_micros(micros.max(0) as u64));
        }
        (Request::Release(_), Verdict::Ended | Verdict::Over) => {
            item.end(id, answer.what == Verdict::Ended);
            answer.what = Verdict::Released;
        }
        _ => {}
    }
    Ok(answer)
}

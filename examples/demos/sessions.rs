//! A lease server. A client creates a named session with a TTL and a text, and must refresh it in time.
//!
//! ```sh
//! cargo run --release -p demos --bin sessions
//! token=$(curl --data "10.0.0.7:443" "http://127.0.0.1:8080/sessions/api?ttl_ms=30000")
//! curl http://127.0.0.1:8080/sessions/api
//! curl -X PUT "http://127.0.0.1:8080/sessions/api?ttl_ms=30000&token=$token"
//! curl -X DELETE "http://127.0.0.1:8080/sessions/api?token=$token"
//! ```
//!
//! | Status | Meaning |
//! |---|---|
//! | 400 | a malformed token, TTL or text, or a TTL of zero or above a day |
//! | 403 | the session has another token |
//! | 404 | there is no such session |
//! | 409 | the name is taken; `Retry-After` says for how long |
//! | 410 | the session has expired |
//! | 429 | the server is full |
//!
//! Tokens are not secrets, so a real server would also authenticate its clients.

use std::collections::HashMap;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{StatusCode, header::RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::post, serve};
use leasehold::Sessions;
use leasehold::sessions::SessionError;
use tokio::net::TcpListener;

const TTL_MS_MAX: u64 = 24 * 3600 * 1000;

type Store = State<Sessions<String, String>>;
type Parameters = Query<HashMap<String, String>>;
type Rejection = (StatusCode, String);

fn parameter<T: FromStr<Err: ToString>>(query: &Parameters, name: &str) -> Result<T, Rejection> {
    let parsed = query.get(name).ok_or("missing".into());
    let parsed = parsed.and_then(|text| text.parse().map_err(|error: T::Err| error.to_string()));
    parsed.map_err(|error| (StatusCode::BAD_REQUEST, format!("{name}: {error}")))
}

/// `Sessions` accepts any TTL. This limit is the server's policy.
fn ttl(query: &Parameters) -> Result<Duration, Rejection> {
    match parameter(query, "ttl_ms")? {
        millis @ 1..=TTL_MS_MAX => Ok(Duration::from_millis(millis)),
        _ => Err((StatusCode::BAD_REQUEST, format!("ttl_ms: use 1 to {TTL_MS_MAX}"))),
    }
}

fn rejection(error: SessionError) -> Rejection {
    let status = match error {
        SessionError::NotOwner { .. } => StatusCode::FORBIDDEN,
        SessionError::Expired => StatusCode::GONE,
        _ => StatusCode::NOT_FOUND,
    };
    (status, error.to_string())
}

async fn create(
    sessions: Store,
    Path(name): Path<String>,
    query: Parameters,
    text: String,
) -> Result<Response, Rejection> {
    let error = match sessions.try_insert(name, text, ttl(&query)?) {
        Ok(token) => return Ok((StatusCode::CREATED, token.to_string()).into_response()),
        Err(error) => error,
    };
    let remaining = error.remaining().ok_or((StatusCode::TOO_MANY_REQUESTS, error.to_string()))?;
    let retry_after = [(RETRY_AFTER, (remaining.as_secs() + 1).to_string())];
    Ok((StatusCode::CONFLICT, retry_after, error.to_string()).into_response())
}

async fn refresh(
    sessions: Store,
    Path(name): Path<String>,
    query: Parameters,
) -> Result<(), Rejection> {
    sessions.renew(&name, parameter(&query, "token")?, ttl(&query)?).map_err(rejection)
}

async fn read(sessions: Store, Path(name): Path<String>) -> Result<String, Rejection> {
    sessions.with(&name, |text| text.clone()).map_err(rejection)
}

async fn delete(
    sessions: Store,
    Path(name): Path<String>,
    query: Parameters,
) -> Result<String, Rejection> {
    sessions.remove(&name, parameter(&query, "token")?).map_err(rejection)
}

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let sessions = Sessions::<String, String>::builder().max_capacity(100_000).build();
    let mut expired = sessions.expired();
    tokio::spawn(async move {
        while let Some(session) = expired.recv_async().await {
            println!("{:?} expired with {:?}", session.key, session.value);
        }
    });
    let routes =
        post(create).put(refresh).get(read).delete(delete).layer(DefaultBodyLimit::max(4096));
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    serve(listener, Router::new().route("/sessions/{name}", routes).with_state(sessions)).await
}

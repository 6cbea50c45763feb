//! One process. It serves a line per TCP connection, and runs the jobs, and forwards the requests for wallets that run in
//! another process.

use std::io;
use std::pin::pin;
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::runner::Job;
use leasehold_actors::{Actors, CallError, Fatal};
use leasehold_postgres::connect;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::database::Database;
use super::wallet::{Message, TERM, Wallet};

const MAX_CONNECTIONS: usize = 500;
const MAX_LINE: u64 = 1_000;
/// Keeps the request of a job, which can have two names, within a line.
const MAX_NAME: usize = 100;
/// How long a request waits for its wallet.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How long a client or another process has to send its line.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Starts a forwarded line, which is not forwarded again. So no request circles while its wallet moves.
const FORWARDED: char = '>';
/// Starts a response that leaves the outcome open.
const ERROR: &str = "error: ";
const USAGE: &str = "send a name, and `balance`, `deposit ID AMOUNT`, `hold ID AMOUNT SECONDS`, `release ID` or `pay ID NAME`";

/// A forward takes a connection in both processes. Without this limit, two could use up each other's, and wait for each other.
static FORWARDS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS / 2);

/// Serves until a signal stops it. The other processes must be able to reach `address`.
pub(super) async fn run(url: &str, address: &str, promise: Duration) -> Result<(), Fatal> {
    let timing = Timing::new(promise)?;
    let leases = connect(url).name_space("wallets").timing(timing).migrate().await?;
    let jobs = connect(url).name_space("wallet jobs").timing(timing).claims().await?;
    let wallets = Actors::<Wallet>::builder("wallets", TERM)
        .distributed(leases.clone(), address)
        .on_failure(|failure| eprintln!("{failure}"))
        .build(Database::open(url, jobs.clone()).await?);

    let mut stop = pin!(stop_signal()?);
    let listener = TcpListener::bind(address).await?;
    let runner = jobs.runner(address, TERM).concurrency(4).backoff(Duration::from_secs(1)..=TERM);
    let actors = wallets.clone();
    let runner = runner.spawn_tasks(tokio::spawn, move |job| deliver(actors.clone(), job))?;

    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => _ = connections.spawn(serve(wallets.clone(), stream)),
                Err(error) => eprintln!("{error}"),
            },
            Some(_) = connections.join_next() => {}
            () = &mut stop => break,
        }
    }

    // Drain the requests and jobs first, as the shutdown rejects calls. Then flush the releases, so that nobody waits
    // for a promise.
    drop(listener);
    connections.join_all().await;
    let drained = runner.shutdown(TERM).await;
    let stopped = wallets.shutdown(TERM).await;
    leases.close().await?;
    jobs.close().await?;
    drained?;
    Ok(stopped?)
}

/// Turns a job into a call, in whichever process runs the wallet. After an error, the runner tries again.
async fn deliver(wallets: Actors<Wallet>, job: Job<String>) -> Result<(), Fatal> {
    respond(&wallets, job.key()).await.map(drop)
}

async fn serve(wallets: Actors<Wallet>, mut stream: TcpStream) -> Result<(), Fatal> {
    let request = read_line(&mut stream).await?;
    let response =
        respond(&wallets, &request).await.unwrap_or_else(|error| format!("{ERROR}{error}"));
    Ok(stream.write_all(format!("{response}\n").as_bytes()).await?)
}

/// Returns the wallet's response. After an error, the request may have taken effect.
async fn respond(wallets: &Actors<Wallet>, request: &str) -> Result<String, Fatal> {
    let (name, message) = parse(request.trim_start_matches(FORWARDED))?;
    match wallets.call(&name, message).max_wait(MAX_WAIT).await {
        Ok(Ok(balance)) => Ok(format!("ok {balance}")),
        Ok(Err(reason)) => Ok(format!("declined: {reason}")),
        Err(CallError::Elsewhere { address, .. }) if !request.starts_with(FORWARDED) => {
            let _permit = FORWARDS.try_acquire().map_err(|_| "too many forwards")?;
            let response = ask(&address, &format!("{FORWARDED}{request}")).await?;
            match response.strip_prefix(ERROR) {
                Some(error) => Err(error.into()),
                None => Ok(response),
            }
        }
        Err(error) => Err(error.into()),
    }
}

fn parse(request: &str) -> Result<(String, Message), Fatal> {
    let words = Vec::from_iter(request.split_whitespace());
    let (name, words) = words.split_first().ok_or(USAGE)?;
    let message = match *words {
        ["balance"] => Message::Balance,
        ["deposit", id, amount] => Message::Deposit { id: id.parse()?, amount: amount.parse()? },
        ["hold", id, amount, seconds] => {
            Message::Hold { id: id.parse()?, amount: amount.parse()?, seconds: seconds.parse()? }
        }
        ["release", id] => Message::Release { id: id.parse()? },
        ["pay", id, payee] => Message::Pay { id: id.parse()?, payee: parse_name(payee)? },
        ["receive", id, amount, payer] => {
            Message::Receive { id: id.parse()?, amount: amount.parse()?, payer: parse_name(payer)? }
        }
        _ => return Err(USAGE.into()),
    };
    Ok((parse_name(name)?, message))
}

fn parse_name(word: &str) -> Result<String, Fatal> {
    if word.len() > MAX_NAME || !word.chars().all(char::is_alphanumeric) {
        return Err(format!("a name has up to {MAX_NAME} bytes of letters and digits").into());
    }
    Ok(word.to_owned())
}

/// Sends a request to a process, and returns its response. After an error, the request may have taken effect.
pub(super) async fn ask(address: &str, request: &str) -> Result<String, Fatal> {
    let mut stream = timeout(READ_TIMEOUT, TcpStream::connect(address)).await??;
    stream.write_all(format!("{request}\n").as_bytes()).await?;
    read_line(&mut stream).await
}

/// Fails on a line that is cut off, which could otherwise pass for a smaller amount.
async fn read_line(stream: &mut TcpStream) -> Result<String, Fatal> {
    let mut line = String::new();
    timeout(READ_TIMEOUT, BufReader::new(stream.take(MAX_LINE)).read_line(&mut line)).await??;
    Ok(line.strip_suffix('\n').ok_or("the line is incomplete")?.to_owned())
}

/// Installs handlers for Ctrl-C and SIGTERM, and returns a future that waits for either.
#[cfg(unix)]
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

#[cfg(windows)]
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move { _ = interrupt.recv().await })
}

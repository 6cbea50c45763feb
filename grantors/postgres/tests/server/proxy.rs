//! The network between a client and the server, which the test can cut.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

#[derive(Default)]
struct State {
    /// Answers of the server do not arrive, and no connection reports that.
    is_silent: AtomicBool,
    streams: Mutex<Vec<TcpStream>>,
    stall_after: Mutex<Option<usize>>,
    resumed: Condvar,
    /// How long each response is under way.
    latency: Mutex<Duration>,
    /// The number of requests that followed a response, or began a connection.
    round_trips: AtomicUsize,
}

pub(crate) struct Proxy {
    pub(crate) port: u16,
    state: Arc<State>,
}

impl Proxy {
    pub(crate) fn to(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(State::default());
        let shared = state.clone();
        spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", server)) else { continue };
                [&client, &server].iter().for_each(|stream| _ = stream.set_nodelay(true));
                let both = [client.try_clone().unwrap(), server.try_clone().unwrap()];
                shared.streams.lock().unwrap().extend(both);
                let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
                let (state, has_response) = (shared.clone(), Arc::new(AtomicBool::new(true)));
                let (counter, is_new) = (shared.clone(), has_response.clone());
                let count = move |_| {
                    let is_new = is_new.swap(false, Ordering::SeqCst);
                    counter.round_trips.fetch_add(is_new.into(), Ordering::SeqCst);
                    true
                };
                spawn(move || copy(from, to, count));
                let delayed = delay(server, shared.clone());
                let arrives = move |total| {
                    let limit = state.stall_after.lock().unwrap();
                    drop(
                        state.resumed.wait_while(limit, |limit| limit.is_some_and(|it| total > it)),
                    );
                    has_response.store(true, Ordering::SeqCst);
                    // Relaxed: the test does not rely on the moment.
                    !state.is_silent.load(Ordering::Relaxed)
                };
                spawn(move || forward(delayed, client, arrives));
            }
        });
        Self { port, state }
    }

    /// Returns how many connections were accepted since the last cut.
    pub(crate) fn accepted(&self) -> usize {
        self.state.streams.lock().unwrap().len() / 2
    }

    /// Delays every response.
    pub(crate) fn set_latency(&self, latency: Duration) {
        *self.state.latency.lock().unwrap() = latency;
    }

    /// Returns the round trips since the last call. Pipelined requests count once if they leave within the latency.
    pub(crate) fn take_round_trips(&self) -> usize {
        self.state.round_trips.swap(0, Ordering::SeqCst)
    }

    /// Closes all connections.
    pub(crate) fn cut(&self) {
        for stream in self.state.streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Holds back the responses on each connection that has carried more than so many bytes of them.
    pub(crate) fn stall_after(&self, bytes: usize) {
        *self.state.stall_after.lock().unwrap() = Some(bytes);
        self.state.resumed.notify_all();
    }

    /// Loses all answers of the server from now on, or no more of them.
    pub(crate) fn silence(&self, is_silent: bool) {
        // Relaxed: as above.
        self.state.is_silent.store(is_silent, Ordering::Relaxed);
    }
}

/// Starts a pooler that refuses each session with options, with an SQLSTATE. Returns its port.
pub(crate) fn without_options(server: u16, code: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut first = [0; 1_024];
            let Ok(mut length) = client.read(&mut first) else { continue };
            if length == 8 {
                // An SSLRequest.
                client.write_all(b"N").unwrap();
                length = client.read(&mut first).unwrap();
            }
            if first.windows(8).any(|bytes| bytes == b"options\0") {
                let fields = format!("SFATAL\0C{code}\0Mno options\0\0");
                let length = (fields.len() as u32 + 4).to_be_bytes();
                client.write_all(&[b"E", &length[..], fields.as_bytes()].concat()).unwrap();
                continue;
            }
            let mut server = TcpStream::connect(("127.0.0.1", server)).unwrap();
            server.write_all(&first[..length]).unwrap();
            let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            spawn(move || copy(from, to, |_| true));
            spawn(move || copy(server, client, |_| true));
        }
    });
    port
}

fn chunks(mut from: TcpStream) -> impl Iterator<Item = Vec<u8>> {
    let mut bytes = [0; 16_384];
    std::iter::from_fn(move || match from.read(&mut bytes) {
        Ok(length @ 1..) => Some(bytes[..length].to_vec()),
        _ => None,
    })
}

/// Yields each chunk one latency after it was sent, however many are under way.
fn delay(from: TcpStream, state: Arc<State>) -> impl Iterator<Item = Vec<u8>> {
    let (send, under_way) = mpsc::sync_channel(16);
    spawn(move || {
        let due = || Instant::now() + *state.latency.lock().unwrap();
        chunks(from).try_for_each(|chunk| send.send((due(), chunk)))
    });
    under_way.into_iter().map(|(due, chunk)| {
        sleep(due.saturating_duration_since(Instant::now()));
        chunk
    })
}

fn copy(from: TcpStream, to: TcpStream, arrives: impl Fn(usize) -> bool) {
    forward(chunks(from), to, arrives);
}

/// Closes `to` at the end, which also ends the opposite direction.
fn forward(
    chunks: impl Iterator<Item = Vec<u8>>,
    mut to: TcpStream,
    arrives: impl Fn(usize) -> bool,
) {
    let mut total = 0;
    for chunk in chunks {
        total += chunk.len();
        if arrives(total) && to.write_all(&chunk).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

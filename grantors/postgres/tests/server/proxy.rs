//! The network between a client and the server, which the test can cut.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::spawn;

#[derive(Default)]
struct State {
    /// Answers of the server do not arrive, and no connection reports that.
    is_silent: AtomicBool,
    streams: Mutex<Vec<TcpStream>>,
    stall_after: Mutex<Option<usize>>,
    resumed: Condvar,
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
                let both = [client.try_clone().unwrap(), server.try_clone().unwrap()];
                shared.streams.lock().unwrap().extend(both);
                let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
                spawn(move || copy(from, to, |_| true));
                let state = shared.clone();
                let arrives = move |total| {
                    let limit = state.stall_after.lock().unwrap();
                    drop(
                        state.resumed.wait_while(limit, |limit| limit.is_some_and(|it| total > it)),
                    );
                    // Relaxed: the test does not rely on the moment.
                    !state.is_silent.load(Ordering::Relaxed)
                };
                spawn(move || copy(server, client, arrives));
            }
        });
        Self { port, state }
    }

    /// Returns how many connections were accepted since the last cut.
    pub(crate) fn accepted(&self) -> usize {
        self.state.streams.lock().unwrap().len() / 2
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

fn copy(mut from: TcpStream, mut to: TcpStream, arrives: impl Fn(usize) -> bool) {
    let (mut bytes, mut total) = ([0; 16_384], 0);
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        total += length;
        if arrives(total) && to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

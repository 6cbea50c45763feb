//! A UDP relay on loopback. It opens one upstream socket per client, and closes it when the client is idle.
//!
//! Two threads read the relay's socket, so two packets of a new client can arrive at once. `upsert` makes them take turns,
//! and only the first opens a socket. The program checks that, and that every socket is closed in the end.

use std::collections::HashSet;
use std::error::Error;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;

const IDLE: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(10);
const CLIENTS: usize = 8;
const PACKETS: usize = 4;

/// The upstream socket of one client, and the thread that passes its replies back.
struct Flow {
    upstream: Arc<UdpSocket>,
    replies: JoinHandle<()>,
    packets: usize,
}

impl Flow {
    fn open(relay: &Arc<UdpSocket>, client: SocketAddr) -> io::Result<Self> {
        let upstream = Arc::new(bind()?);
        let socket = upstream.clone();
        let relay = relay.clone();
        let replies = thread::spawn(move || {
            let mut reply = [0; 1500];
            // An empty packet ends the flow.
            while let Ok(len @ 1..) = socket.recv(&mut reply) {
                _ = relay.send_to(&reply[..len], client);
            }
        });
        Ok(Self { upstream, replies, packets: 0 })
    }

    /// Closes the socket, and returns how many packets it has forwarded.
    fn close(self) -> io::Result<usize> {
        self.upstream.send_to(&[], self.upstream.local_addr()?)?;
        self.replies.join().expect("the thread does not panic");
        Ok(self.packets)
    }
}

fn bind() -> io::Result<UdpSocket> {
    UdpSocket::bind("127.0.0.1:0")
}

/// Forwards the clients' packets to the server.
fn relay(socket: &Arc<UdpSocket>, flows: &Sessions<SocketAddr, Flow>, server: SocketAddr) {
    let mut packet = [0; 1500];
    while let Ok((len, client)) = socket.recv_from(&mut packet) {
        let sent = flows.upsert(&client, IDLE, |flow| {
            let flow = match flow {
                Some(flow) => flow,
                // If this fails, the closure leaves `None`, and no session starts.
                None => flow.insert(Flow::open(socket, client)?),
            };
            flow.packets += 1;
            flow.upstream.send_to(&packet[..len], server)
        });
        if !matches!(sent, Ok(Ok(_))) {
            eprintln!("dropped a packet of {client}: {sent:?}");
        }
    }
}

/// Replies to each packet with the port that it came from.
fn serve(socket: &UdpSocket) {
    while let Ok((_, sender)) = socket.recv_from(&mut [0; 1500]) {
        _ = socket.send_to(&sender.port().to_be_bytes(), sender);
    }
}

/// Sends a burst of packets, and returns the upstream port that the server saw for all of them.
fn burst(client: &UdpSocket, relay: SocketAddr) -> io::Result<u16> {
    client.set_read_timeout(Some(PATIENCE))?;
    for _ in 0..PACKETS {
        client.send_to(b"ping", relay)?;
    }
    let mut ports = [[0; 2]; PACKETS];
    for port in &mut ports {
        client.recv(port)?;
    }
    assert_eq!(ports, [ports[0]; PACKETS], "a client has one upstream socket");
    Ok(u16::from_be_bytes(ports[0]))
}

fn main() -> Result<(), Box<dyn Error>> {
    let server = bind()?;
    let server_address = server.local_addr()?;
    thread::spawn(move || serve(&server));

    // A real relay leaves the clock out. This one skips the idle time instead of sleeping.
    let clock = ManualClock::new();
    let flows = Sessions::builder().clock(clock.clone()).max_capacity(1024).build();
    let mut idle = flows.expired();
    let socket = Arc::new(bind()?);
    let address = socket.local_addr()?;
    for _ in 0..2 {
        let socket = socket.clone();
        let flows = flows.clone();
        thread::spawn(move || relay(&socket, &flows, server_address));
    }

    let clients = (0..CLIENTS).map(|_| bind()).collect::<io::Result<Vec<_>>>()?;
    let ports = clients.iter().map(|it| burst(it, address)).collect::<io::Result<Vec<_>>>()?;
    assert_eq!(HashSet::<_>::from_iter(&ports).len(), CLIENTS);

    // Only the first client stays active, and so keeps its socket.
    clock.advance(IDLE / 2);
    assert_eq!(burst(&clients[0], address)?, ports[0]);
    clock.advance(IDLE / 2);
    for _ in 1..CLIENTS {
        assert_eq!(idle.recv_timeout(PATIENCE)?.value.close()?, PACKETS);
    }
    assert_eq!(flows.keys(), [clients[0].local_addr()?]);

    clock.advance(IDLE);
    assert_eq!(idle.recv_timeout(PATIENCE)?.value.close()?, 2 * PACKETS);
    assert!(flows.is_empty());
    println!(
        "{CLIENTS} clients used {} upstream sockets, and all are closed",
        flows.stats().grants
    );
    Ok(())
}

//! Several hosts in the URL, one of which accepts writes.

use std::net::{Ipv4Addr, TcpListener, ToSocketAddrs};
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold_postgres::connect;

use crate::pooler::Pooler;
use crate::proxy::without_options;
use crate::support::{Server, server, to, url, write};

/// Returns a URL with several hosts: others, and the server of the tests.
fn with(others: &[u16]) -> String {
    let hosts: String = others.iter().map(|port| format!("127.0.0.1:{port},")).collect();
    server().url().replace("@127.0.0.1:", &format!("@{hosts}127.0.0.1:"))
}

/// Has a host drop all packets from now on: its queue of new connections is full. Returns those that are in it.
#[cfg(unix)]
fn fill(host: &TcpListener) -> Vec<std::net::TcpStream> {
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(host);
    // SAFETY: this only makes the queue shorter, and the descriptor is open.
    assert_eq!(unsafe { libc::listen(descriptor, 0) }, 0);
    let address = host.local_addr().unwrap();
    let limit = Duration::from_millis(100);
    let connect = || std::net::TcpStream::connect_timeout(&address, limit).ok();
    std::iter::from_fn(connect).collect()
}

#[test]
fn hosts_that_do_not_answer_do_not_hide_a_later_one() {
    // They accept connections, and are silent.
    let silent = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let ports = silent.each_ref().map(|host| host.local_addr().unwrap().port());
    #[cfg(unix)]
    let _queue = fill(&silent[0]);
    // Each has its turn after a second, also if there is much more time.
    let url = format!("{}&connect_timeout=120", with(&ports));
    connect(&url).migrate().wait().unwrap();
}

#[test]
fn a_pooler_is_found_although_other_addresses_of_its_name_are_silent_and_the_last_host_is_down() {
    let pooler = Pooler::start(server());
    // On many machines, this name has an address of IPv6, too.
    let addresses = ("localhost", pooler.port).to_socket_addrs().unwrap();
    let others = addresses.filter(|address| address.ip() != Ipv4Addr::LOCALHOST);
    let _silent: Vec<_> = others.map(TcpListener::bind).collect();
    let hosts = format!("@localhost:{},127.0.0.1:1/", pooler.port);
    let url = url(pooler.port).replace(&format!("@127.0.0.1:{}/", pooler.port), &hosts);
    connect(&url).migrate().wait().unwrap();
}

#[test]
fn a_pooler_that_refuses_options_is_good_enough() {
    // The proxies of Amazon RDS and Neon.
    for code in ["0A000", "XX000"] {
        to(without_options(server().port(), code), Duration::from_secs(10)).wait().unwrap();
    }
}

#[tokio::test]
async fn tables_are_made_on_the_host_that_accepts_writes() {
    let standby = Server::start();
    let read_only = "ALTER DATABASE postgres SET default_transaction_read_only = on";
    standby.client().await.execute(read_only, &[]).await.unwrap();
    let url = with(&[standby.port()]);
    connect(&url).schema("hosts").migrate().await.unwrap();
    connect(&server().url()).schema("hosts").await.unwrap();
}

/// The pooler keeps the connections of the program, which have sessions of the standby from then on.
#[tokio::test]
async fn connections_move_on_if_the_server_behind_their_pooler_becomes_a_standby() {
    /// So long that nothing is given up while the test runs.
    const LONG: Duration = Duration::from_secs(1_000);
    let old = Server::start();
    let pooler = Pooler::start(&old);
    drop(server().connect(LONG).await.unwrap()); // It has the tables.
    let to = || connect(&with(&[pooler.port])).migrate().timing(Timing::new(LONG).unwrap());
    let (leases, jobs) = (to().await.unwrap(), to().name_space("moved").claims().await.unwrap());
    old.control("stop");
    write(&old.folder().join("data/standby.signal"), "");
    old.control("start");

    // A standby answers questions, too.
    let new = server().connect(LONG).await.unwrap();
    let held = new.holder("bob", LONG).acquire("held").await.unwrap();
    assert_eq!(leases.owner("held").await.unwrap().as_deref(), Some("bob"));
    drop(held);
    jobs.push("report", "").await.unwrap();
    let lease = leases.holder("ann", LONG).acquire("moved").timeout(LONG / 5).await.unwrap();
    assert_eq!(new.owner("moved").await.unwrap().as_deref(), Some("ann"));
    drop(lease);
}

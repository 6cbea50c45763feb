//! Wallets as actors in several processes. Any process takes any request, and forwards it to the one that runs the wallet.
//!
//! ```sh
//! cargo run -p leasehold-postgres --example wallets -- postgres://app@localhost/app 127.0.0.1:7001
//! cargo run -p leasehold-postgres --example wallets -- postgres://app@localhost/app 127.0.0.1:7002   # in a second terminal
//!
//! echo 'ann deposit 1 50' | nc 127.0.0.1 7001   # ok 50: deposit number 1, of 50
//! echo 'ann deposit 1 50' | nc 127.0.0.1 7002   # ok 50: a retry is not applied again
//! echo 'ann balance' | nc 127.0.0.1 7002        # ok 50
//!
//! echo 'ann hold 1 20 5' | nc 127.0.0.1 7001    # ok 30: hold number 1, of 20, which is released after 5 s
//! echo 'ann hold 2 10 60' | nc 127.0.0.1 7001   # ok 20
//! echo 'ann pay 2 bob' | nc 127.0.0.1 7001      # ok 20: ends hold number 2, and notifies the wallet `bob`
//! echo 'bob balance' | nc 127.0.0.1 7002        # ok 10
//! ```
//!
//! Kill or pause the first process, and the second takes the wallet over after one promise. After Ctrl-C, it does so at once.
//! A client that gets an error or no response sends the same line again, to any process. So each is applied exactly once.
//! The release of a hold and the notification of a payee are jobs, which commit with their step and survive any restart.
//!
//! `wallet.rs` is the actor, and `node.rs` the server, which has no authentication. The program creates the schema
//! `leasehold`, and the four tables in `database.rs`.

mod database;
mod node;
mod wallet;

use std::env;
use std::time::Duration;

use leasehold_actors::Fatal;

/// The server-side TTL of the leases.
const PROMISE: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Fatal> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [url, address] = &arguments[..] else {
        return Err("usage: wallets postgres://user:password@host/database 127.0.0.1:7001".into());
    };
    node::run(url, address, PROMISE).await
}

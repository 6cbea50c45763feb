//! Loom models of a registry that spans processes: a listing arrives while this process acts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, List, Listed, Request, Timing};
use leasehold::registry::{Event, Registry};
use leasehold::table::LeaseTable;
use leasehold::{Leases, Token};
use loom::thread;

use crate::support::explore;

const TERM: Duration = Duration::from_secs(10);

/// Grants everything with token 7 and lists nothing, but keeps its second `List` for the model to answer.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<(u32, Option<List<String>>)>>);

impl Grantor<String> for Server {
    fn submit(&self, request: Request<String>) {
        match request {
            Request::Ask(ask) => ask.granted(Token::new(7).unwrap(), self.timing().keeps()),
            Request::Release(release) => release.released(),
            Request::List(list) => {
                let mut state = self.0.lock().unwrap();
                state.0 += 1;
                if state.0 == 2 {
                    state.1 = Some(list);
                } else {
                    drop(state);
                    list.listed(Vec::new());
                }
            }
            _ => {}
        }
    }

    fn timing(&self) -> Timing {
        Timing::new(TERM).unwrap()
    }

    fn lists(&self) -> bool {
        true
    }
}

/// Runs `act` while another thread delivers an old listing, in which key 1 has token 6. Returns the tokens that a
/// watcher saw.
fn against_an_old_listing(act: fn(&Registry<u64, u64>)) -> Vec<u64> {
    let table = LeaseTable::builder().shards(1).clock(ManualClock::new()).sweep_by_hand();
    let server = Server::default();
    let leases = Leases::with_table(server.clone(), table.build().unwrap());
    let registry = Registry::on(&leases, "r").wait().unwrap();
    let mut changes = registry.watch();
    drop(registry.refresh());
    let list = server.0.lock().unwrap().1.take().unwrap();
    let old = Listed::new(1, "registry/r/1".into(), "bob", Token::new(6).unwrap()).with_value(b"0");
    let delivery = thread::spawn(move || list.listed(vec![old]));
    act(&registry);
    delivery.join().unwrap();
    assert!(registry.entries().is_empty(), "the earlier owner is still shown");
    let tokens =
        std::iter::from_fn(|| changes.try_recv()).filter_map(|change| match change.event {
            Event::Set(entry) => Some(entry.lease().token().get()),
            _ => None,
        });
    tokens.collect()
}

#[test]
fn an_old_listing_against_a_local_owner() {
    explore(1, &["shown before", "skipped"], |outcomes| {
        let seen = against_an_old_listing(|registry| {
            drop(registry.provider("ann", TERM).register(1, 0).wait().unwrap());
        });
        assert!(seen == [6, 7] || seen == [7], "{seen:?}");
        outcomes.reach(if seen == [7] { "skipped" } else { "shown before" });
    });
}

/// Whichever thread runs the poller, the refresh gets a listing of its own without a timer.
#[test]
fn an_old_listing_against_a_refresh() {
    explore(1, &[], |_| {
        let seen = against_an_old_listing(|registry| {
            registry.refresh().wait().unwrap();
            assert!(registry.get(&1).is_none());
        });
        assert_eq!(seen, [6]);
    });
}

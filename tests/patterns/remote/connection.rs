//! Opening, listing and closing: what the patterns on one connection share.

use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold::reads::ReadLease;
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause, Leases, ListError, OpenError};

use super::*;
use crate::support::channel::channel;

/// A grantor that implements only the required methods.
struct Basic(Connection);

impl Grantor<String> for Basic {
    fn submit(&self, request: Request<String>) {
        assert!(!matches!(request, Request::List(_)));
        self.0.submit(request);
    }

    fn timing(&self) -> Timing {
        self.0.timing()
    }
}

#[test]
fn opening_says_why_it_fails() {
    let (cluster, [process]) = cluster(0);
    let open =
        |leases, name| cluster.wait(Election::<u64>::on(leases, name), PROMISE).unwrap().err();
    let (local, long) = (Leases::new(), "x".repeat(257));
    assert_eq!(open(&local, "boss"), Some(OpenError::InProcess));
    for name in ["", "a\0b", &long] {
        assert_eq!(open(process.leases(), name), Some(OpenError::InvalidName));
    }
    assert_eq!(open(process.leases(), &long[1..]), None);
    process.faults().set(Trouble::blocked());
    assert_eq!(open(process.leases(), "boss"), Some(OpenError::Unreachable));
    assert_eq!(cluster.wait(process.leases().list(""), PROMISE), Some(Err(ListError::Unreachable)));
}

#[test]
fn a_grantor_that_cannot_list_serves_only_leases_and_read_leases() {
    let (clock, timing) = (ManualClock::new(), Timing::new(PROMISE).unwrap());
    let store = Store::by_hand(clock.clone());
    let process =
        Cluster::of(move |timing| Basic(store.connect(timing)), || (), clock, timing, 0).process();
    let leases = process.leases();
    assert_eq!(now(Shards::on(leases, "orders", 4)).err(), Some(OpenError::Unsupported));
    assert_eq!(now(leases.list("")), Err(ListError::Unsupported));
    let _lease = now(leases.holder("ann", LONG).acquire("price")).unwrap();
    let price = now(ReadLease::<u64>::on(leases, "price")).unwrap();
    assert_eq!(price.enter().unwrap_err().to.as_deref(), Some("ann"));
}

#[test]
fn an_in_process_constructor_names_the_remote_one() {
    let leases = Cluster::<u64>::new(Timing::new(PROMISE).unwrap(), 0).process().leases().clone();
    let panic = catch_unwind(AssertUnwindSafe(|| Registry::<_, u64>::from(leases))).unwrap_err();
    assert!(panic.downcast_ref::<&str>().unwrap().contains("`Registry::on`"));
}

/// Processes of different versions meet on these keys and values.
#[test]
fn an_operator_lists_and_revokes_the_stored_keys() {
    let (cluster, _) = filtered();
    let (here, operator) = (cluster.process(), cluster.process());
    let mut lead = now(election(&here).candidate("ann", LONG).campaign(1)).unwrap();
    let odd = now(Registry::<u64, String>::on(here.leases(), "services/5%")).unwrap();
    let _entry = now(odd.provider("bob", LONG).register(7, "b".into())).unwrap();
    let mut member = shards(&here, 1).even().member("carl", LONG);
    let shard = now(member.recv_async()).unwrap();
    let plain = now(here.leases().holder("dora", LONG).acquire("plain")).unwrap();
    drop(now(here.leases().holder("eve", LONG).acquire("released")));

    let listed = now(operator.leases().list("")).unwrap();
    let rows: Vec<_> =
        listed.iter().map(|it| (&*it.key, &*it.holder, it.value.as_deref())).collect();
    let expected: [(_, _, Option<&[u8]>); 5] = [
        ("election/boss/leader", "ann", Some(b"1")),
        ("plain", "dora", None),
        ("registry/services%2F5%25/7", "bob", Some(b"b")),
        ("shards/orders/0-of-1", "carl", None),
        ("shards/orders/member/0", "carl", Some(b"1 shards, even plan")),
    ];
    assert_eq!(rows, expected);
    assert_eq!((shard.stored_key().as_deref(), plain.stored_key()), (Some(rows[3].0), None));
    assert_eq!([lead.store_name(), plain.store_name()], [Some("filtered"); 2]);
    operator.leases().revoke(lead.stored_key().unwrap(), PROMISE);
    assert_eq!(lead.renew().unwrap_err().cause, Cause::Revoked);
}

#[test]
fn in_process_leases_list_too() {
    let leases = Leases::new();
    let _held =
        ["b/2", "a", "b/1"].map(|key| now(leases.holder("ann", LONG).acquire(key)).unwrap());
    assert!(now(leases.list("b/")).unwrap().iter().map(|it| &it.key).eq(["b/1", "b/2"]));
}

#[test]
fn closing_a_pattern_leaves_the_rest_of_the_connection_open() {
    let (_cluster, [here, there]) = cluster(0);
    let (services, boss) = (registry(&here), election(&here));
    let _foreign = now(registry(&there).provider("bob", LONG).register(1, "b".into())).unwrap();
    let (ann, mut changes) = (services.provider("ann", LONG), services.watch());
    let own = now(ann.register(2, "a".into())).unwrap();
    let lead = now(boss.candidate("ann", LONG).campaign(1)).unwrap();
    let mut next = Task::waiting(boss.candidate("carl", LONG).campaign(3));
    let mut waiting = Task::waiting(ann.register(1, "a".into()));

    let mut closed = Task::waiting(services.close());
    assert_eq!(waiting.run().unwrap().unwrap_err(), AcquireError::Closed);
    now(services.refresh()).unwrap();
    here.faults().set(Trouble::blocked());
    drop(own);
    assert_eq!(closed.run(), None, "the release is not confirmed");
    here.faults().set(Trouble::none());
    assert_eq!(closed.run(), Some(Ok(())));
    assert_eq!(events(&mut changes), ["set a", "set b", "Released a"]);
    assert!(now(changes.recv_async()).is_none() && services.get(&1).is_some());
    drop(lead);
    assert!(next.run().unwrap().is_ok());
}

#[test]
fn closing_and_revoking_the_connection_covers_its_patterns() {
    let (_cluster, [here]) = cluster(0);
    let mut lead = now(election(&here).candidate("ann", LONG).campaign(1)).unwrap();
    let mut member = shards(&here, 1).member("ann", LONG);
    let mut shard = now(member.recv_async()).unwrap();
    let (mut receiving, mut finding) =
        (Task::waiting(member.recv_async()), Task::waiting(registry(&here).find(1)));
    let mut closed = Task::waiting(here.leases().close());
    assert!(receiving.run().unwrap().is_none() && finding.run().unwrap().is_err());
    assert!(lead.renew().is_ok() && shard.renew().is_ok() && closed.run().is_none());
    here.leases().revoke_all(PROMISE);
    assert!(lead.renew().is_err() && shard.renew().is_err());
    drop((lead, shard));
    assert_eq!((closed.run(), now(here.leases().list(""))), (Some(Ok(())), Ok(vec![])));
}

#[test]
fn lookups_keep_working_while_a_connection_shuts_down() {
    let (cluster, [here, there]) = cluster(0);
    let services = registry(&here);
    now(here.leases().close()).unwrap();
    let _entry = now(registry(&there).provider("bob", LONG).register(1, "b".into())).unwrap();
    cluster.pass(PROMISE * 2);
    assert_eq!(services.get(&1).unwrap().value(), "b");
}

#[test]
fn notices_are_coalesced_and_a_dropped_pattern_stops_listing() {
    let ((cluster, set_filter), (sender, lists)) = (filtered(), channel());
    let here = cluster.process();
    let entry = now(registry(&here).provider("ann", LONG).register(1, "a".into())).unwrap();
    set_filter(Box::new(move |request| {
        if let Request::List(_) = request {
            sender.send(()).unwrap();
        }
        Some(request)
    }));
    for number in 0..100 {
        entry.set(number.to_string()).unwrap();
        cluster.pass(Duration::from_millis(1));
    }
    assert_eq!(lists.try_iter().count(), 9);
    let shard = now(shards(&here, 1).member("ann", LONG).recv_async());
    drop((entry, shard, lists.try_iter().count()));
    cluster.pass(PROMISE);
    assert_eq!(lists.try_iter().count(), 0);
}

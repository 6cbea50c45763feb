//! `Leases::scope`: named views of one connection.

use leasehold::reads::ReadLease;
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause, Key, Leases, OpenError};

use super::*;

fn scope(process: &Process, name: &str) -> Leases {
    process.leases().scope(name).unwrap()
}

fn take<K: Key>(leases: &Leases<K>, holder: &str, key: K) -> Result<Lease<K>, AcquireError> {
    now(leases.holder(holder, LONG).acquire(key).if_free())
}

fn listed(leases: &Leases, prefix: &str) -> Vec<String> {
    now(leases.list(prefix)).unwrap().into_iter().map(|it| it.key).collect()
}

#[test]
fn scopes_of_one_name_share_their_keys_across_processes() {
    let (cluster, [here, there]) = cluster(0);
    let [ours, theirs] = [&here, &there].map(|it| it.leases().scope::<u64>("orders").unwrap());
    let mut lease = take(&ours, "ann", 3).unwrap();

    for other in [&theirs, &here.leases().scope("orders").unwrap()] {
        let held = AcquireError::Held { by: Some("ann".into()) };
        assert_eq!(take(other, "bob", 3).unwrap_err(), held);
        assert_eq!(now(other.owner(3)).unwrap().as_deref(), Some("ann"));
        assert_eq!(now(other.owners(3)).unwrap().len(), 1);
    }
    assert_eq!(now(scope(&there, "users").owner("3")), Ok(None));

    let mut next = Task::new(theirs.holder("bob", LONG).acquire(3));
    assert!(next.poll().is_none());
    theirs.revoke(3, PROMISE);
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    let token = lease.token();
    drop(lease);
    cluster.pass(MOMENT);
    assert!(next.poll().unwrap().unwrap().token() > token);
}

/// Processes of different versions meet on these keys.
#[test]
fn names_and_keys_do_not_run_together() {
    let (_cluster, [process]) = cluster(0);
    let _lead = now(election(&process).candidate("ann", LONG).campaign(1)).unwrap();
    let nested = scope(&process, "a").scope("b").unwrap();
    let rows = [
        (scope(&process, "a"), "b/c", "scope/a/b/c"),
        (scope(&process, "a/b"), "c", "scope/a%2Fb/c"),
        (scope(&process, "a%2Fb"), "c", "scope/a%252Fb/c"),
        (nested, "c", "scope/a/scope/b/c"),
        (scope(&process, "election"), "boss/leader", "scope/election/boss/leader"),
    ];
    let mut held = vec![take(process.leases(), "ann", "a/b/c".into()).unwrap()];
    for (leases, key, stored) in rows {
        let lease = take(&leases, "ann", key.into()).unwrap();
        assert_eq!(lease.stored_key().as_deref(), Some(stored));
        assert_eq!(listed(process.leases(), stored), [stored]);
        held.push(lease);
    }
}

#[test]
fn a_scope_lists_the_keys_that_it_revokes() {
    let (_cluster, [here, operator]) = cluster(0);
    let _others = [here.leases(), &scope(&here, "ab")].map(|it| take(it, "bob", "x/1".into()));
    let mut held = ["x/2", "y"].map(|key| take(&scope(&here, "a"), "ann", key.into()).unwrap());

    let view = scope(&operator, "a");
    assert_eq!(listed(&view, ""), ["x/2", "y"]);
    assert_eq!(listed(&view, "x/"), ["x/2"]);
    view.revoke("x/2", PROMISE);
    assert_eq!(held.each_mut().map(|lease| lease.renew().is_ok()), [false, true]);
}

#[test]
fn patterns_stay_within_their_scope() {
    let (cluster, [here, there]) = cluster(0);
    let open = |leases: &Leases| now(Registry::<u64, String>::on(leases, "services")).unwrap();
    let ours = open(&scope(&here, "a"));
    let observers = [&scope(&there, "a"), there.leases()].map(open);
    let [mut theirs, mut outside] = observers.each_ref().map(Registry::watch);
    let _entry = now(ours.provider("ann", LONG).register(7, "up".into())).unwrap();
    cluster.pass(MOMENT);
    assert_eq!(events(&mut theirs), ["set up"]);
    assert_eq!(events(&mut outside), [""; 0]);
    assert_eq!(listed(there.leases(), ""), ["scope/a/registry/services/7"]);

    let _lease = take(&scope(&here, "a"), "ann", "price".into()).unwrap();
    let price = now(ReadLease::<u64>::on(&scope(&there, "a"), "price")).unwrap();
    assert_eq!(price.enter().unwrap_err().to.as_deref(), Some("ann"));
}

#[test]
fn closing_a_scope_waits_for_its_own_releases_and_leaves_the_others_open() {
    let (cluster, [here, there]) = cluster(0);
    let [closing, twin, other] = ["a", "a", "b"].map(|name| scope(&here, name));
    let mut ends = other.ends();
    let lease = take(&closing, "ann", "1".into()).unwrap();
    let mut kept = take(&other, "ann", "1".into()).unwrap();

    let mut closed = Task::new(closing.close());
    closing.revoke_all(PROMISE);
    assert_eq!(take(&closing, "ann", "2".into()).unwrap_err(), AcquireError::Closed);
    here.faults().set(Trouble::blocked());
    drop(lease);
    assert_eq!(closed.poll(), None);
    here.faults().set(Trouble::default());
    cluster.pass(PROMISE / 2);
    assert_eq!(closed.poll(), Some(Ok(())));
    assert_eq!(listed(there.leases(), ""), ["scope/b/1"]);

    assert!(kept.renew().is_ok());
    assert!(ends.try_recv().is_none());
    for open in [&twin, &other, here.leases()] {
        drop(take(open, "ann", "2".into()).unwrap());
    }
}

#[test]
fn the_connection_closes_and_revokes_its_scopes() {
    let (cluster, [process]) = cluster(0);
    let nested = scope(&process, "a").scope::<u64>("b").unwrap();
    let mut lease = take(&nested, "ann", 1).unwrap();

    let mut closed = Task::new(process.leases().close());
    assert_eq!(take(&nested, "ann", 2).unwrap_err(), AcquireError::Closed);
    assert_eq!(closed.poll(), None);
    process.leases().revoke_all(PROMISE);
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    drop(lease);
    cluster.pass(MOMENT);
    assert_eq!(closed.poll(), Some(Ok(())));
}

#[test]
fn what_a_scope_cannot_do_is_an_error() {
    assert_eq!(Leases::new().scope::<u64>("a").err(), Some(OpenError::InProcess));
    let (_cluster, [process]) = cluster(0);
    for name in ["", "a\0b", &"x".repeat(257)] {
        assert_eq!(process.leases().scope::<u64>(name).err(), Some(OpenError::InvalidName));
    }
    let error = now(scope(&process, "a").holder("ann", LONG).permit("gpu", 2)).unwrap_err();
    assert!(error.to_string().contains("the connection's own `Leases`"), "{error}");
}

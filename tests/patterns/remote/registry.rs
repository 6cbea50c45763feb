//! A registry across processes.

use leasehold::grantor::Listed;
use leasehold::registry::{FoundOrRegistered, SetError};
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause};

use super::*;
use crate::support::channel::channel;
use crate::support::keys::{Census, Odd};

#[test]
fn entries_are_overdue_during_an_outage_and_correct_after_it() {
    let (cluster, [server, client]) = cluster(0);
    let ann = registry(&server).provider("ann", LONG);
    let [stays, leaves] = [1, 2].map(|key| now(ann.register(key, key.to_string())).unwrap());
    let services = registry(&client);
    client.faults().set(Trouble::blocked());
    drop(leaves);
    cluster.pass(PROMISE * 2);
    assert!(services.get(&1).is_none() && services.get_or_overdue(&1).is_some());
    let mut changes = services.watch();
    client.faults().set(Trouble::none());
    cluster.pass(PROMISE / 10);
    assert_eq!(events(&mut changes), ["Gone 2", "Unreachable 1", "set 1"]);
    assert_eq!(services.get(&1).unwrap().lease().check(), Ok(stays.token()));
}

#[test]
fn a_registration_has_its_own_entry_and_the_length_counts_remote_ones() {
    let (_cluster, [here, there]) = cluster(0);
    let services = registry(&here);
    let own = now(services.provider("ann", LONG).register(1, "a".into())).unwrap();
    let _remote = now(registry(&there).provider("bob", LONG).register(2, "b".into())).unwrap();
    own.set("newer".into()).unwrap();
    now(services.refresh()).unwrap();
    assert_eq!(own.entry().unwrap().value(), "newer");
    assert_eq!((services.len(), services.entries().len()), (2, 2));
}

#[test]
fn a_late_listing_does_not_bring_back_an_earlier_owner() {
    for is_known in [false, true] {
        let ((cluster, set_filter), (sender, lists)) = (filtered(), channel());
        let (here, there) = (cluster.process(), cluster.process());
        let services = registry(&here);
        let former = now(registry(&there).provider("bob", LONG).register(1, "b".into())).unwrap();
        if is_known {
            now(services.refresh()).unwrap();
        }
        let stale = now(here.leases().list("")).unwrap();
        set_filter(Box::new(move |request| {
            let Request::List(list) = request else { return Some(request) };
            sender.send(list).unwrap();
            None
        }));
        let (mut first, seen) = (Task::waiting(services.refresh()), services.get(&1));
        drop(former);
        drop(now(services.provider("ann", LONG).register(1, "a".into())).unwrap());
        let mut second = Task::waiting(services.refresh());
        lists.try_recv().unwrap().listed(stale);
        assert_eq!((first.run(), second.run()), (Some(Ok(())), None));
        assert!(services.entries().is_empty());
        assert_eq!(seen.map(|it| now(it.lease().ended())), is_known.then_some(Cause::Gone));
        lists.try_recv().unwrap().listed(Vec::new());
        assert_eq!(second.run(), Some(Ok(())));
    }
}

#[test]
fn a_store_restored_from_a_backup_is_followed_even_if_its_tokens_repeat() {
    let (cluster, set_filter) = filtered();
    let services = registry(&cluster.process());
    for (id, holder, token) in [(1, "ann", 9), (2, "bob", 3), (3, "carl", 3)] {
        let grant =
            Listed::new(id, "registry/services/1".into(), holder, Token::new(token).unwrap());
        set_filter(Box::new(move |request| {
            let Request::List(list) = request else { return Some(request) };
            list.listed(vec![grant.clone().with_value(b"")]);
            None
        }));
        now(services.refresh()).unwrap();
        assert_eq!(services.get(&1).unwrap().provider(), holder);
    }
}

/// `support::encoding` says what does not decode.
#[test]
fn what_does_not_decode_is_skipped_and_counted_but_still_held() {
    let (cluster, [server, client]) = cluster(0);
    let ann = registry(&server).provider("ann", LONG);
    let entries = [(1, "bad"), (2, "panic"), (3, "good"), (14, "good"), (999, "good")];
    let entries = entries.map(|(key, value)| now(ann.register(key, value.into())).unwrap());
    let services = now(Registry::<Odd, Odd>::on(client.leases(), "services")).unwrap();
    let visible = || {
        (Vec::from_iter(services.entries().iter().map(|it| it.key().id)), services.undecodable())
    };
    assert_eq!(visible(), (vec![3], 4));
    let odd = |id| Odd::new(id, &Census::new());
    let register =
        |key| now(services.provider("bob", LONG).register(odd(key), odd(0)).if_free()).unwrap_err();
    assert_eq!(register(1), AcquireError::Held { by: Some("ann".into()) });
    assert!(register(15).to_string().contains("does not parse back"));
    entries[0].set("good".into()).unwrap();
    entries[2].set("bad".into()).unwrap();
    cluster.pass(MOMENT);
    assert_eq!(visible(), (vec![1], 4));
}

#[test]
fn an_oversized_value_is_rejected_and_changes_nothing() {
    let (_cluster, [server, client]) = cluster(0);
    let services = registry(&server);
    let register = |len| now(services.provider("ann", LONG).register(1, "x".repeat(len)));
    assert!(register(4097).unwrap_err().to_string().contains("4097 bytes, but the limit is 4096"));
    let entry = register(4096).unwrap();
    assert_eq!(entry.try_set("x".repeat(4097)), Err(SetError::TooLarge { len: 4097 }));
    assert_eq!(
        [services, registry(&client)].map(|it| it.get(&1).unwrap().value().len()),
        [4096; 2]
    );
}

#[test]
fn only_a_response_to_the_value_itself_publishes_it() {
    let ((cluster, set_filter), (sender, renewals)) = (filtered(), channel());
    let here = cluster.process();
    let entry = now(registry(&here).provider("ann", LONG).register(1, "a".into())).unwrap();
    set_filter(Box::new(move |request| {
        let Request::Renew(renew) = request else { return Some(request) };
        sender.send(renew).unwrap();
        None
    }));
    cluster.pass(KEEPS / 3);
    ["b", "c", "d"].into_iter().for_each(|value| entry.set(value.into()).unwrap());
    let mut published = Task::waiting(entry.published());
    // The routine renewal, the first value, and then only the last one.
    for expected in [None, Some("b"), Some("d")] {
        let renew = renewals.try_recv().unwrap();
        assert_eq!(renew.value().map(|it| it.bytes()), expected.map(str::as_bytes));
        assert_eq!(
            (published.run(), renewals.try_iter().take(usize::from(expected.is_some())).count()),
            (None, 0)
        );
        renew.kept(KEEPS);
    }
    assert_eq!(published.run(), Some(Ok(())));
    entry.set("never stored".into()).unwrap();
    assert_eq!(
        cluster.wait(entry.published(), PROMISE).unwrap().unwrap_err().cause,
        Cause::Unreachable
    );
}

#[test]
fn of_several_processes_one_registers_and_another_takes_over_after_its_crash() {
    let (cluster, processes) = cluster::<3>(0);
    let nodes = processes.each_ref().map(|process| registry(process).provider("node", LONG));
    let request = |node: usize| Task::new(nodes[node].find_or_register(1, node.to_string()));
    let value = |outcome: Option<Result<FoundOrRegistered<u64, String>, _>>| match outcome {
        Some(Ok::<_, AcquireError>(FoundOrRegistered::Found(entry))) => entry.value().clone(),
        other => panic!("{other:?}"),
    };
    let Some(Ok(FoundOrRegistered::Registered(first))) = request(0).poll() else { panic!() };
    // The copies of the others do not have the entry yet.
    let mut rivals = [1, 2].map(request);
    assert!(rivals.iter_mut().all(|rival| rival.poll().is_none()));
    cluster.pass(MOMENT);
    assert_eq!(rivals.each_mut().map(|rival| value(rival.run())), ["0", "0"]);

    processes[0].faults().set(Trouble::blocked());
    cluster.pass(PROMISE * 2);
    let Some(Ok(FoundOrRegistered::Registered(next))) = request(1).poll() else { panic!() };
    assert!(next.token() > first.token());
    let mut last = request(2);
    assert!(last.poll().is_none());
    cluster.pass(MOMENT);
    assert_eq!(value(last.run()), "1");
    drop(next);
    cluster.pass(MOMENT);
    assert!(now(processes[2].leases().list("")).unwrap().is_empty(), "a waiter was left behind");
}

#[test]
fn a_single_attempt_to_find_or_register_waits_for_the_grantors_response() {
    let (cluster, [process]) = cluster(0);
    let node = registry(&process).provider("node", LONG);
    process.faults().set(Trouble::none().delay(MOMENT));
    let mut attempt = Task::waiting(node.find_or_register(1, "a".into()).timeout(Duration::ZERO));
    for _ in 0..4 {
        cluster.pass(MOMENT);
    }
    assert!(matches!(attempt.run(), Some(Ok(FoundOrRegistered::Registered(_)))));
    let too_large = now(node.find_or_register(2, "a".repeat(5_000)));
    assert!(matches!(too_large, Err(AcquireError::Failed(_))));
}

//! The guarantees for watchers.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use leasehold::registry::{Change, Changes, Event, Registry};
use leasehold::{Cause, RecvTimeoutError};

use super::watchers::Watcher;
use crate::support::keys::{Census, Odd};
use crate::support::threads::spawn;
use crate::support::{RECLAIMED, TERM, TICK, Task, Tier, World};

fn registry(world: &World) -> Registry<u64, u64> {
    world.leases.clone().into()
}

#[test]
fn inv_61_a_watcher_sees_every_change_or_learns_how_many_it_missed() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let (mut quick, mut slow) = (Watcher::new(&registry, 100), Watcher::new(&registry, 5));
    quick.receive(1);
    for round in 0..100 {
        let owned = node.register(round % 7, round).wait().unwrap();
        owned.set(round + 1000).unwrap();
        drop(owned);
        assert!(quick.receive(100));
        if round % 10 == 9 {
            slow.receive(1);
        }
    }
    slow.receive(1);
    assert_eq!((quick.number, quick.missed, quick.ends.len()), (300, 0, 100));
    assert_eq!((slow.number, slow.missed), (300, 300));
    // From here on it is quick enough.
    let owned = node.register(1, 1).wait().unwrap();
    assert!(slow.receive(2) && slow.known.len() == 1);
    assert_eq!((slow.number, slow.missed), (301, 300));
    drop(owned);
}

#[test]
fn inv_61_the_end_of_one_watcher_does_not_affect_another() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let mut watchers: Vec<_> = (0..1_000).map(|_| Watcher::new(&registry, 100)).collect();
    for key in 0..100 {
        drop(node.register(key, key).wait().unwrap());
        watchers.swap_remove(key as usize * 7 % watchers.len());
    }
    assert_eq!(watchers.len(), 900);
    for watcher in &mut watchers {
        // Both have missed the same: 200 changes are more than they keep.
        watcher.receive(usize::MAX);
        assert_eq!((watcher.number, watcher.missed), (200, 200));
    }
}

/// A waker that panics.
struct Faulty;

impl Wake for Faulty {
    fn wake(self: Arc<Self>) {
        panic!("the waker fails");
    }
}

#[test]
fn a_waker_that_panics_keeps_no_other_watcher_waiting() {
    let world = World::new();
    let registry = registry(&world);
    let (mut faulty, mut sound) = (registry.watch(), registry.watch());
    assert!(faulty.try_recv().is_some() && sound.try_recv().is_some());
    let mut faulty = Task::new(faulty.recv_async());
    assert!(faulty.poll_with(&Waker::from(Arc::new(Faulty))).is_none());
    let mut sound = Task::waiting(sound.recv_async());
    let owned = registry.provider("node", TERM).register(1, 1).wait().unwrap();
    assert!(matches!(sound.run().unwrap().unwrap().event, Event::Set(_)));
    drop(owned);
}

#[test]
fn unread_changes_keep_no_value_beyond_the_limit() {
    let registry = Registry::<Odd, Odd>::from(World::of(Tier::Distant).leases);
    let (node, keys, values) = (registry.provider("node", TERM), Census::new(), Census::new());
    let register = || drop(node.register(Odd::new(1, &keys), Odd::new(1, &values)).wait().unwrap());
    let unread = registry.watch().max_unread(3);
    (0..3).for_each(|_| register());
    values.assert_all_gone();
    register();
    drop(unread);
    values.assert_all_gone();
}

#[test]
fn one_owner_ends_before_the_next_begins() {
    let world = World::new();
    let registry = registry(&world);
    let mut changes = registry.watch();
    let _hangs = registry.provider("one", TERM).register(1, 10).wait().unwrap();
    // The sweeper does not run, so the next owner finds that the lease is over.
    world.clock.advance(RECLAIMED + TICK);
    let _next = registry.provider("two", TERM).register(1, 20).wait().unwrap();
    let events = std::iter::from_fn(|| changes.try_recv()).map(|change| match change.event {
        Event::Snapshot { entries, .. } => format!("{} entries", entries.len()),
        Event::Set(entry) => format!("{} sets {}", entry.provider(), entry.value()),
        Event::Overdue(entry) => format!("{} is overdue", entry.provider()),
        Event::Removed(entry, Cause::Expired) => format!("{} expired", entry.provider()),
        other => panic!("{other:?}"),
    });
    let events: Vec<_> = events.collect();
    assert_eq!(
        events,
        ["0 entries", "one sets 10", "one is overdue", "one expired", "two sets 20"]
    );
}

#[test]
fn a_thread_can_wait_for_changes_with_a_limit() {
    let registry = Registry::<u64, u64>::default();
    let mut changes = registry.watch();
    assert!(changes.recv_timeout(Duration::from_secs(60)).is_ok());
    let none = changes.recv_timeout(Duration::from_millis(1));
    assert_eq!(none.unwrap_err(), RecvTimeoutError::Timeout);
    let owner = spawn({
        let node = registry.provider("node", TERM);
        move || drop(node.register(1, 25).wait().unwrap())
    });
    assert_eq!(changes.recv().unwrap().number, 1);
    owner.join().unwrap();
    drop(registry);
    assert_eq!(changes.iter().count(), 1);
    let over = changes.recv_timeout(Duration::from_secs(60));
    assert_eq!(over.unwrap_err(), RecvTimeoutError::Closed);
}

#[test]
fn a_watcher_keeps_as_many_changes_as_it_may() {
    let world = World::new();
    let registry = registry(&world);
    let owned = registry.provider("node", TERM).register(1, 0).wait().unwrap();
    for limit in 0..3_u64 {
        let mut changes = registry.watch().max_unread(limit as usize);
        assert!(changes.try_recv().is_some());
        (0..=limit).for_each(|value| owned.set(value).unwrap());
        let event = changes.try_recv().unwrap().event;
        let is_state = matches!(event, Event::Snapshot { missed, .. } if missed == limit + 1);
        assert!(is_state, "{event:?}");
    }
}

/// Receives all unread changes, and returns the `missed` of each snapshot among them.
fn snapshots(changes: &mut Changes<Change<u64, u64>>) -> Vec<u64> {
    let mut snapshots = Vec::new();
    while let Some(change) = changes.try_recv() {
        if let Event::Snapshot { missed, .. } = change.event {
            snapshots.push(missed);
        }
    }
    snapshots
}

#[test]
fn only_the_default_buffer_grows_and_shrinks_with_the_registry() {
    let registry = registry(&World::new());
    let node = registry.provider("node", TERM);
    let mut default = registry.watch();
    let mut explicit = registry.watch().max_unread(1_024);
    let mut owned = Vec::from_iter((0..5_000).map(|key| node.register(key, 0).wait().unwrap()));
    assert_eq!(snapshots(&mut default), [0]);
    assert_eq!(snapshots(&mut explicit), [5_000]);

    for (entries, lag, fits) in
        [(5_000, 1_250, true), (5_000, 5_002, false), (5_000, 5_000, true), (1, 1_025, false)]
    {
        while owned.len() > entries {
            owned.pop();
            assert!(snapshots(&mut default).is_empty() && snapshots(&mut explicit).is_empty());
        }
        (0..lag).for_each(|value| owned[0].set(value).unwrap());
        assert_eq!(snapshots(&mut default), Vec::from_iter((!fits).then_some(lag)));
        assert_eq!(snapshots(&mut explicit), [lag]);
    }
}

#[test]
fn no_change_drops_the_whole_backlog_of_a_large_registry() {
    let registry = Registry::<u64, Arc<()>>::from(World::new().leases);
    let node = registry.provider("node", TERM);
    let register = |key| node.register(key, Arc::new(())).wait().unwrap();
    let owned = Vec::from_iter((0..4_000).map(register));
    let mut changes = registry.watch();
    let counted = Arc::new(());
    let buffered = || Arc::strong_count(&counted) - 1;
    (0..4_000).for_each(|_| owned[0].set(counted.clone()).unwrap());
    for _ in 0..2 {
        let before = buffered();
        owned[0].set(Arc::new(())).unwrap();
        assert!((1_000..=1_024).contains(&(before - buffered())));
    }
    assert!(matches!(changes.try_recv().unwrap().event, Event::Snapshot { missed: 4_002, .. }));
    assert_eq!(buffered(), 0);
}

//! Problems that users of other systems have reported, as tests that name the report.

use leasehold::reads::ReadLease;

use crate::support::{LIMIT, RECLAIMED, TICK, World};

/// tikv/tikv#964: a leader answered reads for as long as it believed that it was the leader. Only the clock shows
/// whether its lease is over.
#[test]
fn tikv_964_a_holder_that_has_not_noticed_the_end_serves_no_read() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    // No sweep runs, and the holder is suspended.
    world.clock.advance(LIMIT);
    assert!(count.read(|count| *count).is_err());
}

/// yugabyte/yugabyte-db#16: the old leader must stop to serve reads before a new one can accept writes.
#[test]
fn yugabyte_16_reads_end_before_the_next_holder_can_write() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let mut served_until = None;
    for tick in 0.. {
        let now = TICK * tick * 100_000;
        if world.is_free(1) {
            assert!(now >= RECLAIMED && served_until.unwrap() < LIMIT);
            break;
        }
        if count.read(|count| *count).is_ok() {
            served_until = Some(now);
        }
        world.clock.advance(TICK * 100_000);
    }
}

/// hashicorp/consul#54: a leader that was cut off answered with old values after the next one had accepted writes.
#[test]
fn consul_54_a_read_that_was_under_way_returns_no_value_older_than_the_next_write() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let mut next = None;
    let read = count.read(|old| {
        let value = *old;
        // The reader is suspended here, and the next holder writes.
        world.jump(RECLAIMED + TICK);
        count.serve(next.insert(world.acquire("bob", 1)), 8).unwrap();
        value
    });
    assert_eq!(read.unwrap_err().to.as_deref(), Some("bob"));
    assert_eq!(count.read(|count| *count).unwrap().value, 8);
}

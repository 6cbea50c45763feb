//! The contents of recordings, after known runs and after random ones.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Fenced, Lease, Leases, Recording};

use crate::support::keys::{Census, Odd};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

/// A lease or a wait in a trace: its lane, its holder, its begin and its length in microseconds, and its end.
type Span = (u64, String, u128, u128, String);

/// Returns the text between two others.
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let (_, rest) = text.split_once(before).unwrap_or_else(|| panic!("no {before} in {text}"));
    rest.split_once(after).map_or(rest, |(found, _)| found)
}

fn spans<K: std::fmt::Debug>(recording: &Recording<K>) -> Vec<Span> {
    let trace = recording.to_trace();
    let spans = trace.lines().filter(|line| line.contains(r#""ph":"X""#));
    let span = |line: &str| {
        let number = |before| between(line, before, ",").parse().unwrap();
        let thread: u64 = between(line, r#""tid":"#, ",").parse().unwrap();
        let [name, end] =
            [r#""name":""#, r#""end":""#].map(|it| between(line, it, "\"").to_owned());
        // The first lane is thread 2.
        (thread - 1, name, number(r#""ts":"#), number(r#""dur":"#), end)
    };
    spans.map(span).collect()
}

fn span(lane: u64, holder: &str, from: Duration, length: Duration, end: &str) -> Span {
    (lane, holder.into(), from.as_micros(), length.as_micros(), end.into())
}

#[test]
fn a_recording_shows_an_expiry_a_wait_and_a_refused_write() {
    let world = World::new();
    let recording = world.leases.record(100);
    let data = Fenced::new(0);
    let slow = world.acquire("slow", 7);
    let next = world.holder("next");
    let mut next = Task::waiting(next.acquire(7));
    world.jump(LIMIT);
    world.jump(RECLAIMED - LIMIT + TICK);
    let lease = next.run().unwrap().unwrap();
    data.write(lease.token(), |it| *it += 1).unwrap();
    world.jump(TERM / 4);
    recording.refused(7, &data.write(slow.token(), |it| *it += 1).unwrap_err());
    let granted = RECLAIMED + TICK;
    assert_eq!(
        spans(&recording),
        [
            span(1, "slow", Duration::ZERO, LIMIT, "expired"),
            span(1, "next", granted, TERM / 4, "goes on"),
            span(2, "next", Duration::ZERO, granted, "granted"),
        ]
    );
    let (trace, picture) = (recording.to_trace(), recording.to_svg());
    let lines = [r#""name":"7""#, r#""name":"7: waiting""#, r#""name":"write refused: slow""#];
    assert!(lines.iter().all(|line| trace.contains(line)), "{trace}");
    for text in
        [">expired<", ">write refused: slow<", ">next waits<", "hatched: the holder did not renew"]
    {
        assert!(picture.contains(text), "{text}\n{picture}");
    }
    drop((slow, lease));
}

#[test]
fn a_recording_has_the_leases_that_were_held_before_it_began() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let waiting = world.holder("bob");
    let waiting = Task::waiting(waiting.acquire(1));
    for _ in 0..3 {
        world.pass(TERM / 2);
        lease.renew().unwrap();
    }
    let recording = world.leases.record(100);
    world.pass(TERM / 2);
    let began = TERM / 2 * 3;
    let expected = [
        span(1, "ann", Duration::ZERO, TERM * 2, "goes on"),
        span(2, "bob", began, TERM / 2, "goes on"),
    ];
    assert_eq!(spans(&recording), expected);
    // One holder is new, and the other has made requests before.
    drop((world.acquire("cid", 2), waiting, lease));
    let ends: Vec<_> = spans(&recording).into_iter().map(|span| (span.1, span.4)).collect();
    let expected = [("ann", "released"), ("bob", "gave up"), ("cid", "released")];
    assert_eq!(ends, expected.map(|(name, end)| (name.to_owned(), end.to_owned())));
}

#[test]
fn a_recording_keeps_the_newest_entries() {
    let world = World::new();
    let recording = world.leases.record(3);
    for key in 0..10 {
        drop(world.acquire("ann", key));
    }
    assert_eq!(spans(&recording).len(), 3);
    let trace = recording.to_trace();
    assert!(trace.contains("7 older entries were dropped") && trace.contains(r#""name":"9""#));
    recording.clear();
    assert!(spans(&recording).is_empty());
    // Also if none of them ends.
    (10..20).for_each(|key| mem::forget(world.acquire("ann", key)));
    assert_eq!(spans(&recording).len(), 3);
    assert!(recording.to_trace().contains("\"7 older entries were dropped\""));
}

#[test]
fn every_recording_has_all_and_ends_with_its_last_clone() {
    let leases = Leases::<Arc<str>>::default();
    let (me, key) = (leases.holder("ann", TERM), Arc::<str>::from("report"));
    let one = leases.record(10);
    let two = leases.record(10);
    drop(me.acquire(key.clone()).wait().unwrap());
    assert_eq!((spans(&one).len(), spans(&two).len()), (1, 1));
    let clone = one.clone();
    drop(one);
    drop(me.acquire(key.clone()).wait().unwrap());
    assert_eq!((spans(&clone).len(), spans(&two).len()), (2, 2));
    drop((clone, two));
    assert_eq!(Arc::strong_count(&key), 1);
}

#[test]
fn names_and_keys_are_escaped() {
    let leases = Leases::new();
    let recording = leases.record(10);
    drop(leases.holder("a <b> & \"c\"\n", TERM).acquire("<key>\t").wait().unwrap());
    let (trace, picture) = (recording.to_trace(), recording.to_svg());
    assert!(trace.contains(r#""name":"a <b> & \"c\"\u000a""#), "{trace}");
    assert!(
        picture.contains("a &lt;b&gt; &amp; \"c\" ") && picture.contains("&lt;key&gt;"),
        "{picture}"
    );
    assert!(!picture.contains("<b>") && !picture.contains("<key>"));
}

#[test]
fn no_code_of_a_key_runs_under_the_lock_of_a_recording() {
    let (world, census) = (World::<Odd>::of(Tier::Distant), Census::new());
    let recording = Arc::new(world.leases.record(2));
    // This would deadlock under the lock.
    let own = recording.clone();
    census.plan(move |_, _| drop(format!("{own:?}")));
    let me = world.holder("ann");
    for key in (0..20).map(|id| Odd::new(id % 5, &census)) {
        let lease = me.acquire(&key).wait().unwrap();
        assert!(me.acquire(key).timeout(Duration::ZERO).wait().is_err());
        drop(lease);
    }
    assert_eq!(spans(&recording).len(), 2);
    recording.clear();
    census.unplan();
}

/// What must have been recorded: the leases of each resource, which are over or still held.
#[derive(Default)]
struct Model {
    held: BTreeMap<u64, (Lease<u64>, Duration)>,
    over: Vec<Span>,
    now: Duration,
}

impl Model {
    fn end(&mut self, key: u64, how: &str) {
        let (lease, from) = self.held.remove(&key).unwrap();
        drop(lease);
        self.over.push(span(key, &format!("h{key}"), from, self.now - from, how));
    }

    fn step(&mut self, world: &World, random: &mut impl FnMut(u64) -> u64) {
        let key = random(4);
        match (random(8), self.held.contains_key(&key)) {
            (0..3, false) => {
                let lease = world.acquire(&format!("h{key}"), key);
                self.held.insert(key, (lease, self.now));
            }
            (0..3, true) => self.end(key, "released"),
            (3..5, true) => {
                self.held.get_mut(&key).unwrap().0.renew().unwrap();
            }
            (5, true) => {
                // The worker hangs, and the others go on.
                let left = self.held[&key].0.remaining();
                let until = self.now + left;
                while self.now < until {
                    self.pass(world, TERM / 8, Some(key));
                }
                self.end(key, "expired");
            }
            _ => self.pass(world, TERM / 48 * u32::try_from(random(8)).unwrap(), None),
        }
    }

    /// Lets time pass. All workers but one renew their leases before.
    fn pass(&mut self, world: &World, time: Duration, hangs: Option<u64>) {
        for (key, (lease, _)) in &mut self.held {
            if Some(*key) != hangs {
                lease.renew().unwrap();
            }
        }
        world.jump(time);
        self.now += time;
    }
}

#[test]
fn random_runs_are_recorded_as_they_were() {
    for seed in 1..=200u64 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut random = |below: u64| rng.u64(..below);
        let world = World::new();
        let recording = world.leases.record(1_000);
        // The first entry is where a trace begins.
        let mut model = Model::default();
        model.held.insert(9, (world.acquire("h9", 9), Duration::ZERO));
        for _ in 0..60 {
            model.step(&world, &mut random);
        }
        let going = model.held.iter().map(|(key, (_, from))| {
            span(*key, &format!("h{key}"), *from, model.now - *from, "goes on")
        });
        let mut expected: Vec<_> = going.chain(model.over.iter().cloned()).collect();
        // Lanes have the numbers of their first use. Each holder here has one resource, which is its lane.
        let lane = |span: Span| (span.1[1..].parse().unwrap(), span.1, span.2, span.3, span.4);
        let mut recorded: Vec<Span> = spans(&recording).into_iter().map(lane).collect();
        expected.sort();
        recorded.sort();
        assert_eq!(recorded, expected, "seed {seed}");
    }
}

#[test]
fn a_lease_whose_end_is_noticed_late_ends_where_the_next_one_begins() {
    let world = World::new();
    let recording = world.leases.record(10);
    let mut slow = world.acquire("slow", 1);
    let taken = RECLAIMED + TICK;
    world.clock.advance(taken); // No sweep.
    let next = world.acquire("next", 1);
    world.clock.advance(TERM / 4);
    slow.renew().unwrap_err();
    let expected = [
        span(1, "slow", Duration::ZERO, taken, "expired"),
        span(1, "next", taken, TERM / 4, "goes on"),
    ];
    assert_eq!(spans(&recording), expected);
    drop((slow, next));
}

#[test]
fn a_picture_is_hatched_from_the_last_renewal_to_the_end() {
    let world = World::new();
    let recording = world.leases.record(10);
    let mut lease = world.acquire("ann", 1);
    world.jump(TERM / 2);
    lease.renew().unwrap();
    world.jump(LIMIT);
    let picture = recording.to_svg();
    let [held, late] = ["<rect class=\"lh-0\"", "<rect fill"].map(|before| {
        let rect = between(&picture, before, "/>");
        [" x=\"", " width=\""].map(|it| between(rect, it, "\"").parse::<f64>().unwrap())
    });
    let renewed = held[0] + held[1] * (TERM / 2).div_duration_f64(TERM / 2 + LIMIT);
    assert!((late[0] - renewed).abs() < 0.2, "{picture}");
    assert!((late[0] + late[1] - held[0] - held[1]).abs() < 0.2, "{picture}");
}

#[test]
fn a_recording_goes_on_when_another_one_and_a_reader_of_ends_leave() {
    let world = World::new();
    let (recording, other) = (world.leases.record(10), world.leases.record(10));
    drop((other, world.leases.ends()));
    // The first lease finds that the two are gone.
    (0..3).for_each(|key| drop(world.acquire("ann", key)));
    let ends: Vec<_> = spans(&recording).into_iter().map(|span| span.4).collect();
    assert_eq!(ends, ["released"; 3]);
}

//! Tokens rise from one instance to the next: after a restart, and within a process.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, process, thread};

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::table::{HolderId, LeaseTable, Lost};
use leasehold::testing::store::Store;
use leasehold::{KeyedLock, KeyedRwLock, Leases, LockedMap, Pool, RwLeases, Sessions, Token};

use crate::support::keys::{Census, Odd};
use crate::support::own_process;
use crate::support::process::this_test;
use crate::support::table::STAMP_MAX;

const TERM: Duration = Duration::from_secs(3600);
const GRANTS: usize = 200;
/// Names the directory that stands for a database.
const DATABASE: &str = "LEASEHOLD_TEST_DATABASE";

/// Creates an instance. Returns a function that grants one resource, releases it, and returns the token.
type Source = fn() -> Box<dyn FnMut() -> Token>;

fn leases() -> Leases<u64> {
    Leases::default()
}

fn plain(leases: &Leases<u64>) -> Box<dyn FnMut() -> Token> {
    let me = leases.holder("ann", TERM);
    Box::new(move || me.acquire(1).wait().unwrap().token())
}

const SOURCES: &[(&str, Source)] = &[
    ("Leases", || plain(&leases())),
    ("Leases::from", || plain(&Leases::from(LeaseTable::new()))),
    ("a manual clock", || {
        plain(&Leases::builder().clock(ManualClock::new()).sweep_by_hand().build())
    }),
    ("shrink_to_fit", || {
        let leases = leases();
        let mut grant = plain(&leases);
        Box::new(move || {
            leases.shrink_to_fit();
            grant()
        })
    }),
    ("a key in the table", || {
        let census = Census::new();
        census.collide();
        let me = Leases::<Odd>::default().holder("ann", TERM);
        Box::new(move || {
            // The index cannot tell the keys apart, so the second one falls back to the table.
            let _first = me.acquire(Odd::new(1, &census)).wait().unwrap();
            me.acquire(Odd::new(2, &census)).wait().unwrap().token()
        })
    }),
    ("permits", || {
        let me = leases().holder("ann", TERM);
        Box::new(move || me.permit(1, 1).wait().unwrap().token().into_parts().1)
    }),
    ("readers", || {
        let me = RwLeases::<u64>::default().holder("ann", TERM);
        Box::new(move || me.shared(1).wait().unwrap().token().into_inner())
    }),
    ("writers", || {
        let me = RwLeases::<u64>::default().holder("ann", TERM);
        Box::new(move || me.exclusive(1).wait().unwrap().token())
    }),
    ("KeyedLock", || {
        let lock = KeyedLock::<u64>::new();
        Box::new(move || lock.lock(1).wait().token())
    }),
    ("a static KeyedLock", || {
        static LOCK: KeyedLock<u64> = KeyedLock::new();
        Box::new(|| LOCK.lock(1).wait().token())
    }),
    ("KeyedRwLock::read", || {
        let lock = KeyedRwLock::<u64>::new();
        Box::new(move || lock.read(1).wait().token().into_inner())
    }),
    ("KeyedRwLock::write", || {
        let lock = KeyedRwLock::<u64>::new();
        Box::new(move || lock.write(1).wait().token())
    }),
    ("LockedMap", || {
        let map = LockedMap::<u64, u64>::new();
        Box::new(move || map.lock(1).wait().token())
    }),
    ("Election", || {
        let me = Election::<()>::new().candidate("ann", TERM);
        Box::new(move || me.campaign(()).wait().unwrap().token())
    }),
    ("Registry", || {
        let me = Registry::<u64, u64>::default().provider("ann", TERM);
        Box::new(move || me.register(1, 1).wait().unwrap().token())
    }),
    ("Shards", || {
        let shards = Shards::new(1);
        Box::new(move || shards.member("ann", TERM).recv().unwrap().token())
    }),
    ("Claims", || {
        let jobs = Claims::<u64, u64>::default();
        let me = jobs.worker("ann", TERM);
        Box::new(move || {
            jobs.push(1, 1).unwrap();
            let claim = me.next().wait().unwrap();
            let token = claim.token();
            claim.finish().unwrap();
            token
        })
    }),
    ("Pool", || {
        let pool = Pool::new(1, TERM).unwrap();
        Box::new(move || pool.run(|work| work.token()).wait().unwrap())
    }),
    ("testing::Store", || {
        let leases = Leases::<String>::on(Store::new().connect(Timing::new(TERM).unwrap()));
        let me = leases.holder("ann", TERM);
        Box::new(move || me.acquire("report").wait().unwrap().token())
    }),
];

fn bounded() -> Leases<u64> {
    Leases::from(LeaseTable::builder().max_capacity(10).build().unwrap())
}

fn grant(table: &LeaseTable<u64>, key: u64) -> Token {
    table.try_acquire(&key, HolderId::new(1).unwrap(), TERM).unwrap().token()
}

/// The sources that have a table's tokens, which are on a larger scale.
const TABLES: &[(&str, Source)] = &[
    ("LeaseTable", || {
        let table = LeaseTable::new();
        Box::new(move || grant(&table, 1))
    }),
    ("bounded Leases", || plain(&bounded())),
    ("permits of bounded Leases", || {
        let me = bounded().holder("ann", TERM);
        Box::new(move || me.permit(1, 1).wait().unwrap().token().into_parts().1)
    }),
    ("Sessions", || {
        let sessions = Sessions::<u64, u64>::new();
        Box::new(move || {
            let token = sessions.try_insert(1, 1, TERM).unwrap();
            sessions.remove(&1, token).unwrap();
            token.fence()
        })
    }),
];

/// Runs `program` in several processes, one after the other. It gets a directory that outlives them, and its run number.
fn restarting(runs: usize, program: fn(&Path, i64)) {
    if let Some(database) = env::var_os(DATABASE) {
        let database = PathBuf::from(database);
        let run = load(&database, "run")[0] + 1;
        store(&database, "run", [run, 0]);
        return program(&database, run);
    }
    let test = thread::current().name().unwrap().replace(':', "-");
    let database = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{test}-{}", process::id()));
    fs::create_dir_all(&database).unwrap();
    let restart = |_| {
        // A run averages far less than a grant per microsecond, also in an optimised build.
        thread::sleep(Duration::from_millis(50));
        this_test().env(DATABASE, &database).output().unwrap()
    };
    let outputs: Vec<_> = (0..runs).map(restart).collect();
    let started = load(&database, "run")[0];
    fs::remove_dir_all(&database).unwrap();
    for output in outputs {
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(started, runs as i64);
}

/// Reads a row of two `BIGINT NOT NULL DEFAULT 0`.
fn load(database: &Path, row: &str) -> [i64; 2] {
    let text = fs::read_to_string(database.join(row)).unwrap_or_else(|_| "0 0".into());
    let (first, second) = text.split_once(' ').unwrap();
    [first.parse().unwrap(), second.parse().unwrap()]
}

fn store(database: &Path, row: &str, [first, second]: [i64; 2]) {
    fs::write(database.join(row), format!("{first} {second}")).unwrap();
}

/// Makes [`GRANTS`] writes with each source, as `UPDATE .. WHERE (run, token) <= (?, ?)` does. All must be accepted.
fn assert_writes_are_accepted(database: &Path, sources: &[(&str, Source)], run: i64) {
    let mut rejected = BTreeMap::new();
    for &(name, create) in sources {
        let row = name.replace(':', "-");
        let mut stored = load(database, &row);
        let mut grant = create();
        for _ in 0..GRANTS {
            let writer = [run, i64::try_from(grant().get()).unwrap()];
            if stored <= writer {
                stored = writer;
            } else {
                *rejected.entry(name).or_insert(0) += 1;
            }
        }
        store(database, &row, stored);
    }
    assert!(rejected.is_empty(), "rejected writes: {rejected:?}");
}

#[test]
fn a_restarted_program_is_not_fenced_out_by_its_stored_tokens() {
    restarting(2, |database, _| assert_writes_are_accepted(database, SOURCES, 0));
}

#[test]
fn the_tokens_of_a_table_rise_across_twenty_restarts() {
    restarting(20, |database, _| assert_writes_are_accepted(database, TABLES, 0));
}

/// Asserts that `first` is above the token that the earlier run has stored, and stores `last`.
fn assert_follows(database: &Path, first: Token, last: Token) {
    let earlier = load(database, "last")[0];
    assert!(i64::try_from(first.get()).unwrap() > earlier, "{first} follows {earlier}");
    store(database, "last", [last.get().try_into().unwrap(), 0]);
}

#[test]
#[ignore = "slow: it needs its full size"]
fn the_tokens_of_a_table_rise_after_a_million_new_keys_and_a_pause() {
    restarting(8, |database, run| {
        let table = LeaseTable::new();
        let first = grant(&table, 0);
        let keys = if run == 1 { 1_000_000 } else { 1 };
        assert_follows(database, first, (1..=keys).map(|key| grant(&table, key)).max().unwrap());
        if run == 1 {
            thread::sleep(Duration::from_secs(3));
        }
    });
}

#[test]
fn the_tokens_of_a_table_rise_after_a_hot_key_in_256_shards() {
    restarting(3, |database, _| {
        let table = LeaseTable::builder().shards(256).build().unwrap();
        let first = grant(&table, 1);
        let mut last = first;
        // Skipping stamps makes the key as hot as in an optimised build.
        for _ in 0..2 * 40_000_000 / STAMP_MAX {
            _ = table.skip_stamps(&1, 1);
            last = grant(&table, 1);
        }
        assert!(last.get() - first.get() > 30_000_000);
        assert_follows(database, first, last);
    });
}

/// A shard reserves numbers for its keys, which must not put a short run far ahead of the clock.
#[test]
fn the_tokens_of_a_table_rise_after_a_short_run_in_many_shards() {
    restarting(3, |database, _| {
        let table = LeaseTable::builder().shards(4096).build().unwrap();
        let first = grant(&table, 0);
        assert_follows(database, first, (1..4096).map(|key| grant(&table, key)).max().unwrap());
    });
}

#[test]
fn only_the_tokens_of_a_table_are_too_large_for_a_double() {
    for &(name, create) in SOURCES {
        assert!(create()().get() < 1 << 53, "{name}");
    }
    for &(name, create) in TABLES {
        assert!(create()().get() > 1 << 53, "{name} is below the tokens of earlier releases");
    }
}

#[test]
fn a_run_number_orders_the_tokens_of_every_source() {
    restarting(3, |database, run| {
        assert_writes_are_accepted(database, SOURCES, run);
        assert_writes_are_accepted(database, TABLES, run);
    });
}

#[test]
fn a_restarted_table_rejects_the_tokens_of_the_earlier_one() {
    restarting(2, |database, _| {
        // With one shard, the order of insertion alone decides the tokens within a table.
        let table = LeaseTable::<u64>::builder().shards(1).build().unwrap();
        let lease = table.try_acquire(&1, HolderId::mint(), TERM).unwrap();
        if let Some(earlier) = Token::new(load(database, "client")[0] as u64) {
            assert_eq!(table.release_by_key(&1, earlier), Err(Lost::Gone));
            assert!(lease.check().is_ok());
        }
        store(database, "client", [lease.token().get() as i64, 0]);
    });
}

/// The earlier tables stay in use, and get the same keys.
#[test]
fn live_tables_rise_above_and_reject_each_other() {
    let mut tables = Vec::new();
    let mut tokens = BTreeSet::new();
    for round in 0..20 {
        let table = LeaseTable::<u64>::builder().shards(4096).build().unwrap();
        let first = grant(&table, u64::MAX);
        assert!(Some(&first) > tokens.last());
        tables.push(table);
        for key in round * 200..(round + 1) * 200 {
            let leases = tables.iter().map(|table| table.try_acquire(&key, HolderId::mint(), TERM));
            let leases = Vec::from_iter(leases.map(Result::unwrap));
            for (table, other) in tables.iter().skip(1).zip(&leases) {
                assert_eq!(table.release_by_key(&key, other.token()), Err(Lost::Gone));
            }
            for lease in leases {
                assert!(tokens.insert(lease.token()), "two tables have one token");
            }
        }
    }
}

#[test]
fn a_new_instance_continues_above_the_earlier_one() {
    for &(name, create) in SOURCES.iter().chain(TABLES) {
        let mut earlier = create();
        let last = (0..GRANTS).map(|_| earlier()).max();
        drop(earlier);
        assert!(Some(create()()) > last, "{name}");
    }
}

/// Only an optimised build outruns the clock here. The unit tests of `TokenBase` do so in any build.
#[test]
fn a_new_instance_continues_above_a_hot_key_that_is_still_in_use() {
    own_process!();
    let mut hot = plain(&leases());
    for &(name, create) in SOURCES {
        let last = (0..20_000).map(|_| hot()).max();
        assert!(Some(create()()) > last, "{name}");
    }
}

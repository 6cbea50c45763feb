//! The lines on standard error for detached closures, whose errors no caller gets.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use leasehold::pool::PoolError;

use super::{Gate, Gated, PATIENCE, Rig};
use crate::support::{LIMIT, process};

fn detach(Gated { run, gate }: Gated) -> Gate {
    run.detach().unwrap();
    gate
}

/// Returns the number of closures in a line.
fn count(line: &str) -> usize {
    line.split(' ').find_map(|word| word.parse().ok()).expect(line)
}

/// Runs `cause` in a child process, and compares the number and the error of each line that it prints.
fn assert_prints(expected: &[(usize, PoolError)], cause: fn()) {
    if process::is_child() {
        return cause();
    }
    let output = process::this_test().output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    assert_eq!(stderr.lines().count(), expected.len(), "{stderr}");
    for (line, (closures, error)) in stderr.lines().zip(expected) {
        assert!(count(line) == *closures && line.ends_with(&error.to_string()), "{stderr}");
    }
}

#[test]
fn a_shutdown_reports_what_it_discards_and_interrupts() {
    assert_prints(&[(5_000, PoolError::Closed), (3, PoolError::Interrupted)], || {
        let rig = Rig::new(4);
        let _running = [(); 3].map(|()| detach(rig.start(None).0));
        let _awaited = [rig.start(None).0, rig.submit(None, 0)];
        (0..5_000).for_each(|key| rig.pool.run_keyed(key % 9, |_| ()).detach().unwrap());
        rig.pool.shutdown(Duration::ZERO).wait();
    });
}

#[test]
fn closing_the_leases_of_its_clock_reports_what_the_pool_discards() {
    assert_prints(&[(1, PoolError::Closed)], || {
        let rig = Rig::new(1);
        let _running = rig.start(None);
        let queued = detach(rig.submit(None, 0));
        rig.world.leases.close();
        queued.assert_never_starts();
        rig.reaches([0, 1, 0]);
    });
}

#[test]
fn a_closure_that_is_detached_after_its_hang_is_reported() {
    assert_prints(&[(1, PoolError::Hung)], || {
        let rig = Rig::new(2);
        let [late, _awaited] = [(); 2].map(|()| rig.start(None).0);
        rig.expire();
        rig.reaches([0, 0, 2]);
        let _gate = detach(late);
        rig.pool.shutdown(Duration::ZERO).wait();
    });
}

#[test]
fn a_burst_of_hangs_is_counted_in_a_few_lines() {
    const HANGS: usize = 60;
    if process::is_child() {
        let rig = Rig::new(1);
        for hang in 0..HANGS {
            let gate = detach(rig.start(None).0);
            // Without a sweep, the worker finds the expiry when the closure returns.
            rig.world.clock.advance(LIMIT);
            if hang % 2 == 0 {
                rig.world.sweep();
                rig.reaches([0, 0, 1]);
            }
            drop(gate);
            rig.reaches([0, 0, 0]);
        }
        // The parent ends this when it has the lines. The pool is not dropped, as that would print them too.
        std::thread::sleep(PATIENCE);
        std::process::exit(1);
    }
    let start = std::time::Instant::now();
    let mut child =
        process::this_test().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut counts = Vec::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        counts.push(count(&line.unwrap()));
        if counts.iter().sum::<usize>() >= HANGS {
            break;
        }
    }
    _ = (child.kill(), child.wait());
    assert_eq!(counts.iter().sum::<usize>(), HANGS);
    assert!(counts.len() as u64 <= 1 + start.elapsed().as_secs(), "{counts:?}");
}

#[test]
#[cfg(not(windows))] // `process::exit` skips `atexit`, which flushes the log.
fn dropping_the_pool_reports_the_hangs_of_the_last_interval() {
    assert_prints(&[(1, PoolError::Hung), (1, PoolError::Hung)], || {
        let rig = Rig::new(1);
        let _hung = [1, 2].map(|hangs| {
            let gate = detach(rig.start(None).0);
            rig.expire();
            rig.reaches([0, 0, hangs]);
            gate
        });
        // This keeps the supervisor from its own last report.
        let _running = rig.start(None);
        drop(rig.pool);
        std::process::exit(0);
    });
}

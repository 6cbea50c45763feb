//! The text for Prometheus, line by line. With `promtool` or Python's `prometheus_client`, their parsers check it, too.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold::metrics::{Format, to_text};

use crate::support::{TERM, Task, World};

/// Leases of which every figure is something other than zero.
fn busy() -> World {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let bob = world.holder("bob");
    let mut next = Task::waiting(bob.acquire(1));
    world.pass(TERM / 2);
    lease.renew().unwrap();
    drop(lease);
    std::mem::forget(next.run().unwrap().unwrap());
    world.pass(TERM * 2);
    std::mem::forget(world.acquire("ann", 2));
    world
}

/// Runs a checker, if it is there, and returns what it printed. Panics if it rejects the text.
fn checked_by(command: &mut Command, text: &str) -> Option<String> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.ok()?;
    // A checker that lacks something may have ended.
    let _ = child.stdin.take().unwrap().write_all(text.as_bytes());
    let output = child.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(output.status.success(), "{}: {printed}\n{text}", output.status);
    Some(printed.trim().to_owned())
}

#[test]
fn promtool_accepts_the_text() {
    let stats = busy().leases.stats();
    for text in [
        stats.to_text(Format::Prometheus),
        to_text(Format::Prometheus, [("a", stats), ("b", stats)]),
    ] {
        if let Some(answer) = checked_by(Command::new("promtool").args(["check", "metrics"]), &text)
        {
            assert_eq!(answer, "", "{text}");
        }
    }
}

#[test]
fn the_parser_of_openmetrics_accepts_the_text() {
    let program = "import sys\ntry:\n    from prometheus_client.openmetrics import parser\nexcept ImportError:\n    sys.exit(0)\n\
                   print(sum(len(it.samples) for it in parser.text_string_to_metric_families(sys.stdin.read())) > 50)";
    let stats = busy().leases.stats();
    for text in [
        stats.to_text(Format::OpenMetrics),
        to_text(Format::OpenMetrics, [("a", stats), ("b", stats)]),
    ] {
        if let Some(answer) = checked_by(Command::new("python3").args(["-c", program]), &text) {
            assert!(["", "True"].contains(&&*answer), "{answer}\n{text}");
        }
    }
}

#[test]
fn a_text_has_every_kind_of_figure() {
    let text = busy().leases.stats().to_text(Format::Prometheus);
    for lines in [
        "# TYPE leasehold_grants_total counter\n# HELP leasehold_grants_total Leases that were granted.\nleasehold_grants_total 3\n",
        "\nleasehold_ends_total{cause=\"released\"} 1\nleasehold_ends_total{cause=\"expired\"} 1\n",
        "\nleasehold_held 1\n",
        "\nleasehold_wait_duration_seconds_bucket{le=\"10.0\"} 0\nleasehold_wait_duration_seconds_bucket{le=\"20.0\"} 1\n",
        "\nleasehold_wait_duration_seconds_bucket{le=\"+Inf\"} 1\nleasehold_wait_duration_seconds_sum 12\nleasehold_wait_duration_seconds_count 1\n",
    ] {
        assert!(text.contains(lines), "{lines}\n{text}");
    }
}

#[test]
fn openmetrics_describes_counters_by_their_names_and_ends() {
    let text = busy().leases.stats().to_text(Format::OpenMetrics);
    assert!(
        text.starts_with("# TYPE leasehold_grants counter\n# HELP leasehold_grants "),
        "{text}"
    );
    assert!(text.contains("\nleasehold_grants_total 3\n"));
    assert!(text.contains("\n# UNIT leasehold_held_longest_seconds seconds\n"));
    assert!(text.ends_with("\n# EOF\n"));
}

#[test]
fn the_samples_of_several_leases_stand_together() {
    let (one, two) = (busy().leases.stats(), World::new().leases.stats());
    let text = to_text(Format::Prometheus, [("one", one), ("a \"b\"\n\\", two)]);
    let grants = "\nleasehold_grants_total{leases=\"one\"} 3\nleasehold_grants_total{leases=\"a \\\"b\\\"\\n\\\\\"} 0\n";
    assert!(text.contains(grants), "{text}");
    assert!(text.contains("\nleasehold_ends_total{leases=\"one\",cause=\"released\"} 1\n"));
    assert_eq!(text.matches("# TYPE leasehold_held gauge\n").count(), 1);
    assert_eq!(two.longest_held, None::<Duration>);
}

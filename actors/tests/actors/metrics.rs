//! The metrics that the manual lists.

use leasehold_actors::Format;

use crate::harness::{paused, probes};

#[test]
fn the_manual_lists_every_metric_with_its_type() {
    paused(async {
        let manual = include_str!("../../../docs/metrics.md");
        let rows = manual.lines().filter(|line| line.starts_with("| `leasehold_actors_"));
        let name_and_type = |row: &str| {
            let cells: Vec<_> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
            format!("# TYPE {} {}", cells[1], cells[2])
        };
        let text = probes().stats().to_text(Format::Prometheus, "probes");
        let exported: Vec<_> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
        assert_eq!(Vec::from_iter(rows.map(name_and_type)), exported);
    });
}

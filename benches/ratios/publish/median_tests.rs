//! Tests how the publisher combines runs: `cargo test --test median`.

mod median;

use median::of_runs;

// The median ratio belongs to neither of the median times, and the ratios sort differently as text.
const BEST: &str = "ours_ns 60.00 ref_ns 80.00 ratio 0.750 peer scc";
const MIDDLE: &str = "ours_ns 50.00 ref_ns 25.00 ratio 2.000 peer papaya";
const WORST: &str = "ours_ns 700.00 ref_ns 70.00 ratio 10.000 peer dashmap";

#[test]
fn a_comparison_shows_the_whole_run_with_the_median_ratio() {
    let mut runs = [BEST, MIDDLE, WORST];
    for _ in 0..2 {
        for _ in 0..3 {
            assert_eq!(of_runs("takeover_key1k/best", &runs), MIDDLE, "{runs:?}");
            runs.rotate_left(1);
        }
        runs.reverse();
    }
}

#[test]
fn two_runs_show_the_worse_one() {
    assert_eq!(of_runs("takeover_key1k/best", &[BEST, WORST]), WORST);
    assert_eq!(of_runs("takeover_key1k/best", &[WORST, BEST]), WORST);
}

#[test]
fn a_single_run_is_unchanged() {
    assert_eq!(of_runs("takeover_key1k/best", &[BEST]), BEST);
    assert_eq!(of_runs("calls_table_new/clock", &[BEST]), BEST);
}

#[test]
fn a_cell_without_a_ratio_shows_the_median_of_each_value() {
    let runs = ["p50_ns 200 over_1ms 9", "p50_ns 100 over_1ms 10", "p50_ns 300 over_1ms 0"];
    assert_eq!(of_runs("tail_equal_table", &runs), "p50_ns 200 over_1ms 19");
    let runs = ["p50 2 p999 4 requests 7", "p50 1 p999 5 requests 8", "p50 3 p999 6 requests 9"];
    assert_eq!(of_runs("tail_equal_table", &runs), "p50 2 p999 5 requests 24");
}

#[test]
fn a_maximum_is_the_largest_of_all_runs() {
    let mut runs = ["p50_ns 1 max_ns 8045762", "p50_ns 2 max_ns 33257", "p50_ns 3 max_ns 24049"];
    for _ in 0..3 {
        assert_eq!(of_runs("tail_equal_table", &runs), "p50_ns 2 max_ns 8045762");
        runs.rotate_left(1);
    }
}

#[test]
fn a_comparison_of_maxima_shows_the_largest_of_each_side() {
    let shown = of_runs("grow_max/dashmap", &[BEST, MIDDLE, WORST]);
    assert_eq!(shown, "ours_ns 700 ref_ns 80 ratio 8.750");
}

/// The machine is slowest in the first cell's median run, and fastest in the second cell's.
#[test]
fn cells_that_share_a_baseline_keep_comparable_times() {
    let run = |baseline: u32, ratio: u32| {
        format!("ours_ns {} ref_ns {baseline} ratio {ratio}", baseline * ratio)
    };
    let leases = [&*run(30, 2), &run(20, 1), &run(10, 3)];
    let table = [&*run(30, 3), &run(20, 5), &run(10, 4)];
    assert_eq!(of_runs("held_u64_10_t1/best", &leases), "ours_ns 40.00 ref_ns 20 ratio 2");
    assert_eq!(of_runs("held_table_u64_10_t1/best", &table), "ours_ns 80.00 ref_ns 20 ratio 4");
    assert_eq!(of_runs("calls_table_new/clock", &table), "ours_ns 80.00 ref_ns 20 ratio 4");
}

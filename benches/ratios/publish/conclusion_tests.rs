//! Tests how the publisher draws conclusions: `cargo test --test conclusion`.

mod conclusion;

use conclusion::{losses_among, mean, multiple, verdict};

/// Returns the mean beside `dashmap` on two threads, if the cells with this prefix have `ratio`, and all others 1.
fn mean_with(prefix: &str, ratio: Option<f64>) -> Option<String> {
    let ratio_of = |cell: &str| {
        assert!(cell.ends_with("_t2/dashmap"), "{cell}");
        if cell.starts_with(prefix) { ratio } else { Some(1.0) }
    };
    mean("_t2/dashmap", ratio_of).map(multiple)
}

#[test]
fn a_mean_leaves_out_the_rows_in_which_the_sides_do_different_work() {
    for row in ["renew_key1k", "grant_release_key1m"] {
        assert_eq!(mean_with(row, Some(0.01)).unwrap(), "1.00×", "{row}");
    }
}

#[test]
fn a_mean_weighs_the_four_other_rows_alike() {
    for row in ["grant_release_key1k", "renew_by_key_key1k", "reject_key1k", "takeover_key1k"] {
        assert_eq!(mean_with(row, Some(16.0)).unwrap(), "2.00×", "{row}");
    }
}

#[test]
fn a_mean_needs_all_of_its_cells() {
    assert_eq!(mean_with("reject_key1k_string", None), None);
}

#[test]
fn a_verdict_treats_both_sides_alike() {
    let of_both_sides = |ratio: f64| [verdict(ratio), verdict(1.0 / ratio)];
    assert_eq!(of_both_sides(1.04), ["level", "level"]);
    assert_eq!(of_both_sides(1.06), ["slightly slower", "slightly faster"]);
    assert_eq!(of_both_sides(1.14), ["slightly slower", "slightly faster"]);
    assert_eq!(of_both_sides(1.16), ["slower", "faster"]);
}

#[test]
fn a_list_of_losses_has_no_win_and_no_tie() {
    let ratios = [("win", 0.5), ("tie", 1.04), ("a", 1.06), ("b", 2.0), ("c", 1.5)];
    assert_eq!(losses_among(&ratios), "a (1.06×), b (2.00×) and c (1.50×)");
    assert_eq!(losses_among(&ratios[..3]), "a (1.06×)");
    assert_eq!(losses_among(&ratios[..2]), "none of those measured");
}

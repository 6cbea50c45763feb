//! Turns ratios into the words of a conclusion, so that no page claims a win that the results do not show.

/// The operations of the README's table in which both sides do the same work.
///
/// That leaves out `renew`, in which only the peers look up the key. It goes through our guard.
const SAME_WORK: [&str; 4] = ["grant_release", "renew_by_key", "reject", "takeover"];
/// Not `key1m`, with which only the table uses huge pages.
const KEY_SETS: [&str; 2] = ["key1k", "key1k_string"];

/// Times within this factor of each other are level.
const LEVEL: f64 = 1.05;
/// Times within this factor of each other differ a little.
const CLOSE: f64 = 1.15;

/// Returns the cells of a mean. `ending` names the threads and the peer, as in `_t2/dashmap`.
pub(super) fn cells_of_mean(ending: &str) -> Vec<String> {
    let cells_of = |operation| KEY_SETS.map(|keys| format!("{operation}_{keys}{ending}"));
    SAME_WORK.into_iter().flat_map(cells_of).collect()
}

/// Returns the geometric mean of the ratios of [these cells](cells_of_mean), or `None` if one is missing.
pub(super) fn mean(ending: &str, ratio_of: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    let cells = cells_of_mean(ending);
    let product: f64 = cells.iter().map(|cell| ratio_of(cell)).product::<Option<f64>>()?;
    Some(product.powf(1.0 / cells.len() as f64))
}

/// Returns whether the [verdict] on a ratio is a loss.
pub(super) fn is_loss(ratio: f64) -> bool {
    ratio > LEVEL
}

/// Returns how our side compares, given its time over the peer's.
pub(super) fn verdict(ratio: f64) -> &'static str {
    match ratio {
        _ if ratio > CLOSE => "slower",
        _ if is_loss(ratio) => "slightly slower",
        _ if ratio < 1.0 / CLOSE => "faster",
        _ if ratio < 1.0 / LEVEL => "slightly faster",
        _ => "level",
    }
}

pub(super) fn multiple(ratio: f64) -> String {
    format!("{ratio:.2}×")
}

/// Returns those of the named ratios that are losses, as in "a (1.50×), b (2.00×) and c (1.10×)".
pub(super) fn losses_among(ratios: &[(&str, f64)]) -> String {
    let losses = ratios.iter().filter(|&&(_, ratio)| is_loss(ratio));
    let losses = losses.map(|&(name, ratio)| format!("{name} ({})", multiple(ratio)));
    match Vec::from_iter(losses).as_slice() {
        [] => "none of those measured".into(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

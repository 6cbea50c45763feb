//! `Sessions`, with the model of their seeded simulation. The input's bytes make its random choices.

use arbitrary::Unstructured;

#[path = "../../tests/sessions/model.rs"]
mod model;

pub fn run(input: &[u8]) {
    let mut bytes = Unstructured::new(input);
    // A step takes about five bytes.
    model::run(input.len() / 5, &mut |below| bytes.int_in_range(0..=below - 1).unwrap_or(0));
}

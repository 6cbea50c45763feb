//! The futures that wrap the user's work store it once.

use leasehold::Lease;
use leasehold::leadership::Leadership;
use leasehold::permits::{Permit, SharedLease};
use leasehold::registry::Registration;

const BUFFER: usize = 4_096;

async fn work<T>(_: &mut T) {
    let buffer = [0_u8; BUFFER];
    std::future::ready(()).await;
    std::hint::black_box(&buffer);
}

fn size<T: 'static, F: Future>(_: fn(&'static mut T) -> F) -> usize {
    size_of::<F>()
}

#[test]
fn run_is_hardly_larger_than_its_work() {
    let sizes = [
        size(|it: &mut Lease<u64>| it.run(work)),
        size(|it: &mut Permit<u64>| it.run(work)),
        size(|it: &mut SharedLease<u64>| it.run(work)),
        size(|it: &mut Leadership<u64>| it.run(work)),
        size(|it: &mut Registration<u64, u64>| it.run(work)),
    ];
    assert!(sizes.iter().all(|size| (BUFFER..BUFFER + 512).contains(size)), "{sizes:?}");
}

//! Boxed slices and arrays, without the code that `collect` compiles for each iterator.

/// Returns a slice of `len` values, which `make` creates from their indices.
pub(crate) fn boxed_slice<T>(len: usize, make: &dyn Fn(usize) -> T) -> Box<[T]> {
    let mut values = Vec::with_capacity(len);
    for index in 0..len {
        values.push(make(index));
    }
    values.into_boxed_slice()
}

/// Like [`boxed_slice`], for an array. `Box::new` would build that on the stack, and copy it several times.
#[cfg(feature = "leases")]
pub(crate) fn boxed_array<T, const N: usize>(make: &dyn Fn(usize) -> T) -> Box<[T; N]> {
    let Ok(array) = boxed_slice(N, make).try_into() else { unreachable!("it has N values") };
    array
}

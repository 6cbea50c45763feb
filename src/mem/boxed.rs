//! Boxed slices, without the code that `collect` compiles for each iterator.

/// Returns a slice of `len` values, which `make` creates from their indices.
pub(crate) fn boxed_slice<T>(len: usize, make: &dyn Fn(usize) -> T) -> Box<[T]> {
    let mut values = Vec::with_capacity(len);
    for index in 0..len {
        values.push(make(index));
    }
    values.into_boxed_slice()
}

//! What readers of bytes from outside may cost, for the property tests of all crates: the memory that one
//! takes stays within a small multiple of what it was sent, and inputs that are made to find where it
//! does not. Random bytes hardly ever nest, repeat or announce anything. [`sim`] has what seeded simulations share.

pub mod golden;
mod json;
mod msgpack;
mod mutate;
pub mod sim;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use json::json;
pub use msgpack::msgpack;
pub use mutate::mutated;

/// What most readers may take however short their input is: for buffers, and messages of errors.
pub const BASE_ALLOWANCE_BYTES: usize = 64 << 10;

/// Runs a reader, and fails if it has more memory at any moment than so many times its input, and [`FREE`].
///
/// Counted is what this thread allocates, so tests may run beside one another.
#[track_caller]
pub fn assert_memory_bound<T>(factor: usize, input: &[u8], read: impl FnOnce() -> T) -> T {
    assert_memory_bound_with_base(BASE_ALLOWANCE_BYTES, factor, input, read)
}

/// The same, for a reader that takes another amount in any case.
#[track_caller]
pub fn assert_memory_bound_with_base<T>(
    base_bytes: usize,
    factor: usize,
    input: &[u8],
    read: impl FnOnce() -> T,
) -> T {
    let mut value = None;
    // A panic would leave the counter as it is amid its work.
    let run = || value = Some(catch_unwind(AssertUnwindSafe(read)));
    let peak_bytes = allocation_counter::measure(run).bytes_max;
    let value = value
        .expect("it has run")
        .unwrap_or_else(|panic| resume_unwind(panic));
    let allowed = (factor * input.len() + base_bytes) as u64;
    assert!(
        peak_bytes <= allowed,
        "{peak_bytes} bytes of memory for {} of input, of which {allowed} are allowed",
        input.len()
    );
    value
}

/// The same value again and again, but no more of it than takes a moment to read.
fn repeat_capped<T: AsRef<[u8]> + Clone>(item: T, count: usize) -> Vec<T> {
    const MAX_TOTAL_BYTES: usize = 20_000;
    let max_count = 1 + MAX_TOTAL_BYTES / (1 + item.as_ref().len());
    vec![item; count.min(max_count)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_applies_to_peak_allocation() {
        let input = [0; 1000];
        assert_eq!(
            assert_memory_bound(1, &input, || vec![7_u8; 60_000]).len(),
            60_000
        );
        let greedy = || drop(vec![7_u8; BASE_ALLOWANCE_BYTES + 2000]);
        assert!(catch_unwind(|| assert_memory_bound(1, &input, greedy)).is_err());
    }
}

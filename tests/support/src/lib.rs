//! Test support shared by all crates.
//!
//! Checks that a parser of untrusted input allocates no more than a small multiple of the input
//! size, and generates inputs designed to break that bound. Random bytes are too weak for this:
//! they rarely nest, repeat or declare large lengths. [`sim`] has helpers for seeded simulations.

pub mod files;
pub mod golden;
mod json;
mod latency;
mod msgpack;
mod mutate;
pub mod sim;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use json::json_text_strategy;
pub use latency::check_latency;
pub use msgpack::msgpack_bytes_strategy;
pub use mutate::with_random_mutations;

/// Memory that a parser may use regardless of input size, for buffers and error messages.
pub const BASE_MEMORY_ALLOWANCE_BYTES: usize = 64 << 10;

/// Runs `read` and panics if its peak allocation exceeds `factor` times the input size plus
/// [`BASE_MEMORY_ALLOWANCE_BYTES`].
///
/// Only this thread's allocations count, so tests can run in parallel.
#[track_caller]
pub fn assert_memory_bound<T>(factor: usize, input: &[u8], read: impl FnOnce() -> T) -> T {
    assert_memory_bound_with_base(BASE_MEMORY_ALLOWANCE_BYTES, factor, input, read)
}

/// Like [`assert_memory_bound`], with a custom fixed allowance.
#[track_caller]
pub fn assert_memory_bound_with_base<T>(
    base_bytes: usize,
    factor: usize,
    input: &[u8],
    read: impl FnOnce() -> T,
) -> T {
    let mut value = None;
    // Catch panics, which would otherwise leave the allocation counter in the middle of a
    // measurement.
    let run = || value = Some(catch_unwind(AssertUnwindSafe(read)));
    let peak_bytes = allocation_counter::measure(run).bytes_max;
    let value = value
        .expect("the closure was called")
        .unwrap_or_else(|panic| resume_unwind(panic));
    let allowed = (factor * input.len() + base_bytes) as u64;
    assert!(
        peak_bytes <= allowed,
        "allocated {peak_bytes} bytes for {} bytes of input; the limit is {allowed}",
        input.len()
    );
    value
}

/// Repeats `item` up to `count` times, capping the total size so that tests stay fast.
fn repeat_within_size_limit<T: AsRef<[u8]> + Clone>(item: T, count: usize) -> Vec<T> {
    const MAX_TOTAL_BYTES: usize = 20_000;
    let max_count = 1 + MAX_TOTAL_BYTES / (1 + item.as_ref().len());
    vec![item; count.min(max_count)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_bound_applies_to_peak_allocation() {
        let input = [0; 1000];
        assert_eq!(
            assert_memory_bound(1, &input, || vec![7_u8; 60_000]).len(),
            60_000
        );
        let greedy = || drop(vec![7_u8; BASE_MEMORY_ALLOWANCE_BYTES + 2000]);
        assert!(catch_unwind(|| assert_memory_bound(1, &input, greedy)).is_err());
    }
}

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
pub use mutate::spoilt;

/// What most readers may take however short their input is: for buffers, and messages of errors.
pub const FREE: usize = 64 << 10;

/// Runs a reader, and fails if it has more memory at any moment than so many times its input, and [`FREE`].
///
/// Counted is what this thread allocates, so tests may run beside one another.
#[track_caller]
pub fn within<T>(times: usize, input: &[u8], read: impl FnOnce() -> T) -> T {
    within_and(FREE, times, input, read)
}

/// The same, for a reader that takes another amount in any case.
#[track_caller]
pub fn within_and<T>(free: usize, times: usize, input: &[u8], read: impl FnOnce() -> T) -> T {
    let mut value = None;
    // A panic would leave the counter as it is amid its work.
    let run = || value = Some(catch_unwind(AssertUnwindSafe(read)));
    let taken = allocation_counter::measure(run).bytes_max;
    let value = value
        .expect("it has run")
        .unwrap_or_else(|panic| resume_unwind(panic));
    let allowed = (times * input.len() + free) as u64;
    assert!(
        taken <= allowed,
        "{taken} bytes of memory for {} of input, of which {allowed} are allowed",
        input.len()
    );
    value
}

/// The same value again and again, but no more of it than takes a moment to read.
fn in_a_row<T: AsRef<[u8]> + Clone>(item: T, count: usize) -> Vec<T> {
    const LONGEST: usize = 20_000;
    let most = 1 + LONGEST / (1 + item.as_ref().len());
    vec![item; count.min(most)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_counted_at_its_most() {
        let input = [0; 1000];
        assert_eq!(within(1, &input, || vec![7_u8; 60_000]).len(), 60_000);
        let greedy = || drop(vec![7_u8; FREE + 2000]);
        assert!(catch_unwind(|| within(1, &input, greedy)).is_err());
    }
}

//! PURE: numbers of emits that ask for acknowledgements.
//!
//! A client may answer long after it has moved to another node or this one was started anew, by
//! nothing but the number. So numbers do not begin at 0 in each process: each goes through all of
//! them in an order of its own, and two questions hardly ever share one.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::random;

/// Java's client reads a number into 31 bits.
const ID_MASK: u64 = (1 << 31) - 1;

/// Gives each question of this process its number.
#[derive(Debug)]
pub(super) struct AckIds {
    count: AtomicU64,
    first: u64,
    /// Odd, so that every number comes once before any comes again.
    step: u64,
}

impl AckIds {
    pub(super) fn new() -> Self {
        Self {
            count: AtomicU64::new(0),
            first: u64::from_be_bytes(random::bytes()),
            step: u64::from_be_bytes(random::bytes()) | 1,
        }
    }

    pub(super) fn next(&self) -> u64 {
        let count = self.count.fetch_add(1, Relaxed);
        count.wrapping_mul(self.step).wrapping_add(self.first) & ID_MASK
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn ids_are_unique_and_fit_31_bits() {
        let numbers = |of: &AckIds| (0..10_000).map(|_| of.next()).collect::<HashSet<_>>();
        let (one, other) = (numbers(&AckIds::new()), numbers(&AckIds::new()));
        assert_eq!((one.len(), other.len()), (10_000, 10_000));
        assert!(one.iter().all(|number| i32::try_from(*number).is_ok()));
        // By chance one in twenty pairs of processes shares any; never many.
        assert!(one.intersection(&other).count() < 100);
    }
}

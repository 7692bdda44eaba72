//! PURE: packet ids for emits that request acknowledgements.
//!
//! An acknowledgement carries only its id, and may arrive long after the client has moved to
//! another node or this node has restarted. Each process therefore walks the id space in its own
//! random order, which makes collisions unlikely.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::random;

/// Ids have 31 bits, because the Java client parses them as an `int`.
const ID_MASK: u64 = (1 << 31) - 1;

/// Generator of acknowledgement ids.
#[derive(Debug)]
pub(super) struct AckIds {
    count: AtomicU64,
    first: u64,
    /// Odd, so that every id is used once before any repeats.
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
        // About one pair of processes in twenty shares an id by chance, but never many.
        assert!(one.intersection(&other).count() < 100);
    }
}

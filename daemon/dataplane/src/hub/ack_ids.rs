//! Packet ids for emits that request acknowledgements.
//!
//! An acknowledgement carries only its id, and may arrive long after the client has moved to
//! another node or this node has restarted. Each process therefore walks the id space in its own
//! random order, which makes collisions unlikely.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tidings_common::random;

/// Ids have 31 bits, because the Java client parses them as an `int`.
const ACK_ID_BITMASK: u64 = (1 << 31) - 1;

/// Generator of acknowledgement ids.
#[derive(Debug)]
pub(super) struct AckIdGenerator {
    issued_count: AtomicU64,
    first_id: u64,
    /// Distance between consecutive ids. It is odd, so that every id is used once before any
    /// repeats.
    id_stride: u64,
}

impl AckIdGenerator {
    pub(super) fn new() -> Self {
        Self {
            issued_count: AtomicU64::new(0),
            first_id: u64::from_be_bytes(random::bytes()),
            id_stride: u64::from_be_bytes(random::bytes()) | 1,
        }
    }

    pub(super) fn next_id(&self) -> u64 {
        let count = self.issued_count.fetch_add(1, Relaxed);
        count
            .wrapping_mul(self.id_stride)
            .wrapping_add(self.first_id)
            & ACK_ID_BITMASK
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn ids_are_unique_and_fit_31_bits() {
        let numbers =
            |of: &AckIdGenerator| (0..10_000).map(|_| of.next_id()).collect::<HashSet<_>>();
        let (one, other) = (
            numbers(&AckIdGenerator::new()),
            numbers(&AckIdGenerator::new()),
        );
        assert_eq!((one.len(), other.len()), (10_000, 10_000));
        assert!(one.iter().all(|number| i32::try_from(*number).is_ok()));
        // About one pair of processes in twenty shares an id by chance, but never many.
        assert!(one.intersection(&other).count() < 100);
    }
}

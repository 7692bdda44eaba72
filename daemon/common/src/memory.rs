//! Process-wide counters of the memory in use, by purpose.
//!
//! Whatever holds memory also holds a [`MemoryCharge`] for it. A buffer that many clients share is
//! therefore counted once, for exactly as long as it exists.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

/// Memory of a shared buffer apart from its content: the reference count and two allocations.
const SHARED_BUFFER_OVERHEAD_BYTES: usize = 96;

/// Step in which the allocator rounds up large sizes.
const MAX_SIZE_STEP_BYTES: usize = 64 << 10;

crate::named! {
    /// A purpose for which memory is counted.
    pub enum MemoryUse {
        /// State of connected clients, including their rooms and recovery records, presence, and the
        /// rooms of peers.
        Connections = "connections",
        /// Output on its way to clients, including replays.
        ClientQueues = "client_queues",
        /// The history of recoverable rooms.
        History = "history",
        /// The last values of conflated rooms.
        LastValues = "last_values",
        /// Cached logins, emit ids and responses.
        Caches = "caches",
        /// Sessions, rate limit counters and the other rows that the store keeps in memory.
        Store = "store",
        /// Request bodies and clients' messages that are being received or handled.
        RequestBodies = "request_bodies",
        /// Messages queued for other nodes.
        PeerQueues = "peer_queues",
        /// Messages queued for linked servers and hooks.
        BackendQueues = "backend_queues",
    }

    /// Returns the metric label.
    name
}

static BYTES_BY_USE: [AtomicUsize; MemoryUse::ALL.len()] =
    [const { AtomicUsize::new(0) }; MemoryUse::ALL.len()];

/// Counts bytes towards a [`MemoryUse`] until it is dropped.
#[derive(Debug)]
pub struct MemoryCharge {
    purpose: MemoryUse,
    bytes: usize,
}

/// Counts bytes that are charged to one purpose towards another instead, until it is dropped.
#[derive(Debug)]
pub struct MemoryTransfer {
    _credit: MemoryCharge,
    debit: MemoryCharge,
}

struct ChargedBuffer {
    content: Vec<u8>,
    _charge: MemoryCharge,
}

impl MemoryUse {
    /// Returns the bytes that are currently counted for this purpose.
    pub fn bytes(self) -> usize {
        BYTES_BY_USE[self as usize].load(Relaxed)
    }

    /// Returns the bytes that are currently counted for all purposes.
    pub fn total_bytes() -> usize {
        Self::ALL.into_iter().map(Self::bytes).sum()
    }

    /// Starts counting `bytes` for this purpose.
    #[must_use = "dropping the charge releases it"]
    pub fn charge(self, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge {
            purpose: self,
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }

    /// Moves `bytes` to another purpose. The transfer must be dropped before the original charge.
    pub fn transfer_to(self, other: Self, bytes: usize) -> MemoryTransfer {
        MemoryTransfer {
            _credit: self.charge(bytes.wrapping_neg()),
            debit: other.charge(bytes),
        }
    }

    /// Turns `content` into a shared buffer that is counted until its last reference is dropped.
    pub fn charge_buffer(self, content: Vec<u8>) -> Bytes {
        let _charge = self.charge(shared_buffer_bytes(content.capacity()));
        Bytes::from_owner(ChargedBuffer { content, _charge })
    }
}

impl MemoryCharge {
    /// Returns the number of bytes that this charge counts.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of bytes. Touches the shared counter only if the number differs.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The addition wraps, which subtracts if the charge shrinks.
            BYTES_BY_USE[self.purpose as usize].fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl MemoryTransfer {
    /// Returns the number of bytes that are moved.
    pub fn bytes(&self) -> usize {
        self.debit.bytes
    }
}

impl Clone for MemoryCharge {
    fn clone(&self) -> Self {
        self.purpose.charge(self.bytes)
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl AsRef<[u8]> for ChargedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

/// Returns the memory that a shared buffer of this capacity counts as. The allocator has four size
/// classes for each doubling, which adds up to a quarter.
pub fn shared_buffer_bytes(capacity: usize) -> usize {
    let step = (capacity.next_power_of_two() / 8).clamp(1, MAX_SIZE_STEP_BYTES);
    capacity.next_multiple_of(step) + SHARED_BUFFER_OVERHEAD_BYTES
}

// The counters are global, so each test has a purpose that no other test of this crate uses.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charge_counts_until_dropped() {
        let mut charge = MemoryUse::PeerQueues.charge(100);
        let copy = charge.clone();
        charge.set(30);
        assert_eq!(MemoryUse::PeerQueues.bytes(), 130);
        drop((charge, copy));
        assert_eq!(MemoryUse::PeerQueues.bytes(), 0);
    }

    #[test]
    fn shared_buffer_counts_once_until_its_last_slice_is_dropped() {
        let buffer = MemoryUse::ClientQueues.charge_buffer(vec![0; 1000]);
        let slices = [buffer.slice(..1), buffer.slice(1..)];
        drop(buffer);
        let expected = 1024 + SHARED_BUFFER_OVERHEAD_BYTES;
        assert_eq!(MemoryUse::ClientQueues.bytes(), expected);
        drop(slices);
        assert_eq!(MemoryUse::ClientQueues.bytes(), 0);
    }
}

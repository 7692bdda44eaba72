//! Lets the copies of a multi-room emit share one payload, across all slots of a node.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Memory of a payload apart from its bytes: its allocations and its place in the pool.
const PAYLOAD_OVERHEAD_BYTES: u64 = 96;

/// A handle to the payloads in use. No decision of the protocol depends on its content.
#[derive(Clone, Debug, Default)]
pub(in crate::slots) struct PayloadPool(Arc<Mutex<PoolState>>);

#[derive(Debug, Default)]
struct PoolState {
    latest_by_emit_id_hash: BTreeMap<u64, Weak<PooledPayload>>,
    memory_bytes: u64,
}

/// A payload that leaves its pool when it is dropped.
#[derive(Debug)]
pub(super) struct PooledPayload {
    pub(super) bytes: Box<[u8]>,
    emit_id_hash: u64,
    pool: PayloadPool,
}

impl PayloadPool {
    /// Returns the payload of the emit's other copies if it is equal, or else a new one.
    pub(super) fn intern(&self, emit_id: &[u8], bytes: &[u8]) -> Arc<PooledPayload> {
        let mut hasher = DefaultHasher::new();
        hasher.write(emit_id);
        let emit_id_hash = hasher.finish();
        // The lock is released first, because dropping a payload takes it.
        let known = self
            .0
            .lock()
            .latest_by_emit_id_hash
            .get(&emit_id_hash)
            .and_then(Weak::upgrade);
        if let Some(known) = known.filter(|it| *it.bytes == *bytes) {
            return known;
        }
        let payload = Arc::new(PooledPayload {
            bytes: bytes.into(),
            emit_id_hash,
            pool: self.clone(),
        });
        let mut state = self.0.lock();
        state.memory_bytes += payload.memory_bytes();
        state
            .latest_by_emit_id_hash
            .insert(emit_id_hash, Arc::downgrade(&payload));
        payload
    }

    pub(in crate::slots) fn memory_bytes(&self) -> u64 {
        self.0.lock().memory_bytes
    }
}

impl PooledPayload {
    fn memory_bytes(&self) -> u64 {
        self.bytes.len() as u64 + PAYLOAD_OVERHEAD_BYTES
    }
}

impl Drop for PooledPayload {
    fn drop(&mut self) {
        let mut state = self.pool.0.lock();
        state.memory_bytes -= self.memory_bytes();
        let latest = &mut state.latest_by_emit_id_hash;
        if latest
            .get(&self.emit_id_hash)
            .is_some_and(|it| it.strong_count() == 0)
        {
            latest.remove(&self.emit_id_hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_payloads_are_shared_and_none_outlives_its_users() {
        let pool = PayloadPool::default();
        let (first, second) = (pool.intern(b"id", b"one"), pool.intern(b"id", b"two"));
        assert_eq!([&*first.bytes, &*second.bytes], [b"one", b"two"]);
        drop(first);
        assert!(Arc::ptr_eq(&second, &pool.intern(b"id", b"two")));
        drop(second);
        assert_eq!(pool.memory_bytes(), 0);
        assert!(pool.0.lock().latest_by_emit_id_hash.is_empty());
    }
}

//! A semaphore that counts bytes, for large items of which only a few may be in flight.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits the total size of items in flight. An item that exceeds the limit takes all of it.
#[derive(Clone, Debug)]
pub(crate) struct BytePermits {
    semaphore: Arc<Semaphore>,
    total_bytes: u32,
}

/// An item's share of the limit, released on drop.
#[derive(Debug)]
pub struct BytePermit(OwnedSemaphorePermit);

struct PermittedBuffer {
    content: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl BytePermits {
    pub(crate) fn new(total_bytes: u32) -> Self {
        let semaphore = Arc::new(Semaphore::new(total_bytes as usize));
        Self {
            semaphore,
            total_bytes,
        }
    }

    /// Waits until `bytes` fit. Cancel-safe.
    pub(crate) async fn acquire(&self, bytes: usize) -> BytePermit {
        let permit = self.semaphore.clone().acquire_many_owned(self.clamp(bytes));
        BytePermit(permit.await.expect("the semaphore is never closed"))
    }

    pub(crate) fn try_acquire(&self, bytes: usize) -> Option<BytePermit> {
        let permit = self
            .semaphore
            .clone()
            .try_acquire_many_owned(self.clamp(bytes));
        permit.ok().map(BytePermit)
    }

    fn clamp(&self, bytes: usize) -> u32 {
        bytes.min(self.total_bytes as usize) as u32
    }
}

impl BytePermit {
    /// Keeps as much of the permit as `content` needs, until its last reference is dropped.
    pub(crate) fn hold_with(mut self, content: Bytes) -> Bytes {
        let _permit = self.0.split(content.len().min(self.0.num_permits()));
        Bytes::from_owner(PermittedBuffer { content, _permit })
    }
}

impl AsRef<[u8]> for PermittedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_holds_its_own_size_until_dropped() {
        let permits = BytePermits::new(100);
        let oversized = permits.try_acquire(1000).unwrap();
        assert!(permits.try_acquire(1).is_none());
        let buffer = oversized.hold_with(vec![0; 30].into());
        assert!(permits.try_acquire(71).is_none() && permits.try_acquire(70).is_some());
        drop(buffer);
        assert!(permits.try_acquire(100).is_some());
    }
}

//! The frames and exclusions that the last values of one emit share, and their memory.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tidings_common::memory::{MemoryCharge, MemoryTransfer, MemoryUse};

use crate::event::{EncodedEvent, Exclusions};

/// Memory of a content apart from its frames and exclusions.
const CONTENT_OVERHEAD_BYTES: usize = 320;

/// The content of an emit's values. It counts once, until the last of them is removed.
#[derive(Debug)]
pub(crate) struct ValueContent {
    /// Counts the frames as a last value. Declared first, so that it is dropped before them.
    frames: MemoryTransfer,
    overhead: MemoryCharge,
    total_bytes: Arc<AtomicUsize>,
    pub(crate) event: Arc<EncodedEvent>,
    /// The exclusions of the emit's last value, which include those of the others.
    pub(crate) exclusions: Exclusions,
}

/// Creates contents, and sums up their memory.
#[derive(Debug, Default)]
pub(crate) struct ValueContents {
    total_bytes: Arc<AtomicUsize>,
    /// The contents from peers' caches, by version. Dead entries are removed before the map grows.
    received: Mutex<HashMap<u64, Weak<ValueContent>>>,
}

impl ValueContents {
    pub(crate) fn create(
        &self,
        event: Arc<EncodedEvent>,
        exclusions: Exclusions,
    ) -> Arc<ValueContent> {
        let _ = event.last_value_bytes.set(self.total_bytes.clone());
        let list_bytes: usize = exclusions.iter().map(|it| name_bytes(it)).sum();
        let content = ValueContent {
            frames: MemoryUse::ClientQueues
                .transfer_to(MemoryUse::LastValues, event.frame_memory_bytes()),
            overhead: MemoryUse::LastValues.charge(CONTENT_OVERHEAD_BYTES + list_bytes),
            total_bytes: self.total_bytes.clone(),
            event,
            exclusions,
        };
        self.total_bytes.fetch_add(content.memory_bytes(), Relaxed);
        Arc::new(content)
    }

    /// Returns the content of a peer's value. The values of one emit share it, even if they are
    /// fetched one by one.
    pub(crate) fn find_or_create(
        &self,
        version: u64,
        event: EncodedEvent,
        exclusions: Exclusions,
    ) -> Arc<ValueContent> {
        // An emit to several rooms always has exclusions.
        if exclusions.is_empty() {
            return self.create(event.into(), exclusions);
        }
        let mut received = self.received.lock();
        if let Some(known) = received.get(&version).and_then(Weak::upgrade)
            && known.exclusions.except() == exclusions.except()
            && known.exclusions.served().starts_with(exclusions.served())
            && known.event.has_frames_of(&event)
        {
            return known;
        }
        if received.len() == received.capacity() {
            received.retain(|_, it| it.strong_count() > 0);
            let live_count = received.len();
            received.shrink_to(2 * live_count);
            received.reserve(live_count);
        }
        let content = self.create(event.into(), exclusions);
        received.insert(version, Arc::downgrade(&content));
        content
    }

    pub(super) fn total_bytes(&self) -> usize {
        self.total_bytes.load(Relaxed)
    }
}

impl ValueContent {
    fn memory_bytes(&self) -> usize {
        self.frames.bytes() + self.overhead.bytes()
    }
}

impl Drop for ValueContent {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.memory_bytes(), Relaxed);
    }
}

/// Returns the memory of a room's name in a list.
pub(super) fn name_bytes(name: &str) -> usize {
    name.len() + 3 * size_of::<Arc<str>>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Event, ExtraArgs};

    #[test]
    fn conversion_for_streams_counts_while_the_value_exists() {
        let contents = ValueContents::default();
        let mut event = Event::for_test("e", &[r#"{"_placeholder":true,"num":0}"#]);
        event.attachments.push(vec![0_u8; 3000].into());
        let event = EncodedEvent::for_test("/", &event);
        let content = contents.create(event.into(), Exclusions::default());
        let bytes_before = contents.total_bytes();
        drop(content.event.sse_frame(&ExtraArgs::default()));
        assert!(contents.total_bytes() > bytes_before + 4000);
        drop(content);
        assert_eq!(contents.total_bytes(), 0);
    }

    #[test]
    fn equal_contents_from_peers_are_shared_while_in_use() {
        let contents = ValueContents::default();
        let receive = |version, name, except: &str| {
            let event = EncodedEvent::for_test("/", &Event::for_test(name, &[]));
            contents.find_or_create(version, event, Exclusions::for_test(&[except]))
        };
        for (name, except, is_shared) in [("e", "x", true), ("f", "x", false), ("e", "y", false)] {
            let first = receive(1, "e", "x");
            assert_eq!(Arc::ptr_eq(&first, &receive(1, name, except)), is_shared);
        }
        (0..1000).for_each(|version| drop(receive(version, "e", "x")));
        assert!(contents.total_bytes() == 0 && contents.received.lock().len() < 10);
    }
}

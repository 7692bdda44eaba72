//! Per-peer send queue, bounded in bytes.
//!
//! On overflow the oldest frames are dropped: a slow peer must neither use unbounded memory nor
//! block senders, and the newest frames are the most valuable.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum size of a chunk of coalesced frames.
const MAX_CHUNK_BYTES: usize = 64 << 10;

/// Estimated memory of a queued frame, besides its content.
const FRAME_OVERHEAD_BYTES: usize = 80;

/// Number of frames for which an emptied queue keeps its capacity.
const MAX_IDLE_CAPACITY: usize = 4096;

/// A bounded queue of frames for one peer.
#[derive(Debug)]
pub(crate) struct SendQueue {
    max_bytes: usize,
    state: Mutex<QueueState>,
    push_notify: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    frames: VecDeque<Bytes>,
    queued_bytes: usize,
}

impl SendQueue {
    /// Creates a queue that holds at most `max_bytes`.
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            state: Mutex::default(),
            push_notify: Notify::new(),
        }
    }

    /// Queues a frame. Returns the number of frames dropped.
    pub(crate) fn push(&self, frame: Bytes) -> u64 {
        let mut state = self.lock();
        let first = state.frames.is_empty();
        state.queued_bytes += frame.len();
        state.frames.push_back(frame);
        let mut dropped = 0;
        while state.queued_bytes > self.max_bytes && state.frames.len() > 1 {
            if let Some(oldest) = state.frames.pop_front() {
                state.queued_bytes -= oldest.len();
                dropped += 1;
            }
        }
        drop(state);
        if first {
            self.push_notify.notify_one();
        }
        dropped
    }

    /// Waits for queued frames and returns them as one chunk of up to `MAX_CHUNK_BYTES`.
    /// Cancel-safe.
    pub(crate) async fn wait_for_chunk(&self) -> Bytes {
        loop {
            if let Some(chunk) = self.take_chunk() {
                return chunk;
            }
            self.push_notify.notified().await;
        }
    }

    #[cfg(test)]
    pub(crate) fn queued_bytes(&self) -> usize {
        self.lock().queued_bytes
    }

    /// Returns the estimated memory of the queued frames.
    pub(crate) fn memory_bytes(&self) -> usize {
        let state = self.lock();
        state.queued_bytes + state.frames.len() * FRAME_OVERHEAD_BYTES
    }

    fn take_chunk(&self) -> Option<Bytes> {
        let mut state = self.lock();
        let Some(first) = state.frames.pop_front() else {
            state.frames.shrink_to(MAX_IDLE_CAPACITY);
            return None;
        };
        state.queued_bytes -= first.len();
        if first.len() >= MAX_CHUNK_BYTES || state.frames.is_empty() {
            return Some(first);
        }
        let mut chunk =
            BytesMut::with_capacity(MAX_CHUNK_BYTES.min(first.len() + state.queued_bytes));
        chunk.extend_from_slice(&first);
        while let Some(next) = state.frames.front() {
            if chunk.len() + next.len() > MAX_CHUNK_BYTES {
                break;
            }
            chunk.extend_from_slice(next);
            let len = next.len();
            state.queued_bytes -= len;
            state.frames.pop_front();
        }
        Some(chunk.freeze())
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, QueueState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_are_coalesced_in_order() {
        let queue = SendQueue::new(1000);
        for frame in ["a", "b", "c"] {
            assert_eq!(queue.push(Bytes::from(frame)), 0);
        }
        assert_eq!(queue.wait_for_chunk().await, "abc");
        assert_eq!(queue.queued_bytes(), 0);
    }

    #[tokio::test]
    async fn overflow_drops_oldest_frames() {
        let queue = SendQueue::new(10);
        for frame in ["aaaa", "bbbb"] {
            assert_eq!(queue.push(Bytes::from(frame)), 0);
        }
        assert_eq!(queue.push(Bytes::from("cccc")), 1);
        // A frame larger than the limit is still sent, alone.
        assert_eq!(queue.push(Bytes::from("dddddddddddddddd")), 2);
        assert_eq!(queue.wait_for_chunk().await, "dddddddddddddddd");
    }

    #[tokio::test]
    async fn push_wakes_waiting_writer() {
        let queue = std::sync::Arc::new(SendQueue::new(10));
        let writer = tokio::spawn({
            let queue = queue.clone();
            async move { queue.wait_for_chunk().await }
        });
        tokio::task::yield_now().await;
        queue.push(Bytes::from("a"));
        assert_eq!(writer.await.unwrap(), "a");
    }

    #[test]
    fn memory_is_counted_per_frame_and_freed_when_drained() {
        let queue = SendQueue::new(1 << 20);
        for _ in 0..10_000 {
            queue.push(Bytes::from("a"));
        }
        assert_eq!(queue.memory_bytes(), 10_000 * (1 + FRAME_OVERHEAD_BYTES));
        while queue.take_chunk().is_some() {}
        assert_eq!(queue.memory_bytes(), 0);
        assert!(queue.lock().frames.capacity() <= MAX_IDLE_CAPACITY);
    }
}

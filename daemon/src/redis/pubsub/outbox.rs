//! The unsent replies and messages of one pub/sub connection, in order.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_dataplane::{
    ingress::pubsub::{MIN_SHARED_PAYLOAD_BYTES, Message, Subscriber},
    memory_budget::{MemoryBudget, ShedAction},
};
use tokio::sync::Notify;

use crate::redis::resp::{Reply, write_push_header};

/// Size from which output starts a new chunk.
const CHUNK_BYTES: usize = 48 << 10;

/// Backlog that is allowed before authentication, and when the node is short of memory.
const MIN_BACKLOG_LIMIT_BYTES: usize = 256 << 10;

/// A part of the output.
pub(super) struct Chunk {
    pub(super) bytes: Vec<u8>,
    /// A large payload that follows `bytes`.
    pub(super) shared_payload: Option<Bytes>,
    /// The subscription that all nodes must know before the chunk is written, or 0.
    pub(super) interest_seq: u64,
    charge: MemoryCharge,
}

pub(super) struct Outbox {
    state: Mutex<State>,
    memory_budget: Arc<MemoryBudget>,
    changed: Notify,
    overflowed: Notify,
}

#[derive(Default)]
struct State {
    chunks: VecDeque<Chunk>,
    queued_bytes: usize,
    max_bytes: usize,
    uses_resp3: bool,
    /// Whether further output is discarded.
    is_closed: bool,
}

impl Chunk {
    fn len(&self) -> usize {
        self.bytes.len() + self.shared_payload.as_ref().map_or(0, Bytes::len)
    }
}

impl State {
    /// Calls `write` with the chunk at the end of the output, and whether to use RESP3.
    fn append(&mut self, write: impl FnOnce(&mut Chunk, bool)) {
        let has_space = |it: &Chunk| it.shared_payload.is_none() && it.len() < CHUNK_BYTES;
        let last = match self.chunks.back().is_some_and(has_space) {
            true => self.chunks.pop_back(),
            false => None,
        };
        let mut chunk = last.unwrap_or_else(|| Chunk {
            bytes: Vec::new(),
            shared_payload: None,
            interest_seq: 0,
            charge: MemoryUse::BackendQueues.charge(0),
        });
        let len_before = chunk.len();
        write(&mut chunk, self.uses_resp3);
        chunk.charge.set(chunk.bytes.capacity());
        self.queued_bytes += chunk.len() - len_before;
        self.chunks.push_back(chunk);
    }
}

impl Outbox {
    pub(super) fn new(memory_budget: Arc<MemoryBudget>) -> Self {
        Self {
            state: Mutex::default(),
            memory_budget,
            changed: Notify::new(),
            overflowed: Notify::new(),
        }
    }

    /// Sets the protocol version and the limit for what follows.
    pub(super) fn configure(&self, uses_resp3: bool, max_bytes: usize) {
        let mut state = self.state.lock();
        (state.uses_resp3, state.max_bytes) = (uses_resp3, max_bytes);
    }

    pub(super) fn reply(&self, reply: &Reply) {
        self.push(|state| state.append(|chunk, resp3| reply.encode_into(resp3, &mut chunk.bytes)));
    }

    pub(super) fn reply_encoded(&self, replies: &[u8]) {
        self.push(|state| state.append(|chunk, _| chunk.bytes.extend_from_slice(replies)));
    }

    /// Holds back the queued output until all nodes know of a subscription.
    pub(super) fn hold_until_confirmed(&self, interest_seq: u64) {
        if let Some(chunk) = self.state.lock().chunks.front_mut() {
            chunk.interest_seq = chunk.interest_seq.max(interest_seq);
        }
    }

    /// Ends the output after what is queued.
    pub(super) fn close(&self) {
        self.push(|state| state.is_closed = true);
    }

    /// Waits for output. Returns `None` at its end.
    pub(super) async fn next_chunk(&self) -> Option<Chunk> {
        loop {
            {
                let mut state = self.state.lock();
                let chunk = state.chunks.pop_front();
                state.queued_bytes -= chunk.as_ref().map_or(0, Chunk::len);
                if chunk.is_some() || state.is_closed {
                    return chunk;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Waits until output has been discarded, after which the connection must be closed.
    pub(super) async fn wait_for_overflow(&self) {
        self.overflowed.notified().await;
    }

    fn push(&self, write: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let backlog = state.queued_bytes;
        if backlog > MIN_BACKLOG_LIMIT_BYTES
            && (backlog > state.max_bytes
                || self.memory_budget.shed_if_required(ShedAction::CloseClient))
        {
            *state = State {
                is_closed: true,
                ..State::default()
            };
            return self.overflowed.notify_one();
        }
        write(&mut state);
        self.changed.notify_one();
    }
}

impl Subscriber for Outbox {
    fn disconnect(&self) -> bool {
        let was_open = !self.state.lock().is_closed;
        self.close();
        was_open
    }

    fn deliver(&self, message: &Message, pattern: Option<&[u8]>) {
        let Message {
            is_sharded,
            channel,
            payload,
        } = message;
        let fields: &[&[u8]] = match pattern {
            Some(pattern) => &[b"pmessage", pattern, channel],
            None if *is_sharded => &[b"smessage", channel],
            None => &[b"message", channel],
        };
        self.push(|state| {
            state.append(|chunk, resp3| {
                write_push_header(fields, payload.len(), resp3, &mut chunk.bytes);
                match payload.len() < MIN_SHARED_PAYLOAD_BYTES {
                    true => chunk.bytes.extend_from_slice(payload),
                    false => chunk.shared_payload = Some(payload.clone()),
                }
            });
            state.append(|chunk, _| chunk.bytes.extend(b"\r\n"));
        });
    }
}

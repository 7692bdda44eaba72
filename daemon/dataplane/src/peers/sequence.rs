//! Numbers the events and messages for linked servers that start on this node. A server that gets
//! them on two links, while it moves from one to the other, drops the duplicates by these numbers.

use bytes::{Buf, BufMut};
use parking_lot::Mutex;
use serde::Serialize;

/// A random id of one run of a node, and a number that increases during that run. Both fit a
/// JavaScript number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SequenceNumber(u64, u64);

pub(crate) struct Sequencer(Mutex<SequenceNumber>);

impl SequenceNumber {
    pub(crate) fn write_to(self, bytes: &mut impl BufMut) {
        bytes.put_u64(self.0);
        bytes.put_u64(self.1);
    }

    pub(crate) fn read_from(bytes: &mut impl Buf) -> Option<Self> {
        Some(Self(bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?))
    }
}

impl Default for Sequencer {
    fn default() -> Self {
        let origin = u64::from_ne_bytes(tidings_common::random::bytes()) >> 16;
        Self(Mutex::new(SequenceNumber(origin, 0)))
    }
}

impl Sequencer {
    /// Calls `send` under a lock, so that every queue gets the numbers in order.
    pub(crate) fn send<T>(&self, send: impl FnOnce(SequenceNumber) -> T) -> T {
        let mut last = self.0.lock();
        last.1 += 1;
        send(*last)
    }
}

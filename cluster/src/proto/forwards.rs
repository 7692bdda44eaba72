//! Numbers the frames that are forwarded to one run of a peer, so that a new link continues where
//! the last one ended.
//!
//! Frames carry no numbers on the wire. A stream starts with a [`Position`], and has another after
//! each gap. The receiver skips what it has had, and acknowledges with the number that it expects.
//!
//! | module | responsibility |
//! |---|---|
//! | `log` | the sender's unacknowledged frames |
//! | `receiver` | detects duplicates and gaps |

mod log;
mod receiver;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::RoomKey;
pub(crate) use log::ForwardLog;
pub(crate) use receiver::{Delivery, ReceiveProgress, StreamCursor};

/// The topics of forwarded frames that never arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LostTopics {
    /// Exactly these, and at least one.
    Listed(BTreeSet<RoomKey>),
    /// Too many to list, or the sender no longer knows.
    Unknown,
}

/// The place in a [`ForwardLog`] at which a stream continues.
#[derive(Debug, PartialEq, Eq)]
struct Position {
    /// Identifies the log. It increases if the sender has forgotten the receiver in a long outage.
    log_id: u64,
    /// Number of the next frame.
    seq: u64,
    dropped: DroppedTopics,
}

/// The topics of frames that left a log unacknowledged. An *end* is the number that follows the
/// last such frame.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DroppedTopics {
    end_by_topic: BTreeMap<RoomKey, u64>,
    /// End for the topics beyond `MAX_LISTED_TOPICS`.
    unlisted_end: u64,
}

const MAX_LISTED_TOPICS: usize = 1024;
/// Enough for one report from each peer.
const MAX_UNITED_TOPICS: usize = 64 * MAX_LISTED_TOPICS;

impl LostTopics {
    /// Returns whether a frame of `topic` may have been lost.
    pub fn contains(&self, topic: RoomKey) -> bool {
        match self {
            Self::Listed(topics) => topics.contains(&topic),
            Self::Unknown => true,
        }
    }

    /// Returns the topics of both reports.
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Listed(mut topics), Self::Listed(more)) => {
                topics.extend(more);
                match topics.len() <= MAX_UNITED_TOPICS {
                    true => Self::Listed(topics),
                    false => Self::Unknown,
                }
            }
            _ => Self::Unknown,
        }
    }
}

impl Position {
    /// Encodes an empty frame, which marks a position, and a frame with the fields.
    fn encode(&self) -> Bytes {
        let topics = &self.dropped.end_by_topic;
        let mut bytes = BytesMut::new();
        bytes.put_u32(0);
        bytes.put_u32(24 + 16 * topics.len() as u32);
        bytes.put_u64(self.log_id);
        bytes.put_u64(self.seq);
        bytes.put_u64(self.dropped.unlisted_end);
        for (topic, end) in topics {
            bytes.put_u64(topic.0);
            bytes.put_u64(*end);
        }
        bytes.freeze()
    }

    /// Decodes the frame that follows the empty one.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let (log_id, seq) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
        let mut dropped = DroppedTopics {
            end_by_topic: BTreeMap::new(),
            unlisted_end: bytes.try_get_u64().ok()?,
        };
        while !bytes.is_empty() {
            dropped.insert(
                RoomKey(bytes.try_get_u64().ok()?),
                bytes.try_get_u64().ok()?,
            );
        }
        Some(Self {
            log_id,
            seq,
            dropped,
        })
    }
}

impl DroppedTopics {
    fn insert(&mut self, topic: RoomKey, end: u64) {
        if self.end_by_topic.len() < MAX_LISTED_TOPICS || self.end_by_topic.contains_key(&topic) {
            self.end_by_topic.insert(topic, end);
        } else {
            self.unlisted_end = self.unlisted_end.max(end);
        }
    }

    fn forget_before(&mut self, seq: u64) {
        self.end_by_topic.retain(|_, end| *end > seq);
    }

    /// Returns what a receiver has lost that has all frames before `seq`.
    fn into_lost_since(mut self, seq: u64) -> Option<LostTopics> {
        if self.unlisted_end > seq {
            return Some(LostTopics::Unknown);
        }
        self.forget_before(seq);
        let topics: BTreeSet<_> = self.end_by_topic.into_keys().collect();
        (!topics.is_empty()).then_some(LostTopics::Listed(topics))
    }
}

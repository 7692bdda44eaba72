//! Framing of this crate's messages on the cluster's links. Messages may be lost; senders retry.
//!
//! Each frame starts with a kind byte. The first frame on a link carries the sender's persistent
//! node id, which gossip may not have delivered yet.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_cluster::{
    extension::{Extension, FrameListener},
    length_prefixed,
};
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    gossip::GossipedNode,
    slots::{EpochId, NodeId, OwnershipClaim, SlotMessage, SlotNo},
};

const FRAME_SENDER_ID: u8 = 0;
const FRAME_SLOT_MESSAGE: u8 = 1;
const FRAME_CLAIMS: u8 = 2;

/// Encoded size of a claim: slot, epoch and state.
const CLAIM_BYTES: usize = 18;
/// States of a claim. Earlier versions treat everything but `CLAIM_CLOSED` as open.
const CLAIM_CLOSED: u8 = 0;
const CLAIM_OPEN: u8 = 1;
const CLAIM_OPEN_NO_QUORUM: u8 = 2;

/// Claims that a node has opened (`true`) or closed (`false`), each with its slot.
pub(crate) type ClaimUpdates = Vec<(SlotNo, OwnershipClaim, bool)>;

/// A decoded message from a peer.
pub(crate) enum PeerMessage {
    /// A protocol message about one slot.
    Slot(SlotNo, Box<SlotMessage>),
    /// Changes to the slots that the peer owns.
    Claims(ClaimUpdates),
}

/// A peer's message with the sender's id and boot. Holds a permit until it has been handled.
pub(crate) struct InboundMessage {
    pub(crate) from: (NodeId, u64),
    pub(crate) payload: PeerMessage,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// Callback for messages from peers.
pub(crate) type InboundHandler = Arc<dyn Fn(InboundMessage) + Send + Sync>;

/// Plugs into the cluster's links: greets new links and passes inbound messages to a handler.
pub(crate) struct HistoryExtension {
    /// This node's most recently published state.
    local_state: Mutex<GossipedNode>,
    handler: InboundHandler,
}

impl HistoryExtension {
    pub(crate) fn new(local_state: GossipedNode, handler: InboundHandler) -> Self {
        Self {
            local_state: Mutex::new(local_state),
            handler,
        }
    }

    /// Sets the state with which new links are greeted.
    pub(crate) fn set_local_state(&self, local_state: GossipedNode) {
        *self
            .local_state
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = local_state;
    }
}

impl Extension for HistoryExtension {
    /// Sends this node's id and current claims. Later changes follow through the send queue.
    fn initial_frames(&self) -> Vec<Bytes> {
        let local_state = self
            .local_state
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let owned = local_state
            .claims
            .iter()
            .map(|(slot, claim)| (*slot, *claim, true));
        let owned: ClaimUpdates = owned.collect();
        vec![
            encode_sender_id(local_state.id, local_state.boot),
            encode_claims(&owned),
        ]
    }

    fn listener(&self, _peer: &str) -> Box<dyn FrameListener> {
        Box::new(LinkListener {
            from: None,
            handler: self.handler.clone(),
        })
    }
}

/// Decodes the frames of one link.
struct LinkListener {
    /// The sender's id and boot, once it has announced them.
    from: Option<(NodeId, u64)>,
    handler: InboundHandler,
}

impl FrameListener for LinkListener {
    fn on_frame(&mut self, mut frame: Bytes, permit: OwnedSemaphorePermit) -> io::Result<bool> {
        let kind = frame.try_get_u8().map_err(invalid_data)?;
        if kind == FRAME_SENDER_ID {
            let (id, boot) = (frame.try_get_u64(), frame.try_get_u64());
            let (id, boot) = (
                NodeId(id.map_err(invalid_data)?),
                boot.map_err(invalid_data)?,
            );
            self.from = Some((id, boot));
            return Ok(true);
        }
        let from = self
            .from
            .ok_or_else(|| invalid_data("received a history frame before the sender's id"))?;
        let payload = match kind {
            FRAME_SLOT_MESSAGE => match SlotMessage::decode(frame).map_err(invalid_data)? {
                Some((slot, message)) => PeerMessage::Slot(slot, Box::new(message)),
                None => return Ok(true),
            },
            FRAME_CLAIMS => PeerMessage::Claims(decode_claims(frame)?),
            // Skip frame kinds of later versions.
            _ => return Ok(true),
        };
        (self.handler)(InboundMessage {
            from,
            payload,
            _permit: permit,
        });
        Ok(true)
    }
}

fn invalid_data(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Encodes a slot message as a length-prefixed frame.
pub(crate) fn encode_message(slot: SlotNo, message: &SlotMessage) -> Bytes {
    let message = message.encode(slot);
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u32(1 + message.len() as u32);
    frame.put_u8(FRAME_SLOT_MESSAGE);
    frame.put_slice(&message);
    frame.freeze()
}

/// Encodes claim updates as a length-prefixed frame.
pub(crate) fn encode_claims(claims: &[(SlotNo, OwnershipClaim, bool)]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + CLAIM_BYTES * claims.len());
    frame.put_u8(FRAME_CLAIMS);
    for (
        slot,
        OwnershipClaim {
            quorum_committed,
            epoch,
        },
        is_open,
    ) in claims
    {
        frame.put_u8(*slot);
        frame.put_u64(epoch.counter);
        frame.put_u64(epoch.random);
        frame.put_u8(match (is_open, quorum_committed) {
            (false, _) => CLAIM_CLOSED,
            (true, true) => CLAIM_OPEN,
            (true, false) => CLAIM_OPEN_NO_QUORUM,
        });
    }
    length_prefixed(&frame)
}

/// Encodes the frame that identifies the sender of all following frames.
pub(crate) fn encode_sender_id(id: NodeId, boot: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(17);
    frame.put_u8(FRAME_SENDER_ID);
    frame.put_u64(id.0);
    frame.put_u64(boot);
    length_prefixed(&frame)
}

fn decode_claims(mut frame: Bytes) -> io::Result<ClaimUpdates> {
    if !frame.len().is_multiple_of(CLAIM_BYTES) {
        return Err(invalid_data("truncated claims frame"));
    }
    let mut claims = Vec::with_capacity(frame.len() / CLAIM_BYTES);
    while frame.has_remaining() {
        let slot = frame.get_u8();
        let epoch = EpochId {
            counter: frame.get_u64(),
            random: frame.get_u64(),
        };
        let state = frame.get_u8();
        let quorum_committed = state != CLAIM_OPEN_NO_QUORUM;
        claims.push((
            slot,
            OwnershipClaim {
                quorum_committed,
                epoch,
            },
            state != CLAIM_CLOSED,
        ));
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_round_trip() {
        let claim = |quorum_committed, counter| OwnershipClaim {
            quorum_committed,
            epoch: EpochId { counter, random: 3 },
        };
        let updates = vec![
            (0, claim(true, 1), true),
            (1, claim(false, 1), true),
            (255, claim(true, u64::MAX), false),
        ];
        let frame = encode_claims(&updates);
        assert_eq!(frame[4], FRAME_CLAIMS);
        assert_eq!(decode_claims(frame.slice(5..)).unwrap(), updates);
        assert!(decode_claims(frame.slice(6..)).is_err());
    }

    #[test]
    fn encoding_is_stable() {
        let sender = b"\0\0\0\x11\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02";
        assert_eq!(&encode_sender_id(NodeId(1), 2)[..], sender);
        let epoch = EpochId {
            counter: 1,
            random: 2,
        };
        let claim = OwnershipClaim {
            quorum_committed: false,
            epoch,
        };
        let claims = b"\0\0\0\x13\x02\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\x02";
        assert_eq!(&encode_claims(&[(7, claim, true)])[..], claims);
        let message = encode_message(7, &SlotMessage::FeedClose { stream: 3 });
        assert_eq!(&message[..], b"\0\0\0\x0b\x01\x07\x14\0\0\0\0\0\0\0\x03");
    }
}

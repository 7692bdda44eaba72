//! Framing of this crate's messages on the cluster's links. Messages may be lost; senders retry.
//!
//! Each frame starts with a kind byte. The first frame on a link carries the sender's persistent
//! node id, which gossip may not have delivered yet.

use std::{io, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tidings_cluster::{
    encode_length_prefixed,
    extension::{FrameListener, Priority, ProtocolExtension},
};
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    gossip::NodeGossipState,
    slots::{EpochId, NodeId, OwnershipClaim, SlotMessage, SlotNo},
};

const SENDER_ID_FRAME_TYPE: u8 = 0;
const SLOT_MESSAGE_FRAME_TYPE: u8 = 1;
const SLOT_CLAIMS_FRAME_TYPE: u8 = 2;

/// Encoded size of a claim: slot, epoch and state.
const ENCODED_CLAIM_BYTES: usize = 18;
/// State byte of an encoded ownership claim. Earlier releases treat every value but
/// `CLAIM_STATE_CLOSED` as open.
const CLAIM_STATE_CLOSED: u8 = 0;
const CLAIM_STATE_OPEN: u8 = 1;
const CLAIM_STATE_OPEN_NO_QUORUM: u8 = 2;

/// Claims that a node has opened (`true`) or closed (`false`), each with its slot.
pub(crate) type SlotClaimUpdates = Vec<(SlotNo, OwnershipClaim, bool)>;

/// A decoded message from a peer.
pub(crate) enum PeerMessage {
    /// A protocol message about one slot.
    SlotMessage(SlotNo, SlotMessage),
    /// Changes to the slots that the peer owns.
    SlotClaimUpdates(SlotClaimUpdates),
}

/// A peer's message with the sender's id and boot.
pub(crate) struct InboundMessage {
    pub(crate) sender_id_and_boot: (NodeId, u64),
    pub(crate) payload: PeerMessage,
}

/// Messages that arrived together. Holds a permit until they have been handled.
pub(crate) struct InboundBatch {
    pub(crate) messages: Vec<InboundMessage>,
    _permit: OwnedSemaphorePermit,
}

/// Callback for messages from peers.
pub(crate) type InboundHandler = Arc<dyn Fn(InboundBatch) + Send + Sync>;

/// Plugs into the cluster's links: greets new links and passes inbound messages to a handler.
pub(crate) struct HistoryLinkExtension {
    /// This node's most recently published state.
    local_gossip_state: Mutex<NodeGossipState>,
    inbound_handler: InboundHandler,
}

impl HistoryLinkExtension {
    pub(crate) fn new(local_state: NodeGossipState, inbound_handler: InboundHandler) -> Self {
        Self {
            local_gossip_state: Mutex::new(local_state),
            inbound_handler,
        }
    }

    /// Sets the state with which new links are greeted.
    pub(crate) fn set_local_gossip_state(&self, local_state: NodeGossipState) {
        *self.local_gossip_state.lock() = local_state;
    }
}

impl ProtocolExtension for HistoryLinkExtension {
    /// Sends this node's id and current claims. Later changes follow through the send queue.
    fn initial_frames(&self, priority: Priority) -> Vec<Bytes> {
        let local_state = self.local_gossip_state.lock();
        let sender_id = encode_sender_id(local_state.id, local_state.boot_number);
        if priority == Priority::Bulk {
            return vec![sender_id];
        }
        let owned = local_state
            .slot_claims
            .iter()
            .map(|(slot, claim)| (*slot, *claim, true));
        let owned: SlotClaimUpdates = owned.collect();
        vec![sender_id, encode_slot_claims(&owned)]
    }

    fn create_frame_listener(&self, _peer: &str) -> Box<dyn FrameListener> {
        Box::new(LinkFrameDecoder {
            sender_id_and_boot: None,
            inbound_handler: self.inbound_handler.clone(),
        })
    }
}

/// Decodes the frames of one link.
struct LinkFrameDecoder {
    /// The sender's id and boot, once it has announced them.
    sender_id_and_boot: Option<(NodeId, u64)>,
    inbound_handler: InboundHandler,
}

impl FrameListener for LinkFrameDecoder {
    fn on_frames(&mut self, frames: Vec<Bytes>, permit: OwnedSemaphorePermit) -> io::Result<()> {
        let mut messages = Vec::with_capacity(frames.len());
        for frame in frames {
            messages.extend(self.decode(frame)?);
        }
        (self.inbound_handler)(InboundBatch {
            messages,
            _permit: permit,
        });
        Ok(())
    }
}

impl LinkFrameDecoder {
    /// Decodes a frame. Returns `None` if it has nothing for the driver.
    fn decode(&mut self, mut frame: Bytes) -> io::Result<Option<InboundMessage>> {
        let kind = frame.try_get_u8().map_err(invalid_data_error)?;
        if kind == SENDER_ID_FRAME_TYPE {
            let (id, boot) = (frame.try_get_u64(), frame.try_get_u64());
            let (id, boot) = (
                NodeId(id.map_err(invalid_data_error)?),
                boot.map_err(invalid_data_error)?,
            );
            self.sender_id_and_boot = Some((id, boot));
            return Ok(None);
        }
        let sender_id_and_boot = self
            .sender_id_and_boot
            .ok_or_else(|| invalid_data_error("received a history frame before the sender's id"))?;
        let payload = match kind {
            SLOT_MESSAGE_FRAME_TYPE => {
                match SlotMessage::decode(frame).map_err(invalid_data_error)? {
                    Some((slot, message)) => PeerMessage::SlotMessage(slot, message),
                    None => return Ok(None),
                }
            }
            SLOT_CLAIMS_FRAME_TYPE => PeerMessage::SlotClaimUpdates(decode_slot_claims(frame)?),
            // Skip frame kinds of later versions.
            _ => return Ok(None),
        };
        Ok(Some(InboundMessage {
            sender_id_and_boot,
            payload,
        }))
    }
}

fn invalid_data_error(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Appends a slot message as a length-prefixed frame.
pub(crate) fn append_message(out: &mut BytesMut, slot: SlotNo, message: &SlotMessage) {
    let prefix_start = out.len();
    out.put_u32(0);
    let start = out.len();
    out.put_u8(SLOT_MESSAGE_FRAME_TYPE);
    message.encode_into(slot, out);
    let len = (out.len() - start) as u32;
    out[prefix_start..start].copy_from_slice(&len.to_be_bytes());
}

/// Encodes claim updates as a length-prefixed frame.
pub(crate) fn encode_slot_claims(claims: &[(SlotNo, OwnershipClaim, bool)]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + ENCODED_CLAIM_BYTES * claims.len());
    frame.put_u8(SLOT_CLAIMS_FRAME_TYPE);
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
        frame.put_u64(epoch.random_tiebreaker);
        frame.put_u8(match (is_open, quorum_committed) {
            (false, _) => CLAIM_STATE_CLOSED,
            (true, true) => CLAIM_STATE_OPEN,
            (true, false) => CLAIM_STATE_OPEN_NO_QUORUM,
        });
    }
    encode_length_prefixed(&frame)
}

/// Encodes the frame that identifies the sender of all following frames.
pub(crate) fn encode_sender_id(id: NodeId, boot: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(17);
    frame.put_u8(SENDER_ID_FRAME_TYPE);
    frame.put_u64(id.0);
    frame.put_u64(boot);
    encode_length_prefixed(&frame)
}

fn decode_slot_claims(mut frame: Bytes) -> io::Result<SlotClaimUpdates> {
    if !frame.len().is_multiple_of(ENCODED_CLAIM_BYTES) {
        return Err(invalid_data_error("truncated claims frame"));
    }
    let mut claims = Vec::with_capacity(frame.len() / ENCODED_CLAIM_BYTES);
    while frame.has_remaining() {
        let slot = frame.get_u8();
        let epoch = EpochId {
            counter: frame.get_u64(),
            random_tiebreaker: frame.get_u64(),
        };
        let state = frame.get_u8();
        let quorum_committed = state != CLAIM_STATE_OPEN_NO_QUORUM;
        claims.push((
            slot,
            OwnershipClaim {
                quorum_committed,
                epoch,
            },
            state != CLAIM_STATE_CLOSED,
        ));
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_claims_survive_encode_and_decode() {
        let claim = |quorum_committed, counter| OwnershipClaim {
            quorum_committed,
            epoch: EpochId {
                counter,
                random_tiebreaker: 3,
            },
        };
        let updates = vec![
            (0, claim(true, 1), true),
            (1, claim(false, 1), true),
            (255, claim(true, u64::MAX), false),
        ];
        let frame = encode_slot_claims(&updates);
        assert_eq!(frame[4], SLOT_CLAIMS_FRAME_TYPE);
        assert_eq!(decode_slot_claims(frame.slice(5..)).unwrap(), updates);
        assert!(decode_slot_claims(frame.slice(6..)).is_err());
    }

    #[test]
    fn encoding_is_stable() {
        let sender = b"\0\0\0\x11\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02";
        assert_eq!(&encode_sender_id(NodeId(1), 2)[..], sender);
        let epoch = EpochId {
            counter: 1,
            random_tiebreaker: 2,
        };
        let claim = OwnershipClaim {
            quorum_committed: false,
            epoch,
        };
        let claims = b"\0\0\0\x13\x02\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\x02";
        assert_eq!(&encode_slot_claims(&[(7, claim, true)])[..], claims);
        let mut message = BytesMut::new();
        append_message(&mut message, 7, &SlotMessage::FeedClose { stream_id: 3 });
        assert_eq!(&message[..], b"\0\0\0\x0b\x01\x07\x14\0\0\0\0\0\0\0\x03");
    }
}

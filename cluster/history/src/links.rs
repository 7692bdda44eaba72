//! Messages between nodes about recoverable rooms, on the cluster's links. They may be lost, and
//! are then repeated.
//!
//! Each frame begins with its kind. The first says which node speaks, by the id that is kept with
//! its data; gossip may not have told it yet.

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

/// A claim on the wire: slot, epoch, state.
const CLAIM_BYTES: usize = 18;
/// States of a claim. Earlier versions read all but `CLOSED` as open.
const CLAIM_CLOSED: u8 = 0;
const CLAIM_OPEN: u8 = 1;
const CLAIM_OPEN_NO_QUORUM: u8 = 2;

/// Which slots a node has opened, or closed, in which epoch.
pub(crate) type ClaimUpdates = Vec<(SlotNo, OwnershipClaim, bool)>;

/// What a peer said.
pub(crate) enum PeerMessage {
    /// Something about a slot.
    Slot(SlotNo, Box<SlotMessage>),
    /// What it owns, or does not own any more.
    Claims(ClaimUpdates),
}

/// Something that a start of a node said. The permit is kept until that is taken.
pub(crate) struct InboundMessage {
    pub(crate) from: (NodeId, u64),
    pub(crate) payload: PeerMessage,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// Whom it is told that a peer said something.
pub(crate) type InboundHandler = Arc<dyn Fn(InboundMessage) + Send + Sync>;

/// What this node says on links, and whom it tells what it hears there.
pub(crate) struct HistoryExtension {
    /// What was last told of this node.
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

    /// New links begin with this.
    pub(crate) fn set_local_state(&self, local_state: GossipedNode) {
        *self
            .local_state
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = local_state;
    }
}

impl Extension for HistoryExtension {
    /// What it owned before there was this link; what has changed since comes on the lane.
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

/// What is heard on one link.
struct LinkListener {
    /// Which start of which node speaks, once it has said.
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
        let from = self.from.ok_or_else(|| invalid_data("nobody speaks"))?;
        let payload = match kind {
            FRAME_SLOT_MESSAGE => match SlotMessage::decode(frame).map_err(invalid_data)? {
                Some((slot, message)) => PeerMessage::Slot(slot, Box::new(message)),
                None => return Ok(true),
            },
            FRAME_CLAIMS => PeerMessage::Claims(decode_claims(frame)?),
            // Of a later version.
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

/// A message as a frame of the lane.
pub(crate) fn encode_message(slot: SlotNo, message: &SlotMessage) -> Bytes {
    let message = message.encode(slot);
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u32(1 + message.len() as u32);
    frame.put_u8(FRAME_SLOT_MESSAGE);
    frame.put_slice(&message);
    frame.freeze()
}

/// Claims as a frame of the lane.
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

/// The frame that says who sends the following ones.
pub(crate) fn encode_sender_id(id: NodeId, boot: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(17);
    frame.put_u8(FRAME_SENDER_ID);
    frame.put_u64(id.0);
    frame.put_u64(boot);
    length_prefixed(&frame)
}

fn decode_claims(mut frame: Bytes) -> io::Result<ClaimUpdates> {
    if !frame.len().is_multiple_of(CLAIM_BYTES) {
        return Err(invalid_data("claims are cut short"));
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
}

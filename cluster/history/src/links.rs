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
    extension::{Extension, Listener},
    framed,
};
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    gossip::GossipedNode,
    slots::{Claim, Eid, Message, NodeId, SlotNo},
};

const SPEAKER: u8 = 0;
const ABOUT_SLOT: u8 = 1;
const CLAIMS: u8 = 2;

/// A claim on the wire: slot, epoch, state.
const CLAIM: usize = 18;
/// States of a claim. Earlier versions read all but `CLOSED` as open.
const CLOSED: u8 = 0;
const OPEN: u8 = 1;
const OPEN_NOT_KEPT: u8 = 2;

/// Which slots a node has opened, or closed, in which epoch.
pub(crate) type Claimed = Vec<(SlotNo, Claim, bool)>;

/// What a peer said.
pub(crate) enum PeerMessage {
    /// Something about a slot.
    Message(SlotNo, Box<Message>),
    /// What it owns, or does not own any more.
    Claims(Claimed),
}

/// Something that a start of a node said. The permit is kept until that is taken.
pub(crate) struct Heard {
    pub(crate) from: (NodeId, u64),
    pub(crate) said: PeerMessage,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// Whom it is told that a peer said something.
pub(crate) type Hear = Arc<dyn Fn(Heard) + Send + Sync>;

/// What this node says on links, and whom it tells what it hears there.
pub(crate) struct Voice {
    /// What was last told of this node.
    own: Mutex<GossipedNode>,
    hear: Hear,
}

impl Voice {
    pub(crate) fn new(own: GossipedNode, hear: Hear) -> Self {
        Self {
            own: Mutex::new(own),
            hear,
        }
    }

    /// New links begin with this.
    pub(crate) fn set_own(&self, own: GossipedNode) {
        *self.own.lock().unwrap_or_else(PoisonError::into_inner) = own;
    }
}

impl Extension for Voice {
    /// What it owned before there was this link; what has changed since comes on the lane.
    fn greeting(&self) -> Vec<Bytes> {
        let own = self.own.lock().unwrap_or_else(PoisonError::into_inner);
        let owned = own.claims.iter().map(|(slot, claim)| (*slot, *claim, true));
        let owned: Claimed = owned.collect();
        vec![speaker(own.id, own.boot), claims(&owned)]
    }

    fn listener(&self, _peer: &str) -> Box<dyn Listener> {
        Box::new(Peer {
            from: None,
            hear: self.hear.clone(),
        })
    }
}

/// What is heard on one link.
struct Peer {
    /// Which start of which node speaks, once it has said.
    from: Option<(NodeId, u64)>,
    hear: Hear,
}

impl Listener for Peer {
    fn hear(&mut self, mut frame: Bytes, permit: OwnedSemaphorePermit) -> io::Result<bool> {
        let kind = frame.try_get_u8().map_err(invalid)?;
        if kind == SPEAKER {
            let (id, boot) = (frame.try_get_u64(), frame.try_get_u64());
            let (id, boot) = (NodeId(id.map_err(invalid)?), boot.map_err(invalid)?);
            self.from = Some((id, boot));
            return Ok(true);
        }
        let from = self.from.ok_or_else(|| invalid("nobody speaks"))?;
        let said = match kind {
            ABOUT_SLOT => match Message::decode(frame).map_err(invalid)? {
                Some((slot, message)) => PeerMessage::Message(slot, Box::new(message)),
                None => return Ok(true),
            },
            CLAIMS => PeerMessage::Claims(claimed(frame)?),
            // Of a later version.
            _ => return Ok(true),
        };
        (self.hear)(Heard {
            from,
            said,
            _permit: permit,
        });
        Ok(true)
    }
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// A message as a frame of the lane.
pub(crate) fn message(slot: SlotNo, message: &Message) -> Bytes {
    let message = message.encode(slot);
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u32(1 + message.len() as u32);
    frame.put_u8(ABOUT_SLOT);
    frame.put_slice(&message);
    frame.freeze()
}

/// Claims as a frame of the lane.
pub(crate) fn claims(claims: &[(SlotNo, Claim, bool)]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + CLAIM * claims.len());
    frame.put_u8(CLAIMS);
    for (slot, Claim { kept, eid }, is_open) in claims {
        frame.put_u8(*slot);
        frame.put_u64(eid.counter);
        frame.put_u64(eid.random);
        frame.put_u8(match (is_open, kept) {
            (false, _) => CLOSED,
            (true, true) => OPEN,
            (true, false) => OPEN_NOT_KEPT,
        });
    }
    framed(&frame)
}

/// The frame that says who sends the following ones.
pub(crate) fn speaker(id: NodeId, boot: u64) -> Bytes {
    let mut frame = BytesMut::with_capacity(17);
    frame.put_u8(SPEAKER);
    frame.put_u64(id.0);
    frame.put_u64(boot);
    framed(&frame)
}

fn claimed(mut frame: Bytes) -> io::Result<Claimed> {
    if !frame.len().is_multiple_of(CLAIM) {
        return Err(invalid("claims are cut short"));
    }
    let mut claims = Vec::with_capacity(frame.len() / CLAIM);
    while frame.has_remaining() {
        let slot = frame.get_u8();
        let eid = Eid {
            counter: frame.get_u64(),
            random: frame.get_u64(),
        };
        let state = frame.get_u8();
        let kept = state != OPEN_NOT_KEPT;
        claims.push((slot, Claim { kept, eid }, state != CLOSED));
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_come_back() {
        let claim = |kept, counter| Claim {
            kept,
            eid: Eid { counter, random: 3 },
        };
        let told = vec![
            (0, claim(true, 1), true),
            (1, claim(false, 1), true),
            (255, claim(true, u64::MAX), false),
        ];
        let frame = claims(&told);
        assert_eq!(frame[4], CLAIMS);
        assert_eq!(claimed(frame.slice(5..)).unwrap(), told);
        assert!(claimed(frame.slice(6..)).is_err());
    }
}

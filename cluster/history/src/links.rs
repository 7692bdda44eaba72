//! Framing of this crate's messages on the cluster's links. Messages may be lost; senders retry.
//!
//! Each frame starts with a kind byte. The first frame on a link carries the sender's persistent
//! node id, which gossip may not have delivered yet.

use std::{io, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tidings_cluster::{
    compression, encode_length_prefixed,
    extension::{FrameListener, Priority, ProtocolExtension},
};
use tidings_codec::Decode;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    gossip::NodeGossipState,
    slots::{EpochId, NodeId, OwnershipClaim, SlotMessage, SlotNo},
};

const SENDER_ID_FRAME_TYPE: u8 = 0;
const SLOT_MESSAGE_FRAME_TYPE: u8 = 1;
const SLOT_CLAIMS_FRAME_TYPE: u8 = 2;
/// Length-prefixed frames of the other kinds, compressed with DEFLATE.
const COMPRESSED_BATCH_FRAME_TYPE: u8 = 3;

/// Maximum original size of a compressed batch. A larger one would keep the driver busy for too long.
const MAX_COMPRESSED_BATCH_BYTES: usize = 512 << 10;

/// Encoded size of a claim: slot, epoch and state.
const ENCODED_CLAIM_BYTES: usize = 18;
/// State byte of an encoded ownership claim.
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
            self.decode_into(frame, &mut messages)?;
        }
        (self.inbound_handler)(InboundBatch {
            messages,
            _permit: permit,
        });
        Ok(())
    }
}

impl LinkFrameDecoder {
    /// Adds the messages of a frame, which may be a compressed batch.
    fn decode_into(&mut self, frame: Bytes, messages: &mut Vec<InboundMessage>) -> io::Result<()> {
        let [COMPRESSED_BATCH_FRAME_TYPE, compressed @ ..] = &frame[..] else {
            messages.extend(self.decode(frame)?);
            return Ok(());
        };
        let mut frames = compression::decompress(compressed, MAX_COMPRESSED_BATCH_BYTES)
            .map(Bytes::from)
            .map_err(invalid_data_error)?;
        while frames.has_remaining() {
            let frame = frames.take_length_prefixed::<u32>();
            let frame = frame.ok_or_else(|| invalid_data_error("truncated compressed batch"))?;
            messages.extend(self.decode(frame)?);
        }
        Ok(())
    }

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

/// Compresses length-prefixed frames into one, or returns `None` if they are better sent as they are.
pub(crate) fn compress_batch(frames: &[u8]) -> Option<Bytes> {
    if frames.len() > MAX_COMPRESSED_BATCH_BYTES {
        return None;
    }
    let compressed = compression::compress(frames)?;
    let frame = [&[COMPRESSED_BATCH_FRAME_TYPE], &compressed[..]].concat();
    Some(encode_length_prefixed(&frame))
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
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{sim::SimRng, with_random_mutations};

    use super::*;
    use crate::slots::EpochChain;

    type Messages = Vec<(SlotNo, SlotMessage)>;

    fn encode_batch(messages: &Messages) -> BytesMut {
        let mut frames = BytesMut::new();
        for (slot, message) in messages {
            append_message(&mut frames, *slot, message);
        }
        frames
    }

    fn decode_frame(frame: Bytes) -> io::Result<Messages> {
        let mut decoder = LinkFrameDecoder {
            sender_id_and_boot: Some((NodeId(1), 1)),
            inbound_handler: Arc::new(drop),
        };
        let mut messages = Vec::new();
        decoder.decode_into(frame, &mut messages)?;
        let messages = messages.into_iter().filter_map(|it| match it.payload {
            PeerMessage::SlotMessage(slot, message) => Some((slot, message)),
            PeerMessage::SlotClaimUpdates(_) => None,
        });
        Ok(messages.collect())
    }

    /// Returns requests with full chains: 256 processes have each appended to all of the slots.
    fn requests_of_old_slots(slot_count: SlotNo, seed: u64) -> Messages {
        let mut rng = SimRng::new(seed);
        let epochs = (1..=256).map(|counter| EpochId {
            counter,
            random_tiebreaker: rng.next(),
        });
        let epochs: Vec<_> = epochs.collect();
        let requests = (0..slot_count).map(|slot| {
            let mut end_seq = 0;
            let chain = epochs.iter().map(|epoch| {
                end_seq += 1 + rng.next_below(10_000);
                (*epoch, end_seq)
            });
            let request = SlotMessage::BackfillRequest {
                epoch_chain: EpochChain(chain.collect()),
                end_seq,
                up_to_seq: 1,
            };
            (slot, request)
        });
        requests.collect()
    }

    proptest! {
        #[test]
        fn chains_shrink_by_half_and_survive_compression(slot_count in 4..12_u8, seed: u64) {
            let messages = requests_of_old_slots(slot_count, seed);
            let frames = encode_batch(&messages);
            let compressed = compress_batch(&frames).unwrap();
            assert!(compressed.len() < frames.len() / 2);
            prop_assert_eq!(decode_frame(compressed.slice(4..)).unwrap(), messages);
        }

        #[test]
        fn corrupt_batch_is_an_error_or_decodes(
            frames in with_random_mutations(any::<u64>()
                .prop_map(|stream_id| encode_batch(&vec![(0, SlotMessage::FeedClose { stream_id }); 50]).into())),
        ) {
            if let Some(compressed) = compress_batch(&frames) {
                match decode_frame(compressed.slice(4..)) {
                    Ok(messages) => assert!(encode_batch(&messages).len() <= frames.len()),
                    Err(error) => prop_assert_eq!(error.kind(), io::ErrorKind::InvalidData),
                }
            }
        }
    }

    #[test]
    fn oversized_batch_is_neither_compressed_nor_accepted() {
        let frames = encode_batch(&requests_of_old_slots(90, 1));
        assert_eq!(compress_batch(&frames), None);
        let compressed = compression::compress(&frames).unwrap();
        let frame = [&[COMPRESSED_BATCH_FRAME_TYPE], &compressed[..]].concat();
        assert!(decode_frame(frame.into()).is_err());
    }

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
        // The kind, then a final stored block of 15 bytes (RFC 1951, section 3.2.4).
        let batch = [b"\x03\x01\x0f\0\xf0\xff", &message[..]].concat();
        let messages = decode_frame(batch.into()).unwrap();
        assert_eq!(messages, [(7, SlotMessage::FeedClose { stream_id: 3 })]);
    }
}

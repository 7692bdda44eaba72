//! Merges the successive streams from one run of a peer into one sequence without duplicates.

use bytes::Bytes;

use super::{LostTopics, Position};

/// What has been delivered from one run of a peer, on any stream.
#[derive(Debug, Default)]
pub(crate) struct ReceiveProgress {
    log_id: Option<u64>,
    next_seq: u64,
}

/// The reading state of one stream.
#[derive(Debug, Default)]
pub(crate) struct StreamCursor {
    log_id: Option<u64>,
    next_seq: u64,
    /// Whether the last frame was the marker of a position.
    expects_position: bool,
}

/// Input for the application.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Frames(Vec<Bytes>),
    Loss(LostTopics),
}

impl StreamCursor {
    /// Returns the number to acknowledge.
    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }
}

impl ReceiveProgress {
    /// Returns what is new in a stream's next frames, or `None` if the stream is malformed.
    pub(crate) fn accept(
        &mut self,
        cursor: &mut StreamCursor,
        frames: Vec<Bytes>,
    ) -> Option<Vec<Delivery>> {
        let (mut deliveries, mut fresh) = (Vec::new(), Vec::with_capacity(frames.len()));
        for frame in frames {
            if std::mem::take(&mut cursor.expects_position) {
                let position = Position::decode(frame)?;
                (cursor.log_id, cursor.next_seq) = (Some(position.log_id), position.seq);
                if let Some(lost) = self.advance_to(position) {
                    deliveries.extend(take_frames(&mut fresh));
                    deliveries.push(Delivery::Loss(lost));
                }
            } else if frame.is_empty() {
                cursor.expects_position = true;
            } else {
                cursor.next_seq = cursor.next_seq.checked_add(1)?;
                if self.log_id == Some(cursor.log_id?) && cursor.next_seq > self.next_seq {
                    self.next_seq = cursor.next_seq;
                    fresh.push(frame);
                }
            }
        }
        deliveries.extend(take_frames(&mut fresh));
        Some(deliveries)
    }

    /// Moves forward to `position`, and returns the topics of the skipped frames.
    fn advance_to(&mut self, position: Position) -> Option<LostTopics> {
        let before = (*self.log_id.get_or_insert(position.log_id), self.next_seq);
        if (position.log_id, position.seq) <= before {
            return None;
        }
        (self.log_id, self.next_seq) = (Some(position.log_id), position.seq);
        match position.log_id == before.0 {
            true => position.dropped.into_lost_since(before.1),
            false => Some(LostTopics::Unknown),
        }
    }
}

fn take_frames(frames: &mut Vec<Bytes>) -> Option<Delivery> {
    (!frames.is_empty()).then(|| Delivery::Frames(std::mem::take(frames)))
}

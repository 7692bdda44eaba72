//! Reads a range of one room's events, and tells whether any of them is gone.

use std::{collections::VecDeque, sync::Arc};

use tidings_util::singleflight::{Role, Singleflight};

use super::recover::response_to_error;
use super::{History, HistoryError, HistoryPage, LogReader};
use crate::slots::{Entry, Position, Room, SlotRequest, SlotResponse};

/// Factor by which a search for the newest events widens, since other rooms share the slot.
const SEARCH_GROWTH_FACTOR: u64 = 4;

/// The chunks that are being read, by room, range and `LogReader::group_size`.
pub(super) type RangeReads = Singleflight<(Room, Position, Position, usize), Option<HistoryPage>>;

/// The events that a read has found, oldest first.
#[derive(Debug)]
pub struct RoomEvents<T> {
    /// The results of the reader's function.
    pub events: Vec<T>,
    /// Whether the log proves that none of the requested events is missing.
    pub is_complete: bool,
}

impl History {
    /// Returns the committed end of the log that holds a room.
    pub async fn end_position(&self, room: &Room) -> Result<Position, HistoryError> {
        self.reader().end_position(room).await
    }

    /// Returns whether a room may have lost its oldest events. `known` is any position in its log.
    pub async fn is_room_trimmed(
        &self,
        room: &Room,
        known: Position,
    ) -> Result<bool, HistoryError> {
        let start = Position { seq: 0, ..known };
        Ok(!self.is_range_complete(room, (start, start)).await?)
    }

    /// Returns whether a room still has all its events in `(after, up_to]`, and no gap among them.
    pub async fn is_range_complete(
        &self,
        room: &Room,
        (after, up_to): (Position, Position),
    ) -> Result<bool, HistoryError> {
        Ok(self
            .reader()
            .read_proven_chunk(room, after, up_to)
            .await?
            .is_some())
    }
}

impl LogReader<'_> {
    /// Returns the latest copies of multi-room emits in `(after, up_to]`, without their payloads. A range
    /// on a dropped branch has none.
    pub async fn read_copies(
        &mut self,
        room: Room,
        (after, up_to): (Position, Position),
    ) -> Result<Vec<Arc<Entry>>, HistoryError> {
        let read_from = |position| SlotRequest::ReadMissedEntries {
            room_start_positions: vec![(room.clone(), position)],
            required_positions: vec![after, up_to],
            up_to: Some(position),
        };
        let mut page = self.read_chunk(&room, read_from(up_to)).await?;
        if page.is_none() {
            // The ids outlast the events, but no read can start at a trimmed position.
            let end = self.end_position(&room).await?;
            page = self.read_chunk(&room, read_from(end)).await?;
        }
        let entries = page.into_iter().flat_map(|it| it.entries);
        Ok(entries
            .filter(|it| after.seq < it.position.seq && it.position.seq <= up_to.seq)
            .collect())
    }

    /// Reads the events in `(after, up_to]` that still exist and that `keep` accepts.
    pub async fn read_room_range<T, E: From<HistoryError>>(
        &mut self,
        room: &Room,
        (after, up_to): (Position, Position),
        mut keep: impl FnMut(Arc<Entry>) -> Result<Option<T>, E>,
    ) -> Result<RoomEvents<T>, E> {
        let (mut events, mut is_complete, mut after) = (Vec::new(), true, after);
        loop {
            let page = match self.read_shared_chunk(room, after, up_to).await? {
                Some(page) => page,
                None => {
                    is_complete = false;
                    self.read_remaining_chunk(
                        room,
                        Position {
                            seq: after.seq,
                            ..up_to
                        },
                    )
                    .await?
                }
            };
            let is_in_range = |seq| after.seq < seq && seq <= up_to.seq;
            for entry in page.entries {
                if is_in_range(entry.position.seq) && !entry.is_payload_trimmed() {
                    events.extend(keep(entry)?);
                }
            }
            if page.read_up_to.seq >= up_to.seq || page.read_up_to.seq <= after.seq {
                return Ok(RoomEvents {
                    events,
                    is_complete,
                });
            }
            after = page.read_up_to;
        }
    }

    /// Reads the last `count` events up to `up_to` that `keep` accepts. Beyond the newest, they are
    /// limited to `max_bytes`.
    pub async fn read_room_tail<T, E: From<HistoryError>>(
        &mut self,
        room: &Room,
        up_to: Position,
        (count, max_bytes): (usize, usize),
        mut keep: impl FnMut(Arc<Entry>) -> Result<Option<T>, E>,
    ) -> Result<RoomEvents<T>, E> {
        let at = |seq| Position { seq, ..up_to };
        let (mut tail, mut bytes) = (VecDeque::new(), 0);
        let (mut end, mut span) = (up_to.seq, count as u64);
        let (mut is_complete, mut is_full) = (true, count == 0);
        while end > 0 && !is_full {
            let (start, mut newer) = (end.saturating_sub(span), std::mem::take(&mut tail));
            let read = self.read_room_range(room, (at(start), at(end)), |entry| {
                let (seq, len) = (entry.position.seq, entry.encoded_len());
                if let Some(event) = keep(entry)? {
                    tail.push_back((seq, len, event));
                    bytes += len;
                }
                while let found = tail.len() + newer.len()
                    && (found > count || found > 1 && bytes > max_bytes)
                    && let Some((_, len, _)) = tail.pop_front()
                {
                    (bytes, is_full) = (bytes - len, true);
                }
                Ok::<Option<()>, E>(None)
            });
            is_complete &= read.await?.is_complete;
            tail.append(&mut newer);
            is_full |= tail.len() == count;
            // Few events are left before a gap, so one more read takes them all.
            (end, span) = (
                start,
                if is_complete {
                    span.saturating_mul(SEARCH_GROWTH_FACTOR)
                } else {
                    start
                },
            );
        }
        // The missing events may all be older than those that were asked for.
        if let Some(oldest) = tail
            .front()
            .map(|(seq, ..)| *seq)
            .filter(|_| is_full && !is_complete)
        {
            is_complete = self
                .read_proven_chunk(room, at(oldest - 1), up_to)
                .await?
                .is_some();
        }
        Ok(RoomEvents {
            events: tail.into_iter().map(|(.., event)| event).collect(),
            is_complete,
        })
    }

    /// Returns the committed end of the log that holds a room.
    pub async fn end_position(&mut self, room: &Room) -> Result<Position, HistoryError> {
        let request = SlotRequest::ReadMissedEntries {
            room_start_positions: Vec::new(),
            required_positions: Vec::new(),
            up_to: None,
        };
        Ok(self
            .read_chunk(room, request)
            .await?
            .ok_or(HistoryError::SlotUnavailable)?
            .read_up_to)
    }

    /// Like `read_proven_chunk`, but concurrent readers of a range share one read. A committed range
    /// never gains events, so a read that began earlier misses none.
    async fn read_shared_chunk(
        &mut self,
        room: &Room,
        after: Position,
        up_to: Position,
    ) -> Result<Option<HistoryPage>, HistoryError> {
        let key = (room.clone(), after, up_to, self.group_size);
        let leader = match self.history.shared_state.range_reads.join(key) {
            Role::Leader(leader) => Some(leader),
            Role::Waiter(waiter) => match waiter.wait().await {
                Some(page) => return Ok(page),
                // The other reader has failed or was cancelled.
                None => None,
            },
        };
        let page = self.read_proven_chunk(room, after, up_to).await?;
        if let Some(leader) = leader {
            leader.finish(page.clone());
        }
        Ok(page)
    }

    /// Reads as a recovery does. Returns `None` unless all of `(after, up_to]` exists.
    async fn read_proven_chunk(
        &mut self,
        room: &Room,
        after: Position,
        up_to: Position,
    ) -> Result<Option<HistoryPage>, HistoryError> {
        let request = SlotRequest::ReadMissedEntries {
            room_start_positions: vec![(room.clone(), after)],
            required_positions: Vec::new(),
            up_to: Some(up_to),
        };
        self.read_chunk(room, request).await
    }

    /// Reads past gaps, and from the oldest event if `after` has been trimmed.
    async fn read_remaining_chunk(
        &mut self,
        room: &Room,
        after: Position,
    ) -> Result<HistoryPage, HistoryError> {
        for after_position in [Some(after), None] {
            let request = SlotRequest::ReadRoomHistory {
                room: room.clone(),
                after_position,
                limit: u32::MAX,
            };
            if let Some(page) = self.read_chunk(room, request).await? {
                return Ok(page);
            }
        }
        Err(HistoryError::SlotUnavailable)
    }

    async fn read_chunk(
        &mut self,
        room: &Room,
        request: SlotRequest,
    ) -> Result<Option<HistoryPage>, HistoryError> {
        match self.read(self.history.slot_of_room(room), request).await? {
            SlotResponse::Entries {
                entries,
                read_up_to,
            } => Ok(Some(HistoryPage {
                entries,
                read_up_to,
            })),
            SlotResponse::InvalidRequest => Ok(None),
            other => Err(response_to_error(&other)),
        }
    }
}

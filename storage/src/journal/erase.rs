//! Erasure: finds the dead rows of some rooms, and has the segments that hold them rewritten.
//!
//! The index knows only live rows, so a *round* reads the segments, in small steps between group
//! commits. It notes the rooms of each, which lets later rounds skip most of them. All requests
//! since the start of one round share the next.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::record::MAGIC;
use super::rewrite::SegmentRewrite;
use super::scan::{ScanResult, SegmentScanner, damaged_segment_error};
use super::sweep::SweepMarker;
use super::{Journal, JournalIndex, MAX_SEGMENT_BYTES, RowWrite, Segment};

/// Average rate at which repeated rounds rewrite segments, unless `MAX_PAUSE_SECONDS` raises it.
const BYTES_PER_SECOND: u64 = MAX_SEGMENT_BYTES / 16;

/// Maximum time between the starts of two rounds. Leaves a margin to the documented minute.
const MAX_PAUSE_SECONDS: u64 = 55;

/// Bytes that one step reads, which takes about a millisecond.
const STEP_BYTES: u64 = MAX_SEGMENT_BYTES / 32;

/// Number of unfinished rewrites at which a round waits, because syncs queue behind them.
const MAX_QUEUED_REWRITES: usize = 4;

/// Interval at which a waiting round checks on its rewrites.
const REWRITE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the room whose data a write holds, if any. The write must have a value that is not
/// empty, and belong to a table whose keys all have one length. The value lacks its tail.
pub(crate) type RoomOfWriteFn = Arc<dyn Fn(RowWrite<'_>) -> Option<&[u8]> + Send + Sync>;

/// The requested and the running erasure.
#[derive(Default)]
pub(super) struct Erasure {
    request: Option<Request>,
    round: Option<Box<Round>>,
    paused_until: Option<Instant>,
    /// Sorted hashes of the rooms in each sealed segment that a round has read.
    room_hashes_by_segment: BTreeMap<u32, Box<[u32]>>,
    /// Has one further reference for each unfinished rewrite.
    rewrite_token: Arc<()>,
}

/// The rooms whose dead rows are to be erased.
struct Request {
    rooms: HashSet<Bytes>,
    /// Set for a sweep, which covers all rooms.
    sweep: Option<SweepMarker>,
    room_of: RoomOfWriteFn,
}

/// One pass over the segments that existed at its start.
struct Round {
    request: Request,
    started_at: Instant,
    remaining_segments: Range<u32>,
    search: Option<SegmentSearch>,
    rewritten_bytes: u64,
}

/// Progress of reading one segment.
struct SegmentSearch {
    segment: Segment,
    scanner: SegmentScanner,
    room_hashes: HashSet<u32>,
    /// Offsets of the values to erase, and of their tails.
    value_offsets: Vec<u32>,
    /// Offsets of the tails that must stay, because live rows end with them.
    live_tail_offsets: HashSet<u32>,
}

impl Erasure {
    /// Extends the next round to all rooms.
    pub(super) fn request_sweep(&mut self, marker: SweepMarker, room_of: RoomOfWriteFn) {
        self.next_request(room_of).sweep = Some(marker);
    }

    fn next_request(&mut self, room_of: RoomOfWriteFn) -> &mut Request {
        self.request.get_or_insert_with(|| Request {
            rooms: HashSet::new(),
            sweep: None,
            room_of,
        })
    }

    pub(super) fn forget_segment(&mut self, number: u32) {
        self.room_hashes_by_segment.remove(&number);
        if let Some(round) = &mut self.round {
            round.search.take_if(|it| it.segment.number == number);
        }
    }

    fn may_have_rooms(&self, segment_number: u32, rooms: &HashSet<Bytes>) -> bool {
        let Some(hashes) = self.room_hashes_by_segment.get(&segment_number) else {
            return true;
        };
        rooms
            .iter()
            .any(|room| hashes.binary_search(&crc32fast::hash(room)).is_ok())
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Has the dead rows of `rooms` erased in the next round. All calls must pass the same
    /// `room_of`.
    pub(crate) fn request_erasure(&mut self, rooms: Vec<Bytes>, room_of: RoomOfWriteFn) {
        self.erasure.next_request(room_of).rooms.extend(rooms);
    }

    /// Returns whether an erasure is requested or running.
    pub(crate) fn has_pending_erasure(&self) -> bool {
        self.erasure.request.is_some() || self.erasure.round.is_some()
    }

    /// Runs one step of a round, if one is due. Returns the delay until its next step.
    pub(crate) fn erase_step(&mut self, now: Instant) -> io::Result<Option<Duration>> {
        if Arc::strong_count(&self.erasure.rewrite_token) > MAX_QUEUED_REWRITES {
            return Ok(Some(REWRITE_POLL_INTERVAL));
        }
        self.erasure.round = match self.erasure.round.take() {
            Some(round) => self.advance_round(round)?,
            None => self.start_round_if_due(now)?,
        };
        Ok(self.erasure.round.is_some().then_some(Duration::ZERO))
    }

    fn start_round_if_due(&mut self, now: Instant) -> io::Result<Option<Box<Round>>> {
        let is_due = self.erasure.paused_until <= Some(now);
        let Some(request) = self.erasure.request.take_if(|_| is_due) else {
            return Ok(None);
        };
        self.flush()?;
        if self.active_segment.size_bytes > MAGIC.len() as u64 {
            self.start_next_segment()?;
        }
        let oldest = self.sealed_segments.front().unwrap_or(&self.active_segment);
        Ok(Some(Box::new(Round {
            request,
            started_at: now,
            remaining_segments: oldest.number..self.active_segment.number,
            search: None,
            rewritten_bytes: 0,
        })))
    }

    /// Returns the round unless it has ended.
    fn advance_round(&mut self, mut round: Box<Round>) -> io::Result<Option<Box<Round>>> {
        if let Some(mut search) = round.search.take() {
            match self.advance_search(&mut search, &round.request)? {
                true => round.rewritten_bytes += self.finish_search(search)?,
                false => round.search = Some(search),
            }
        } else if let Some(number) = round.remaining_segments.next() {
            round.search = self.start_search(number, &round.request)?;
        } else {
            let seconds = (round.rewritten_bytes / BYTES_PER_SECOND).clamp(1, MAX_PAUSE_SECONDS);
            self.erasure.paused_until = Some(round.started_at + Duration::from_secs(seconds));
            if let Some(marker) = round.request.sweep {
                self.file_syncer.queue_sweep_marker(marker);
            }
            return Ok(None);
        }
        Ok(Some(round))
    }

    /// Opens a segment, unless compaction has deleted it or it is known to lack the rooms.
    fn start_search(&self, number: u32, request: &Request) -> io::Result<Option<SegmentSearch>> {
        let Ok(index) = self
            .sealed_segments
            .binary_search_by_key(&number, |it| it.number)
        else {
            return Ok(None);
        };
        if request.sweep.is_none() && !self.erasure.may_have_rooms(number, &request.rooms) {
            return Ok(None);
        }
        let path = self.segment_path(number);
        Ok(Some(SegmentSearch {
            segment: self.sealed_segments[index],
            scanner: SegmentScanner::open(&path)?.ok_or_else(|| damaged_segment_error(&path))?,
            room_hashes: HashSet::new(),
            value_offsets: Vec::new(),
            live_tail_offsets: HashSet::new(),
        }))
    }

    /// Reads the next records. Returns whether the segment has ended.
    fn advance_search(&self, search: &mut SegmentSearch, request: &Request) -> io::Result<bool> {
        let (segment, scan) = (search.segment, &mut search.scanner);
        let until = scan.record_start() + STEP_BYTES;
        while scan.record_start() < until {
            match scan.next_record()? {
                ScanResult::Record => {}
                ScanResult::EndOfFile if scan.record_start() == segment.size_bytes => {
                    return Ok(true);
                }
                _ => return Err(damaged_segment_error(&self.segment_path(segment.number))),
            }
            for (write, position) in scan.writes_in_current_record(segment.number) {
                let tail_offset = write.tail.map(|tail| tail.offset);
                if tail_offset.is_some() && self.index.row_index.is_live(write, position) {
                    search.live_tail_offsets.extend(tail_offset);
                }
                let Some(room) = (request.room_of)(write) else {
                    continue;
                };
                let is_requested = request.sweep.is_some() || request.rooms.contains(room);
                if is_requested && !self.index.row_index.is_live(write, position) {
                    search.value_offsets.push(position.offset);
                    search.value_offsets.extend(tail_offset);
                } else {
                    search.room_hashes.insert(crc32fast::hash(room));
                }
            }
        }
        Ok(false)
    }

    /// Queues the segment's rewrite if it needs one. Returns the number of bytes to be written.
    fn finish_search(&mut self, search: SegmentSearch) -> io::Result<u64> {
        let Segment { number, size_bytes } = search.segment;
        let mut hashes: Box<[u32]> = search.room_hashes.into_iter().collect();
        hashes.sort_unstable();
        self.erasure.room_hashes_by_segment.insert(number, hashes);
        if search.value_offsets.is_empty() {
            return Ok(0);
        }
        let mut value_offsets = search.value_offsets;
        value_offsets.retain(|it| !search.live_tail_offsets.contains(it));
        value_offsets.sort_unstable();
        // A row must not disappear before the write that replaced it is synced.
        self.flush()?;
        self.file_syncer.queue_rewrite(SegmentRewrite {
            path: self.segment_path(number),
            value_offsets,
            _token: self.erasure.rewrite_token.clone(),
        });
        Ok(size_bytes)
    }
}

//! The rooms whose members on a peer read more slowly than this node emits.
//!
//! The peer cannot delay such emits itself, because those of all rooms share one stream. It reports
//! the rooms instead, and their senders wait here as they do for this node's own clients.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tidings_cluster::proto::RoomKey;
use tokio::time::Instant;

use super::{Peers, frame::tag, room_hash};
use crate::event::{BROADCAST_ROOM, EmitRequest};

/// Time for which a report counts. It outlasts the delay of the next emit, which may renew it.
const REPORT_TTL: Duration = Duration::from_millis(150);

#[derive(Debug, Default)]
pub(super) struct ReportedRooms {
    /// Spares emitters the lock while there are no reports.
    has_rooms: AtomicBool,
    expiry_by_room: Mutex<HashMap<RoomKey, Instant>>,
}

impl Peers {
    /// Tells a peer that its emits to `rooms` outpace their members here.
    pub(crate) fn report_lagging_rooms(&self, peer: &str, rooms: impl Iterator<Item = RoomKey>) {
        if let Some(cluster) = self.cluster() {
            let keys = rooms.flat_map(|it| it.0.to_be_bytes());
            let frame = Vec::from_iter([tag::LAGGING_ROOMS].into_iter().chain(keys));
            cluster.forward_frame(cluster.mask_of_peer(peer), &frame);
        }
    }

    /// Records a peer's report, which is a frame without its tag.
    pub(crate) fn receive_lagging_rooms(&self, report: &[u8]) {
        let (reported, expiry) = (&self.lagging_rooms, Instant::now() + REPORT_TTL);
        let keys = report.as_chunks().0.iter();
        let mut rooms = reported.expiry_by_room.lock();
        rooms.extend(keys.map(|it| (RoomKey(u64::from_be_bytes(*it)), expiry)));
        reported.has_rooms.store(true, Relaxed);
    }

    /// Returns whether a peer has lately reported any of an emit's rooms.
    pub(crate) fn has_lagging_room(&self, request: &EmitRequest) -> bool {
        let reported = &self.lagging_rooms;
        if !reported.has_rooms.load(Relaxed) {
            return false;
        }
        let (mut rooms, now) = (reported.expiry_by_room.lock(), Instant::now());
        rooms.retain(|_, expiry| now < *expiry);
        reported.has_rooms.store(!rooms.is_empty(), Relaxed);
        let everybody = request.rooms.is_empty().then_some(BROADCAST_ROOM);
        let mut names = request.rooms.iter().map(String::as_str).chain(everybody);
        names.any(|room| rooms.contains_key(&room_hash(&request.namespace, room)))
    }
}

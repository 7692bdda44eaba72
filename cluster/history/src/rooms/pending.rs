//! Subscription requests that wait for the start positions of their rooms.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use tokio::sync::oneshot;

use super::subscription::{FeedGuard, RoomSubscription, SharedFeed};
use crate::{HistoryError, slots::Position};

/// Maximum time that a subscription waits for the slots' owners.
const SUBSCRIBE_TIMEOUT_MS: u64 = 3000;

type SubscribeResult = Result<Vec<RoomSubscription>, HistoryError>;
pub(crate) type SubscribeResultSender = oneshot::Sender<SubscribeResult>;
pub(crate) type SubscribeResultReceiver = oneshot::Receiver<SubscribeResult>;

/// The waiting requests. The rooms of each have consecutive join ids.
#[derive(Default)]
pub(super) struct PendingJoins {
    by_first_id: BTreeMap<u64, PendingJoin>,
    next_id: u64,
}

struct PendingJoin {
    /// Each room's feed, and its start position once that is known.
    rooms: Vec<(FeedGuard, Option<Position>)>,
    /// Number of rooms without a start position.
    waiting_count: usize,
    result_tx: SubscribeResultSender,
    deadline_ms: u64,
}

impl PendingJoins {
    /// Adds a request whose rooms have no positions yet, and returns their join ids.
    pub(super) fn insert(
        &mut self,
        rooms: Vec<(FeedGuard, Option<Position>)>,
        result_tx: SubscribeResultSender,
        now_ms: u64,
    ) -> Range<u64> {
        let ids = self.next_id..self.next_id + rooms.len() as u64;
        self.next_id = ids.end;
        let join = PendingJoin {
            waiting_count: rooms.len(),
            rooms,
            result_tx,
            deadline_ms: now_ms + SUBSCRIBE_TIMEOUT_MS,
        };
        if ids.is_empty() {
            join.complete();
        } else {
            self.by_first_id.insert(ids.start, join);
        }
        ids
    }

    /// Sets a room's start position, unless its request has failed meanwhile.
    pub(super) fn on_room_joined(&mut self, id: u64, start: Position) {
        let Some((&first_id, join)) = self.by_first_id.range_mut(..=id).next_back() else {
            return;
        };
        if let Some((_, position @ None)) = join.rooms.get_mut((id - first_id) as usize) {
            *position = Some(start);
            join.waiting_count -= 1;
        }
        if join.waiting_count == 0
            && let Some(join) = self.by_first_id.remove(&first_id)
        {
            join.complete();
        }
    }

    /// Fails the requests that still need a position from this feed.
    pub(super) fn reject_waiting_for(&mut self, feed: &Arc<SharedFeed>) {
        self.reject(|join| {
            let mut rooms = join.rooms.iter();
            rooms.any(|(guard, start)| start.is_none() && Arc::ptr_eq(&guard.feed, feed))
        });
    }

    /// Fails the requests that have timed out or lost their caller.
    pub(super) fn reject_expired(&mut self, now_ms: u64) {
        self.reject(|join| now_ms >= join.deadline_ms || join.result_tx.is_closed());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_first_id.is_empty()
    }

    fn reject(&mut self, has_failed: impl Fn(&PendingJoin) -> bool) {
        let failed = self.by_first_id.iter().filter(|(_, it)| has_failed(it));
        let ids: Vec<_> = failed.map(|(id, _)| *id).collect();
        for join in ids.iter().filter_map(|id| self.by_first_id.remove(id)) {
            let _ = join.result_tx.send(Err(HistoryError::SlotUnavailable));
        }
    }
}

impl PendingJoin {
    /// Responds to the caller. If it has gone, the subscriptions are dropped.
    fn complete(self) {
        let subscriptions = self
            .rooms
            .into_iter()
            .map(|(guard, start)| RoomSubscription {
                guard,
                start_position: start.expect("no room is waiting"),
            });
        let _ = self.result_tx.send(Ok(subscriptions.collect()));
    }
}

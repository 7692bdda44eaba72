//! Counts clients' attempts to recover, by outcome and reason, and reports them to `tidings tail`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tidings_common::tail::{self, Kind, Line};

use super::returning::ReturningClient;

/// How an attempt to recover ended. `docs/operations.md` explains each case.
#[derive(Clone, Copy, Debug)]
pub(super) enum AttemptResult {
    Recovered,
    NoRecord,
    OtherUser,
    Removed,
    MissedJoin,
    UncertainRooms,
    ClassChanged,
    UndefinedRoom,
    HookAdded,
    SubscriptionLimit,
    InvalidOffset,
    HistoryIncomplete,
    ReplayTooLarge,
    UnreadableEvent,
    StorageFailed,
    Unavailable,
    MemoryShort,
}

/// The outcome and reason labels of each result.
const LABELS: [(AttemptResult, [&str; 2]); 17] = [
    (AttemptResult::Recovered, ["recovered", "none"]),
    (AttemptResult::NoRecord, ["failed", "no_record"]),
    (AttemptResult::OtherUser, ["failed", "other_user"]),
    (AttemptResult::Removed, ["failed", "removed"]),
    (AttemptResult::MissedJoin, ["failed", "missed_join"]),
    (AttemptResult::UncertainRooms, ["failed", "uncertain_rooms"]),
    (AttemptResult::ClassChanged, ["failed", "class_changed"]),
    (AttemptResult::UndefinedRoom, ["failed", "undefined_room"]),
    (AttemptResult::HookAdded, ["failed", "hook_added"]),
    (
        AttemptResult::SubscriptionLimit,
        ["failed", "subscription_limit"],
    ),
    (AttemptResult::InvalidOffset, ["failed", "invalid_offset"]),
    (
        AttemptResult::HistoryIncomplete,
        ["failed", "history_incomplete"],
    ),
    (AttemptResult::ReplayTooLarge, ["failed", "memory"]),
    (
        AttemptResult::UnreadableEvent,
        ["failed", "unreadable_event"],
    ),
    (AttemptResult::StorageFailed, ["failed", "storage"]),
    (AttemptResult::Unavailable, ["deferred", "unavailable"]),
    (AttemptResult::MemoryShort, ["deferred", "memory"]),
];

/// The number of attempts with each result.
#[derive(Debug, Default)]
pub struct RecoveryMetrics([AtomicU64; LABELS.len()]);

impl RecoveryMetrics {
    /// Records an attempt that ended before the client's record was found.
    pub(super) fn record_for_user(&self, user: Option<&str>, result: AttemptResult) {
        self.record_attempt(user, &[], result);
    }

    /// Records an attempt of a client that has a record.
    pub(super) fn record(&self, client: &ReturningClient, result: AttemptResult) {
        let user = client.identity_if_recovery_fails.user.as_deref();
        self.record_attempt(user, &client.rooms, result);
    }

    fn record_attempt(&self, user: Option<&str>, rooms: &[String], result: AttemptResult) {
        self.0[result as usize].fetch_add(1, Relaxed);
        tail::record(
            |filter| filter.allows_user(user) && filter.allows_rooms(rooms),
            |_| Line {
                user: user.map(str::to_owned),
                detail: Some(match LABELS[result as usize].1 {
                    [outcome, "none"] => outcome.to_owned(),
                    labels => labels.join(": "),
                }),
                ..Line::new(Kind::Recovery).with_rooms(rooms)
            },
        );
    }

    /// Returns each outcome and reason with its count.
    pub fn samples(&self) -> impl IntoIterator<Item = ([&'static str; 2], f64)> {
        LABELS.map(|(result, labels)| (labels, self.0[result as usize].load(Relaxed) as f64))
    }
}

//! PURE: decides how an emit reaches each of its rooms.
//!
//! A socket in several of the rooms gets the event once, because each part excludes the rooms of the
//! parts before it. Recoverable rooms come first, then conflated ones, then live ones.

use std::sync::Arc;

use crate::event::{
    Conflation, DeliveryMode, Emit, ExcludedRooms, Exclusions, RoomClass, unique_rooms_or_broadcast,
};

/// The parts of an emit.
#[derive(Debug, Default)]
pub(crate) struct EmitPlan {
    /// Rooms that each get a log entry: those that are recoverable here, then those that are only on
    /// other nodes.
    pub(super) logged_rooms: Vec<Arc<str>>,
    recoverable_count: usize,
    pub(super) conflated: Vec<ConflatedPart>,
    pub(super) live: Option<LivePart>,
    /// Whether nodes disagree on whether one of the rooms is recoverable.
    pub(super) has_disputed_room: bool,
}

/// The event as the value of one conflated room.
#[derive(Debug)]
pub(super) struct ConflatedPart {
    pub(super) room: Arc<str>,
    pub(super) exclusions: Exclusions,
    pub(super) conflation: Conflation,
}

/// The rooms with at-most-once delivery, which share one encoded emit.
#[derive(Debug)]
pub(super) struct LivePart {
    pub(super) rooms: Vec<Arc<str>>,
    pub(super) excluded_rooms: ExcludedRooms,
    pub(super) mode: DeliveryMode,
}

impl EmitPlan {
    /// Plans an emit. `is_disputed` gets a room, and whether that is recoverable here.
    pub(super) fn new(
        emit: &Emit,
        class_of: impl Fn(&str) -> RoomClass,
        is_disputed: impl Fn(&str, bool) -> bool,
    ) -> Self {
        let request = &emit.request;
        let uses_log = !request.volatile && !request.local_only;
        let mut plan = Self {
            logged_rooms: unique_rooms_or_broadcast(&request.rooms),
            ..Self::default()
        };
        let (mut live, mut conflated, mut logged_for_peers) = (Vec::new(), Vec::new(), Vec::new());
        plan.logged_rooms.retain(|room| {
            let class = class_of(room);
            let is_recoverable = class == RoomClass::Recoverable;
            if uses_log && is_disputed(room, is_recoverable) {
                plan.has_disputed_room = true;
                logged_for_peers.extend((!is_recoverable).then(|| room.clone()));
            }
            match class {
                RoomClass::Recoverable if uses_log => return true,
                RoomClass::Live | RoomClass::Recoverable => live.push(room.clone()),
                RoomClass::Conflated(conflation) => conflated.push((room.clone(), conflation)),
            }
            false
        });
        plan.recoverable_count = plan.logged_rooms.len();
        plan.logged_rooms.extend(logged_for_peers);
        if emit.options.is_resent || live.is_empty() && conflated.is_empty() {
            return plan;
        }

        let mut excluded_rooms = ExcludedRooms::from_except(&request.excluded_rooms);
        // The rooms that another part follows.
        let served_count = plan.recoverable_count + conflated.len() - usize::from(live.is_empty());
        if served_count > 0 {
            let rooms = plan
                .recoverable_rooms()
                .iter()
                .chain(conflated.iter().map(|(room, _)| room));
            excluded_rooms.served = rooms.take(served_count).cloned().collect();
        }
        if !conflated.is_empty() {
            let shared = Exclusions::from(match live.is_empty() {
                true => std::mem::take(&mut excluded_rooms),
                false => excluded_rooms.clone(),
            });
            for (earlier_count, (room, conflation)) in (plan.recoverable_count..).zip(conflated) {
                plan.conflated.push(ConflatedPart {
                    room,
                    exclusions: shared.for_part(earlier_count),
                    conflation,
                });
            }
        }
        let mode = match (request.volatile, emit.options.is_best_effort) {
            (false, _) => DeliveryMode::Live,
            (true, false) => DeliveryMode::Volatile,
            (true, true) => DeliveryMode::BestEffort,
        };
        plan.live = (!live.is_empty()).then_some(LivePart {
            rooms: live,
            excluded_rooms,
            mode,
        });
        plan
    }

    pub(super) fn recoverable_rooms(&self) -> &[Arc<str>] {
        &self.logged_rooms[..self.recoverable_count]
    }

    pub(crate) fn is_logged(&self) -> bool {
        !self.logged_rooms.is_empty()
    }

    /// Returns whether a room is live here, or may be on a peer.
    pub(crate) fn has_live_room(&self) -> bool {
        self.live.is_some() || self.has_disputed_room
    }

    /// Returns whether a failed commit leaves the emit partly delivered.
    pub(super) fn is_mixed(&self) -> bool {
        self.is_logged() && (self.has_live_room() || !self.conflated.is_empty())
    }

    /// Returns whether the only target is one recoverable room, so that the emit has one offset.
    pub(super) fn has_offset(&self) -> bool {
        self.recoverable_count == 1 && self.live.is_none() && self.conflated.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::event::{EmitRequest, Event};

    /// Describes the plan for rooms whose first letter is their class. `?` marks a disputed room.
    fn describe(rooms: &str, volatile: bool) -> String {
        let emit = EmitRequest {
            namespace: "/".into(),
            rooms: rooms.split(' ').map(str::to_owned).collect(),
            excluded_rooms: vec!["x".into()],
            event: Event::for_test("e", &[]),
            volatile,
            idempotency_key: None,
            local_only: false,
        };
        let class_of = |room: &str| match &room[..1] {
            "r" => RoomClass::Recoverable,
            "c" => RoomClass::Conflated(Conflation {
                interval: Duration::ZERO,
                is_per_event: false,
            }),
            _ => RoomClass::Live,
        };
        let plan = EmitPlan::new(&emit.into(), class_of, |room, _| room.ends_with('?'));
        let except = |it: &Exclusions| [it.except(), it.served()].concat().join(" ");
        let logged = plan.logged_rooms.iter().map(|room| format!("log {room}"));
        let conflated = plan
            .conflated
            .iter()
            .map(|it| format!("value {} - {}", it.room, except(&it.exclusions)));
        let live = plan.live.iter().map(|it| {
            format!(
                "{:?} {} - {}",
                it.mode,
                it.rooms.join(" "),
                except(&it.excluded_rooms.clone().into())
            )
        });
        let mut parts: Vec<_> = logged.chain(conflated).chain(live).collect();
        parts.extend(plan.is_mixed().then(|| "mixed".into()));
        parts.extend(plan.has_offset().then(|| "offset".into()));
        parts.join("; ")
    }

    #[test]
    fn each_room_is_in_one_part_which_excludes_the_earlier_parts() {
        for (rooms, volatile, expected) in [
            ("l1 l2 l1", false, "Live l1 l2 - x"),
            ("r", false, "log r; offset"),
            ("r1 r2", false, "log r1; log r2"),
            ("r", true, "Volatile r - x"),
            ("c1 c2", false, "value c1 - x; value c2 - x c1"),
            (
                "l c r",
                false,
                "log r; value c - x r; Live l - x r c; mixed",
            ),
            (
                "c1 r c2",
                false,
                "log r; value c1 - x r; value c2 - x r c1; mixed",
            ),
            ("l r", false, "log r; Live l - x r; mixed"),
            ("r?", false, "log r?; mixed; offset"),
            ("l? r", false, "log r; log l?; Live l? - x r; mixed"),
            ("l?", true, "Volatile l? - x"),
        ] {
            assert_eq!(describe(rooms, volatile), expected, "{rooms}");
        }
    }
}

//! PURE: when and how a socket joined its rooms, which decides whether it keeps them later.

use std::{collections::BTreeSet, num::NonZeroU32, ops::RangeInclusive, sync::Arc};

use serde::{Deserialize, Serialize};
use tidings_common::small_map::SmallMap;

use super::{
    grants::{ChannelSetId, ChannelSets, Grantor},
    member_states::MemberStates,
    past_rooms::{EndedMembership, PastRooms, ReceivedRange},
};
use crate::cursor::Cursor;

/// Maximum number of lost rooms that a socket remembers.
const MAX_LOSSES: usize = 1024;

/// The times at which a socket first connected and joined rooms. They survive its recoveries.
///
/// A room without an entry was joined at the connect. The records of earlier releases have no log,
/// so every removal applies to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinLog {
    connected_ms: u64,
    joins: SmallMap<Arc<str>, Join>,
    #[serde(
        default,
        rename = "channels",
        skip_serializing_if = "ChannelSets::is_empty"
    )]
    channel_sets: ChannelSets,
    /// Set in every new log, and read only by the previous version, which otherwise checks no hooks.
    #[serde(default, rename = "hooks", skip_serializing_if = "std::ops::Not::not")]
    lists_hook_events: bool,
    /// Whether `losses` has every removal since the connect, as an event stream needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    keeps_removals: bool,
    /// Whether a backend has put the socket into a room without a channel. A removal does not undo
    /// that, because the connection may have been dead by then.
    #[serde(
        default,
        rename = "undefined",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub(crate) had_undefined_room: bool,
    /// The number of rooms that an event stream has joined when it resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gains: Option<NonZeroU32>,
    /// Rooms that were recently taken from the socket, oldest first. The client may have missed the
    /// notice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    losses: Vec<Loss>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    past: Option<Box<PastRooms>>,
    /// The presence states, each of which ends with its membership.
    #[serde(default, skip_serializing_if = "MemberStates::is_empty")]
    pub states: MemberStates,
    /// The time of the last leave that `past` lacks because the socket cannot recover, or 0.
    #[serde(skip)]
    unlisted_leave_ms: u64,
}

/// The reason why a socket left a room without asking to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LossReason {
    /// The login no longer permits the room.
    Forbidden,
    /// The backend removed the socket.
    Removed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    room: Arc<str>,
    reason: LossReason,
    at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Join {
    at_ms: u64,
    /// Whether a backend put the socket into a room that its login has not entitled it to since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_assigned: bool,
    /// The channels that have granted the room. Absent for a backend, and in earlier releases.
    #[serde(default, rename = "by", skip_serializing_if = "Option::is_none")]
    channels: Option<ChannelSetId>,
    /// The time of the last repeated subscription on this connection, or 0.
    #[serde(skip)]
    repeated_ms: u64,
}

/// A join in a compact record: its room, its time since the connect, whether it is assigned, and
/// its set of channels or 0.
pub(crate) type JoinRow<R> = (R, i64, u8, u32);

impl JoinLog {
    pub(crate) fn new(connected_ms: u64) -> Self {
        Self {
            connected_ms,
            lists_hook_events: true,
            ..Self::default()
        }
    }

    /// Creates the log of an event stream, which subscribes again whenever it resumes.
    pub(crate) fn for_stream(connected_ms: u64) -> Self {
        Self {
            keeps_removals: true,
            ..Self::new(connected_ms)
        }
    }

    /// Returns the log without its joins, and the joins as rows.
    pub(crate) fn split_joins<R>(&self, to_ref: impl Fn(&str) -> R) -> (Self, Vec<JoinRow<R>>) {
        let rest = Self {
            joins: SmallMap::default(),
            channel_sets: self.channel_sets.clone(),
            losses: self.losses.clone(),
            past: self.past.clone(),
            states: self.states.clone(),
            ..*self
        };
        let rows = self.joins.iter().map(|(room, join)| {
            (
                to_ref(room),
                join.at_ms.wrapping_sub(self.connected_ms) as i64,
                join.is_assigned.into(),
                join.channels.map_or(0, u32::from),
            )
        });
        (rest, rows.collect())
    }

    /// Reverses `split_joins`. Fails if a room has no name.
    pub(crate) fn restore_joins<R>(
        &mut self,
        rows: Vec<JoinRow<R>>,
        to_name: impl Fn(R) -> Option<Arc<str>>,
    ) -> Option<()> {
        let joins = rows
            .into_iter()
            .map(|(room, delay_ms, is_assigned, channels)| {
                let join = Join {
                    at_ms: self.connected_ms.wrapping_add_signed(delay_ms),
                    is_assigned: is_assigned != 0,
                    channels: ChannelSetId::new(channels),
                    repeated_ms: 0,
                };
                Some((to_name(room)?, join))
            });
        self.joins = joins.collect::<Option<_>>()?;
        Some(())
    }

    /// Replaces the rooms' names with equal ones that other tables share.
    pub(crate) fn share_names(&mut self, shared_name: impl Fn(&str) -> Arc<str>) {
        self.joins = self
            .joins
            .iter()
            .map(|(room, join)| (shared_name(room), join.clone()))
            .collect();
    }

    pub(crate) fn connected_ms(&self) -> u64 {
        self.connected_ms
    }

    /// Returns whether the socket is in `room` regardless of its claims.
    pub fn is_assigned(&self, room: &str) -> bool {
        self.joins.get(room).is_some_and(|join| join.is_assigned)
    }

    /// Returns the channels that have granted one of the socket's rooms, or `None` if a backend has.
    /// The list also has their hook events. Those contain a colon, which a channel's name cannot.
    pub fn granting_channels(&self, room: &str) -> Option<&[String]> {
        Some(self.channel_sets.get(self.joins.get(room)?.channels?))
    }

    /// Returns whether the socket joined a room without a hook that now guards the room's channel.
    /// `required_events` maps a channel's name to its hook events.
    pub(crate) fn lacks_hook_approval(
        &self,
        required_events: impl Fn(&str) -> Vec<String>,
    ) -> bool {
        let ids: BTreeSet<_> = self.joins.values().filter_map(|it| it.channels).collect();
        let lacks_event = |id| {
            let names = self.channel_sets.get(id);
            let channels = names.iter().filter(|name| !name.contains(':'));
            channels
                .flat_map(|name| required_events(name))
                .any(|event| !names.contains(&event))
        };
        ids.into_iter().any(lacks_event)
    }

    /// Returns whether the socket is in `room` only as [`Grantor::Pending`].
    pub fn is_pending(&self, room: &str) -> bool {
        self.granting_channels(room).is_some_and(<[_]>::is_empty)
    }

    pub(crate) fn record_join(
        &mut self,
        room: &Arc<str>,
        at_ms: u64,
        grantor: &Grantor,
        is_assigned: bool,
    ) {
        self.states.remove(room);
        let channels = self.channel_sets.add(None, grantor);
        self.joins.insert(
            room.clone(),
            Join {
                at_ms,
                is_assigned,
                channels,
                repeated_ms: 0,
            },
        );
        self.forget_loss(room, grantor);
    }

    pub(crate) fn gain_count(&self) -> u32 {
        self.gains.map_or(0, NonZeroU32::get)
    }

    pub(crate) fn record_gain(&mut self) {
        self.gains = NonZeroU32::new(self.gain_count().wrapping_add(1));
    }

    /// Adds a grantor to a membership, and returns whether that changes it.
    pub(crate) fn record_grant(
        &mut self,
        room: &str,
        grantor: &Grantor,
        is_assigned: bool,
    ) -> bool {
        self.forget_loss(room, grantor);
        let Some(join) = self.joins.get_mut(room).filter(|it| it.channels.is_some()) else {
            return false;
        };
        let earlier = join.channels;
        (join.channels, join.is_assigned) = (self.channel_sets.add(earlier, grantor), is_assigned);
        join.channels != earlier
    }

    /// Notes that a member has been permitted to subscribe again.
    pub(crate) fn record_repeated_subscription(&mut self, room: &str, at_ms: u64) {
        if !self.is_pending(room)
            && let Some(join) = self.joins.get_mut(room)
        {
            join.repeated_ms = at_ms;
        }
    }

    /// Returns whether the client itself has subscribed to one of its rooms after `at_ms`.
    pub(crate) fn has_subscribed_after(&self, room: &str, at_ms: u64) -> bool {
        self.joins
            .get(room)
            .is_some_and(|it| it.repeated_ms > at_ms || it.channels.is_some() && it.at_ms > at_ms)
    }

    /// Turns a subscription that was repeated after a removal into a rejoin, so that no recovery
    /// applies that removal. Returns whether there was one.
    pub(crate) fn rejoin_after_removal(&mut self, room: &str, removed_ms: u64) -> bool {
        let Some(join) = self
            .joins
            .get(room)
            .filter(|it| it.repeated_ms > removed_ms)
            .cloned()
        else {
            return false;
        };
        // The socket stays present, and so does its state.
        let states = std::mem::take(&mut self.states);
        self.record_leave(room, removed_ms, None);
        self.states = states;
        self.joins.insert(
            room.into(),
            Join {
                at_ms: join.repeated_ms,
                ..join
            },
        );
        true
    }

    fn forget_loss(&mut self, room: &str, grantor: &Grantor) {
        if *grantor != Grantor::Pending {
            self.losses.retain(|loss| *loss.room != *room);
        }
    }

    pub(crate) fn record_loss(&mut self, room: Arc<str>, reason: LossReason, at_ms: u64) {
        self.losses.retain(|loss| loss.room != room);
        if self.losses.len() >= MAX_LOSSES {
            self.keeps_removals &= self.losses.remove(0).reason != LossReason::Removed;
        }
        self.losses.push(Loss {
            room,
            reason,
            at_ms,
        });
    }

    pub(crate) fn forget_losses_before(&mut self, at_ms: u64) {
        self.losses.retain(|loss| {
            loss.at_ms >= at_ms || self.keeps_removals && loss.reason == LossReason::Removed
        });
    }

    /// Returns the rooms that the socket has recently lost for `reason`, and not rejoined.
    pub fn lost_rooms(&self, reason: LossReason) -> Vec<Arc<str>> {
        self.losses
            .iter()
            .filter(|loss| loss.reason == reason)
            .map(|loss| loss.room.clone())
            .collect()
    }

    /// Returns whether [`Self::lost_rooms`] has all rooms that a backend has ever removed.
    pub fn knows_all_removals(&self) -> bool {
        self.keeps_removals
    }

    /// Makes the assigned rooms that a new login permits depend on the claims from now on. Returns
    /// whether there were any.
    pub(crate) fn end_assignments(&mut self, is_permitted: impl Fn(&str) -> bool) -> bool {
        let mut has_changed = false;
        for (room, join) in self.joins.iter_mut() {
            if join.is_assigned && is_permitted(room) {
                (join.is_assigned, has_changed) = (false, true);
            }
        }
        has_changed
    }

    /// Forgets a room that no recovery needs to know of.
    pub(crate) fn forget_join(&mut self, room: &str) {
        self.joins.remove(room);
        self.states.remove(room);
    }

    /// Records the leave of a socket that cannot recover.
    pub(crate) fn record_unlisted_leave(&mut self, room: &str, at_ms: u64) {
        self.forget_join(room);
        self.unlisted_leave_ms = at_ms;
    }

    pub(crate) fn record_leave(&mut self, room: &str, at_ms: u64, received: Option<ReceivedRange>) {
        self.end_membership(room, at_ms, false, received)
            .forget_oldest();
    }

    /// Records a leave that took place at or before `at_ms`. The recovery that applies it needs all past
    /// rooms, so none is forgotten yet.
    pub(crate) fn record_offline_leave(
        &mut self,
        room: &str,
        at_ms: u64,
        received: Option<ReceivedRange>,
    ) {
        self.end_membership(room, at_ms, true, received);
    }

    /// Bounds the past rooms, once a recovery no longer needs them.
    pub(crate) fn forget_oldest_rooms(&mut self) {
        if let Some(past) = &mut self.past {
            past.forget_oldest();
        }
    }

    fn end_membership(
        &mut self,
        room: &str,
        left_ms: u64,
        was_offline: bool,
        received: Option<ReceivedRange>,
    ) -> &mut PastRooms {
        // A room that was never granted must not exclude the socket from missed events.
        let joined_ms = match self.is_pending(room) {
            true => left_ms,
            false => self.joined_ms(room),
        };
        self.forget_join(room);
        let past = self.past.get_or_insert_default();
        past.memberships.push(EndedMembership {
            room: room.into(),
            joined_ms,
            left_ms,
            was_offline,
            received,
        });
        past
    }

    /// Returns when the socket joined one of its present rooms, or 0 if it has had the room from the start.
    pub(crate) fn joined_ms(&self, room: &str) -> u64 {
        self.joins.get(room).map_or(0, |it| it.at_ms)
    }

    pub(crate) fn has_left_since(&self, room: &str, at_ms: u64) -> bool {
        self.ended()
            .any(|it| *it.room == *room && it.left_ms >= at_ms)
    }

    /// Returns the rooms that the socket has left since `at_ms`, each with the time of its membership.
    pub(crate) fn rooms_left_since(
        &self,
        at_ms: u64,
    ) -> impl Iterator<Item = (&str, RangeInclusive<u64>)> {
        self.ended()
            .filter(move |it| it.left_ms >= at_ms)
            .map(|it| (&*it.room, it.joined_ms.max(self.connected_ms)..=it.left_ms))
    }

    pub(crate) fn has_left_offline(&self, room: &str) -> bool {
        self.ended().any(|it| *it.room == *room && it.was_offline)
    }

    /// Returns whether the socket has left rooms since `at_ms` that are forgotten.
    pub(crate) fn has_forgotten(&self, at_ms: u64) -> bool {
        at_ms <= self.unlisted_leave_ms
            || self
                .past
                .as_ref()
                .is_some_and(|it| at_ms <= it.forgotten_ms)
    }

    /// Returns whether the socket was in `room` during all of `period` or none of it, if either is certain.
    pub(crate) fn was_member(
        &self,
        room: &str,
        is_member: bool,
        period: RangeInclusive<u64>,
    ) -> Option<bool> {
        let joined_ms = self.joined_ms(room);
        if is_member && joined_ms <= *period.end() {
            return (joined_ms < *period.start()).then_some(true);
        }
        self.past
            .as_ref()
            .map_or(Some(false), |it| it.covers(room, &period))
    }

    /// Returns the entries that the socket was sent in the rooms that it has left since `at_ms`.
    pub(crate) fn received_ranges_since(&self, at_ms: u64) -> Vec<(&str, ReceivedRange)> {
        self.ended()
            .filter(|it| it.left_ms >= at_ms)
            .filter_map(|it| Some((&*it.room, it.received?)))
            .collect()
    }

    /// Removes from those ranges what never reached a client with this cursor, which other rooms will
    /// advance. Returns the affected rooms.
    pub(crate) fn limit_received_ranges(&mut self, cursor: &Cursor) -> Vec<Arc<str>> {
        self.past
            .as_mut()
            .map_or_else(Vec::new, |it| it.limit_received_ranges(cursor))
    }

    fn ended(&self) -> impl Iterator<Item = &EndedMembership> {
        self.past.iter().flat_map(|it| &it.memberships)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::IdGenerator;

    #[test]
    fn membership_is_certain_only_away_from_its_changes() {
        let mut log = JoinLog::new(1);
        log.record_join(&"a".into(), 20, &Grantor::Backend, false);
        log.record_leave("a", 30, None);
        log.record_join(&"a".into(), 40, &Grantor::Backend, false);
        log.record_offline_leave("a", 50, None);
        log.record_join(&"a".into(), 60, &Grantor::Backend, true);
        let (yes, no) = (Some(true), Some(false));
        let answers = [18, 19, 21, 22, 28, 29, 31, 32, 45, 52, 59, 61, 62]
            .map(|at| log.was_member("a", true, at - 1..=at + 1));
        assert_eq!(
            answers,
            [
                no, None, None, yes, yes, None, None, no, None, no, None, None, yes
            ]
        );
        assert_eq!(log.was_member("user:ann", true, 1..=2), yes);
        assert!(log.is_assigned("a") && !log.is_assigned("user:ann"));
    }

    #[test]
    fn pending_room_counts_only_if_it_was_granted() {
        let mut log = JoinLog::new(1);
        log.record_join(&"refused".into(), 20, &Grantor::Pending, false);
        log.record_join(&"granted".into(), 20, &Grantor::Pending, false);
        assert!(log.record_grant("granted", &Grantor::Backend, false));
        log.record_leave("refused", 30, None);
        log.record_leave("granted", 30, None);
        assert_eq!(log.was_member("refused", false, 24..=26), Some(false));
        assert_eq!(log.was_member("granted", false, 24..=26), Some(true));
    }

    #[test]
    fn hook_approval_is_needed_for_each_current_room() {
        let guard = |name: &str| vec![format!("subscribe:{name}")];
        let grantor = |hook_events| Grantor::Channel {
            name: "doc".into(),
            hook_events,
        };
        let mut log = JoinLog::new(1);
        log.record_join(&"added".into(), 2, &Grantor::Backend, false);
        log.record_join(&"admitted".into(), 2, &grantor(guard("doc")), false);
        log.record_join(&"unasked".into(), 2, &grantor(Vec::new()), false);
        assert!(log.lacks_hook_approval(guard) && !log.lacks_hook_approval(|_| Vec::new()));
        log.record_leave("unasked", 3, None);
        assert!(!log.lacks_hook_approval(guard));
    }

    #[test]
    fn record_without_hook_events_recovers_only_unguarded_channels() {
        let json = r#"{"connected_ms":1,"joins":{"a":{"at_ms":2,"by":1}},"channels":[["doc"]]}"#;
        let stored: JoinLog = serde_json::from_str(json).unwrap();
        assert!(stored.lacks_hook_approval(|name| vec![format!("subscribe:{name}")]));
        assert!(!stored.lacks_hook_approval(|_| Vec::new()));
    }

    #[test]
    fn new_log_has_the_previous_version_check_its_hooks() {
        for log in [JoinLog::new(1), JoinLog::for_stream(1)] {
            assert_eq!(serde_json::to_value(log).unwrap()["hooks"], true);
        }
    }

    #[test]
    fn forgotten_rooms_leave_their_time_uncertain() {
        let mut log = JoinLog::new(1);
        for at_ms in 10..=42 {
            assert_eq!(log.was_member("a", false, 10..=10), Some(false));
            log.record_leave("b", at_ms, None);
        }
        assert_eq!(log.was_member("a", false, 10..=10), None);
        assert_eq!(log.was_member("a", false, 11..=11), Some(false));
        assert_eq!(
            log.was_member(&IdGenerator::new("a", 1).new_socket_id(), false, 10..=10),
            Some(false),
            "a socket id"
        );
    }
}

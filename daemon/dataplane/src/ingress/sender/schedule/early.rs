//! PURE: the appends that start ahead of their turn, once a sender is several round trips behind.
//!
//! A live emit waits for the previous commit, and the next append waits for that emit, so a sender that
//! alternates them gets one pair per round trip. An early append passes only emits to other rooms. The
//! rest of its emit keeps its turn.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use super::{CommandId, Schedule};
use crate::ingress::sender::footprint::{Footprint, Kind};

/// A sender is behind once this many appends are parked, and the oldest has been for this long.
const THRESHOLDS: [(usize, Duration); 2] = [
    (10, Duration::from_millis(250)),
    (4, Duration::from_millis(600)),
];

/// Number of commands that cannot be passed, at which a search ends.
const MAX_OBSTACLES: usize = 64;

impl<C> Schedule<C> {
    /// Returns from when the sender counts as behind, unless its parked appends start before.
    pub(in crate::ingress::sender) fn behind_from(&self) -> Option<Instant> {
        let waiting = self
            .parked
            .iter()
            .filter(|(_, it)| !it.is_appended)
            .map(|(id, _)| &self.entries[id]);
        let mut appends = waiting
            .filter(|it| it.footprint.kind.is_append())
            .take(THRESHOLDS[0].0);
        let (oldest, count) = (appends.next()?.submitted_at, 1 + appends.count());
        THRESHOLDS
            .into_iter()
            .find(|(min, _)| count >= *min)
            .map(|(_, delay)| oldest + delay)
    }

    /// Returns the parked commands whose appends may start now. They must start in this order.
    pub(in crate::ingress::sender) fn find_early_appends(&self) -> Vec<CommandId> {
        let (mut found, mut obstacles) = (Vec::new(), Vec::<(&Footprint, bool)>::new());
        // The unlogged rooms of the passed emits, each with one of its emits if they all take the same path.
        let mut passed = HashMap::<u32, Option<&Footprint>>::new();
        for (id, entry) in &self.entries {
            let (own, parked) = (&entry.footprint, self.parked.get(id));
            let awaits = |&(earlier, is_parked): &(&Footprint, bool)| match is_parked {
                true => own.awaits_start_of(earlier, own.may_share_clients(earlier)),
                false => own.awaits_end_of(earlier, own.may_share_clients(earlier)),
            };
            let follows_in_room = |room| {
                passed
                    .get(&room)
                    .is_some_and(|it| !it.is_some_and(|it| it.has_same_path_as(own)))
            };
            let is_waiting = own.kind.is_append() && parked.is_some_and(|it| !it.is_appended);
            let mut targets = own
                .read_rooms
                .iter()
                .filter(|room| !own.excluded_rooms.contains(*room));
            match own.kind {
                Kind::Marker { .. } => {}
                Kind::Emit { .. } if !is_waiting => {}
                Kind::Emit { .. }
                    if !targets.any(follows_in_room) && !obstacles.iter().any(awaits) =>
                {
                    found.push(*id)
                }
                _ if obstacles.len() == MAX_OBSTACLES => break,
                _ => obstacles.push((own, parked.is_some())),
            }
            for room in own.unlogged_rooms.iter() {
                passed
                    .entry(room)
                    .or_insert(Some(own))
                    .take_if(|it| !it.has_same_path_as(own));
            }
        }
        found
    }

    /// Marks a parked command as appended and returns it, if `is_admitted` accepts it.
    pub(in crate::ingress::sender) fn take_early_append(
        &mut self,
        id: CommandId,
        is_admitted: impl FnOnce(&C) -> bool,
    ) -> Option<&mut C> {
        let parked = self
            .parked
            .get_mut(&id)
            .filter(|it| is_admitted(&it.command))?;
        parked.is_appended = true;
        Some(&mut parked.command)
    }
}

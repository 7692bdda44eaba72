//! Backends that delete history, and invariant 18.

use std::collections::{BTreeMap, BTreeSet};

use super::operations::{ROOMS, room_key};
use super::{CheckResult, FaultProfile, World};
use crate::slots::{Deletion, Position, Room, SlotNo, SlotRequest, SlotResponse};

/// The deletions of one world.
#[derive(Default)]
pub(super) struct Deletions {
    /// The room of each request, by host, boot and request id.
    requests: BTreeMap<(usize, u64, u64), (SlotNo, Room)>,
    tombstones: Vec<Tombstone>,
    /// Number of tombstones that each host has applied, by host and boot.
    applied_counts: BTreeMap<(usize, u64), usize>,
}

struct Tombstone {
    slot: SlotNo,
    room: Room,
    deletion: Deletion,
    /// The deleted range according to the oracle.
    positions: BTreeSet<Position>,
}

impl Deletions {
    pub(super) fn includes(&self, room: &Room, position: Position) -> bool {
        self.tombstones
            .iter()
            .any(|it| it.room == *room && it.positions.contains(&position))
    }
}

impl World {
    /// Sometimes requests a deletion at a host, and sometimes brings it the tombstones that it lacks.
    pub(super) fn step_deletions(&mut self, host: usize) -> CheckResult {
        self.run_actions(host)?;
        let ((name, slot), now) = (*self.rng.pick(&ROOMS), self.host_clock(host));
        let up_to = self
            .owner_commit_position(slot)
            .filter(|_| self.rng.true_with_percent_chance(50));
        let up_to = up_to.map(|it| Position {
            seq: self.rng.next_below(it.seq + 3),
            ..it
        });
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let (deletions, boot) = (&mut self.deletions, process.boot_number);
        if self.rng.true_with_percent_chance(5) {
            let (id, room) = (process.next_id(), room_key(name));
            deletions
                .requests
                .insert((host, boot, id), (slot, room.clone()));
            process.slot_protocol.submit_request(
                id,
                slot,
                SlotRequest::PlanDeletion { room, up_to },
                now,
            );
        } else if self.rng.true_with_percent_chance(20) {
            for it in &deletions.tombstones {
                process
                    .slot_protocol
                    .apply_deletion(it.slot, it.room.clone(), it.deletion);
            }
            deletions
                .applied_counts
                .insert((host, boot), deletions.tombstones.len());
        }
        self.run_actions(host)?;
        self.check_deletions(host)
    }

    pub(super) fn on_deletion_response(
        &mut self,
        host: usize,
        request_id: u64,
        response: &SlotResponse,
    ) {
        let key = (host, self.hosts[host].boot_number, request_id);
        if let Some((slot, room)) = self.deletions.requests.remove(&key)
            && let SlotResponse::DeletionPlanned { deletion } = *response
        {
            let Position { epoch, seq } = deletion.up_to;
            let positions =
                self.slot_oracles[usize::from(slot)].entry_positions_on_branch(epoch, seq);
            let positions = positions.into_iter().filter(|it| it.seq <= seq).collect();
            self.deletions.tombstones.push(Tombstone {
                slot,
                room,
                deletion,
                positions,
            });
        }
    }

    fn check_deletions(&self, host: usize) -> CheckResult {
        let Some(process) = &self.hosts[host].process else {
            return Ok(());
        };
        let (core, tombstones) = (&process.slot_protocol, &self.deletions.tombstones);
        let count = self
            .deletions
            .applied_counts
            .get(&(host, process.boot_number));
        let applied = &tombstones[..count.copied().unwrap_or(0)];
        for (name, slot) in ROOMS {
            let events = core.servable_events(slot, &room_key(name));
            for it in applied.iter().filter(|it| it.room == name) {
                if let Some(event) = events.iter().find(|event| it.positions.contains(event)) {
                    return Err(format!(
                        "18: host{host} has {event:?} after {:?}",
                        it.deletion
                    ));
                }
            }
        }
        // Other profiles also trim for age or size.
        if self.fault_profile != FaultProfile::SingleFault {
            return Ok(());
        }
        for (name, slot) in ROOMS {
            let of_room = tombstones.iter().filter(|it| it.room == name);
            let end = of_room
                .map(|it| it.deletion.up_to)
                .max()
                .unwrap_or_default();
            let owned = core.replica_snapshot(slot).owned_epoch;
            let is_current = owned.is_some_and(|(epoch, is_kept, _)| is_kept && epoch >= end.epoch);
            if is_current && core.room_trim_watermark(slot, &room_key(name)) > end.seq {
                return Err(format!("18: host{host} has trimmed {name} beyond {end:?}"));
            }
        }
        Ok(())
    }
}

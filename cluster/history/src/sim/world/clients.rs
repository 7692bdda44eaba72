//! Random client behaviour, and the checks on clients at the end of a run.

use std::collections::BTreeMap;

use super::gateway::decode_join_positions;
use super::operations::{ROOMS, room_key};
use super::{CheckResult, Event, World};
use crate::slots::{Position, PrivateSessionId, Room, SlotNo};

impl World {
    pub(super) fn step_client(&mut self, client: usize) -> CheckResult {
        let after = 20 + self.rng.next_below(150);
        self.schedule_event(after, Event::ClientStep(client));
        if self.clients[client].connection.is_none() {
            let offline = if self.faults_stopped { 50 } else { 15 };
            if self.rng.true_with_percent_chance(offline) {
                let host = self.rng.next_below(self.hosts.len() as u64) as usize;
                if !self.hosts[host].is_draining {
                    return self.connect_client_to_host(client, host);
                }
            }
            return Ok(());
        }
        let max_frames = if self.faults_stopped {
            1000
        } else {
            self.rng.next_below(12)
        };
        for _ in 0..max_frames {
            if !self.clients[client].process_next_frame(&self.slot_oracles)? {
                break;
            }
        }
        if self.faults_stopped || !self.clients[client].is_connected {
            return Ok(());
        }
        let (changes, breaks) = (
            self.fault_rates.join_or_leave_percent,
            self.fault_rates.disconnect_percent,
        );
        match self.rng.next_below(100) {
            it if it < changes => {
                let (name, slot) = *self.rng.pick(&ROOMS);
                self.toggle_room_membership(client, &room_key(name), slot)
            }
            it if it < changes + breaks => {
                self.drop_connection(client);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Breaks a client's connection. Its node notices only later.
    pub(super) fn drop_connection(&mut self, client: usize) {
        if let Some((host, boot, conn)) = self.clients[client].connection {
            self.clients[client].disconnect();
            let after = self.rng.next_below(4000);
            self.schedule_event(after, Event::DetectDisconnect(host, boot, conn));
        }
    }

    pub(super) fn detect_disconnect(&mut self, host: usize, boot: u64, conn: u64) -> CheckResult {
        if self.is_current_boot(host, boot) {
            self.close_socket(host, conn);
        }
        self.schedule_actions(host)
    }

    /// Invariants 6, 9 and 10: every client is connected, has all its events, and has exactly one
    /// live socket.
    pub(super) fn check_clients_caught_up(&self) -> CheckResult {
        for (index, client) in self.clients.iter().enumerate() {
            let (Some((host, _, conn)), Some(pid)) = (client.connection, &client.pid) else {
                return Err(format!("client {index} is not connected"));
            };
            if !client.is_connected
                || client.pending_room_change_count > 0
                || !client.inbox.is_empty()
            {
                return Err(format!("client {index} has pending requests or frames"));
            }
            let mut record_owners = Vec::new();
            for (other, it) in self.hosts.iter().enumerate() {
                let live = it.process.iter().flat_map(|process| process.live_sockets());
                record_owners.extend(
                    live.filter(|(of, _)| *of == pid)
                        .map(|(_, conn)| (other, conn)),
                );
            }
            if record_owners != [(host, conn)] {
                return Err(format!(
                    "9: {pid:?} has live sockets at {record_owners:?}, expected only {host} {conn}"
                ));
            }
            self.check_stored_rooms_match_client(index, pid, &client.rooms)?;
            for (room, start) in &client.rooms {
                if client.left_rooms.contains(&(room.clone(), *start)) {
                    continue;
                }
                let of_room = ROOMS.iter().find(|(name, _)| name.as_bytes() == room);
                let slot = of_room.map_or(0, |(_, slot)| *slot);
                let head = self
                    .owner_commit_position(slot)
                    .ok_or("a slot has no owner")?;
                let after = client.received_up_to(room, *start);
                let missing =
                    self.slot_oracles[usize::from(slot)].events_between(room, after, head);
                if missing.as_ref().is_none_or(|missing| !missing.is_empty()) {
                    return Err(format!(
                        "6: client {index} in {room:?} has events up to {after:?}, and lacks \
                         {missing:?} up to {head:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Invariant 10: the stored record has exactly the rooms that were confirmed to the client.
    fn check_stored_rooms_match_client(
        &self,
        index: usize,
        pid: &PrivateSessionId,
        rooms: &BTreeMap<Room, Position>,
    ) -> CheckResult {
        let slot = (index % 2) as SlotNo;
        let processes = self.hosts.iter().flat_map(|host| &host.process);
        let owner = processes.map(|process| &process.slot_protocol);
        let owner = owner.filter(|core| core.replica_snapshot(slot).owned_epoch.is_some());
        let record_owners = owner
            .flat_map(|core| core.recovery_records(slot))
            .find(|(of, _)| of == pid);
        let record = record_owners
            .map(|(_, record)| record)
            .ok_or("10: a record is lost")?;
        let written = decode_join_positions(&record);
        if !written.keys().eq(record.room_positions.keys()) {
            return Err(format!(
                "10: join positions {written:?} do not match the record's rooms {:?}",
                record.room_positions
            ));
        }
        if written != *rooms {
            return Err(format!(
                "10: {pid:?} is in {rooms:?}, but its record has {written:?}"
            ));
        }
        Ok(())
    }
}

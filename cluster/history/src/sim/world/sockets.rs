//! Simulated sockets: event delivery, room changes and closing.

use std::sync::Arc;

use super::gateway::{RequestPurpose, RoomMembership, Socket, SocketPhase};
use super::{CheckResult, World};
use crate::sim::client::{Frame, RecoveryOffset};
use crate::slots::{
    Entry, EntryBody, Position, RecoveryRecordOwner, Room, Rule, SlotNo, SlotRequest,
};

impl World {
    pub(super) fn slot_of_entry(&mut self, host: usize, conn: u64, entry: &Entry) -> SlotNo {
        let EntryBody::Event { room, .. } = &entry.body else {
            return 0;
        };
        let member = self
            .socket_mut(host, conn)
            .and_then(|it| it.room_memberships.get(room));
        member.map_or(0, |member| member.slot)
    }

    /// Delivers entries to a host's live sockets, and buffers them for recovering ones.
    pub(super) fn deliver_entries(
        &mut self,
        host: usize,
        slot: SlotNo,
        entries: &[Arc<Entry>],
    ) -> CheckResult {
        for entry in entries {
            let oracle = &self.slot_oracles[usize::from(slot)];
            if !oracle.is_committed(entry.position) {
                return Err(format!("4: {entry:?} was delivered before its commit"));
            }
            let process = self.hosts[host].process.as_ref();
            let conns = process.map(|it| it.sockets.keys().copied().collect::<Vec<_>>());
            for conn in conns.unwrap_or_default() {
                let Some(socket) = self.socket_mut(host, conn) else {
                    continue;
                };
                if matches!(socket.phase, SocketPhase::Live) {
                    self.send_event(host, conn, slot, entry);
                } else if socket
                    .room_memberships
                    .keys()
                    .any(|room| entry.is_in_room(room))
                {
                    // Buffer only entries that arrive after the join, as earlier ones may be from
                    // another feed.
                    socket.buffered_entries.push((slot, Arc::clone(entry)));
                }
            }
        }
        Ok(())
    }

    /// Sends an entry to a socket's client if it is in the room and does not have the entry yet.
    pub(super) fn send_event(&mut self, host: usize, conn: u64, slot: SlotNo, entry: &Entry) {
        let EntryBody::Event { room, .. } = &entry.body else {
            return;
        };
        let may_hold = self.enabled_rules.is_enabled(Rule::HoldEventsAfterRemoval);
        let Some(socket) = self.socket_mut(host, conn) else {
            return;
        };
        let must_hold = may_hold && socket.room_memberships.values().any(|it| it.is_removed);
        let Some(member) = socket
            .room_memberships
            .get_mut(room)
            .filter(|it| !it.is_removed)
        else {
            return;
        };
        let Some(join_position) = member
            .join_position
            .filter(|_| entry.position > member.delivered_up_to)
        else {
            return;
        };
        if must_hold {
            return socket.held_entries.push((slot, entry.clone()));
        }
        member.delivered_up_to = entry.position;
        // Overwrite instead of taking the maximum: the old position may be on another branch.
        socket.delivery_cursor.insert(slot, entry.position);
        let written = socket.record_write_position.unwrap_or_default();
        let frame = Frame::Event {
            room: room.clone(),
            slot,
            join_position,
            position: entry.position,
            offset: RecoveryOffset::new(&socket.delivery_cursor, written),
        };
        let client = socket.client_index;
        self.send_frame(host, conn, client, frame);
    }

    /// Sends the held entries, unless another removal still holds them.
    pub(super) fn release_held_entries(&mut self, host: usize, conn: u64) {
        let held = self
            .socket_mut(host, conn)
            .map(|it| std::mem::take(&mut it.held_entries));
        for (slot, entry) in held.into_iter().flatten() {
            self.send_event(host, conn, slot, &entry);
        }
    }

    pub(super) fn send_frame(&mut self, host: usize, conn: u64, client: usize, frame: Frame) {
        let boot = self.hosts[host].boot_number;
        self.trace(|| format!("host{host} to client{client} on {conn}: {frame:?}"));
        if let Frame::JoinAck {
            room,
            join_position,
            ..
        } = &frame
        {
            let member = (client, room.clone(), *join_position);
            self.room_joined_at_ms.insert(member, self.now_ms);
        }
        if self.clients[client].connection == Some((host, boot, conn)) {
            self.clients[client].inbox.push_back(frame);
        }
    }

    /// Closes all sockets in a room whose feed was interrupted.
    pub(super) fn close_sockets_in_room(&mut self, host: usize, room: &Room) {
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter());
        let of_room = sockets.into_iter().flatten();
        let of_room = of_room.filter(|(_, it)| it.room_memberships.contains_key(room));
        let conns: Vec<u64> = of_room.map(|(conn, _)| *conn).collect();
        self.stats.sockets_interrupted += conns.len() as u64;
        conns
            .into_iter()
            .for_each(|conn| self.close_interrupted_socket(host, conn));
    }

    pub(super) fn close_replaced_socket(&mut self, host: usize, record_owner: RecoveryRecordOwner) {
        if record_owner.boot_number == self.hosts[host].boot_number {
            self.close_socket(host, record_owner.connection_id);
        }
    }

    /// Rewrites the records that are stored in a slot with a new epoch.
    pub(super) fn on_epoch_changed(&mut self, host: usize, slot: SlotNo) {
        if !self
            .enabled_rules
            .is_enabled(Rule::RewriteRecordsInNewEpoch)
        {
            return;
        }
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter()).into_iter().flatten();
        // A write in flight may go to the previous owner, so it is repeated too.
        let of_slot = sockets.filter(|(_, it)| it.recovery_record_slot == slot);
        let live =
            of_slot.filter(|(_, it)| it.is_writing_record || matches!(it.phase, SocketPhase::Live));
        let conns: Vec<u64> = live.map(|(conn, _)| *conn).collect();
        conns
            .into_iter()
            .for_each(|conn| self.write_recovery_record(host, conn));
    }

    /// Rewrites the records that have a room in this slot.
    pub(super) fn renew_recovery_records(&mut self, host: usize, slot: SlotNo) {
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter()).into_iter().flatten();
        let live = sockets.filter(|(_, it)| matches!(it.phase, SocketPhase::Live));
        let of_slot = |of: &Socket| {
            of.recovery_record
                .room_positions
                .values()
                .any(|(of, _)| *of == slot)
        };
        let conns = live.filter(|(_, it)| of_slot(it)).map(|(conn, _)| *conn);
        let conns: Vec<u64> = conns.collect();
        conns
            .into_iter()
            .for_each(|conn| self.write_recovery_record(host, conn));
    }

    /// Closes a socket; every socket ends here. A client that is still connected notices
    /// immediately.
    pub(super) fn close_socket(&mut self, host: usize, conn: u64) {
        self.leave_all_rooms(host, conn);
        let (record_owner, boot) = (
            self.record_owner_for_socket(host, conn),
            self.hosts[host].boot_number,
        );
        let process = self.hosts[host].process.as_mut();
        let Some(socket) = process.and_then(|it| it.sockets.remove(&conn)) else {
            return;
        };
        let (slot, private_session_id) = (socket.recovery_record_slot, socket.pid);
        self.send_request(
            host,
            slot,
            SlotRequest::MarkClientDisconnected {
                private_session_id,
                record_owner,
            },
            RequestPurpose::IgnoreResponse,
        );
        let client = &mut self.clients[socket.client_index];
        if client.connection == Some((host, boot, conn)) {
            client.disconnect();
        }
    }

    /// Makes a client join a room, or leave it if it is a member.
    pub(super) fn toggle_room_membership(
        &mut self,
        client: usize,
        room: &Room,
        slot: SlotNo,
    ) -> CheckResult {
        let Some((host, boot, conn)) = self.clients[client].connection else {
            return Ok(());
        };
        let early = !self
            .enabled_rules
            .is_enabled(Rule::LeaveRoomAfterRecordCommit);
        let is_removal = self.fault_rates.has_removals && self.rng.true_with_percent_chance(50);
        let is_here = self.is_current_boot(host, boot);
        let socket = self.socket_mut(host, conn).filter(|_| is_here);
        let Some(socket) = socket.filter(|it| matches!(it.phase, SocketPhase::Live)) else {
            return Ok(());
        };
        match socket.room_memberships.get_mut(room) {
            // A change of this room is already in flight.
            Some(
                RoomMembership {
                    join_position: None,
                    ..
                }
                | RoomMembership {
                    is_leaving: true, ..
                },
            ) => return Ok(()),
            Some(member) => {
                (member.is_leaving, member.is_removed) = (true, is_removal);
                if early {
                    socket.room_memberships.remove(room);
                }
                socket.recovery_record.version += 1;
                socket.recovery_record.room_positions.remove(room);
                socket.pending_join_leave_acks.push((
                    socket.recovery_record.version,
                    room.clone(),
                    None,
                ));
                if early {
                    self.end_feed_if_unused(host, slot, room);
                }
                self.write_recovery_record(host, conn);
            }
            None => {
                let member = RoomMembership {
                    slot,
                    join_position: None,
                    delivered_up_to: Position::default(),
                    is_leaving: false,
                    is_removed: false,
                };
                socket.room_memberships.insert(room.clone(), member);
                self.join_room(host, conn, slot, room);
            }
        }
        self.clients[client].pending_room_change_count += 1;
        self.schedule_actions(host)
    }
}

//! Simulated sockets: event delivery, room changes and closing.

use std::sync::Arc;

use super::gateway::{RequestPurpose, RoomMembership, Socket, SocketPhase};
use super::{CheckResult, World};
use crate::sim::client::{Frame, Offset};
use crate::slots::{Entry, EntryBody, Position, RecordOwner, Room, Rule, SlotNo, SlotRequest};

impl World {
    pub(super) fn slot_of_entry(&mut self, host: usize, conn: u64, entry: &Entry) -> SlotNo {
        let EntryBody::Event { room, .. } = &entry.body else {
            return 0;
        };
        let member = self.socket(host, conn).and_then(|it| it.members.get(room));
        member.map_or(0, |member| member.slot)
    }

    /// Delivers entries to a host's live sockets, and buffers them for recovering ones.
    pub(super) fn deliver(
        &mut self,
        host: usize,
        slot: SlotNo,
        entries: &[Arc<Entry>],
    ) -> CheckResult {
        for entry in entries {
            let oracle = &self.oracles[usize::from(slot)];
            if !oracle.is_committed(entry.position) {
                return Err(format!("4: {entry:?} was delivered before its commit"));
            }
            let process = self.hosts[host].process.as_ref();
            let conns = process.map(|it| it.sockets.keys().copied().collect::<Vec<_>>());
            for conn in conns.unwrap_or_default() {
                let Some(socket) = self.socket(host, conn) else {
                    continue;
                };
                if matches!(socket.phase, SocketPhase::Live) {
                    self.send_event(host, conn, slot, entry);
                } else if socket.members.keys().any(|room| entry.is_in_room(room)) {
                    // Buffer only entries that arrive after the join, as earlier ones may be from
                    // another feed.
                    socket.buffered.push((slot, Arc::clone(entry)));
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
        let Some(socket) = self.socket(host, conn) else {
            return;
        };
        let Some(member) = socket.members.get_mut(room) else {
            return;
        };
        let Some(start) = member
            .start
            .filter(|_| entry.position > member.delivered_up_to)
        else {
            return;
        };
        member.delivered_up_to = entry.position;
        // Overwrite instead of taking the maximum: the old position may be on another branch.
        socket.cursor.insert(slot, entry.position);
        let written = socket.last_write.unwrap_or_default();
        let frame = Frame::Event {
            room: room.clone(),
            slot,
            start,
            position: entry.position,
            offset: Offset::new(&socket.cursor, written),
        };
        let client = socket.client;
        self.send_frame(host, conn, client, frame);
    }

    pub(super) fn send_frame(&mut self, host: usize, conn: u64, client: usize, frame: Frame) {
        let boot = self.hosts[host].boot;
        self.trace(|| format!("host{host} to client{client} on {conn}: {frame:?}"));
        if let Frame::Joined { room, start, .. } = &frame {
            let member = (client, room.clone(), *start);
            self.joined_at_ms.insert(member, self.now_ms);
        }
        if self.clients[client].connection == Some((host, boot, conn)) {
            self.clients[client].inbox.push_back(frame);
        }
    }

    /// Closes all sockets in a room whose feed was interrupted.
    pub(super) fn interrupt_room(&mut self, host: usize, room: &Room) {
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter());
        let of_room = sockets.into_iter().flatten();
        let of_room = of_room.filter(|(_, it)| it.members.contains_key(room));
        let conns: Vec<u64> = of_room.map(|(conn, _)| *conn).collect();
        self.stats.sockets_interrupted += conns.len() as u64;
        conns
            .into_iter()
            .for_each(|conn| self.interrupt_socket(host, conn));
    }

    pub(super) fn on_evicted(&mut self, host: usize, record_owner: RecordOwner) {
        if record_owner.boot == self.hosts[host].boot {
            self.close(host, record_owner.connection);
        }
    }

    /// Rewrites the records that are stored in a slot with a new epoch.
    pub(super) fn on_epoch_changed(&mut self, host: usize, slot: SlotNo) {
        if !self.rules.is_enabled(Rule::RewriteRecords) {
            return;
        }
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter()).into_iter().flatten();
        // A write in flight may go to the previous owner, so it is repeated too.
        let of_slot = sockets.filter(|(_, it)| it.record_slot == slot);
        let live = of_slot.filter(|(_, it)| it.is_writing || matches!(it.phase, SocketPhase::Live));
        let conns: Vec<u64> = live.map(|(conn, _)| *conn).collect();
        conns
            .into_iter()
            .for_each(|conn| self.write_record(host, conn));
    }

    /// Rewrites the records that have a room in this slot.
    pub(super) fn renew_records(&mut self, host: usize, slot: SlotNo) {
        let process = self.hosts[host].process.as_ref();
        let sockets = process.map(|it| it.sockets.iter()).into_iter().flatten();
        let live = sockets.filter(|(_, it)| matches!(it.phase, SocketPhase::Live));
        let of_slot = |of: &Socket| of.record.rooms.values().any(|(of, _)| *of == slot);
        let conns = live.filter(|(_, it)| of_slot(it)).map(|(conn, _)| *conn);
        let conns: Vec<u64> = conns.collect();
        conns
            .into_iter()
            .for_each(|conn| self.write_record(host, conn));
    }

    /// Closes a socket; every socket ends here. A client that is still connected notices
    /// immediately.
    pub(super) fn close(&mut self, host: usize, conn: u64) {
        self.leave_all(host, conn);
        let (record_owner, boot) = (self.home(host, conn), self.hosts[host].boot);
        let process = self.hosts[host].process.as_mut();
        let Some(socket) = process.and_then(|it| it.sockets.remove(&conn)) else {
            return;
        };
        let (slot, pid) = (socket.record_slot, socket.pid);
        self.send_request(
            host,
            slot,
            SlotRequest::ReleaseRecord { pid, record_owner },
            RequestPurpose::Ignore,
        );
        let client = &mut self.clients[socket.client];
        if client.connection == Some((host, boot, conn)) {
            client.disconnect();
        }
    }

    /// Makes a client join a room, or leave it if it is a member.
    pub(super) fn change_rooms(&mut self, client: usize, room: &Room, slot: SlotNo) -> CheckResult {
        let Some((host, boot, conn)) = self.clients[client].connection else {
            return Ok(());
        };
        let early = !self.rules.is_enabled(Rule::LeaveAfterCommit);
        let is_here = self.is_current_boot(host, boot);
        let socket = self.socket(host, conn).filter(|_| is_here);
        let Some(socket) = socket.filter(|it| matches!(it.phase, SocketPhase::Live)) else {
            return Ok(());
        };
        match socket.members.get_mut(room) {
            // A change of this room is already in flight.
            Some(
                RoomMembership { start: None, .. }
                | RoomMembership {
                    is_leaving: true, ..
                },
            ) => return Ok(()),
            Some(member) => {
                member.is_leaving = true;
                if early {
                    socket.members.remove(room);
                }
                socket.record.version += 1;
                socket.record.rooms.remove(room);
                socket
                    .pending_acks
                    .push((socket.record.version, room.clone(), None));
                if early {
                    self.leave_room(host, slot, room);
                }
                self.write_record(host, conn);
            }
            None => {
                let member = RoomMembership {
                    slot,
                    start: None,
                    delivered_up_to: Position::default(),
                    is_leaving: false,
                };
                socket.members.insert(room.clone(), member);
                self.join_room(host, conn, slot, room);
            }
        }
        self.clients[client].pending_requests += 1;
        self.schedule_actions(host)
    }
}

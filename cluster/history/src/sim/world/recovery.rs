//! Recovery of simulated clients, from the takeover of a record to the replay of missed events.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::gateway::{RequestPurpose, RoomMembership, SocketPhase, decode_join_positions};
use super::{CheckResult, World};
use crate::sim::client::{Frame, Offset};
use crate::slots::{
    Cursor, Entry, Position, PresentedOffset, Recovery, RecoveryStep, Room, Rule, SlotNo,
    SlotRequest, SlotResponse,
};

impl World {
    pub(super) fn on_record_taken(
        &mut self,
        host: usize,
        conn: u64,
        slot: SlotNo,
        pid: Bytes,
        response: SlotResponse,
    ) -> CheckResult {
        let rules = self.rules;
        let record_owner = self.home(host, conn);
        let Some(socket) = self.socket(host, conn) else {
            if let SlotResponse::RecordTaken { .. } = response {
                // The client has disconnected meanwhile.
                self.send_request(
                    host,
                    slot,
                    SlotRequest::ReleaseRecord { pid, record_owner },
                    RequestPurpose::Ignore,
                );
            }
            return Ok(());
        };
        let (record, position, quorum_committed) = match response {
            SlotResponse::RecordTaken {
                record,
                position,
                quorum_committed,
            } => (record, position, quorum_committed),
            SlotResponse::RecordLost => {
                self.stats.recoveries_rejected += 1;
                self.start_new_session(host, conn);
                return Ok(());
            }
            _ => {
                self.close(host, conn);
                return Ok(());
            }
        };
        assert_eq!(record.record_owner, record_owner);
        let offset = socket.offset.clone();
        let presented = match &offset {
            None => PresentedOffset::Absent,
            Some(Offset {
                text,
                cursor: Some(cursor),
                ..
            }) => PresentedOffset::Valid(text, cursor),
            Some(Offset { text, .. }) => PresentedOffset::Unreadable(text),
        };
        let Some(mut recovery) = Recovery::with_rules(&record, presented, rules) else {
            if record.stale_offset.as_ref() == offset.as_ref().map(|offset| &offset.text) {
                return Err(format!(
                    "recovery was rejected for stale offset {offset:?}, which must be ignored"
                ));
            }
            return self.step(host, conn, RecoveryStep::Unrecoverable);
        };
        let join_positions = decode_join_positions(&record);
        for (room, (slot, start)) in &record.rooms {
            let member = RoomMembership {
                slot: *slot,
                start: join_positions.get(room).copied(),
                delivered_up_to: *start,
                is_leaving: false,
            };
            socket.members.insert(room.clone(), member);
        }
        (socket.taken_at, socket.last_write) = (Some(position), Some(position));
        socket.quorum_committed = quorum_committed;
        socket.record = record;
        let rooms = recovery.rooms_to_join();
        let end = recovery.try_finish();
        socket.phase = SocketPhase::Recovering(Box::new(recovery));
        for (slot, room) in rooms {
            self.join_room(host, conn, slot, &room);
        }
        self.step(host, conn, end)
    }

    pub(super) fn step(&mut self, host: usize, conn: u64, step: RecoveryStep) -> CheckResult {
        match step {
            RecoveryStep::Wait => {}
            RecoveryStep::RetryLater => self.close(host, conn),
            RecoveryStep::Unrecoverable => {
                self.stats.recoveries_rejected += 1;
                // The record is useless now.
                let record_owner = self.home(host, conn);
                if let Some(socket) = self.socket(host, conn) {
                    let (slot, pid) = (socket.record_slot, socket.pid.clone());
                    self.send_request(
                        host,
                        slot,
                        SlotRequest::DeleteRecord { pid, record_owner },
                        RequestPurpose::Ignore,
                    );
                }
                self.start_new_session(host, conn);
            }
            RecoveryStep::Read(slot) => {
                let Some(process) = &mut self.hosts[host].process else {
                    return Ok(());
                };
                let Some(socket) = process.sockets.get_mut(&conn) else {
                    return Ok(());
                };
                let rooms = socket
                    .members
                    .iter()
                    .filter(|(_, member)| member.slot == slot);
                let feed_positions: Vec<_> = rooms
                    .map(|(room, _)| process.core.feed_position(slot, room))
                    .collect();
                let (SocketPhase::Recovering(recovery), Some(Some(up_to))) =
                    (&mut socket.phase, feed_positions.first())
                else {
                    // The feed was interrupted meanwhile.
                    self.close(host, conn);
                    return Ok(());
                };
                let request = recovery.read_request(slot, *up_to);
                self.send_request(host, slot, request, RequestPurpose::Read(conn, slot));
            }
            RecoveryStep::Recovered {
                missed,
                cursor_before,
                cursor_after,
                replayed_up_to,
                rooms,
                ..
            } => {
                if let Some(socket) = self.socket(host, conn) {
                    socket.record.rooms = rooms;
                }
                self.finish_recovery(
                    host,
                    conn,
                    &missed,
                    cursor_before,
                    cursor_after,
                    &replayed_up_to,
                )?;
            }
        }
        Ok(())
    }

    /// Sends CONNECT, then the missed events, then the buffered live events.
    fn finish_recovery(
        &mut self,
        host: usize,
        conn: u64,
        entries: &[Arc<Entry>],
        before: Cursor,
        after: Cursor,
        replayed_up_to: &BTreeMap<Room, Position>,
    ) -> CheckResult {
        self.stats.recovered += 1;
        self.stats.replayed += entries.len() as u64;
        let Some(socket) = self.socket(host, conn) else {
            return Ok(());
        };
        socket.phase = SocketPhase::Live;
        socket.cursor = before;
        let buffered = std::mem::take(&mut socket.buffered);
        let (pid, client, quorum_committed) =
            (socket.pid.clone(), socket.client, socket.quorum_committed);
        let recovered = Some(decode_join_positions(&socket.record));
        let frame = Frame::Connect {
            pid,
            recovered,
            quorum_committed,
        };
        self.send_frame(host, conn, client, frame);
        for entry in entries {
            let slot = self.slot_of_entry(host, conn, entry);
            let socket = self.socket(host, conn);
            let members = socket.into_iter().flat_map(|socket| &socket.members);
            let mut of_room = members.filter(|(room, _)| entry.is_in_room(room));
            if of_room.any(|(_, member)| member.delivered_up_to >= entry.position) {
                // Recovery itself must filter out events that the client already has.
                return Err(format!(
                    "5: {entry:?} is replayed although it is not after the room's position"
                ));
            }
            self.send_event(host, conn, slot, entry);
        }
        if let Some(socket) = self.socket(host, conn) {
            socket.cursor = after;
            for (room, member) in &mut socket.members {
                member.delivered_up_to = member
                    .delivered_up_to
                    .max(replayed_up_to.get(room).copied().unwrap_or_default());
            }
        }
        for (slot, entry) in buffered {
            self.send_event(host, conn, slot, &entry);
        }
        if self.rules.is_enabled(Rule::RewriteRecords) {
            self.write_record(host, conn);
        }
        Ok(())
    }
}

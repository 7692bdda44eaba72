//! Recovery of simulated clients, from the takeover of a record to the replay of missed events.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::gateway::{RequestPurpose, RoomMembership, SocketPhase, decode_join_positions};
use super::{CheckResult, World};
use crate::sim::client::{Frame, RecoveryOffset};
use crate::slots::{
    ClientRecovery, DeliveryCursor, Entry, Position, ReconnectOffset, RecoveryStep, Room, Rule,
    SlotNo, SlotRequest, SlotResponse,
};

impl World {
    pub(super) fn on_recovery_record_taken_over(
        &mut self,
        host: usize,
        conn: u64,
        slot: SlotNo,
        private_session_id: Bytes,
        response: SlotResponse,
    ) -> CheckResult {
        let rules = self.enabled_rules;
        let record_owner = self.record_owner_for_socket(host, conn);
        let Some(socket) = self.socket_mut(host, conn) else {
            if let SlotResponse::RecoveryRecordTakenOver { .. } = response {
                // The client has disconnected meanwhile.
                self.send_request(
                    host,
                    slot,
                    SlotRequest::MarkClientDisconnected {
                        private_session_id,
                        record_owner,
                    },
                    RequestPurpose::IgnoreResponse,
                );
            }
            return Ok(());
        };
        let (record, position, quorum_committed) = match response {
            SlotResponse::RecoveryRecordTakenOver {
                record,
                position,
                quorum_committed,
            } => (record, position, quorum_committed),
            SlotResponse::RecoveryRecordLost => {
                self.stats.recoveries_rejected += 1;
                self.start_new_session(host, conn);
                return Ok(());
            }
            _ => {
                self.close_socket(host, conn);
                return Ok(());
            }
        };
        assert_eq!(record.owning_connection, record_owner);
        let offset = socket.reconnect_offset.clone();
        let presented = match &offset {
            None => ReconnectOffset::Absent,
            Some(RecoveryOffset {
                text,
                cursor: Some(cursor),
                ..
            }) => ReconnectOffset::Valid(text, cursor),
            Some(RecoveryOffset { text, .. }) => ReconnectOffset::Unreadable(text),
        };
        let Some(mut recovery) = ClientRecovery::from_recovery_record(&record, presented, rules)
        else {
            if record.previous_session_offset.as_ref() == offset.as_ref().map(|offset| &offset.text)
            {
                return Err(format!(
                    "recovery was rejected for stale offset {offset:?}, which must be ignored"
                ));
            }
            return self.run_recovery_step(host, conn, RecoveryStep::Unrecoverable);
        };
        let join_positions = decode_join_positions(&record);
        for (room, (slot, start)) in &record.room_positions {
            let member = RoomMembership {
                slot: *slot,
                join_position: join_positions.get(room).copied(),
                delivered_up_to: *start,
                is_leaving: false,
                is_removed: false,
            };
            socket.room_memberships.insert(room.clone(), member);
        }
        (
            socket.record_takeover_position,
            socket.record_write_position,
        ) = (Some(position), Some(position));
        socket.is_record_quorum_committed = quorum_committed;
        socket.recovery_record = *record;
        let rooms = recovery.rooms_to_join();
        let end = recovery.try_finish();
        socket.phase = SocketPhase::Recovering(Box::new(recovery));
        for (slot, room) in rooms {
            self.join_room(host, conn, slot, &room);
        }
        self.run_recovery_step(host, conn, end)
    }

    pub(super) fn run_recovery_step(
        &mut self,
        host: usize,
        conn: u64,
        step: RecoveryStep,
    ) -> CheckResult {
        match step {
            RecoveryStep::Wait => {}
            RecoveryStep::RetryLater => self.close_socket(host, conn),
            RecoveryStep::Unrecoverable => {
                self.stats.recoveries_rejected += 1;
                // The record is useless now.
                let record_owner = self.record_owner_for_socket(host, conn);
                if let Some(socket) = self.socket_mut(host, conn) {
                    let (slot, private_session_id) =
                        (socket.recovery_record_slot, socket.pid.clone());
                    self.send_request(
                        host,
                        slot,
                        SlotRequest::DeleteRecoveryRecord {
                            private_session_id,
                            record_owner,
                        },
                        RequestPurpose::IgnoreResponse,
                    );
                }
                self.start_new_session(host, conn);
            }
            RecoveryStep::ReadMissedEntries(slot) => {
                let Some(process) = &mut self.hosts[host].process else {
                    return Ok(());
                };
                let Some(socket) = process.sockets.get_mut(&conn) else {
                    return Ok(());
                };
                let rooms = socket
                    .room_memberships
                    .iter()
                    .filter(|(_, member)| member.slot == slot);
                let feed_positions: Vec<_> = rooms
                    .map(|(room, _)| process.slot_protocol.room_feed_position(slot, room))
                    .collect();
                let (SocketPhase::Recovering(recovery), Some(Some(up_to))) =
                    (&mut socket.phase, feed_positions.first())
                else {
                    // The feed was interrupted meanwhile.
                    self.close_socket(host, conn);
                    return Ok(());
                };
                let request = recovery.build_read_request(slot, *up_to);
                self.send_request(
                    host,
                    slot,
                    request,
                    RequestPurpose::ReadMissedEntries(conn, slot),
                );
            }
            RecoveryStep::Recovered {
                missed_entries,
                cursor_before_replay,
                cursor_after_replay,
                replayed_up_to,
                room_positions,
                ..
            } => {
                if let Some(socket) = self.socket_mut(host, conn) {
                    socket.recovery_record.room_positions = room_positions;
                }
                self.finish_recovery(
                    host,
                    conn,
                    &missed_entries,
                    cursor_before_replay,
                    cursor_after_replay,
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
        before: DeliveryCursor,
        after: DeliveryCursor,
        replayed_up_to: &BTreeMap<Room, Position>,
    ) -> CheckResult {
        self.stats.recovered += 1;
        self.stats.replayed += entries.len() as u64;
        let Some(socket) = self.socket_mut(host, conn) else {
            return Ok(());
        };
        socket.phase = SocketPhase::Live;
        socket.delivery_cursor = before;
        let buffered = std::mem::take(&mut socket.buffered_entries);
        let (pid, client, quorum_committed) = (
            socket.pid.clone(),
            socket.client_index,
            socket.is_record_quorum_committed,
        );
        let recovered_rooms = Some(decode_join_positions(&socket.recovery_record));
        let frame = Frame::ConnectReply {
            pid,
            recovered_rooms,
            quorum_committed,
        };
        self.send_frame(host, conn, client, frame);
        for entry in entries {
            let slot = self.slot_of_entry(host, conn, entry);
            let socket = self.socket_mut(host, conn);
            let members = socket
                .into_iter()
                .flat_map(|socket| &socket.room_memberships);
            let mut of_room = members.filter(|(room, _)| entry.is_in_room(room));
            if of_room.any(|(_, member)| member.delivered_up_to >= entry.position) {
                // Recovery itself must filter out events that the client already has.
                return Err(format!(
                    "5: {entry:?} is replayed although it is not after the room's position"
                ));
            }
            self.send_event(host, conn, slot, entry);
        }
        if let Some(socket) = self.socket_mut(host, conn) {
            socket.delivery_cursor = after;
            for (room, member) in &mut socket.room_memberships {
                member.delivered_up_to = member
                    .delivered_up_to
                    .max(replayed_up_to.get(room).copied().unwrap_or_default());
            }
        }
        for (slot, entry) in buffered {
            self.send_event(host, conn, slot, &entry);
        }
        if self
            .enabled_rules
            .is_enabled(Rule::RewriteRecordsInNewEpoch)
        {
            self.write_recovery_record(host, conn);
        }
        Ok(())
    }
}

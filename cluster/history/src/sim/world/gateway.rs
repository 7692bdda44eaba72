//! The simulated daemon: handles connects, joins and recovery records for a node's clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::host::Process;
use super::{CheckResult, World};
use crate::sim::client::{Client, Frame, RecoveryOffset};
use crate::slots::{
    ClientRecovery, DeliveryCursor, Entry, EpochId, Position, RecoveryRecord, RecoveryRecordOwner,
    Room, Rule, SlotNo, SlotRequest, SlotResponse,
};

/// A socket's membership of a room.
#[derive(Clone, Debug)]
pub(super) struct RoomMembership {
    pub(super) slot: SlotNo,
    /// Join position as confirmed to the client, which identifies the membership. `None` until the
    /// room's feed has started.
    pub(super) join_position: Option<Position>,
    /// Position up to which the socket has all events of the room.
    pub(super) delivered_up_to: Position,
    /// Whether the socket has left the room but its record without the room is not committed yet.
    /// The socket receives all events until then: if the client reconnects earlier, it is still in
    /// the room and its cursor must be valid for it.
    pub(super) is_leaving: bool,
    /// Whether a backend caused the leave. The room's events then stop at once, and all others wait.
    pub(super) is_removed: bool,
}

/// Stage of a socket's connection setup.
#[derive(Debug, Default)]
pub(super) enum SocketPhase {
    /// The socket's record is being taken over or written for the first time.
    #[default]
    AcquiringRecoveryRecord,
    Recovering(Box<ClientRecovery>),
    Live,
}

#[derive(Debug, Default)]
pub(super) struct Socket {
    pub(super) client_index: usize,
    pub(super) pid: Bytes,
    /// Slot in which the socket's record is stored.
    pub(super) recovery_record_slot: SlotNo,
    pub(super) recovery_record: RecoveryRecord,
    pub(super) reconnect_offset: Option<RecoveryOffset>,
    pub(super) phase: SocketPhase,
    pub(super) room_memberships: BTreeMap<Room, RoomMembership>,
    pub(super) delivery_cursor: DeliveryCursor,
    pub(super) buffered_entries: Vec<(SlotNo, Arc<Entry>)>,
    /// Entries that wait until no removal is uncommitted.
    pub(super) held_entries: Vec<(SlotNo, Entry)>,
    /// Whether a write of the socket's recovery record is in flight.
    pub(super) is_writing_record: bool,
    pub(super) needs_record_rewrite: bool,
    /// Position at which the socket took over or created its record.
    pub(super) record_takeover_position: Option<Position>,
    /// Position of the record's last write.
    pub(super) record_write_position: Option<Position>,
    /// Whether the record was taken over or last written in a quorum-committed epoch.
    pub(super) is_record_quorum_committed: bool,
    /// Joins and leaves that are acknowledged once the given record version is committed.
    pub(super) pending_join_leave_acks: Vec<(u64, Room, Option<Position>)>,
}

/// Purpose of a pending request, which decides how its response is handled.
#[derive(Debug)]
pub(super) enum RequestPurpose {
    TakeOverRecoveryRecord(u64, SlotNo, Bytes),
    WriteRecoveryRecord(u64, u64),
    ReadMissedEntries(u64, SlotNo),
    /// The response is discarded.
    IgnoreResponse,
}

impl World {
    pub(super) fn socket_mut(&mut self, host: usize, conn: u64) -> Option<&mut Socket> {
        self.hosts[host].process.as_mut()?.sockets.get_mut(&conn)
    }

    pub(super) fn send_request(
        &mut self,
        host: usize,
        slot: SlotNo,
        request: SlotRequest,
        purpose: RequestPurpose,
    ) {
        let now = self.host_clock(host);
        if let Some(process) = &mut self.hosts[host].process {
            let request_id = process.next_id();
            process.request_purposes.insert(request_id, purpose);
            process
                .slot_protocol
                .submit_request(request_id, slot, request, now);
        }
    }

    pub(super) fn record_owner_for_socket(&self, host: usize, conn: u64) -> RecoveryRecordOwner {
        RecoveryRecordOwner {
            node: self.hosts[host].id,
            boot_number: self.hosts[host].boot_number,
            connection_id: conn,
        }
    }

    /// Connects a client to a host, and takes over its record if it has a pid.
    pub(super) fn connect_client_to_host(
        &mut self,
        client_index: usize,
        host: usize,
    ) -> CheckResult {
        let reconnect_offset = self.clients[client_index].choose_reconnect_offset(&mut self.rng);
        self.trace(|| {
            format!("client{client_index} connects to host{host} with {reconnect_offset:?}")
        });
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let (boot, conn) = (process.boot_number, process.next_id());
        self.clients[client_index].connection = Some((host, boot, conn));
        let recovery_record_slot = (client_index % 2) as SlotNo;
        let pid = self.clients[client_index].pid.clone();
        let known = reconnect_offset
            .as_ref()
            .filter(|offset| offset.cursor.is_some());
        let known = known.map(|offset| (offset.text.clone(), offset.record_write_position));
        let socket = Socket {
            client_index,
            pid: pid.clone().unwrap_or_default(),
            recovery_record_slot,
            reconnect_offset,
            ..Socket::default()
        };
        process.sockets.insert(conn, socket);
        match pid {
            Some(private_session_id) => {
                let new_owner = self.record_owner_for_socket(host, conn);
                let purpose = RequestPurpose::TakeOverRecoveryRecord(
                    conn,
                    recovery_record_slot,
                    private_session_id.clone(),
                );
                let request = SlotRequest::TakeOverRecoveryRecord {
                    private_session_id,
                    new_owner,
                    reconnect_offset: known,
                };
                self.send_request(host, recovery_record_slot, request, purpose);
            }
            None => self.start_new_session(host, conn),
        }
        self.schedule_actions(host)
    }

    /// Gives the socket a new pid and writes its first record.
    pub(super) fn start_new_session(&mut self, host: usize, conn: u64) {
        self.next_id += 1;
        let (pid, owning_connection) = (
            Bytes::from(format!("pid{}", self.next_id)),
            self.record_owner_for_socket(host, conn),
        );
        self.leave_all_rooms(host, conn);
        let Some(socket) = self.socket_mut(host, conn) else {
            return;
        };
        socket.pid = pid;
        socket.phase = SocketPhase::AcquiringRecoveryRecord;
        socket.buffered_entries.clear();
        (
            socket.record_takeover_position,
            socket.record_write_position,
        ) = (None, None);
        socket.recovery_record = RecoveryRecord {
            owning_connection,
            previous_session_offset: socket
                .reconnect_offset
                .as_ref()
                .map(|offset| offset.text.clone()),
            ..RecoveryRecord::default()
        };
        self.write_recovery_record(host, conn);
    }

    pub(super) fn leave_all_rooms(&mut self, host: usize, conn: u64) {
        let members = self
            .socket_mut(host, conn)
            .map(|it| std::mem::take(&mut it.room_memberships));
        for (room, member) in members.into_iter().flatten() {
            self.end_feed_if_unused(host, member.slot, &room);
        }
    }

    /// Ends a room's feed if no socket is in the room any more.
    pub(super) fn end_feed_if_unused(&mut self, host: usize, slot: SlotNo, room: &Room) {
        let now = self.host_clock(host);
        if let Some(process) = &mut self.hosts[host].process
            && !process
                .sockets
                .values()
                .any(|it| it.room_memberships.contains_key(room))
        {
            process.slot_protocol.leave_room(slot, room, now);
        }
    }

    pub(super) fn join_room(&mut self, host: usize, conn: u64, slot: SlotNo, room: &Room) {
        let now = self.host_clock(host);
        if let Some(process) = &mut self.hosts[host].process {
            let request_id = process.next_id();
            process
                .pending_joins
                .insert(request_id, (conn, room.clone()));
            process.slot_protocol.join_room(request_id, slot, room, now);
        }
    }

    /// Writes the socket's current record, with at most one write in flight.
    pub(super) fn write_recovery_record(&mut self, host: usize, conn: u64) {
        let Some(socket) = self.socket_mut(host, conn) else {
            return;
        };
        if socket.is_writing_record {
            socket.needs_record_rewrite = true;
            return;
        }
        (socket.is_writing_record, socket.needs_record_rewrite) = (true, false);
        socket.encode_join_positions();
        let (slot, change) = (socket.recovery_record_slot, socket.recovery_record.version);
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id: socket.pid.clone(),
            record: Box::new(socket.recovery_record.clone()),
            takeover_position: socket.record_takeover_position,
            last_write_position: socket.record_write_position,
        };
        self.send_request(
            host,
            slot,
            request,
            RequestPurpose::WriteRecoveryRecord(conn, change),
        );
    }

    pub(super) fn on_gateway_response(
        &mut self,
        host: usize,
        purpose: RequestPurpose,
        response: SlotResponse,
    ) -> CheckResult {
        match purpose {
            RequestPurpose::IgnoreResponse => Ok(()),
            RequestPurpose::TakeOverRecoveryRecord(conn, slot, pid) => {
                self.on_recovery_record_taken_over(host, conn, slot, pid, response)
            }
            RequestPurpose::WriteRecoveryRecord(conn, change) => {
                self.on_recovery_record_written(host, conn, change, response)
            }
            RequestPurpose::ReadMissedEntries(conn, slot) => {
                let Some(SocketPhase::Recovering(recovery)) =
                    self.socket_mut(host, conn).map(|it| &mut it.phase)
                else {
                    return Ok(());
                };
                let step = recovery.on_read_response(slot, response);
                self.run_recovery_step(host, conn, step)
            }
        }
    }

    fn on_recovery_record_written(
        &mut self,
        host: usize,
        conn: u64,
        change: u64,
        response: SlotResponse,
    ) -> CheckResult {
        let Some(socket) = self.socket_mut(host, conn) else {
            return Ok(());
        };
        socket.is_writing_record = false;
        let SlotResponse::Committed {
            position,
            quorum_committed,
            ..
        } = response
        else {
            if response == SlotResponse::RecoveryRecordLost {
                self.on_recovery_record_lost(host, conn);
            }
            self.close_socket(host, conn);
            return Ok(());
        };
        socket.is_record_quorum_committed = quorum_committed;
        socket.record_takeover_position.get_or_insert(position);
        socket.record_write_position = Some(position);
        let pending_acks = std::mem::take(&mut socket.pending_join_leave_acks);
        let (now, later) = pending_acks.into_iter().partition(|(of, ..)| *of <= change);
        socket.pending_join_leave_acks = later;
        let (client, needs_rewrite) = (socket.client_index, socket.needs_record_rewrite);
        if matches!(socket.phase, SocketPhase::AcquiringRecoveryRecord) {
            socket.phase = SocketPhase::Live;
            let (pid, recovered_rooms) = (socket.pid.clone(), None);
            let frame = Frame::ConnectReply {
                pid,
                recovered_rooms,
                quorum_committed,
            };
            self.send_frame(host, conn, client, frame);
        }
        let now: Vec<(u64, Room, Option<Position>)> = now;
        for (_, room, start) in now {
            let frame = match start {
                Some(join_position) => Frame::JoinAck {
                    room,
                    join_position,
                    quorum_committed,
                },
                None => {
                    let socket = self.socket_mut(host, conn);
                    let member = socket.and_then(|socket| socket.room_memberships.remove(&room));
                    if let Some(member) = member {
                        if let Some(start) = member.join_position {
                            self.clients[client]
                                .left_rooms
                                .insert((room.clone(), start));
                        }
                        self.end_feed_if_unused(host, member.slot, &room);
                    }
                    Frame::LeaveAck {
                        room,
                        quorum_committed,
                    }
                }
            };
            self.send_frame(host, conn, client, frame);
        }
        self.release_held_entries(host, conn);
        if needs_rewrite {
            self.write_recovery_record(host, conn);
        }
        Ok(())
    }

    /// Handles the loss of a socket's record. If the client is still connected here, it has not
    /// been elsewhere, so its confirmed rooms were lost with a branch.
    fn on_recovery_record_lost(&mut self, host: usize, conn: u64) {
        if let Some(client) = self.connected_client_mut(host, conn) {
            client.has_lost_recovery_record = client.pending_room_change_count == 0;
        }
        self.invalidate_client_offset(host, conn);
    }

    /// Closes a socket whose feed was interrupted. If its record was not quorum-committed, that may
    /// be lost too; the socket does not wait to find out.
    pub(super) fn close_interrupted_socket(&mut self, host: usize, conn: u64) {
        let quorum_committed = self
            .socket_mut(host, conn)
            .is_none_or(|it| it.is_record_quorum_committed);
        if let Some(client) = self
            .connected_client_mut(host, conn)
            .filter(|_| !quorum_committed)
        {
            client.has_lost_recovery_record = client.pending_room_change_count == 0;
        }
        self.invalidate_client_offset(host, conn);
        self.close_socket(host, conn);
    }

    /// Invalidates the client's offset if the record's last write was not quorum-committed.
    ///
    /// The record may reappear on another branch in an older state, when no node knows better any
    /// more. The client accepts any string as its offset; a new one is used because a stale one
    /// would be ignored.
    fn invalidate_client_offset(&mut self, host: usize, conn: u64) {
        let Some(socket) = self.socket_mut(host, conn) else {
            return;
        };
        let (pid, quorum_committed) = (socket.pid.clone(), socket.is_record_quorum_committed);
        if quorum_committed
            || !self
                .enabled_rules
                .is_enabled(Rule::InvalidateOffsetOfLostRecord)
        {
            return;
        }
        if let Some(client) = self.connected_client_mut(host, conn) {
            client.receive_invalid_offset(Bytes::from([b"void ", &pid[..]].concat()));
        }
    }

    /// Returns a socket's client if it is still connected to that socket.
    fn connected_client_mut(&mut self, host: usize, conn: u64) -> Option<&mut Client> {
        let here = Some((host, self.hosts[host].boot_number, conn));
        let client = self.socket_mut(host, conn)?.client_index;
        let client = &mut self.clients[client];
        (client.connection == here && client.is_connected).then_some(client)
    }

    pub(super) fn on_room_joined(
        &mut self,
        host: usize,
        request_id: u64,
        at: Position,
    ) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let Some((conn, room)) = process.pending_joins.remove(&request_id) else {
            return Ok(());
        };
        let Some(socket) = process.sockets.get_mut(&conn) else {
            return Ok(());
        };
        let Some(member) = socket.room_memberships.get_mut(&room) else {
            return Ok(());
        };
        let slot = member.slot;
        if let SocketPhase::Recovering(recovery) = &mut socket.phase {
            let step = recovery.on_room_joined(slot, &room);
            return self.run_recovery_step(host, conn, step);
        }
        if member.join_position.is_none() {
            (member.join_position, member.delivered_up_to) = (Some(at), at);
            socket.recovery_record.version += 1;
            socket
                .recovery_record
                .room_positions
                .insert(room.clone(), (slot, at));
            socket
                .pending_join_leave_acks
                .push((socket.recovery_record.version, room, Some(at)));
            self.write_recovery_record(host, conn);
        }
        Ok(())
    }
}

impl Socket {
    /// Stores each room's join position in the record's data, since the record's own positions
    /// change on renewal.
    pub(super) fn encode_join_positions(&mut self) {
        let rooms = self.recovery_record.room_positions.keys();
        let named =
            rooms.filter_map(|room| Some((room, self.room_memberships.get(room)?.join_position?)));
        let line = |(room, Position { epoch, seq }): (&Room, Position)| {
            let room = String::from_utf8_lossy(room);
            format!(
                "{room} {} {} {seq}\n",
                epoch.counter, epoch.random_tiebreaker
            )
        };
        self.recovery_record.opaque_session_data = named.map(line).collect::<String>().into();
    }
}

/// Returns the join positions stored in a record's data.
pub(super) fn decode_join_positions(record: &RecoveryRecord) -> BTreeMap<Room, Position> {
    let text = String::from_utf8_lossy(&record.opaque_session_data);
    let name = |line: &str| {
        let mut words = line.split(' ');
        let room = Bytes::from(words.next()?.to_owned());
        let mut number = || words.next()?.parse().ok();
        let (counter, random_tiebreaker, seq) = (number()?, number()?, number()?);
        let epoch = EpochId {
            counter,
            random_tiebreaker,
        };
        Some((room, Position { epoch, seq }))
    };
    text.lines().filter_map(name).collect()
}

impl Process {
    /// Returns the pid and connection number of each live socket.
    pub(super) fn live_sockets(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        let live_sockets = self
            .sockets
            .iter()
            .filter(|(_, it)| matches!(it.phase, SocketPhase::Live));
        live_sockets.map(|(conn, socket)| (&socket.pid, *conn))
    }
}

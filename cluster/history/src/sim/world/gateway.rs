//! The simulated daemon: handles connects, joins and recovery records for a node's clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::host::Process;
use super::{CheckResult, World};
use crate::sim::client::{Client, Frame, Offset};
use crate::slots::{
    Cursor, Entry, EpochId, Position, RecordOwner, Recovery, RecoveryRecord, Room, Rule, SlotNo,
    SlotRequest, SlotResponse,
};

/// A socket's membership of a room.
#[derive(Clone, Debug)]
pub(super) struct RoomMembership {
    pub(super) slot: SlotNo,
    /// Join position as confirmed to the client, which identifies the membership. `None` until the
    /// room's feed has started.
    pub(super) start: Option<Position>,
    /// Position up to which the socket has all events of the room.
    pub(super) delivered_up_to: Position,
    /// Whether the socket has left the room and that is not committed yet. It receives all events
    /// until then: if the client reconnects earlier, it is still in the room and its cursor must be
    /// valid for it.
    pub(super) is_leaving: bool,
}

/// Stage of a socket's connection setup.
#[derive(Debug, Default)]
pub(super) enum SocketPhase {
    /// The socket's record is being taken over or written for the first time.
    #[default]
    Opening,
    Recovering(Box<Recovery>),
    Live,
}

#[derive(Debug, Default)]
pub(super) struct Socket {
    pub(super) client: usize,
    pub(super) pid: Bytes,
    /// Slot in which the socket's record is stored.
    pub(super) record_slot: SlotNo,
    pub(super) record: RecoveryRecord,
    pub(super) offset: Option<Offset>,
    pub(super) phase: SocketPhase,
    pub(super) members: BTreeMap<Room, RoomMembership>,
    pub(super) cursor: Cursor,
    pub(super) buffered: Vec<(SlotNo, Arc<Entry>)>,
    /// Whether a write of the record is in flight. `needs_rewrite` means that another must follow.
    pub(super) is_writing: bool,
    pub(super) needs_rewrite: bool,
    /// Position at which the socket took over or created its record.
    pub(super) taken_at: Option<Position>,
    /// Position of the record's last write.
    pub(super) last_write: Option<Position>,
    /// Whether the record was taken over or last written in a quorum-committed epoch.
    pub(super) quorum_committed: bool,
    /// Joins and leaves that are acknowledged once the given record version is committed.
    pub(super) pending_acks: Vec<(u64, Room, Option<Position>)>,
}

/// Purpose of a pending request, which decides how its response is handled.
#[derive(Debug)]
pub(super) enum RequestPurpose {
    Take(u64, SlotNo, Bytes),
    Write(u64, u64),
    Read(u64, SlotNo),
    /// The response is discarded.
    Ignore,
}

impl World {
    pub(super) fn socket(&mut self, host: usize, conn: u64) -> Option<&mut Socket> {
        self.hosts[host].process.as_mut()?.sockets.get_mut(&conn)
    }

    pub(super) fn send_request(
        &mut self,
        host: usize,
        slot: SlotNo,
        request: SlotRequest,
        purpose: RequestPurpose,
    ) {
        let now = self.now(host);
        if let Some(process) = &mut self.hosts[host].process {
            let request_id = process.next_id();
            process.request_purposes.insert(request_id, purpose);
            process.core.request(request_id, slot, request, now);
        }
    }

    pub(super) fn home(&self, host: usize, conn: u64) -> RecordOwner {
        RecordOwner {
            node: self.hosts[host].id,
            boot: self.hosts[host].boot,
            connection: conn,
        }
    }

    /// Connects a client to a host, and takes over its record if it has a pid.
    pub(super) fn connect(&mut self, client: usize, host: usize) -> CheckResult {
        let offset = self.clients[client].reconnect_offset(&mut self.rng);
        self.trace(|| format!("client{client} connects to host{host} with {offset:?}"));
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let (boot, conn) = (process.boot, process.next_id());
        self.clients[client].connection = Some((host, boot, conn));
        let record_slot = (client % 2) as SlotNo;
        let pid = self.clients[client].pid.clone();
        let known = offset.as_ref().filter(|offset| offset.cursor.is_some());
        let known = known.map(|offset| (offset.text.clone(), offset.record_position));
        let socket = Socket {
            client,
            pid: pid.clone().unwrap_or_default(),
            record_slot,
            offset,
            ..Socket::default()
        };
        process.sockets.insert(conn, socket);
        match pid {
            Some(pid) => {
                let record_owner = self.home(host, conn);
                let purpose = RequestPurpose::Take(conn, record_slot, pid.clone());
                let request = SlotRequest::TakeOverRecord {
                    pid,
                    record_owner,
                    offset: known,
                };
                self.send_request(host, record_slot, request, purpose);
            }
            None => self.start_new_session(host, conn),
        }
        self.schedule_actions(host)
    }

    /// Gives the socket a new pid and writes its first record.
    pub(super) fn start_new_session(&mut self, host: usize, conn: u64) {
        self.next_id += 1;
        let (pid, record_owner) = (
            Bytes::from(format!("pid{}", self.next_id)),
            self.home(host, conn),
        );
        self.leave_all(host, conn);
        let Some(socket) = self.socket(host, conn) else {
            return;
        };
        socket.pid = pid;
        socket.phase = SocketPhase::Opening;
        socket.buffered.clear();
        (socket.taken_at, socket.last_write) = (None, None);
        socket.record = RecoveryRecord {
            record_owner,
            stale_offset: socket.offset.as_ref().map(|offset| offset.text.clone()),
            ..RecoveryRecord::default()
        };
        self.write_record(host, conn);
    }

    pub(super) fn leave_all(&mut self, host: usize, conn: u64) {
        let members = self
            .socket(host, conn)
            .map(|it| std::mem::take(&mut it.members));
        for (room, member) in members.into_iter().flatten() {
            self.leave_room(host, member.slot, &room);
        }
    }

    /// Ends a room's feed if no socket is in the room any more.
    pub(super) fn leave_room(&mut self, host: usize, slot: SlotNo, room: &Room) {
        let now = self.now(host);
        if let Some(process) = &mut self.hosts[host].process
            && !process
                .sockets
                .values()
                .any(|it| it.members.contains_key(room))
        {
            process.core.leave(slot, room, now);
        }
    }

    pub(super) fn join_room(&mut self, host: usize, conn: u64, slot: SlotNo, room: &Room) {
        let now = self.now(host);
        if let Some(process) = &mut self.hosts[host].process {
            let request_id = process.next_id();
            process.joins.insert(request_id, (conn, room.clone()));
            process.core.join(request_id, slot, room, now);
        }
    }

    /// Writes the socket's current record, with at most one write in flight.
    pub(super) fn write_record(&mut self, host: usize, conn: u64) {
        let Some(socket) = self.socket(host, conn) else {
            return;
        };
        if socket.is_writing {
            socket.needs_rewrite = true;
            return;
        }
        (socket.is_writing, socket.needs_rewrite) = (true, false);
        socket.encode_join_positions();
        let (slot, change) = (socket.record_slot, socket.record.version);
        let request = SlotRequest::PutRecord {
            pid: socket.pid.clone(),
            record: socket.record.clone(),
            taken_at: socket.taken_at,
            last_write: socket.last_write,
        };
        self.send_request(host, slot, request, RequestPurpose::Write(conn, change));
    }

    pub(super) fn on_gateway_response(
        &mut self,
        host: usize,
        purpose: RequestPurpose,
        response: SlotResponse,
    ) -> CheckResult {
        match purpose {
            RequestPurpose::Ignore => Ok(()),
            RequestPurpose::Take(conn, slot, pid) => {
                self.on_record_taken(host, conn, slot, pid, response)
            }
            RequestPurpose::Write(conn, change) => {
                self.on_record_written(host, conn, change, response)
            }
            RequestPurpose::Read(conn, slot) => {
                let Some(SocketPhase::Recovering(recovery)) =
                    self.socket(host, conn).map(|it| &mut it.phase)
                else {
                    return Ok(());
                };
                let step = recovery.on_read_response(slot, response);
                self.step(host, conn, step)
            }
        }
    }

    fn on_record_written(
        &mut self,
        host: usize,
        conn: u64,
        change: u64,
        response: SlotResponse,
    ) -> CheckResult {
        let Some(socket) = self.socket(host, conn) else {
            return Ok(());
        };
        socket.is_writing = false;
        let SlotResponse::Committed {
            position,
            quorum_committed,
            ..
        } = response
        else {
            if response == SlotResponse::RecordLost {
                self.on_record_lost(host, conn);
            }
            self.close(host, conn);
            return Ok(());
        };
        socket.quorum_committed = quorum_committed;
        socket.taken_at.get_or_insert(position);
        socket.last_write = Some(position);
        let pending_acks = std::mem::take(&mut socket.pending_acks);
        let (now, later) = pending_acks.into_iter().partition(|(of, ..)| *of <= change);
        socket.pending_acks = later;
        let (client, needs_rewrite) = (socket.client, socket.needs_rewrite);
        if matches!(socket.phase, SocketPhase::Opening) {
            socket.phase = SocketPhase::Live;
            let (pid, recovered) = (socket.pid.clone(), None);
            let frame = Frame::Connect {
                pid,
                recovered,
                quorum_committed,
            };
            self.send_frame(host, conn, client, frame);
        }
        let now: Vec<(u64, Room, Option<Position>)> = now;
        for (_, room, start) in now {
            let frame = match start {
                Some(start) => Frame::Joined {
                    room,
                    start,
                    quorum_committed,
                },
                None => {
                    let socket = self.socket(host, conn);
                    let member = socket.and_then(|socket| socket.members.remove(&room));
                    if let Some(member) = member {
                        if let Some(start) = member.start {
                            self.clients[client]
                                .left_rooms
                                .insert((room.clone(), start));
                        }
                        self.leave_room(host, member.slot, &room);
                    }
                    Frame::Left {
                        room,
                        quorum_committed,
                    }
                }
            };
            self.send_frame(host, conn, client, frame);
        }
        if needs_rewrite {
            self.write_record(host, conn);
        }
        Ok(())
    }

    /// Handles the loss of a socket's record. If the client is still connected here, it has not
    /// been elsewhere, so its confirmed rooms were lost with a branch.
    fn on_record_lost(&mut self, host: usize, conn: u64) {
        if let Some(client) = self.client_of(host, conn) {
            client.is_forked = client.pending_requests == 0;
        }
        self.invalidate_offset(host, conn);
    }

    /// Closes a socket whose feed was interrupted. If its record was not quorum-committed, that may
    /// be lost too; the socket does not wait to find out.
    pub(super) fn interrupt_socket(&mut self, host: usize, conn: u64) {
        let quorum_committed = self.socket(host, conn).is_none_or(|it| it.quorum_committed);
        if let Some(client) = self.client_of(host, conn).filter(|_| !quorum_committed) {
            client.is_forked = client.pending_requests == 0;
        }
        self.invalidate_offset(host, conn);
        self.close(host, conn);
    }

    /// Invalidates the client's offset if the record's last write was not quorum-committed.
    ///
    /// The record may reappear on another branch in an older state, when no node knows better any
    /// more. The client accepts any string as its offset; a new one is used because a stale one
    /// would be ignored.
    fn invalidate_offset(&mut self, host: usize, conn: u64) {
        let Some(socket) = self.socket(host, conn) else {
            return;
        };
        let (pid, quorum_committed) = (socket.pid.clone(), socket.quorum_committed);
        if quorum_committed || !self.rules.is_enabled(Rule::InvalidateOffset) {
            return;
        }
        if let Some(client) = self.client_of(host, conn) {
            client.receive_invalid_offset(Bytes::from([b"void ", &pid[..]].concat()));
        }
    }

    /// Returns a socket's client if it is still connected to that socket.
    fn client_of(&mut self, host: usize, conn: u64) -> Option<&mut Client> {
        let here = Some((host, self.hosts[host].boot, conn));
        let client = self.socket(host, conn)?.client;
        let client = &mut self.clients[client];
        (client.connection == here && client.is_connected).then_some(client)
    }

    pub(super) fn on_joined(&mut self, host: usize, request_id: u64, at: Position) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let Some((conn, room)) = process.joins.remove(&request_id) else {
            return Ok(());
        };
        let Some(socket) = process.sockets.get_mut(&conn) else {
            return Ok(());
        };
        let Some(member) = socket.members.get_mut(&room) else {
            return Ok(());
        };
        let slot = member.slot;
        if let SocketPhase::Recovering(recovery) = &mut socket.phase {
            let step = recovery.on_joined(slot, &room);
            return self.step(host, conn, step);
        }
        if member.start.is_none() {
            (member.start, member.delivered_up_to) = (Some(at), at);
            socket.record.version += 1;
            socket.record.rooms.insert(room.clone(), (slot, at));
            socket
                .pending_acks
                .push((socket.record.version, room, Some(at)));
            self.write_record(host, conn);
        }
        Ok(())
    }
}

impl Socket {
    /// Stores each room's join position in the record's data, since the record's own positions
    /// change on renewal.
    pub(super) fn encode_join_positions(&mut self) {
        let rooms = self.record.rooms.keys();
        let named = rooms.filter_map(|room| Some((room, self.members.get(room)?.start?)));
        let line = |(room, Position { epoch, seq }): (&Room, Position)| {
            let room = String::from_utf8_lossy(room);
            format!("{room} {} {} {seq}\n", epoch.counter, epoch.random)
        };
        self.record.data = named.map(line).collect::<String>().into();
    }
}

/// Returns the join positions stored in a record's data.
pub(super) fn decode_join_positions(record: &RecoveryRecord) -> BTreeMap<Room, Position> {
    let text = String::from_utf8_lossy(&record.data);
    let name = |line: &str| {
        let mut words = line.split(' ');
        let room = Bytes::from(words.next()?.to_owned());
        let mut number = || words.next()?.parse().ok();
        let (counter, random, seq) = (number()?, number()?, number()?);
        let epoch = EpochId { counter, random };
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

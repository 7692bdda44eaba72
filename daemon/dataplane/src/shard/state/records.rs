//! Starts feeds, and writes and reads recovery records, for this shard's sockets.
//!
//! The control plane calls the slot owners through `RecoveryService` and reports back to
//! `on_record_written`. Each socket has at most one write in flight.

mod failure;

use std::sync::Arc;

use tidings_history::PendingSubscription;

use super::{ShardState, cell::StateCell};
use crate::{
    event::{BROADCAST_ROOM, RoomClass},
    handler::Admission,
    protocol::reason::Reason,
    recovery::{
        record::SavedSocket,
        socket_state::{
            ReadOutcome, RecordKey, Replay, ReturningClient, RoomFeed, SocketStart, WriteOutcome,
            record_slot,
        },
    },
    shard::{
        command::Command,
        keys::{SocketIndex, SocketKey},
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Subscribes a socket to the room named by its id, if that room is recoverable.
    pub(super) fn follow_own_room(&mut self, index: SocketIndex) {
        let socket = &mut self.sockets[index];
        let class = self.plane.handler.class(&socket.namespace_name, &socket.id);
        if class == RoomClass::Recoverable {
            let id = socket.id.clone();
            socket.recovery.get_or_insert_default().join(&id, None);
        }
    }

    /// Starts a socket's pending feeds and writes its record, if it has one. If a write is in
    /// flight, schedules another.
    pub(super) fn write_record(&mut self, key: SocketKey) {
        let plane = self.plane.clone();
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let (connection, name) = (socket.connection, socket.namespace_name.clone());
        let is_connecting = socket.connect_buffer.is_some();
        let Some(recovery) = &mut socket.recovery else {
            return;
        };
        if recovery.is_idle() || !recovery.begin_write() {
            return;
        }
        let pending_rooms = recovery.take_pending_rooms();
        let draft = recovery.record.as_ref().map(|_| {
            let rooms = self
                .rooms
                .of(key.index)
                .filter(|room| ***room != *BROADCAST_ROOM);
            let rooms = rooms.filter(|room| !recovery.is_leaving(room));
            SavedSocket {
                sid: socket.id.to_string(),
                user: socket.user.as_deref().unwrap_or_default().to_owned(),
                session: socket.session.as_deref().unwrap_or_default().to_owned(),
                namespace: name.to_string(),
                rooms: rooms.map(|room| room.to_string()).collect(),
            }
        });
        let draft = draft.and_then(|saved| recovery.draft(saved.encode()));
        let record = draft.as_ref().map(|draft| draft.record.key());
        let listen = |(room, joining): (Arc<str>, Option<PendingSubscription>)| {
            let joining = joining.unwrap_or_else(|| plane.recovery.listen(&name, &room));
            (room.to_string(), joining)
        };
        let pending_rooms = pending_rooms.into_iter().map(listen).collect();
        let work = async move { plane.recovery.commit_record(draft, pending_rooms).await };
        // Before the CONNECT reply the client was promised nothing, so the job may be dropped.
        // `end_socket` then releases the old record for a later recovery.
        let only_for = is_connecting.then_some(connection);
        let mailbox = self.plane.shards[self.index].mailbox.clone();
        let job = async move {
            let outcome = work.await;
            let command = Command::run(move |state| state.on_record_written(key, record, outcome));
            let _ = mailbox.send(command).await;
        };
        if !self.submit_job(Box::pin(job), only_for) {
            self.close(connection, Reason::Unavailable);
        }
    }

    /// Handles the result of `write_record`.
    fn on_record_written(
        &mut self,
        key: SocketKey,
        record: Option<RecordKey>,
        outcome: WriteOutcome,
    ) {
        let Some(socket) = self.sockets.get_mut(key) else {
            if let Some(record) = record {
                self.release_record(record, Reason::TransportClose);
            }
            return;
        };
        let connection = socket.connection;
        let is_new = socket.connect_buffer.is_some() && !socket.recovered;
        let Some(recovery) = self.sockets.recovery_mut(key) else {
            return;
        };
        let (needs_rewrite, left) = recovery.end_write();
        match outcome {
            WriteOutcome::Committed { feeds, written } => {
                if let Some(written) = written {
                    recovery.record_write(written);
                }
                self.start_feeds(key, feeds);
            }
            WriteOutcome::NotCommitted { feeds } if is_new => {
                // The client has no `pid` yet, so it can continue without recovery.
                if let Some(held) = recovery.record.take() {
                    self.recovery.remove_owner(held.owner);
                }
                self.start_feeds(key, feeds);
            }
            WriteOutcome::NotCommitted { .. } => {
                return self.close(connection, Reason::Unavailable);
            }
            WriteOutcome::Lost => return self.on_record_lost(key),
            WriteOutcome::Failed(reason) => return self.close(connection, reason),
        }
        if !self.sockets.contains(key) {
            return;
        }
        for room in left {
            if let Some(recovery) = self.sockets.recovery_mut(key) {
                recovery.feeds.remove(&room);
            }
            self.leave(key.index, &room);
        }
        self.continue_after_write(key, needs_rewrite);
    }

    /// Starts the next write if needed, or else releases everything that waited for this one.
    fn continue_after_write(&mut self, key: SocketKey, needs_rewrite: bool) {
        if needs_rewrite {
            self.write_record(key);
        }
        // The rewrite may have had nothing to write.
        let Some(socket) = self
            .sockets
            .get_mut(key)
            .filter(|socket| !socket.is_writing())
        else {
            return;
        };
        let connection = socket.connection;
        if let Some(recovery) = &mut socket.recovery {
            // Dropping the senders wakes the waiters.
            recovery.write_waiters.clear();
            let waiting = std::mem::take(&mut recovery.deferred_frames);
            self.send(connection, &waiting, DropPolicy::Never);
            self.start_ready_snapshots(key);
        }
    }

    /// Records started feeds for the rooms that the socket is still in.
    fn start_feeds(&mut self, key: SocketKey, feeds: Vec<(String, RoomFeed)>) {
        // A reset before this point was not reported to the socket; later ones are.
        let was_reset = feeds
            .iter()
            .any(|(_, start)| start.listening.is_interrupted());
        let rooms = &self.rooms;
        let socket = &mut self.sockets[key.index];
        let (connection, namespace, id) = (socket.connection, socket.namespace, socket.id.clone());
        let is_in = |room: &String| **room == *id || rooms.contains(namespace, room, key.index);
        if let Some(recovery) = &mut socket.recovery {
            recovery.start(feeds.into_iter().filter(|(room, _)| is_in(room)));
        }
        if was_reset {
            self.close_after_reset(connection);
        }
    }

    /// Releases a record that was taken over for a CONNECT that then failed.
    pub(super) fn abandon_takeover(&mut self, (admission, start): (&Admission, &SocketStart)) {
        if let SocketStart::Returning(returning) = start {
            let (pid, owner) = (returning.pid.clone(), returning.record.record_owner);
            let slot = record_slot(admission.user.as_deref(), &pid);
            self.release_record((pid, (slot, owner)), Reason::TransportClose);
        }
    }

    /// Queues the release of a closed socket's record. `reason` determines whether the client can
    /// still recover.
    pub(super) fn release_record(&mut self, record: RecordKey, reason: Reason) {
        if self
            .recovery
            .queue_release(record, reason, &self.plane.recovery)
        {
            self.event_loop.wake_unless_in_step();
        }
    }

    /// Submits the queued record releases to the control plane. If its queue is full, they wait for
    /// the next turn.
    pub(in crate::shard) fn submit_record_releases(&mut self) {
        if !self.recovery.has_releases() {
            return;
        }
        let Ok(permit) = self.plane.jobs.try_reserve() else {
            return;
        };
        let plane = self.plane.clone();
        let releases = self.recovery.take_releases();
        permit.send(Box::pin(async move {
            plane.recovery.release_records(releases).await;
        }));
    }
}

impl StateCell {
    /// Reads the events that a returning client missed. If recovery is impossible, the error holds
    /// its admission as a new client.
    pub(super) async fn read_missed(
        &self,
        key: SocketKey,
        returning: Box<ReturningClient>,
    ) -> Option<Result<Box<Replay>, (Admission, SocketStart)>> {
        let plane = self.borrow().plane.clone();
        let (connection, record) = {
            let mut state = self.borrow_mut();
            let socket = state.sockets.get_mut(key)?;
            (socket.connection, socket.record()?.key())
        };
        let work = async move { plane.recovery.read_missed(returning).await };
        let read = self.run_on_control_plane(connection, work).await?;
        let mut state = self.borrow_mut();
        let Some(socket) = state.sockets.get_mut(key) else {
            state.release_record(record, Reason::TransportClose);
            return None;
        };
        match read {
            ReadOutcome::Recovered(mut missed) => {
                socket.recovered = true;
                // Unblock writes: the application may join the socket to rooms before approving it.
                let (needs_rewrite, _) = socket.recovery.as_mut()?.end_write();
                state.start_feeds(key, std::mem::take(&mut missed.feeds));
                state.continue_after_write(key, needs_rewrite);
                Some(Ok(missed))
            }
            ReadOutcome::Unrecoverable(fresh_start) => {
                let namespace = socket.namespace_name.clone();
                state.end_socket(key.index, Reason::Replaced);
                state
                    .connections
                    .get_mut(connection)?
                    .joining
                    .push(namespace);
                Some(Err(*fresh_start))
            }
            ReadOutcome::Failed(reason) => {
                state.close(connection, reason);
                None
            }
        }
    }
}

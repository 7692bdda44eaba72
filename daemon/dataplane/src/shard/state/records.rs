//! Starts feeds, and writes and reads recovery records, for this shard's sockets.
//!
//! The control plane calls the slot owners through `RecoveryService` and reports back to
//! `on_recovery_record_written`. Each socket has at most one write in flight.

mod failure;

use tidings_protocol::reason::Reason;

use super::{ShardState, cell::ShardStateCell};
use crate::{
    handler::AdmittedClient,
    recovery::{
        returning::ReturningClient,
        socket_state::{
            MissedEventsOutcome, MissedEventsReplay, RecordWriteOutcome, RecoveryRecordKey,
            RecoveryStartMode, RoomLogSubscription,
        },
    },
    shard::{command::Command, keys::SocketKey, recovery::RecordWrite},
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Starts a socket's pending feeds and writes its record, if it has one. If a write is in
    /// flight, schedules another.
    pub(super) fn write_recovery_record(&mut self, key: SocketKey) {
        if !self.try_write_recovery_record(key) {
            self.close_connection(self.sockets[key.index].connection_key, Reason::Unavailable);
        }
    }

    /// Returns `false` if the control plane cannot take the write.
    pub(super) fn try_write_recovery_record(&mut self, key: SocketKey) -> bool {
        let Some(socket) = self.sockets.get_mut(key) else {
            return true;
        };
        let write = self.recovery_tracker.begin_record_write(
            socket,
            key.index,
            &self.rooms,
            &self.connections,
        );
        let Some(RecordWrite {
            draft,
            pending_rooms,
            backoff,
        }) = write
        else {
            return true;
        };
        let record = draft.as_ref().map(|draft| draft.record.key());
        // Before the CONNECT reply the client was promised nothing, so the job may be dropped.
        // `tear_down_socket` then releases the old record for a later recovery.
        let only_for = socket
            .held
            .for_connect
            .is_some()
            .then_some(socket.connection_key);
        let (plane, shard) = (self.data_plane.clone(), self.index);
        let job = async move {
            let service = &plane.recovery_service;
            let outcome = service.commit_recovery_record(draft, pending_rooms).await;
            let command = Command::from_closure(move |state| {
                state.on_recovery_record_written(key, record, outcome)
            });
            let _ = plane.shards[shard].mailbox.send(command).await;
        };
        if let Some(delay) = backoff {
            self.job_backlog.submit_after(delay, Box::pin(job));
            return true;
        }
        self.job_backlog
            .submit(Box::pin(job), only_for, &self.connections)
    }

    /// Handles the result of writing a socket's recovery record.
    fn on_recovery_record_written(
        &mut self,
        key: SocketKey,
        record: Option<RecoveryRecordKey>,
        outcome: RecordWriteOutcome,
    ) {
        let Some(socket) = self.sockets.get_mut(key) else {
            if let Some(record) = record {
                self.recovery_tracker.release_record(
                    record,
                    Reason::TransportClose,
                    &self.loop_status,
                );
            }
            return;
        };
        let connection = socket.connection_key;
        let is_connecting = socket.held.for_connect.is_some();
        let delays_output = socket.held.awaits_removal_commit();
        let is_new = is_connecting && !socket.is_recovered;
        let Some(recovery) = self.sockets.recovery_state_mut(key) else {
            return;
        };
        let (needs_rewrite, left) = recovery.end_record_write();
        let mut needs_rewrite =
            needs_rewrite || left.iter().any(|room| recovery.has_outdated_range(room));
        let mut changes_rooms = !left.is_empty() || recovery.is_record_write_awaited();
        match outcome {
            RecordWriteOutcome::Committed {
                mut room_subscriptions,
                write_receipt,
            } => {
                changes_rooms |= !room_subscriptions.is_empty();
                // A room that was left and rejoined during the write starts at the rejoin.
                room_subscriptions.retain(|(room, _)| !recovery.awaits_subscription(room));
                if let Some(written) = write_receipt {
                    recovery.on_record_committed(written);
                }
                needs_rewrite |= self.register_room_feeds(key, room_subscriptions);
            }
            RecordWriteOutcome::NotCommitted { room_subscriptions } if is_new => {
                // The client has no `pid` yet, so it can continue without recovery.
                if let Some(held) = recovery.recovery_record.take() {
                    self.recovery_tracker
                        .remove_record_owner(held.owning_connection);
                }
                self.register_room_feeds(key, room_subscriptions);
            }
            RecordWriteOutcome::NotCommitted { room_subscriptions } => {
                // A write that nobody waits for, such as the rewrite after a change of owner, is no
                // reason to disconnect the client.
                let changes_feeds = !room_subscriptions.is_empty() || !left.is_empty();
                if !is_connecting
                    && !changes_feeds
                    && !delays_output
                    && recovery.try_retry_record_write()
                {
                    return self.write_recovery_record(key);
                }
                return self.close_connection(connection, Reason::Unavailable);
            }
            RecordWriteOutcome::OwnershipLost => return self.on_recovery_record_lost(key),
            RecordWriteOutcome::TransientFailure(reason) => {
                return self.close_connection(connection, reason);
            }
        }
        self.queue_output(|it| it.release_committed_output(key));
        if changes_rooms && !is_connecting && self.sockets.contains(key) {
            self.invalidate_offset_if_record_may_revert(key.index);
        }
        if !self.sockets.contains(key) {
            return;
        }
        for room in left {
            self.memberships().leave(key.index, &room);
        }
        self.continue_after_record_write(key, needs_rewrite);
    }

    /// Starts the socket's next record write if needed, or else releases the tasks and
    /// acknowledgements that waited for the finished write.
    fn continue_after_record_write(&mut self, key: SocketKey, needs_rewrite: bool) {
        if needs_rewrite {
            self.write_recovery_record(key);
        }
        // The rewrite may have had nothing to write.
        let Some(socket) = self
            .sockets
            .get_mut(key)
            .filter(|socket| !socket.has_recovery_io_in_flight())
        else {
            return;
        };
        let connection = socket.connection_key;
        if let Some(recovery) = &mut socket.recovery_state {
            for waiter in std::mem::take(&mut recovery.record_write_waiters) {
                let _ = waiter.send(());
            }
            let waiting = std::mem::take(&mut recovery.frames_awaiting_commit);
            self.send_frames(connection, &waiting, DropPolicy::Never);
        }
    }

    /// Records started feeds for the rooms that the socket is still in. Returns whether the record
    /// must be written again.
    fn register_room_feeds(
        &mut self,
        key: SocketKey,
        feeds: Vec<(String, RoomLogSubscription)>,
    ) -> bool {
        // A reset before this point was not reported to the socket; later ones are.
        let was_reset = feeds
            .iter()
            .any(|(_, start)| start.subscription.is_interrupted());
        let rooms = &self.rooms;
        let socket = &mut self.sockets[key.index];
        let (connection, namespace, id) =
            (socket.connection_key, socket.namespace, socket.id.clone());
        let is_in = |room: &String| **room == *id || rooms.has_member(namespace, room, key.index);
        let is_outdated = socket.recovery_state.as_mut().is_some_and(|recovery| {
            let feeds = feeds.into_iter().filter(|(room, _)| is_in(room));
            recovery.add_room_subscriptions(
                feeds
                    .map(|(room, feed)| (rooms.shared_name(namespace, &room), feed))
                    .collect(),
            )
        });
        if was_reset {
            self.close_after_room_reset(connection);
        }
        is_outdated
    }
}

impl ShardStateCell {
    /// Reads the events that a returning client missed. If recovery is impossible, the error holds
    /// its admission as a new client.
    pub(super) async fn read_missed_events(
        &self,
        key: SocketKey,
        returning: Box<ReturningClient>,
    ) -> Option<Result<Box<MissedEventsReplay>, (AdmittedClient, RecoveryStartMode)>> {
        let plane = self.borrow().data_plane.clone();
        let (connection, record) = {
            let mut state = self.borrow_mut();
            let socket = state.sockets.get_mut(key)?;
            (socket.connection_key, socket.recovery_record()?.key())
        };
        let work = async move {
            plane
                .recovery_service
                .read_missed_events(
                    returning,
                    &plane.memory_budget,
                    plane.peers.cluster().is_some(),
                )
                .await
        };
        let read = self.run_on_control_plane(connection, work).await?;
        let state = &mut *self.borrow_mut();
        let Some(socket) = state.sockets.get_mut(key) else {
            state.recovery_tracker.release_record(
                record,
                Reason::TransportClose,
                &state.loop_status,
            );
            return None;
        };
        match read {
            MissedEventsOutcome::Recovered(mut missed) => {
                socket.is_recovered = true;
                socket
                    .join_log
                    .share_names(|room| state.rooms.shared_name(socket.namespace, room));
                // Unblock writes: the application may join the socket to rooms before approving it.
                let (needs_rewrite, _) = socket.recovery_state.as_mut()?.end_record_write();
                state.register_room_feeds(key, std::mem::take(&mut missed.room_subscriptions));
                state.continue_after_record_write(key, needs_rewrite);
                Some(Ok(missed))
            }
            MissedEventsOutcome::Unrecoverable(fresh_start) => {
                let namespace = socket.namespace_name.clone();
                state.tear_down_socket(key.index, Reason::Replaced);
                state
                    .connections
                    .get_mut(connection)?
                    .begin_connect(namespace);
                Some(Err(*fresh_start))
            }
            MissedEventsOutcome::TransientFailure(reason) => {
                state.close_connection(connection, reason);
                None
            }
        }
    }
}

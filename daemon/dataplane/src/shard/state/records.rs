//! Starts feeds, and writes and reads recovery records, for this shard's sockets.
//!
//! The control plane calls the slot owners through `RecoveryService` and reports back to
//! `on_recovery_record_written`. Each socket has at most one write in flight.

mod failure;

use std::{borrow::Cow, sync::Arc};

use tidings_common::clock::now_ms;
use tidings_history::PendingSubscription;
use tidings_protocol::reason::Reason;

use super::{ShardState, cell::ShardStateCell};
use crate::{
    event::BROADCAST_ROOM,
    handler::AdmittedClient,
    recovery::{
        record::{MIN_ROOMS_TO_COMPACT, SavedSocket},
        returning::ReturningClient,
        socket_state::{
            MissedEventsOutcome, MissedEventsReplay, RecordWriteOutcome, RecoveryRecordKey,
            RecoveryStartMode, RoomLogSubscription,
        },
    },
    shard::{command::Command, keys::SocketKey},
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

    /// Writes the skips of an existing socket whose connection is ending, unless a write is in flight.
    pub(super) fn write_last_skips(&mut self, key: SocketKey, reason: Reason) {
        let socket = &self.sockets[key.index];
        let has_skips = socket
            .recovery_state
            .as_ref()
            .is_some_and(|it| it.skips.has_unsaved());
        if has_skips
            && reason.is_recoverable()
            && reason != Reason::Replaced
            && socket.held.for_removals.is_none()
        {
            self.try_write_recovery_record(key);
        }
    }

    /// Returns `false` if the control plane cannot take the write.
    fn try_write_recovery_record(&mut self, key: SocketKey) -> bool {
        let plane = self.data_plane.clone();
        let Some(socket) = self.sockets.get_mut(key) else {
            return true;
        };
        let (connection, name) = (socket.connection_key, socket.namespace_name.clone());
        let is_connecting = socket.held.for_connect.is_some();
        let user = socket.logged_in_user().unwrap_or_default().to_owned();
        let limit_key = self
            .connections
            .get(connection)
            .filter(|_| user.is_empty())
            .and_then(|it| it.quota.anonymous_key().cloned());
        let Some(recovery) = &mut socket.recovery_state else {
            return true;
        };
        if recovery.has_nothing_to_commit() || !recovery.try_begin_record_write() {
            return true;
        }
        if !is_connecting {
            recovery.restore_rejoined_slots(&socket.join_log);
        }
        let cursor = recovery.save_cursor();
        let draft = recovery.recovery_record.as_ref().map(|_| {
            let mut join_log = Cow::Borrowed(&socket.join_log);
            for room in recovery.rooms_being_left() {
                join_log.to_mut().record_leave(
                    room,
                    now_ms(),
                    recovery.received_range_until_commit(room),
                );
            }
            let rooms = self
                .rooms
                .rooms_of_socket(key.index)
                .filter(|room| ***room != *BROADCAST_ROOM);
            let rooms = rooms.filter(|room| !recovery.is_leaving_room(room));
            SavedSocket {
                socket_id: Cow::Borrowed(&socket.id),
                user: user.into(),
                session_id: socket.session.as_deref().unwrap_or_default().into(),
                device: socket
                    .login
                    .as_ref()
                    .and_then(|it| it.device_key())
                    .map(Cow::Borrowed),
                limit_key,
                namespace: Cow::Borrowed(&name),
                rooms: rooms.map(|room| Cow::Borrowed(&**room)).collect(),
                join_log,
                cursor,
                catch_ups: recovery.catch_ups.as_ref().map(|it| Cow::Borrowed(&it.log)),
            }
        });
        let draft = draft.and_then(|saved| {
            let listed = recovery.recorded_rooms();
            let is_compact =
                listed.len() >= MIN_ROOMS_TO_COMPACT && self.recovery_tracker.may_compact_records();
            recovery.build_record_draft(match is_compact {
                true => saved.encode_compact(&listed),
                false => saved.encode(),
            })
        });
        let record = draft.as_ref().map(|draft| draft.record.key());
        let listen = |(room, joining): (Arc<str>, Option<PendingSubscription>)| {
            let joining =
                joining.unwrap_or_else(|| plane.recovery_service.subscribe_to_room(&name, &room));
            (String::from(&*room), joining)
        };
        let pending_rooms = recovery
            .take_rooms_awaiting_subscription()
            .into_iter()
            .map(listen)
            .collect();
        let backoff = recovery.record_write_backoff();
        // Before the CONNECT reply the client was promised nothing, so the job may be dropped.
        // `tear_down_socket` then releases the old record for a later recovery.
        let only_for = is_connecting.then_some(connection);
        let shard = self.index;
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
        match outcome {
            RecordWriteOutcome::Committed {
                mut room_subscriptions,
                write_receipt,
            } => {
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
        self.release_committed_output(key);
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
                    &*plane.client_handler,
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

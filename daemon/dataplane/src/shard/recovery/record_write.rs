//! Prepares what the control plane stores for a socket's recovery.

use std::{borrow::Cow, sync::Arc, time::Duration};

use tidings_common::clock::now_ms;
use tidings_history::PendingSubscription;
use tidings_protocol::reason::Reason;

use super::RecoveryTracker;
use crate::{
    event::BROADCAST_ROOM,
    recovery::{
        commands::SocketChange,
        record::{MIN_ROOMS_TO_COMPACT, SavedSocket},
        socket_state::RecoveryRecordDraft,
        unrecorded::UnrecordedChanges,
    },
    shard::{
        connections::ConnectionTable, jobs::Job, keys::SocketIndex, rooms::Rooms, sockets::Socket,
    },
};

/// A write that has begun, and that the control plane must commit.
pub(in crate::shard) struct RecordWrite {
    /// `None` for a socket that has feeds, but no record.
    pub(in crate::shard) draft: Option<RecoveryRecordDraft>,
    /// Rooms whose feeds start with this write.
    pub(in crate::shard) pending_rooms: Vec<(String, PendingSubscription)>,
    /// Delay of a write that repeats a failed one.
    pub(in crate::shard) backoff: Option<Duration>,
}

impl RecoveryTracker {
    /// Begins a socket's write, unless it has nothing to commit or another write is in flight.
    pub(in crate::shard) fn begin_record_write(
        &mut self,
        socket: &mut Socket,
        index: SocketIndex,
        rooms: &Rooms,
        connections: &ConnectionTable,
    ) -> Option<RecordWrite> {
        let (connection, name) = (socket.connection_key, socket.namespace_name.clone());
        let is_connecting = socket.held.for_connect.is_some();
        let user = socket.logged_in_user().unwrap_or_default().to_owned();
        let limit_key = connections
            .get(connection)
            .filter(|_| user.is_empty())
            .and_then(|it| it.quota.anonymous_key().cloned());
        let recovery = socket.recovery_state.as_mut()?;
        if recovery.has_nothing_to_commit() || !recovery.try_begin_record_write() {
            return None;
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
            let rooms = rooms
                .rooms_of_socket(index)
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
            let is_compact = listed.len() >= MIN_ROOMS_TO_COMPACT;
            recovery.build_record_draft(match is_compact {
                true => saved.encode_compact(&listed),
                false => saved.encode(),
            })
        });
        let service = &self.data_plane.recovery_service;
        let listen = |(room, joining): (Arc<str>, Option<PendingSubscription>)| {
            let joining = joining.unwrap_or_else(|| service.subscribe_to_room(&name, &room));
            (String::from(&*room), joining)
        };
        let pending_rooms = recovery
            .take_rooms_awaiting_subscription()
            .into_iter()
            .map(listen)
            .collect();
        let backoff = recovery.record_write_backoff();
        Some(RecordWrite {
            draft,
            pending_rooms,
            backoff,
        })
    }

    /// Returns a job that keeps a closed socket from recovering rooms whose removal is not
    /// committed.
    pub(in crate::shard) fn uncommitted_removals_job(
        &self,
        socket: &Socket,
        reason: Reason,
    ) -> Option<Job> {
        let rooms = socket
            .held
            .for_removals
            .as_ref()
            .map(|it| it.backend_removals());
        let rooms = rooms.filter(|it| !it.is_empty() && reason.is_recoverable())?;
        let removals = UnrecordedChanges {
            namespace: Some(socket.namespace_name.to_string()),
            socket_id: socket.id.clone(),
            changes: rooms
                .into_iter()
                .map(|(room, at_ms)| (SocketChange::Leave(vec![room.to_string()]), at_ms))
                .collect(),
            may_be_replaced: reason == Reason::Replaced,
        };
        let plane = self.data_plane.clone();
        let job = async move {
            let _ = plane
                .recovery_service
                .store_unrecorded_changes(removals)
                .await;
        };
        Some(Box::pin(job))
    }
}

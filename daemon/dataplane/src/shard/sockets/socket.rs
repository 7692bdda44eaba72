//! A shard's state for one socket.

use std::{any::Any, collections::HashMap, sync::Arc};

use serde_json::value::RawValue;
use tokio::sync::oneshot;

use super::{HeldEvents, linked_socket::LinkedSocket};
use crate::{
    event::{AckRequest, DeliveryMode, EncodedEmit, NamespaceId},
    handler::ApplicationHandler,
    login::{ExternalLogin, JoinLog, Login},
    recovery::replay::ReplayFormat,
    recovery::socket_state::{OwnedRecoveryRecord, RecoveryState},
    shard::keys::ConnectionKey,
};

/// A client's membership of one namespace.
pub(crate) struct Socket {
    /// Distinguishes this socket from earlier ones at the same slab index. Assigned by
    /// `SocketTable::insert`.
    pub(crate) generation: u32,
    /// Socket id. Change it only with `SocketTable::change_socket_id`, which updates the lookup by
    /// id.
    pub(crate) id: Arc<str>,
    pub(crate) namespace: NamespaceId,
    pub(crate) namespace_name: Arc<str>,
    pub(crate) connection_key: ConnectionKey,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) session: Option<Arc<str>>,
    pub(crate) session_expires_at_ms: Option<u64>,
    /// Whether the application stores the session.
    pub(crate) is_session_shared: bool,
    pub(crate) login: Option<Box<Login>>,
    pub(crate) join_log: JoinLog,
    pub(crate) is_recovered: bool,
    /// Recovery state; present if the socket has a recovery id (`pid`) or is in recoverable rooms.
    pub(crate) recovery_state: Option<Box<RecoveryState>>,
    /// Highest sequence number among the announcements of this socket's rooms to peers; 0 without a
    /// cluster.
    pub(crate) room_announcement_seq: u64,
    pub(crate) held: HeldEvents,
    /// The handler's own state.
    pub(crate) handler_state: Option<Box<dyn Any>>,
    /// Emits that await this client's acknowledgement, by packet id.
    pub(crate) pending_acks: HashMap<u64, Arc<AckRequest>>,
    /// The CONNECT payload, if the handler retains it.
    pub(crate) auth_payload: Option<Box<RawValue>>,
    /// Whether the client has asked for the rooms of each event.
    pub(crate) wants_room_names: bool,
    /// Whether the client has opted in to numbered requests. Implies `wants_room_names`.
    pub(crate) sends_requests: bool,
    /// Whether the client reads an event stream, and so acknowledges nothing and needs no padding.
    pub(crate) is_sse: bool,
    /// Progress of the socket's admission.
    pub(crate) connect_phase: ConnectPhase,
    /// Additional state of a socket whose namespace is served by a linked server.
    pub(crate) linked_server_state: Option<Box<LinkedSocket>>,
}

impl Socket {
    /// Returns the format of a replay that continues from the socket's current offset.
    pub(crate) fn replay_format(&self) -> ReplayFormat {
        let recovery = self.recovery_state.as_deref();
        ReplayFormat {
            cursor: recovery.map(|it| it.cursor().clone()).unwrap_or_default(),
            record: self
                .recovery_record()
                .map(|it| (it.slot, it.last_write_position)),
            progress: recovery
                .map(RecoveryState::catch_up_progress)
                .unwrap_or_default(),
            is_catch_up: false,
            names_rooms: self.wants_room_names,
            has_seq: self.sends_requests,
            request: None,
            is_sse: self.is_sse,
        }
    }

    /// Returns whether a client that wants room names is told that `emit` came through `room`.
    pub(crate) fn is_room_named(
        &self,
        room: &str,
        emit: &EncodedEmit,
        handler: &dyn ApplicationHandler,
    ) -> bool {
        let has_class = matches!(
            emit.delivery_mode,
            DeliveryMode::Recoverable { .. } | DeliveryMode::Conflated { .. }
        );
        !self.sends_requests || has_class || handler.fits_channel(&self.namespace_name, room)
    }

    /// Returns the user who has logged in. Unlike `user`, this is `None` for a guest.
    pub(crate) fn logged_in_user(&self) -> Option<&str> {
        self.user.as_deref().filter(|_| !self.is_guest())
    }

    /// Returns whether the client has no login, and so gets no broadcasts.
    pub(crate) fn is_guest(&self) -> bool {
        self.login.as_deref().is_some_and(Login::is_guest)
    }

    /// Returns the socket's login, if it is a token or was confirmed by the application.
    pub(crate) fn external_login(&self) -> Option<&ExternalLogin> {
        self.login.as_deref()?.as_external()
    }

    /// Returns whether the socket's CONNECT was answered.
    pub(crate) fn is_connected(&self) -> bool {
        self.held.for_connect.is_none()
    }

    /// Returns whether the socket is a recipient of an emit to its rooms. As in Socket.IO, a linked
    /// server's socket is one from its approval until the server disconnects it. Recovery must not
    /// miss events meanwhile, though.
    pub(crate) fn receives(&self, delivery_mode: &DeliveryMode) -> bool {
        let (Some(held), Some(_)) = (&self.held.for_connect, &self.linked_server_state) else {
            return true;
        };
        let is_logged = matches!(delivery_mode, DeliveryMode::Recoverable { .. });
        !held.has_deferred_disconnect()
            && (self.connect_phase.is_admitted() || self.is_recovered || is_logged)
    }

    /// Returns the socket's recovery record, if it has a `pid`.
    pub(crate) fn recovery_record(&self) -> Option<&OwnedRecoveryRecord> {
        self.recovery_state.as_ref()?.recovery_record.as_ref()
    }

    /// Returns whether the socket has a `pid`, so that its events carry a cursor.
    pub(crate) fn has_recovery_record(&self) -> bool {
        self.recovery_record().is_some()
    }

    /// Returns whether the socket has recovered, or is trying to.
    pub(crate) fn is_returning(&self) -> bool {
        self.is_recovered
            || self
                .recovery_state
                .as_ref()
                .is_some_and(|it| it.is_reading_missed_events())
    }

    /// Returns whether the socket is approved but its CONNECT is not answered yet.
    pub(crate) fn awaits_connect_reply(&self) -> bool {
        self.held.for_connect.is_some() && self.connect_phase.is_admitted()
    }

    /// Returns whether a record write or a replay read is in flight.
    pub(crate) fn has_recovery_io_in_flight(&self) -> bool {
        let recovery = self.recovery_state.as_ref();
        recovery.is_some_and(|recovery| recovery.is_record_io_in_flight())
    }
}

/// The progress of a socket's admission.
#[derive(Debug)]
pub(crate) enum ConnectPhase {
    /// The application does not know of the socket yet.
    NotYetAnnounced,
    /// The application is deciding; the sender is signalled on approval.
    AwaitingApproval(oneshot::Sender<()>),
    /// The socket was approved, or needed no approval.
    Admitted,
}

impl ConnectPhase {
    pub(crate) fn is_admitted(&self) -> bool {
        matches!(self, Self::Admitted)
    }

    /// Returns whether the application may know of the socket.
    pub(crate) fn is_known_to_app(&self) -> bool {
        !matches!(self, Self::NotYetAnnounced)
    }
}

//! A shard's state for one socket.

use std::{collections::HashMap, sync::Arc};

use serde_json::value::RawValue;
use tokio::sync::oneshot;

use super::{
    connect_buffer::ConnectBuffer, linked_socket::LinkedSocket, snapshot_buffer::SnapshotBuffer,
};
use crate::{
    event::{AckRequest, NamespaceId},
    recovery::socket_state::{OwnedRecord, RecoveryState},
    shard::keys::ConnectionKey,
};

/// A client's membership of one namespace.
pub(crate) struct Socket {
    /// Distinguishes this socket from earlier ones at the same slab index. Assigned by
    /// `SocketTable::insert`.
    pub(crate) generation: u32,
    /// Change only with `SocketTable::change_id`.
    pub(crate) id: Arc<str>,
    pub(crate) namespace: NamespaceId,
    pub(crate) namespace_name: Arc<str>,
    pub(crate) connection: ConnectionKey,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) session: Option<Arc<str>>,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) recovered: bool,
    /// Present if the socket has a `pid` or is in recoverable rooms.
    pub(crate) recovery: Option<Box<RecoveryState>>,
    /// Highest interest sequence number among the socket's joins; 0 without a cluster.
    pub(crate) interest_seq: u64,
    /// Present until the CONNECT is answered; buffers emits that arrive before that.
    pub(crate) connect_buffer: Option<ConnectBuffer>,
    /// Present while snapshots are pending.
    pub(crate) snapshot_buffer: Option<Box<SnapshotBuffer>>,
    /// Emits that await this client's acknowledgement, by packet id.
    pub(crate) acks: HashMap<u64, Arc<AckRequest>>,
    /// The CONNECT payload, if the handler retains it.
    pub(crate) auth: Option<Box<RawValue>>,
    /// Progress of the socket's admission.
    pub(crate) phase: ConnectPhase,
    /// Present in a linked namespace.
    pub(crate) linked: Option<Box<LinkedSocket>>,
}

impl Socket {
    /// Returns whether the socket's CONNECT was answered.
    pub(crate) fn is_connected(&self) -> bool {
        self.connect_buffer.is_none()
    }

    /// Returns the socket's recovery record, if it has a `pid`.
    pub(crate) fn record(&self) -> Option<&OwnedRecord> {
        self.recovery.as_ref()?.record.as_ref()
    }

    /// Returns whether the socket has a `pid`, so that its events carry a cursor.
    pub(crate) fn has_record(&self) -> bool {
        self.record().is_some()
    }

    /// Returns whether the socket is approved but its CONNECT is not answered yet.
    pub(crate) fn awaits_connect_reply(&self) -> bool {
        self.connect_buffer.is_some() && self.phase.is_admitted()
    }

    /// Returns whether a record write or a replay read is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        let recovery = self.recovery.as_ref();
        recovery.is_some_and(|recovery| recovery.is_writing())
    }
}

/// The progress of a socket's admission.
#[derive(Debug)]
pub(crate) enum ConnectPhase {
    /// The application does not know of the socket yet.
    Preparing,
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
        !matches!(self, Self::Preparing)
    }
}

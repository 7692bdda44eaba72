//! A connection's sockets, and its CONNECTs that are being decided.

use std::sync::Arc;

use tidings_common::rejection_log::{self, Cause};
use tidings_protocol::{frame::Frame, socket};

use super::Connection;
use crate::{
    event::NamespaceId,
    room_index::RoomIndex,
    shard::{
        connections::ConnectionTable,
        keys::{ConnectionKey, SocketIndex},
    },
};

/// Maximum number of namespaces that one connection may join.
const MAX_NAMESPACES_PER_CONNECTION: usize = 64;

impl Connection {
    /// Returns the connection's socket in a namespace.
    pub(crate) fn socket_in_namespace(&self, namespace: NamespaceId) -> Option<SocketIndex> {
        let found = self.sockets.iter().find(|(other, _)| *other == namespace);
        found.map(|(_, index)| *index)
    }

    pub(crate) fn socket_indexes(&self) -> impl Iterator<Item = SocketIndex> {
        self.sockets.iter().map(|(_, index)| *index)
    }

    pub(crate) fn add_socket(&mut self, namespace: NamespaceId, index: SocketIndex) {
        self.sockets.push((namespace, index));
    }

    pub(crate) fn remove_socket(&mut self, index: SocketIndex) {
        self.sockets.retain(|(_, other)| *other != index);
    }

    /// Takes the sockets, for their teardown.
    pub(crate) fn take_sockets(&mut self) -> impl Iterator<Item = SocketIndex> + use<> {
        let sockets = std::mem::take(&mut self.sockets);
        sockets.into_iter().map(|(_, index)| index)
    }

    /// Returns whether there is room for another namespace, and no CONNECT to this one is pending.
    pub(crate) fn can_begin_connect(&self, namespace: &str) -> bool {
        let pending = &self.connecting_namespaces;
        self.sockets.len() + pending.len() < MAX_NAMESPACES_PER_CONNECTION
            && !pending.iter().any(|other| **other == *namespace)
    }

    /// Records that a CONNECT is being decided.
    pub(crate) fn begin_connect(&mut self, namespace: Arc<str>) {
        self.connecting_namespaces.push(namespace);
    }

    /// Forgets a pending CONNECT, because the client has left the namespace.
    pub(crate) fn cancel_connect(&mut self, namespace: &str) {
        self.connecting_namespaces
            .retain(|name| **name != *namespace);
    }

    /// Records that a CONNECT has been decided. Returns `false` if it was cancelled.
    pub(crate) fn finish_connect(&mut self, namespace: &Arc<str>) -> bool {
        let pending = &mut self.connecting_namespaces;
        let Some(at) = pending.iter().position(|it| it == namespace) else {
            return false;
        };
        pending.swap_remove(at);
        // An idle connection should not keep the allocation.
        pending.shrink_to_fit();
        true
    }

    pub(crate) fn pending_connect_count(&self) -> usize {
        self.connecting_namespaces.len()
    }

    pub(crate) fn on_admission_started(&mut self) {
        self.state_machine.on_admission_started();
    }

    pub(crate) fn on_namespace_joined(&mut self) {
        self.state_machine.on_namespace_joined();
    }

    pub(crate) fn on_connect_accepted(&mut self) {
        self.state_machine.on_connect_accepted();
    }

    /// Logs a CONNECT to one of the node's own namespaces from a page that nobody has allowed, and
    /// returns its CONNECT_ERROR.
    pub(crate) fn reject_unchecked_origin(&self, namespace: &str) -> Frame {
        rejection_log::log_rejection(Cause::Origin, || {
            let (namespace, ip) = (rejection_log::redact_path(namespace), self.handshake.ip);
            format!("{namespace} through an application's port, from {ip}")
        });
        let data = Some(r#"{"code":"forbidden"}"#);
        socket::encode_connect_error(namespace, "this origin is not allowed", data)
    }
}

impl ConnectionTable {
    /// Returns a connection's socket in a namespace.
    pub(crate) fn socket_in_namespace(
        &self,
        key: ConnectionKey,
        namespace: &str,
        room_index: &RoomIndex,
    ) -> Option<SocketIndex> {
        let namespace = room_index.namespaces.id_of(namespace)?;
        self.get(key)?.socket_in_namespace(namespace)
    }
}

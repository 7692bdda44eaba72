//! PURE: an emit inside a node, and its options. `markers` encodes them.

use std::sync::Arc;

use super::{EmitRequest, EncodingOptions, EventAuthor};

/// An emit inside a node. Its request has no markers.
#[derive(Clone, Debug)]
pub struct Emit {
    pub(crate) request: EmitRequest,
    pub(crate) options: EmitOptions,
    pub(crate) application_scope: ApplicationScope,
    /// Nodes that get the emit directly from its linked server.
    pub(crate) skip_nodes: Vec<String>,
}

/// The options of an emit, apart from its target and event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EmitOptions {
    /// Id of the linked server that sent the emit.
    pub(crate) server_id: Option<Arc<str>>,
    pub(crate) is_from_adapter: bool,
    /// Whether the emit is only appended, because its other parts may have been delivered. Never encoded.
    pub(crate) is_resent: bool,
    /// Whether the emit goes to every node and linked server with sockets in its namespace. They
    /// may have joined its rooms too recently for others to know.
    pub(crate) is_everywhere: bool,
    /// Whether a volatile emit waits for a client that is briefly busy.
    pub(crate) is_best_effort: bool,
    pub(crate) encoding: EncodingOptions,
    /// Rooms to whose logs another node appends the emit.
    pub(crate) logged_rooms: Vec<Arc<str>>,
}

/// The applications whose servers may hold the sockets of a target that names no rooms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplicationScope {
    All,
    Unnamed,
}

impl Emit {
    /// Makes the emit a client's, which is never stored, and is dropped rather than overflow an
    /// outbox. Unlike a volatile one, it waits for a client that is briefly busy.
    pub fn into_best_effort(mut self) -> Self {
        self.request.volatile = true;
        self.options.is_best_effort = true;
        self.written_by_clients()
    }

    /// Marks the emit's arguments as chosen by clients.
    pub(crate) fn written_by_clients(mut self) -> Self {
        self.options.encoding.author = EventAuthor::Client;
        self
    }
}

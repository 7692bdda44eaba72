//! Tells a linked server whether its emit is stored.

use std::sync::Arc;

use crate::{
    hub::{EmitError, publish::PendingEmit},
    ingress::sender::Submitted,
    linked_servers::{LinkedServer, message::MessageToServer},
};

/// The reply that an emit with an id is owed.
pub(super) struct Receipt(Option<(Arc<LinkedServer>, String)>);

impl Receipt {
    pub(super) fn new(server: &Arc<LinkedServer>, id: Option<String>) -> Self {
        Self(id.map(|id| (server.clone(), id)))
    }

    pub(super) fn send(self, error: Option<String>) {
        if let Some((server, id)) = self.0 {
            server.send(MessageToServer::Stored(id, error));
        }
    }

    pub(super) fn fail(self, error: &EmitError) {
        // The link of a draining node ends, and the server then resends the emit.
        if !matches!(error, EmitError::NodeDraining) {
            self.send(Some(error.to_string()));
        }
    }

    /// Waits for an emit's commit, and logs a failure.
    pub(super) async fn send_after_commit(self, pending: Submitted<PendingEmit>) {
        let Err(error) = pending.wait_for_commit().await else {
            return self.send(None);
        };
        tidings_common::warn_throttled!(error = error, "failed to commit a linked server's emit");
        self.fail(&error);
    }
}

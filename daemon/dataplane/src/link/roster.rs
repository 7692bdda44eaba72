//! A link's entry in the directory of servers, and the updates that its server gets.

use std::sync::Arc;

use tokio_util::task::{AbortOnDropHandle, task_tracker::TaskTrackerToken};

use crate::{
    hub::LocalNode,
    linked_servers::{LinkedServer, message::MessageToServer},
    peers::server_directory::{ListedServer, ServerRoster},
};

/// Keeps a link in the directory until it is dropped.
pub(super) struct DirectoryEntry {
    node: Arc<LocalNode>,
    server: Arc<LinkedServer>,
    is_listed: bool,
    /// For a server that wants the roster: the task that sends it, and a token for which a drain
    /// waits.
    updates: Option<(AbortOnDropHandle<()>, TaskTrackerToken)>,
}

impl DirectoryEntry {
    pub(super) fn new(node: Arc<LocalNode>, server: Arc<LinkedServer>) -> Self {
        let mut entry = Self {
            node: node.clone(),
            server: server.clone(),
            is_listed: false,
            updates: None,
        };
        entry.publish();
        if server.info.wants_roster {
            // Not in the task: the roster must precede the responses to the server's first requests.
            let roster = node
                .peers
                .server_directory
                .read()
                .roster(&server.info.application_name);
            server.send(MessageToServer::Roster(roster.clone()));
            let token = node.linked_servers.handover_blockers.token();
            let task = tokio::spawn(send_updates(node, server, roster));
            entry.updates = Some((AbortOnDropHandle::new(task), token));
        }
        entry
    }

    /// Adds the server to the roster of its application.
    pub(super) fn list(&mut self) {
        if !std::mem::replace(&mut self.is_listed, true) {
            self.publish();
        }
    }

    fn publish(&self) {
        let info = &self.server.info;
        let listed = ListedServer {
            application: info.application_name.clone(),
            id: info.id.clone(),
        };
        self.node
            .peers
            .server_directory
            .update(|it| it.set_link(self.server.local_id, listed, self.is_listed));
    }

    /// Lets this node's drain continue.
    pub(super) fn end_handover(&mut self) {
        self.updates = None;
    }
}

impl Drop for DirectoryEntry {
    fn drop(&mut self) {
        self.node
            .peers
            .server_directory
            .update(|it| it.remove_link(self.server.local_id));
    }
}

async fn send_updates(node: Arc<LocalNode>, server: Arc<LinkedServer>, mut sent: ServerRoster) {
    let directory = &node.peers.server_directory;
    let rosters = async {
        let mut changes = directory.watch();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let roster = changes
                .borrow_and_update()
                .roster(&server.info.application_name);
            if roster != sent {
                sent = roster.clone();
                server.send(MessageToServer::Roster(roster));
            }
        }
    };
    let drain = async {
        node.linked_servers.handover_started.cancelled().await;
        let has_peers = directory.read().active_peers().next().is_some();
        server.send(MessageToServer::Drain { has_peers });
    };
    tokio::join!(rosters, drain);
}

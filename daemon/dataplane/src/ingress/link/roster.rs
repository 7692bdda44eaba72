//! A link's entry in the directory of servers, and the updates that its server gets.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::{AbortOnDropHandle, task_tracker::TaskTrackerToken};

use crate::{
    hub::LocalNode,
    linked_servers::{LinkedServer, message::MessageToServer},
    peers::server_directory::{ListedServer, ServerRoster},
};

/// The roster that a server was last sent.
#[derive(Default)]
struct SentRoster(Mutex<Option<ServerRoster>>);

/// Keeps a link in the directory until it is dropped.
pub(super) struct DirectoryEntry {
    node: Arc<LocalNode>,
    server: Arc<LinkedServer>,
    is_listed: bool,
    sent_roster: Arc<SentRoster>,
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
            sent_roster: Arc::default(),
            updates: None,
        };
        entry.publish();
        if server.info.wants_roster {
            // Not in the task: the roster must precede the responses to the server's first requests.
            entry.sent_roster.update(&node, &server);
            let token = node.linked_servers.handover_blockers.token();
            let task = tokio::spawn(send_updates(node, server, entry.sent_roster.clone()));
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

    /// Sends a change at once, which the task might do only after a later response.
    pub(super) fn send_roster_if_changed(&self) {
        if self.updates.is_some() {
            self.sent_roster.update(&self.node, &self.server);
        }
    }

    fn publish(&self) {
        let info = &self.server.info;
        let listed = ListedServer {
            application: info.application_name.clone(),
            id: info.id.clone(),
        };
        self.node.peers.server_directory.update(|it| {
            it.set_link(self.server.local_id, listed, self.is_listed);
            if !info.is_adapter {
                it.mark_serving(self.server.local_id);
            }
        });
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

impl SentRoster {
    fn update(&self, node: &LocalNode, server: &LinkedServer) {
        let mut sent = self.0.lock();
        let roster = node
            .peers
            .server_directory
            .read()
            .roster(&server.info.application_name);
        if sent.as_ref() != Some(&roster) {
            *sent = Some(roster.clone());
            server.send(MessageToServer::Roster(roster));
        }
    }
}

async fn send_updates(node: Arc<LocalNode>, server: Arc<LinkedServer>, sent: Arc<SentRoster>) {
    let directory = &node.peers.server_directory;
    let rosters = async {
        let mut changes = directory.watch();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            sent.update(&node, &server);
        }
    };
    let drain = async {
        node.linked_servers.handover_started.cancelled().await;
        let has_peers = directory.read().active_peers().next().is_some();
        server.send(MessageToServer::Drain { has_peers });
    };
    tokio::join!(rosters, drain);
}

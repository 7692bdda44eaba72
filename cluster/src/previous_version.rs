//! What only peers of version 0.4 need. The version after 0.5 deletes this module, and
//! `ingress/relay/previous_version.rs` in the data plane, which serves their early requests. Other
//! fields that only they read say "the previous version".
//!
//! A 0.4 peer uses a part of the protocol only if this node announces it. Its hello looks like that
//! of 0.2 and 0.3, so only its gossip tells whether it is too old.

use std::{collections::HashMap, sync::Arc};

use chitchat::ChitchatMessage;
use tokio::sync::watch;

use crate::proto::Hello;

/// The flags of a hello: compressed gossip, and streams of resumable frames and bulk requests.
pub(crate) const HELLO_FLAGS: u8 = 0b11;

/// Organizational unit from which `tidings doctor` learns that a certificate was just issued.
pub(crate) const FRESH_CERTIFICATE_UNIT: &str = "issued on demand";

/// The capabilities that the data plane lists in its summary.
pub const SUMMARY_CAPABILITIES: [&str; 12] = [
    "replication",
    "summaries",
    "server_lists",
    "rebalance",
    "ordered_actions",
    "history_deletion",
    "copy_ids",
    "compact_records",
    "shared_values",
    "user_pages",
    "direct_client_events",
    "request_stamps",
];

/// Gossip keys without which a 0.4 peer takes this node's history for that of an older version.
pub const HISTORY_FLAG_KEYS: [&str; 7] = [
    "ahead",
    "ping",
    "reads",
    "backfill",
    "unproven",
    "compact-offsets",
    "deflate",
];

/// Versions of programs, by the node's name and generation.
type VersionsByNode = HashMap<(Arc<str>, u64), Arc<str>>;

/// The version of each node that gossip knows.
#[derive(Default)]
pub(crate) struct GossipedVersions(watch::Sender<VersionsByNode>);

impl GossipedVersions {
    pub(crate) fn replace(&self, versions: VersionsByNode) {
        self.0.send_if_modified(|known| {
            let is_changed = *known != versions;
            *known = versions;
            is_changed
        });
    }

    /// Returns the version of the node that sent `hello`, if it is known yet.
    pub(crate) fn version_of(&self, hello: &Hello) -> Option<Arc<str>> {
        let node = (hello.node_name.clone(), hello.generation);
        let gossiped = || self.0.borrow().get(&node).cloned();
        hello.program_version.clone().or_else(gossiped)
    }

    /// Waits until the version of the node that sent `hello` is known. Cancel-safe.
    pub(crate) async fn wait_for_version_of(&self, hello: &Hello) -> Arc<str> {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(version) = self.version_of(hello) {
                return version;
            }
            // Cannot fail while `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

impl crate::Cluster {
    /// Returns whether a peer runs 0.4, and so knows none of the later kinds of frames.
    pub fn runs_previous_version(&self, peer: &str) -> bool {
        let link = self.core.link_to_peer(peer);
        link.is_some_and(|it| it.peer_hello.program_version.is_none())
    }
}

/// Returns the version of a node whose hello lacks flags. Such a node cannot keep a link with this
/// one for long enough to gossip.
pub(crate) fn version_implied_by_flags(flags: Option<u8>) -> Option<&'static str> {
    (flags != Some(HELLO_FLAGS)).then_some("0.1")
}

/// Empties a message for a node that may be too old. The node answers with its state, and so with its
/// version, but learns nothing: it neither takes this node for alive nor acts on its history's state.
pub(crate) fn clear_gossip(message: &mut ChitchatMessage) {
    match message {
        ChitchatMessage::Syn { digest, .. } => *digest = Default::default(),
        ChitchatMessage::SynAck { digest, delta } => (*digest, *delta) = Default::default(),
        ChitchatMessage::Ack { delta } => *delta = Default::default(),
        ChitchatMessage::BadCluster => {}
    }
}

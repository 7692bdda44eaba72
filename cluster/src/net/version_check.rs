//! Refuses the links of nodes whose version is too old.
//!
//! **Invariant:** until a node's version is known and supported, it is no peer, none of its requests
//! or frames reaches the application or the extension, and gossip tells it nothing.

use std::{net::SocketAddr, sync::Arc};

use quinn::Connection;

use super::ClusterCore;
use crate::{
    peer_version::{OLDEST_MINOR_VERSION, REFUSAL_TTL_MS, minor_if_too_old},
    proto::{Hello, LinkRejection},
};

impl ClusterCore {
    /// Fails, and reports the refusal, if the node that sent `hello` is known to be too old. Old
    /// versions have no rejection for this, so they are told the minor numbers as protocol versions.
    pub(super) fn check_version(&self, hello: &Hello) -> Result<(), LinkRejection> {
        let Some(version) = self.gossiped_versions.version_of(hello) else {
            return Ok(());
        };
        let Some(minor) = minor_if_too_old(&version) else {
            self.refused_peers.lock().remove(&hello.node_name);
            return Ok(());
        };
        self.update_state_machine(|node, now| node.forbid_starting_alone(now + REFUSAL_TTL_MS));
        let (name, now_ms) = (hello.node_name.clone(), self.uptime_ms());
        let new_refusal = self.refused_peers.lock().record(name, version, now_ms);
        if let Some(why) = new_refusal {
            tracing::error!(address = %hello.address, %why, "a node is too old for this cluster");
        }
        Err(LinkRejection::VersionMismatch {
            rejecting_node_version: OLDEST_MINOR_VERSION,
            rejected_node_version: minor,
        })
    }

    /// Waits until the version at the other end of a link is known, and closes the link if it is too
    /// old. Returns whether the link may be used.
    pub(super) async fn wait_for_version_check(
        &self,
        hello: &Hello,
        connection: &Connection,
    ) -> bool {
        // Both are cancel-safe.
        tokio::select! {
            biased;
            _ = self.gossiped_versions.wait_for_version_of(hello) => {}
            _ = connection.closed() => return false,
        }
        let is_supported = self.check_version(hello).is_ok();
        if !is_supported {
            connection.close(0_u32.into(), b"too old");
        }
        is_supported
    }

    /// Checks a new link's version as soon as it is known.
    pub(super) fn spawn_version_check(self: &Arc<Self>, hello: &Hello, connection: &Connection) {
        let (core, hello, connection) = (self.clone(), hello.clone(), connection.clone());
        self.tasks
            .spawn(async move { core.wait_for_version_check(&hello, &connection).await });
    }

    /// Returns whether gossip to `address` reaches a node whose version is known and supported.
    pub(crate) fn is_version_supported_at(&self, address: SocketAddr) -> bool {
        let node = self.state_machine();
        let hello = node.hello_at_address(address);
        let version = hello.and_then(|it| self.gossiped_versions.version_of(it));
        version.is_some_and(|it| minor_if_too_old(&it).is_none())
    }

    /// Returns a sentence for each node that was refused lately, for its version or its cluster.
    pub(crate) fn describe_refused_peers(&self) -> Vec<String> {
        let now_ms = self.uptime_ms();
        let mut sentences = self.refused_peers.lock().describe(now_ms);
        sentences.extend(self.contacts.lock().describe_conflicts(now_ms));
        sentences
    }
}

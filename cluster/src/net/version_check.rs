//! Refuses the links of nodes whose version is too old.
//!
//! **Invariant:** such a node is refused at its hello, so none of its gossip, requests or frames is
//! read, and it is sent none.

use super::ClusterCore;
use crate::{
    peer_version::{OLDEST_MINOR_VERSION, REFUSAL_TTL_MS, minor_in_hello_if_too_old},
    proto::{Hello, LinkRejection},
};

impl ClusterCore {
    /// Fails, and reports the refusal, if the node that sent `hello` is too old. Old versions have
    /// no rejection for this, so they are told the minor numbers as protocol versions.
    pub(super) fn check_version(&self, hello: &Hello) -> Result<(), LinkRejection> {
        let Some(minor) = minor_in_hello_if_too_old(hello) else {
            self.refused_peers.lock().remove(&hello.node_name);
            return Ok(());
        };
        self.update_state_machine(|node, now| node.forbid_starting_alone(now + REFUSAL_TTL_MS));
        let (name, now_ms) = (hello.node_name.clone(), self.uptime_ms());
        let new_refusal = self.refused_peers.lock().record(name, now_ms);
        if let Some(why) = new_refusal {
            tracing::error!(address = %hello.address, %why, "a node is too old for this cluster");
        }
        Err(LinkRejection::VersionMismatch {
            rejecting_node_version: OLDEST_MINOR_VERSION,
            rejected_node_version: minor,
        })
    }

    /// Returns a sentence for each node that was refused lately, for its version or its cluster.
    pub(crate) fn describe_refused_peers(&self) -> Vec<String> {
        let now_ms = self.uptime_ms();
        let mut sentences = self.refused_peers.lock().describe(now_ms);
        sentences.extend(self.contacts.lock().describe_conflicts(now_ms));
        sentences
    }
}

//! Keeps a node from serving before it has a roster, or alone while its peers are still starting.

use super::Node;

/// Time for which a missing quorum is awaited. It exceeds the usual 30 s of a DNS cache.
pub const QUORUM_WAIT_MS: u64 = 45_000;
/// Smallest roster whose quorum is awaited. With fewer voters, no majority can continue elsewhere.
pub const MIN_VOTERS_TO_AWAIT_QUORUM: usize = 3;

impl Node {
    pub(crate) fn set_awaits_quorum(&mut self, awaits_quorum: bool, now_ms: u64) {
        self.awaits_quorum = awaits_quorum;
        self.recompute_derived_state(now_ms);
    }

    pub(crate) fn confirm_roster(&mut self, now_ms: u64) {
        self.settings.awaits_roster = false;
        self.recompute_derived_state(now_ms);
    }

    pub(crate) fn awaits_roster(&self) -> bool {
        self.settings.awaits_roster
    }

    /// Records whether one of the current seeds rejects this node's key.
    pub(crate) fn set_key_rejected(&mut self, is_rejected: bool, now_ms: u64) {
        self.is_key_rejected = is_rejected;
        self.recompute_derived_state(now_ms);
    }

    /// Keeps this node from starting without a peer, because it has refused a node that is running.
    pub(crate) fn forbid_starting_alone(&mut self, until_ms: u64) {
        self.may_start_alone_at_ms = until_ms;
    }

    /// Returns whether the lack of a quorum keeps this node from becoming ready.
    pub(crate) fn is_waiting_for_quorum(&self, now_ms: u64) -> bool {
        // The cluster is then running without this node, and no timeout will change that.
        let is_locked_out = self.is_key_rejected && self.outbound_links.is_empty();
        self.awaits_quorum && (now_ms < QUORUM_WAIT_MS || is_locked_out)
    }
}

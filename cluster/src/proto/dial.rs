//! Whom to dial, and when again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The pause after the first failure; it doubles with each.
const MIN_BACKOFF_MS: u64 = 100;
/// The longest pause.
const MAX_BACKOFF_MS: u64 = 2000;
/// An address that gossip has not wanted for so long, and of no peer, is forgotten.
const TARGET_TTL_MS: u64 = 60_000;
/// A link that lasted so long was a good one: its loss is the first failure.
const STABLE_LINK_MS: u64 = 2000;
/// The edge answers every dial; should it not, another is made after this.
const DIAL_TIMEOUT_MS: u64 = 10_000;
/// Addresses that gossip may want at most; more are not dialled.
const MAX_TARGETS: usize = 1024;

/// All addresses that are, or may have to be, dialled.
#[derive(Debug, Default)]
pub(crate) struct Dialer {
    targets: BTreeMap<SocketAddr, DialTarget>,
}

/// One address.
#[derive(Debug, Default)]
pub(crate) struct DialTarget {
    /// Who should be there.
    name: Option<Arc<str>>,
    /// When gossip last wanted to reach it.
    requested_at_ms: Option<u64>,
    /// Since when it has been tried in vain.
    failing_since_ms: Option<u64>,
    /// Failures in a row.
    failures: u32,
    state: DialState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DialState {
    /// To be dialled at once.
    #[default]
    Due,
    /// Being dialled since.
    Dialing(u64),
    /// To be dialled then.
    Backoff(u64),
    /// Linked since.
    Linked(u64),
    /// This node's own.
    OwnAddress,
}

impl Dialer {
    /// Gossip wants to reach an address.
    pub(crate) fn request_dial(&mut self, address: SocketAddr, now_ms: u64) {
        if self.targets.len() < MAX_TARGETS || self.targets.contains_key(&address) {
            self.target(address).requested_at_ms = Some(now_ms);
        }
    }

    /// A peer is to be reached at an address.
    pub(crate) fn set_peer_address(&mut self, address: SocketAddr, name: &Arc<str>) {
        let target = self.target(address);
        if target.name.as_ref() != Some(name) {
            target.name = Some(name.clone());
        }
    }

    /// A dial has failed. True for the first failure in a row.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr, now_ms: u64, random: u64) -> bool {
        let Some(target) = self.targets.get_mut(&address) else {
            return false;
        };
        let is_first = target.failures == 0;
        target.back_off(now_ms, random);
        is_first
    }

    /// The address is this node's own.
    pub(crate) fn mark_own_address(&mut self, address: SocketAddr) {
        self.target(address).state = DialState::OwnAddress;
    }

    /// A dial has led to a node.
    pub(crate) fn on_link_up(&mut self, address: SocketAddr, name: &Arc<str>, now_ms: u64) {
        let target = self.target(address);
        target.name = Some(name.clone());
        target.state = DialState::Linked(now_ms);
        target.failing_since_ms = None;
    }

    /// A link that was dialled there is gone.
    pub(crate) fn on_link_down(&mut self, address: SocketAddr, now_ms: u64, random: u64) {
        if let Some(target) = self.targets.get_mut(&address)
            && let DialState::Linked(since_ms) = target.state
        {
            if now_ms >= since_ms + STABLE_LINK_MS {
                target.failures = 0;
            }
            target.back_off(now_ms, random);
        }
    }

    /// Whether gossip has wanted to reach an address of late.
    pub(crate) fn is_requested(&self, address: SocketAddr, now_ms: u64) -> bool {
        let target = self.targets.get(&address);
        target.is_some_and(|target| target.is_requested(now_ms))
    }

    /// Forgets addresses that nobody needs; `is_peer` says whether a peer is to be reached there.
    pub(crate) fn prune(&mut self, now_ms: u64, is_peer: impl Fn(SocketAddr) -> bool) {
        self.targets.retain(|address, target| {
            target.is_requested(now_ms) || is_peer(*address) || target.is_busy()
        });
    }

    /// Addresses to dial now. `is_linked` says whether there is a link to
    /// a node of that name, `is_peer` whether a peer is to be reached there.
    pub(crate) fn start_due_dials(
        &mut self,
        now_ms: u64,
        is_linked: impl Fn(&str) -> bool,
        is_peer: impl Fn(SocketAddr) -> bool,
    ) -> Vec<SocketAddr> {
        let mut due_addresses = Vec::new();
        for (address, target) in &mut self.targets {
            let is_due = match target.state {
                DialState::Due => true,
                DialState::Backoff(until_ms) => until_ms <= now_ms,
                DialState::Dialing(since_ms) => now_ms >= since_ms + DIAL_TIMEOUT_MS,
                DialState::Linked(_) | DialState::OwnAddress => false,
            };
            let is_needed = target.is_requested(now_ms) || is_peer(*address);
            let is_reached = target.name.as_deref().is_some_and(&is_linked);
            if is_due && is_needed && !is_reached {
                target.state = DialState::Dialing(now_ms);
                target.failing_since_ms.get_or_insert(now_ms);
                due_addresses.push(*address);
            }
        }
        due_addresses
    }

    /// When next an address may be due.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        let due = self
            .targets
            .values()
            .filter_map(|target| match target.state {
                DialState::Backoff(until_ms) => Some(until_ms),
                _ => None,
            });
        due.min()
    }

    /// Whether every address that gossip wants has been tried in vain for so long.
    pub(crate) fn all_failing_for(&self, now_ms: u64, for_ms: u64) -> bool {
        let mut requested = self.targets.values().filter(|it| it.is_requested(now_ms));
        requested.all(|target| {
            let is_long = |since_ms| now_ms >= since_ms + for_ms;
            let is_failing = target.failures > 0 && target.failing_since_ms.is_some_and(is_long);
            is_failing || target.state == DialState::OwnAddress
        })
    }

    /// Whether every address that is wanted has a link, or is this node's own.
    pub(crate) fn all_linked(&self, now_ms: u64) -> bool {
        let mut requested = self.targets.values().filter(|it| it.is_requested(now_ms));
        requested.all(|target| matches!(target.state, DialState::Linked(_) | DialState::OwnAddress))
    }

    fn target(&mut self, address: SocketAddr) -> &mut DialTarget {
        self.targets.entry(address).or_default()
    }
}

impl DialTarget {
    fn is_requested(&self, now_ms: u64) -> bool {
        self.requested_at_ms
            .is_some_and(|requested_at_ms| now_ms < requested_at_ms + TARGET_TTL_MS)
    }

    fn is_busy(&self) -> bool {
        matches!(self.state, DialState::Dialing(_) | DialState::Linked(_))
    }

    /// The pause is between half and all of what it could be, so that nodes do not dial in step.
    fn back_off(&mut self, now_ms: u64, random: u64) {
        let max_delay_ms = (MIN_BACKOFF_MS << self.failures.min(10)).min(MAX_BACKOFF_MS);
        let delay_ms = max_delay_ms / 2 + random % (max_delay_ms / 2 + 1);
        self.failures += 1;
        self.failing_since_ms.get_or_insert(now_ms);
        self.state = DialState::Backoff(now_ms + delay_ms);
    }
}

#[cfg(test)]
mod tests;

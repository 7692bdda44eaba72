//! Decides which addresses to dial, with exponential backoff after failures.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use tidings_util::backoff::Backoff;

use super::Hello;

/// Upper bounds of the random delays between failed dials.
const DIAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Time after gossip's last request at which an address is forgotten, unless it belongs to a peer.
const DIAL_TARGET_TTL_MS: u64 = 60_000;
/// Minimum lifetime of a link for its loss to reset the backoff.
const MIN_STABLE_LINK_AGE_MS: u64 = 2000;
/// Time after which a dial without a result is retried. The I/O layer should always report one
/// sooner.
const DIAL_TIMEOUT_MS: u64 = 10_000;
/// Maximum number of addresses that gossip may request. Further ones are not dialed.
const MAX_DIAL_TARGETS: usize = 1024;

/// Dial state of all addresses that are, or may have to be, dialed.
#[derive(Debug, Default)]
pub(crate) struct Dialer {
    targets: BTreeMap<SocketAddr, DialTarget>,
}

/// The node that an address leads to. Several addresses may lead to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedNode {
    pub(crate) name: Arc<str>,
    /// Once the node advertises another address, its former ones may belong to other nodes.
    pub(crate) advertised_address: SocketAddr,
}

/// Dial state of one address.
#[derive(Debug, Default)]
pub(crate) struct DialTarget {
    expected_node: Option<ExpectedNode>,
    /// Time at which gossip last requested the address.
    dial_requested_at_ms: Option<u64>,
    /// Start of the current series of unsuccessful attempts.
    failing_since_ms: Option<u64>,
    /// Number of consecutive failures.
    consecutive_failures: u32,
    state: DialState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DialState {
    /// To be dialed immediately.
    #[default]
    ReadyToDial,
    /// A dial has been in flight since this time.
    Dialing(u64),
    /// To be dialed again at this time.
    Backoff(u64),
    /// Linked since this time.
    Linked(u64),
    /// The address is this node's own.
    OwnAddress,
}

impl Dialer {
    /// Records that gossip needs a link to `address`.
    pub(crate) fn request_dial(&mut self, address: SocketAddr, now_ms: u64) {
        if self.targets.len() < MAX_DIAL_TARGETS || self.targets.contains_key(&address) {
            self.get_or_insert_target(address).dial_requested_at_ms = Some(now_ms);
        }
    }

    /// Makes the next failure at `address` count as at most the second in a row.
    pub(crate) fn shorten_backoff(&mut self, address: SocketAddr) {
        if let Some(target) = self.targets.get_mut(&address) {
            target.consecutive_failures = target.consecutive_failures.min(1);
        }
    }

    /// Records that the node `name` advertises `address`.
    pub(crate) fn set_peer_address(&mut self, address: SocketAddr, name: &Arc<str>) {
        let target = self.get_or_insert_target(address);
        if target.state == DialState::OwnAddress {
            target.state = DialState::ReadyToDial;
        }
        target.expected_node = Some(ExpectedNode {
            name: name.clone(),
            advertised_address: address,
        });
    }

    /// Records a failed dial and backs off. Returns `true` for the first of consecutive failures.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr, now_ms: u64, random: u64) -> bool {
        let Some(target) = self.targets.get_mut(&address) else {
            return false;
        };
        let is_first = target.consecutive_failures == 0;
        target.schedule_retry_with_backoff(now_ms, random);
        is_first
    }

    /// Returns whether another node is expected at `address`.
    pub(crate) fn expects_node_at(&self, address: SocketAddr) -> bool {
        self.targets
            .get(&address)
            .is_some_and(|it| it.expected_node.is_some())
    }

    /// Marks an address as this node's own, so that it is not dialed again.
    pub(crate) fn mark_own_address(&mut self, address: SocketAddr) {
        self.get_or_insert_target(address).state = DialState::OwnAddress;
    }

    /// Records that a dial reached the node that sent `hello`.
    pub(crate) fn on_link_up(&mut self, address: SocketAddr, hello: &Hello, now_ms: u64) {
        self.set_peer_address(hello.address, &hello.node_name);
        let node = self
            .get_or_insert_target(hello.address)
            .expected_node
            .clone();
        let target = self.get_or_insert_target(address);
        target.expected_node = node;
        target.state = DialState::Linked(now_ms);
        target.failing_since_ms = None;
    }

    /// Records the loss of the link to `address` and backs off.
    pub(crate) fn on_link_down(&mut self, address: SocketAddr, now_ms: u64, random: u64) {
        if let Some(target) = self.targets.get_mut(&address)
            && let DialState::Linked(since_ms) = target.state
        {
            if now_ms >= since_ms + MIN_STABLE_LINK_AGE_MS {
                target.consecutive_failures = 0;
            }
            target.schedule_retry_with_backoff(now_ms, random);
        }
    }

    /// Returns whether gossip has requested `address` recently.
    pub(crate) fn is_recently_requested(&self, address: SocketAddr, now_ms: u64) -> bool {
        let target = self.targets.get(&address);
        target.is_some_and(|target| target.is_recently_requested(now_ms))
    }

    /// Removes addresses that are no longer needed. `is_peer` tests whether an address belongs to a
    /// peer.
    pub(crate) fn prune_targets(&mut self, now_ms: u64, is_peer: impl Fn(SocketAddr) -> bool) {
        self.targets.retain(|address, target| {
            target.is_recently_requested(now_ms)
                || is_peer(*address)
                || target.is_dialing_or_linked()
        });
    }

    /// Returns the addresses to dial now, and marks them as being dialed.
    ///
    /// `is_linked` tests whether a node has a link, and `is_peer` whether an address belongs
    /// to a peer.
    pub(crate) fn start_due_dials(
        &mut self,
        now_ms: u64,
        is_linked: impl Fn(&ExpectedNode) -> bool,
        is_peer: impl Fn(SocketAddr) -> bool,
    ) -> Vec<SocketAddr> {
        let mut due_addresses = Vec::new();
        // A node is dialed at one address at a time. Of two links, each end might close a different one.
        let dialing = self
            .targets
            .values()
            .filter(|it| matches!(it.state, DialState::Dialing(_)) && !it.is_due(now_ms));
        let mut dialed_nodes: Vec<_> = dialing.filter_map(|it| it.expected_node.clone()).collect();
        for (address, target) in &mut self.targets {
            let is_needed = target.is_recently_requested(now_ms) || is_peer(*address);
            let node = target.expected_node.as_ref();
            let is_redundant = || node.is_some_and(|it| is_linked(it) || dialed_nodes.contains(it));
            if target.is_due(now_ms) && is_needed && !is_redundant() {
                dialed_nodes.extend(node.cloned());
                target.state = DialState::Dialing(now_ms);
                target.failing_since_ms.get_or_insert(now_ms);
                due_addresses.push(*address);
            }
        }
        due_addresses
    }

    /// Returns the time at which the next backoff ends.
    pub(crate) fn next_retry_at_ms(&self, now_ms: u64) -> Option<u64> {
        let due = self
            .targets
            .values()
            .filter_map(|target| match target.state {
                DialState::Backoff(until_ms) if until_ms > now_ms => Some(until_ms),
                _ => None,
            });
        due.min()
    }

    /// Returns whether every requested address has been failing for at least `for_ms`.
    pub(crate) fn are_all_targets_failing(&self, now_ms: u64, for_ms: u64) -> bool {
        let mut requested = self
            .targets
            .values()
            .filter(|it| it.is_recently_requested(now_ms));
        requested.all(|target| {
            let is_long = |since_ms| now_ms >= since_ms + for_ms;
            let is_failing =
                target.consecutive_failures > 0 && target.failing_since_ms.is_some_and(is_long);
            is_failing || target.state == DialState::OwnAddress
        })
    }

    fn get_or_insert_target(&mut self, address: SocketAddr) -> &mut DialTarget {
        self.targets.entry(address).or_default()
    }
}

impl DialTarget {
    fn is_due(&self, now_ms: u64) -> bool {
        match self.state {
            DialState::ReadyToDial => true,
            DialState::Backoff(until_ms) => until_ms <= now_ms,
            DialState::Dialing(since_ms) => now_ms >= since_ms + DIAL_TIMEOUT_MS,
            DialState::Linked(_) | DialState::OwnAddress => false,
        }
    }

    fn is_recently_requested(&self, now_ms: u64) -> bool {
        self.dial_requested_at_ms
            .is_some_and(|requested_at_ms| now_ms < requested_at_ms + DIAL_TARGET_TTL_MS)
    }

    fn is_dialing_or_linked(&self) -> bool {
        matches!(self.state, DialState::Dialing(_) | DialState::Linked(_))
    }

    /// Schedules the next attempt. The backoff is jittered between 50% and 100%, so that nodes do
    /// not dial in lockstep.
    fn schedule_retry_with_backoff(&mut self, now_ms: u64, random: u64) {
        let max_delay_ms = DIAL_BACKOFF
            .nth_delay(self.consecutive_failures)
            .as_millis() as u64;
        let delay_ms = max_delay_ms / 2 + random % (max_delay_ms / 2 + 1);
        self.consecutive_failures += 1;
        self.failing_since_ms.get_or_insert(now_ms);
        self.state = DialState::Backoff(now_ms + delay_ms);
    }
}

#[cfg(test)]
mod tests;

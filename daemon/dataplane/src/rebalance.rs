//! PURE: decides how many clients each node asks to reconnect, until all nodes have their share.
//!
//! The load balancer chooses where a client reconnects, and may choose the node that it left. A
//! rebalance therefore works in rounds: nodes close their excess, the clients return, and the loads
//! are compared again. The first round is small, in case the balancer is sticky.
//!
//! **Invariant:** a rebalance ends. Every round uses up part of a fixed budget of reconnects, and
//! the wait for the next round is limited.

mod shares;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

pub use shares::{Availability, NodeLoad, compute_shares};

/// Minimum time between two steps, over which a step's closes are spread.
pub(crate) const STEP_INTERVAL: Duration = Duration::from_secs(1);

const MAX_STEPS_PER_ROUND: usize = 10;

/// Time for gossip to show the effect of a round, or of a change of the nodes.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);

/// Maximum wait for a round's clients to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum pause while the cluster is changing or failing.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Reconnects per node after which the lack of progress is no coincidence.
const SAMPLE_SIZE_PER_NODE: usize = 20;

/// Budget of reconnects. A round-robin balancer needs about one per client.
const MAX_RECONNECTS_PER_CLIENT: usize = 2;

tidings_common::named! {
    /// Reason why a rebalance ended.
    pub enum Outcome {
        /// Every node has its share.
        Balanced = "balanced",
        /// Clients reconnect, but not to the nodes that lack some.
        NoProgress = "no_progress",
        /// Most of a round's clients stayed away.
        ClientsMissing = "clients_missing",
        /// The budget of reconnects is used up.
        LimitReached = "limit_reached",
        /// A pause timed out.
        Unstable = "unstable",
        /// Another node coordinates an earlier rebalance.
        AlreadyRunning = "already_running",
        /// An operator or the coordinator's shutdown ended it.
        Stopped = "stopped",
    }

    /// Returns the name used in logs and JSON.
    name
}

/// The coordinator's next action.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait,
    /// Closes this many connections on each node, in the order of the given nodes.
    Close(Vec<usize>),
    Finish(Outcome),
}

/// The state of one rebalance. Times count from its start.
#[derive(Debug, Default)]
pub(crate) struct Planner {
    /// Maximum closes per step, on all nodes together.
    rate: usize,
    /// Names and availability of the nodes at the previous step.
    members: Vec<(Arc<str>, Availability)>,
    /// Remaining reconnects. Set by the first round.
    budget: Option<usize>,
    round: Option<Round>,
    sample: Option<Sample>,
    /// Whether a sample has shown that the balancer spreads clients.
    has_made_progress: bool,
    /// End of the last step that closed connections.
    last_close_at: Duration,
    /// Time from which the gossiped loads can be trusted.
    loads_valid_at: Duration,
}

#[derive(Debug)]
struct Round {
    /// Connections that each node has yet to close.
    remaining: Vec<usize>,
    size: usize,
    clients_before: usize,
}

/// Successive rounds whose progress is judged together.
#[derive(Debug)]
struct Sample {
    excess_before: usize,
    size: usize,
}

impl Outcome {
    /// Returns an explanation for operators.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Balanced => "every ready node has its share of the clients",
            Self::NoProgress => {
                "clients do not reconnect to the nodes below their share; check that the load \
                 balancer lists all nodes and is not sticky, or try its least-connections method"
            }
            Self::ClientsMissing => {
                "most disconnected clients have not come back; check that they reconnect, and that \
                 all nodes accept them"
            }
            Self::LimitReached => {
                "the nodes are still uneven after two reconnects per client; check the load \
                 balancer's weights"
            }
            Self::Unstable => {
                "for a minute, nodes were draining, failing, unreachable or without a linked \
                 server; see `tidings doctor`"
            }
            Self::AlreadyRunning => "another node is already rebalancing the cluster",
            Self::Stopped => "an operator stopped the rebalance, or this node is shutting down",
        }
    }
}

impl Planner {
    /// Creates a planner that closes at most `rate` connections per step.
    pub(crate) fn new(rate: usize) -> Self {
        Self {
            rate: rate.max(1),
            ..Self::default()
        }
    }

    /// Decides on the next step, given all live nodes in a stable order.
    pub(crate) fn step(&mut self, nodes: &[NodeLoad], now: Duration) -> Step {
        self.track_members(nodes, now);
        if let Some(step) = self.continue_round(now) {
            return step;
        }
        if now < self.loads_valid_at || nodes.iter().any(|it| it.availability.requires_pause()) {
            return match now < self.last_close_at + PAUSE_TIMEOUT {
                true => Step::Wait,
                false => Step::Finish(Outcome::Unstable),
            };
        }
        let clients = nodes.iter().map(|it| it.clients).sum();
        if let Some(step) = self.await_reconnects(clients, now) {
            return step;
        }
        match self.start_round(nodes, clients) {
            Ok(()) => self.continue_round(now).unwrap_or(Step::Wait),
            Err(outcome) => Step::Finish(outcome),
        }
    }

    /// Abandons the round if the nodes have changed, because its shares no longer apply.
    fn track_members(&mut self, nodes: &[NodeLoad], now: Duration) {
        let members = nodes.iter().map(|it| (it.name.clone(), it.availability));
        let members: Vec<_> = members.collect();
        if !self.members.is_empty() && self.members != members {
            (self.round, self.sample) = (None, None);
            self.loads_valid_at = now + GOSSIP_DELAY;
        }
        self.members = members;
    }

    /// Returns the round's next closes, if any remain.
    fn continue_round(&mut self, now: Duration) -> Option<Step> {
        let remaining = &mut self.round.as_mut()?.remaining;
        let counts = shares::scale_down(remaining, self.rate);
        let total: usize = counts.iter().sum();
        if total == 0 {
            return None;
        }
        for (remaining, count) in remaining.iter_mut().zip(&counts) {
            *remaining -= count;
        }
        self.budget = self.budget.map(|budget| budget - total);
        self.last_close_at = now + STEP_INTERVAL;
        self.loads_valid_at = self.last_close_at + GOSSIP_DELAY;
        Some(Step::Close(counts))
    }

    /// Returns `None` once enough of the last round's clients are back.
    fn await_reconnects(&self, clients: usize, now: Duration) -> Option<Step> {
        let round = self.round.as_ref()?;
        let missing = round.clients_before.saturating_sub(clients);
        match now < self.last_close_at + RECONNECT_TIMEOUT {
            true => (missing > round.size / 10).then_some(Step::Wait),
            false => (missing > round.size / 2).then_some(Step::Finish(Outcome::ClientsMissing)),
        }
    }

    /// Plans a round of at least one close, or returns why there is none.
    fn start_round(&mut self, nodes: &[NodeLoad], clients: usize) -> Result<(), Outcome> {
        let excess = shares::find_excess(nodes).ok_or(Outcome::Balanced)?;
        let total_excess: usize = excess.iter().sum();
        // In a large cluster, clients that come and go would hide the effect of a small sample.
        let sample_size = (SAMPLE_SIZE_PER_NODE * nodes.len()).clamp(clients / 50, clients);
        if let Some(sample) = self.sample.take_if(|it| it.size >= sample_size) {
            // A fair balancer sends at least one in `nodes.len()` to a node that lacks clients.
            // A quarter of that allows for chance.
            let gain = sample.excess_before.saturating_sub(total_excess);
            if gain * 4 * nodes.len() < sample.size {
                return Err(Outcome::NoProgress);
            }
            self.has_made_progress = true;
        }
        let budget = *self
            .budget
            .get_or_insert(clients * MAX_RECONNECTS_PER_CLIENT);
        if budget == 0 {
            return Err(Outcome::LimitReached);
        }
        let sample = self.sample.get_or_insert(Sample {
            excess_before: total_excess,
            size: 0,
        });
        let mut limit = budget.min(self.rate.saturating_mul(MAX_STEPS_PER_ROUND));
        if !self.has_made_progress {
            limit = limit.min(sample_size - sample.size);
        }
        let size = limit.min(total_excess);
        sample.size += size;
        self.round = Some(Round {
            remaining: shares::scale_down(&excess, size),
            size,
            clients_before: clients,
        });
        Ok(())
    }
}

//! PURE: decides whether this node withdraws because its network loses packets (rule *withdraw*).
//!
//! Both ends of a link see its loss. The node at fault is the one whose other links make no quorum,
//! while a peer confirms the loss and has a quorum without it. If all links are lossy, no peer has.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidings_cluster::link_quality::LossLevel;
use tidings_util::backoff::Backoff;

/// Time without loss after which a node returns. It doubles with each withdrawal.
const COOLDOWN: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(480));
/// Time in service after which the cooldown starts over.
const COOLDOWN_RESET_MS: u64 = 600_000;
/// Time for which the peers must lack a quorum before a withdrawn node returns early.
const NEEDED_AFTER_MS: u64 = 2000;

/// What a node gossips about its links.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkReport {
    /// The peers, by name, whose paths lose packets.
    pub(crate) lossy_peers: BTreeMap<Arc<str>, LossLevel>,
    /// Whether the healthy voters that the node reaches without such loss are a quorum.
    pub(crate) has_healthy_quorum: bool,
}

/// The link to another voter.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VoterLink {
    pub(crate) loss_seen_here: Option<LossLevel>,
    pub(crate) loss_seen_there: Option<LossLevel>,
    /// The voter's [`LinkReport::has_healthy_quorum`], or `None` if it seems dead.
    pub(crate) has_healthy_quorum: Option<bool>,
}

/// Latches the decision, because a lossy node's view of its peers keeps changing.
#[derive(Debug, Default)]
pub(crate) struct LossWithdrawal {
    /// End of the cooldown, while the node is withdrawn.
    withdrawn_until_ms: Option<u64>,
    needed_since_ms: Option<u64>,
    recent_withdrawals: u32,
    returned_at_ms: u64,
}

impl VoterLink {
    fn is_loss_confirmed(&self) -> bool {
        self.loss_seen_here.is_some()
            && self.loss_seen_here.max(self.loss_seen_there) == Some(LossLevel::Confirmed)
    }

    fn blames_this_node(&self) -> bool {
        self.loss_seen_there == Some(LossLevel::Confirmed) && self.has_healthy_quorum == Some(true)
    }
}

impl LossWithdrawal {
    /// Returns whether the node is withdrawn now.
    pub(crate) fn update(&mut self, links: &[VoterLink], cluster_size: u64, now_ms: u64) -> bool {
        let lossy_count = links.iter().filter(|it| it.is_loss_confirmed()).count() as u64;
        let is_lossy = cluster_size.saturating_sub(lossy_count) <= cluster_size / 2;
        self.needed_since_ms = is_needed(links).then(|| self.needed_since_ms.unwrap_or(now_ms));
        let must_return = self
            .needed_since_ms
            .is_some_and(|ms| now_ms >= ms + NEEDED_AFTER_MS);
        match self.withdrawn_until_ms {
            None if is_lossy && links.iter().any(VoterLink::blames_this_node) => {
                if now_ms >= self.returned_at_ms + COOLDOWN_RESET_MS {
                    self.recent_withdrawals = 0;
                }
                self.recent_withdrawals += 1;
                self.restart_cooldown(now_ms);
            }
            Some(_) if is_lossy && !must_return => self.restart_cooldown(now_ms),
            Some(until_ms) if must_return || now_ms >= until_ms => {
                (self.withdrawn_until_ms, self.returned_at_ms) = (None, now_ms);
            }
            _ => {}
        }
        self.withdrawn_until_ms.is_some()
    }

    fn restart_cooldown(&mut self, now_ms: u64) {
        let cooldown = COOLDOWN.nth_delay(self.recent_withdrawals - 1);
        self.withdrawn_until_ms = Some(now_ms + cooldown.as_millis() as u64);
    }
}

/// Returns whether the other voters have no healthy quorum. Their silence shows that only if it is
/// not due to loss.
fn is_needed(links: &[VoterLink]) -> bool {
    match links.iter().filter_map(|it| it.has_healthy_quorum).max() {
        Some(has_healthy_quorum) => !has_healthy_quorum,
        None => links.iter().all(|it| it.loss_seen_here.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIRMED: Option<LossLevel> = Some(LossLevel::Confirmed);
    const SUSPECTED: Option<LossLevel> = Some(LossLevel::Suspected);
    const GOOD: VoterLink = link(None, None, Some(true));
    const LOSSY: VoterLink = link(CONFIRMED, CONFIRMED, Some(true));
    const LOSSY_WITHOUT_QUORUM: VoterLink = link(CONFIRMED, CONFIRMED, Some(false));
    const LOSSY_AND_SILENT: VoterLink = link(CONFIRMED, None, None);
    const DEAD: VoterLink = link(None, None, None);

    const fn link(
        loss_seen_here: Option<LossLevel>,
        loss_seen_there: Option<LossLevel>,
        has_healthy_quorum: Option<bool>,
    ) -> VoterLink {
        VoterLink {
            loss_seen_here,
            loss_seen_there,
            has_healthy_quorum,
        }
    }

    fn withdraws(links: &[VoterLink]) -> bool {
        LossWithdrawal::default().update(links, links.len() as u64 + 1, 0)
    }

    /// Withdraws at `start_secs`, and returns after how many seconds with `links` the node is back.
    fn seconds_away(
        node: &mut LossWithdrawal,
        start_secs: u64,
        links: [VoterLink; 2],
    ) -> Option<u64> {
        assert!(node.update(&[LOSSY; 2], 3, start_secs * 1000));
        (0..1000).find(|second| !node.update(&links, 3, (start_secs + second) * 1000))
    }

    #[test]
    fn node_withdraws_if_its_good_links_make_no_quorum() {
        assert!(withdraws(&[LOSSY, LOSSY_AND_SILENT]));
        assert!(withdraws(&[link(SUSPECTED, CONFIRMED, Some(true)); 2]));
        assert!(withdraws(&[LOSSY, LOSSY, LOSSY, GOOD]));
        assert!(!withdraws(&[LOSSY, GOOD]));
        assert!(!withdraws(&[LOSSY, LOSSY, GOOD, GOOD]));
        assert!(!withdraws(&[]));
    }

    #[test]
    fn node_stays_unless_its_peers_are_better_off() {
        assert!(!withdraws(&[LOSSY_WITHOUT_QUORUM; 2]));
        assert!(!withdraws(&[LOSSY_WITHOUT_QUORUM]));
        assert!(!withdraws(&[LOSSY_AND_SILENT; 2]));
    }

    #[test]
    fn outdated_reports_cause_no_withdrawal() {
        assert!(!withdraws(&[link(CONFIRMED, SUSPECTED, Some(true)); 2]));
        assert!(!withdraws(&[link(None, CONFIRMED, Some(true)); 2]));
    }

    #[test]
    fn node_returns_early_only_if_it_is_needed() {
        let away = |links| seconds_away(&mut LossWithdrawal::default(), 0, links);
        assert_eq!(away([LOSSY_AND_SILENT; 2]), None);
        assert_eq!(away([LOSSY, LOSSY_AND_SILENT]), None);
        assert_eq!(away([LOSSY_WITHOUT_QUORUM, DEAD]), Some(2));
        assert_eq!(away([DEAD; 2]), Some(2));
    }

    #[test]
    fn cooldown_grows_until_the_node_has_been_stable() {
        let mut node = LossWithdrawal::default();
        let starts = [0, 500, 1000, 1500, 2000, 2500, 3000, 5000];
        let away = starts.map(|start| seconds_away(&mut node, start, [GOOD; 2]));
        assert_eq!(away, [15, 30, 60, 120, 240, 480, 480, 15].map(Some));
    }
}

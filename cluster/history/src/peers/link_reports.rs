//! Exchanges reports of packet loss with the peers, as input for [`crate::packet_loss`].

use super::Peers;
use crate::packet_loss::{LinkReport, VoterLink};

impl Peers {
    /// Updates the report that this node gossips, and probes the peers whose reports name it.
    pub(crate) fn update_link_report(&mut self, cluster_size: u64) {
        let Some((cluster, _)) = &self.cluster else {
            return;
        };
        for peer in self.table.live_peers().values() {
            let report = &peer.state.link_report;
            if report.lossy_peers.contains_key(cluster.node_name()) {
                cluster.probe_for_loss(&peer.name);
            }
        }
        let lossy_peers = cluster.lossy_peers();
        let healthy = self
            .voters
            .iter()
            .filter(|id| match self.table.live_peers().get(id) {
                Some(peer) => peer.is_healthy() && !lossy_peers.contains_key(&peer.name),
                None => {
                    self.is_local_node(**id)
                        && self.is_local_node_ready()
                        && !self.local_gossip_state.has_bad_disk
                }
            });
        let report = LinkReport {
            has_healthy_quorum: healthy.count() as u64 > cluster_size / 2,
            lossy_peers,
        };
        self.has_unpublished_changes |= self.local_gossip_state.link_report != report;
        self.local_gossip_state.link_report = report;
    }

    /// Returns what both ends report about the link to each other voter.
    pub(crate) fn voter_links(&self) -> Vec<VoterLink> {
        let loss_towards =
            |report: &LinkReport, id| report.lossy_peers.get(self.last_known_name(id)?).copied();
        let others = self.voters.iter().filter(|id| !self.is_local_node(**id));
        let links = others.map(|id| {
            let theirs = self
                .table
                .live_peers()
                .get(id)
                .map(|it| &it.state.link_report);
            VoterLink {
                loss_seen_here: loss_towards(&self.local_gossip_state.link_report, *id),
                loss_seen_there: theirs.and_then(|it| loss_towards(it, self.local_id())),
                has_healthy_quorum: theirs.map(|it| it.has_healthy_quorum),
            }
        });
        links.collect()
    }
}

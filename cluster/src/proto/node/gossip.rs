//! Routes gossip over the open links, and checks that every linked node answers it.
//!
//! **Invariant:** a node takes gossip only from nodes that it can answer. The heartbeats of a node
//! that no other can dial therefore reach nobody, and all others declare it dead.

use std::{net::SocketAddr, sync::Arc};

use super::{Node, links::OutboundLinkState};
use crate::proto::{Hello, LinkId};

/// Time without an answer after which a node is sent gossip, even if chitchat does not choose it.
const GOSSIP_OVERDUE_MS: u64 = 10_000;
/// Time without an answer after which a fault is reported. The link to a dead node ends sooner.
pub(super) const GOSSIP_FAULT_MS: u64 = 20_000;

/// The reason why a node that has accepted this node's link does not answer its gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipFault {
    /// No node reaches this one at its advertised address.
    NotDialable,
    /// The other node does not reach this one, although a third does.
    CannotDial,
    /// Both links are open.
    Stuck,
}

impl Node {
    /// Returns the link for gossip to `address`, or else requests one.
    pub(crate) fn route_gossip(&mut self, address: SocketAddr, now_ms: u64) -> Option<LinkId> {
        let Some(index) = self.find_link_to_address(address) else {
            self.request_dial(address, now_ms);
            return None;
        };
        let link = &self.outbound_links[index];
        if link.peer_slot.is_none() {
            // Keeps the link open, although its node is no peer.
            self.dialer.request_dial(link.dialed_address, now_ms);
        }
        Some(link.link_id)
    }

    pub(crate) fn has_link_to_address(&self, address: SocketAddr) -> bool {
        self.find_link_to_address(address).is_some()
    }

    /// Returns the link for an answer to the gossip of the node that sent `hello`, or else requests
    /// one. Without a link, that gossip must be ignored.
    pub(crate) fn route_gossip_answer(&mut self, hello: &Hello, now_ms: u64) -> Option<LinkId> {
        let link = self
            .outbound_links
            .iter()
            .find(|it| it.peer_hello == *hello);
        let link_id = link.map(|it| it.link_id);
        if link_id.is_none() {
            self.dialer
                .set_peer_address(hello.address, &hello.node_name);
            self.request_dial(hello.address, now_ms);
        }
        link_id
    }

    /// Records that the node which advertises `address` has answered this node's gossip.
    pub(crate) fn on_gossip_answered(&mut self, address: SocketAddr, now_ms: u64) {
        if let Some(index) = self.find_link_to_address(address) {
            self.outbound_links[index].gossip_answered_at_ms = now_ms;
        }
    }

    /// Returns the addresses of the linked nodes with which a gossip exchange is overdue.
    pub(crate) fn overdue_gossip_addresses(&self, now_ms: u64) -> impl Iterator<Item = SocketAddr> {
        let links = self.outbound_links.iter();
        links
            .filter(move |it| now_ms >= it.gossip_answered_at_ms + GOSSIP_OVERDUE_MS)
            .map(|it| it.peer_hello.address)
    }

    /// Returns the linked nodes that have not answered gossip for long.
    pub(crate) fn gossip_faults(&self, now_ms: u64) -> Vec<(Arc<str>, GossipFault)> {
        if self.listening_deadline_ms(now_ms).is_some() {
            return Vec::new();
        }
        let is_silent = |link: &&OutboundLinkState| {
            now_ms >= link.gossip_answered_at_ms.max(self.unpaused_since_ms) + GOSSIP_FAULT_MS
        };
        let faults = self.outbound_links.iter().filter(is_silent).map(|link| {
            let fault = match self
                .inbound_links
                .iter()
                .any(|it| it.peer_hello == link.peer_hello)
            {
                true => GossipFault::Stuck,
                false if self.inbound_links.is_empty() => GossipFault::NotDialable,
                false => GossipFault::CannotDial,
            };
            (link.peer_hello.node_name.clone(), fault)
        });
        faults.collect()
    }

    /// Returns the index of the newest link whose node advertises `address`, or else that was dialed there.
    fn find_link_to_address(&self, address: SocketAddr) -> Option<usize> {
        let links = self.outbound_links.iter().enumerate();
        let matching = links
            .filter(|(_, it)| it.peer_hello.address == address || it.dialed_address == address);
        Some(
            matching
                .max_by_key(|(_, it)| (it.peer_hello.address == address, it.link_id))?
                .0,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::fixtures::{test_address, test_hello, test_settings};
    use crate::proto::{Action, LinkRejection};

    /// Returns a node that has reached `b`, which advertises port 2, at each of `ports` in turn.
    fn node_that_dialed(ports: &[u16]) -> Node {
        let mut node = Node::new(test_settings("a", 1, true), 0);
        ports
            .iter()
            .for_each(|port| node.request_dial(test_address(*port), 0));
        for (id, port) in (1..).zip(ports) {
            node.on_outbound_link_up(LinkId(id), test_address(*port), test_hello("b", 10, 2), 0);
        }
        _ = node.take_actions();
        node
    }

    fn dialed_ports(node: &mut Node) -> Vec<u16> {
        let dials = node.take_actions().into_iter().filter_map(|it| match it {
            Action::Dial { address } => Some(address.port()),
            _ => None,
        });
        dials.collect()
    }

    fn gossip_during(node: &mut Node, period_ms: std::ops::Range<u64>) {
        for now_ms in period_ms.step_by(500) {
            node.tick(now_ms, 0);
            node.route_gossip(test_address(2), now_ms);
        }
    }

    #[test]
    fn closing_a_duplicate_link_keeps_the_route() {
        for ports in [[2, 3], [3, 2]] {
            let mut node = node_that_dialed(&ports);
            node.on_outbound_link_down(LinkId(2), 0, 0);
            assert_eq!(node.route_gossip(test_address(2), 0), Some(LinkId(1)));
            assert_eq!(node.tick(500, 0), 600, "the unused address needs no timer");
            assert!(dialed_ports(&mut node).is_empty());
        }
    }

    #[test]
    fn node_with_two_addresses_is_redialed_at_one_at_a_time() {
        let mut node = node_that_dialed(&[2, 3]);
        node.on_outbound_link_down(LinkId(1), 0, 0);
        node.tick(500, 0);
        assert_eq!(dialed_ports(&mut node), [2]);
        node.on_dial_failed(test_address(2), 600, 0);
        assert_eq!(dialed_ports(&mut node), [3]);
    }

    #[test]
    fn former_address_of_a_linked_node_is_dialed() {
        let mut node = node_that_dialed(&[2]);
        node.on_outbound_link_up(LinkId(2), test_address(4), test_hello("b", 11, 4), 0);
        assert_eq!(node.route_gossip(test_address(2), 500), None);
        assert_eq!(dialed_ports(&mut node), [2]);
    }

    #[test]
    fn unanswered_gossip_is_repeated_and_then_reported() {
        let mut node = node_that_dialed(&[2]);
        gossip_during(&mut node, 0..20_000);
        assert!(node.overdue_gossip_addresses(19_999).eq([test_address(2)]));
        assert_eq!(node.gossip_faults(19_999), []);
        gossip_during(&mut node, 20_000..70_000);
        assert_eq!(
            node.gossip_faults(70_000),
            [("b".into(), GossipFault::NotDialable)]
        );
        node.on_inbound_hello(LinkId(2), test_hello("b", 10, 2), 70_000)
            .unwrap();
        assert_eq!(
            node.gossip_faults(70_000),
            [("b".into(), GossipFault::Stuck)]
        );
        node.on_gossip_answered(test_address(2), 70_000);
        assert_eq!(node.gossip_faults(70_000), []);
    }

    #[test]
    fn nodes_that_swap_addresses_get_their_own_gossip() {
        let mut node = node_that_dialed(&[3]);
        node.on_outbound_link_up(LinkId(2), test_address(2), test_hello("c", 10, 3), 0);
        assert_eq!(
            [2, 3].map(|port| node.route_gossip(test_address(port), 0)),
            [Some(LinkId(1)), Some(LinkId(2))]
        );
    }

    #[test]
    fn own_address_is_dialed_again_while_another_node_advertises_it() {
        let mut node = node_that_dialed(&[]);
        for now_ms in [0, 3000] {
            node.on_dial_rejected(test_address(2), LinkRejection::SelfDial, now_ms, 0);
            assert!(dialed_ports(&mut node).is_empty());
            node.route_gossip_answer(&test_hello("b", 10, 2), now_ms + 2000);
            assert_eq!(dialed_ports(&mut node), [2]);
        }
    }

    #[test]
    fn node_that_cannot_dial_is_blamed_and_not_awaited() {
        let mut node = node_that_dialed(&[2]);
        node.on_inbound_hello(LinkId(2), test_hello("c", 10, 3), 0)
            .unwrap();
        assert!(node.needs_peer_acks);
        gossip_during(&mut node, 0..21_000);
        assert!(!node.needs_peer_acks);
        assert_eq!(
            node.gossip_faults(21_000),
            [("b".into(), GossipFault::CannotDial)]
        );
    }

    #[test]
    fn own_pause_is_no_fault() {
        let mut node = node_that_dialed(&[2]);
        node.tick(0, 0);
        assert_eq!(node.gossip_faults(30_000), []);
        gossip_during(&mut node, 30_000..40_000);
        assert_eq!(node.gossip_faults(40_000), []);
    }
}

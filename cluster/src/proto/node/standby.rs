//! Holds a second inbound link from a node until it is clear which link that node uses.
//!
//! The node may have lost its first link, and then sends a snapshot on the second. Or it has dialed
//! another address of this node, and closes the second link unused. Replacing the first link at
//! once would then leave none. Meanwhile, the events of all rooms are forwarded to the node.

use super::Node;
use crate::proto::{Action, Hello, LinkId};

/// An accepted link that has not carried a control frame yet.
#[derive(Debug)]
pub(super) struct StandbyLink {
    pub(super) link_id: LinkId,
    pub(super) peer_hello: Hello,
}

impl Node {
    /// Returns whether the sender of `hello` has an inbound link and has not been declared dead.
    pub(super) fn has_usable_link_from(&self, hello: &Hello) -> bool {
        self.inbound_links.iter().any(|it| {
            let is_dead = it.has_lost_peer_slot && it.peer_slot.is_none();
            it.peer_hello == *hello && !it.is_lost && !is_dead
        })
    }

    /// Replaces a node's earlier links with `link`, if it is on standby.
    pub(super) fn activate_standby_link(&mut self, link: LinkId, now_ms: u64) {
        let Some(at) = self.standby_links.iter().position(|it| it.link_id == link) else {
            return;
        };
        let hello = self.standby_links.remove(at).peer_hello;
        self.close_standby_links(&hello.node_name, at);
        self.replace_inbound_link(link, hello, now_ms);
        self.recompute_derived_state(now_ms);
    }

    /// Forgets a lost standby link, or activates the successor of a lost inbound link.
    pub(super) fn update_standby_links_after_loss(&mut self, lost: LinkId, now_ms: u64) {
        self.standby_links.retain(|it| it.link_id != lost);
        let successor = self.standby_links.iter().find(|standby| {
            let mut links = self.inbound_links.iter();
            !links.any(|it| it.peer_hello == standby.peer_hello && !it.is_lost)
        });
        if let Some(link) = successor.map(|it| it.link_id) {
            self.activate_standby_link(link, now_ms);
        }
    }

    /// Closes the links from the node `name` among the oldest `count` standby links.
    pub(super) fn close_standby_links(&mut self, name: &str, count: usize) {
        let closed = self
            .standby_links
            .extract_if(..count, |it| *it.peer_hello.node_name == *name);
        self.actions
            .extend(closed.map(|it| Action::CloseLink(it.link_id)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::fixtures::{live_member, test_hello, test_settings};
    use crate::proto::{ControlFrame, NodeLifecycle, RoomKey};

    /// Returns a node whose peer `b` has used link 1, and has then opened links 2 and 3.
    fn node_with_standby_links() -> Node {
        let mut node = Node::new(test_settings("a", 1, true), 0);
        node.on_gossip(vec![live_member("b", 10, 2, NodeLifecycle::Ready)], 0, 0);
        accept(&mut node, 1, 10);
        receive_snapshot(&mut node, 1);
        accept(&mut node, 2, 10);
        accept(&mut node, 3, 10);
        node
    }

    fn accept(node: &mut Node, link: u64, generation: u64) {
        node.on_inbound_hello(LinkId(link), test_hello("b", generation, 2), 0)
            .unwrap();
    }

    fn receive_snapshot(node: &mut Node, link: u64) {
        let frame = ControlFrame::RoomSnapshot {
            last_change_seq: 0,
            total_room_count: 0,
            is_first_part: true,
            is_last_part: true,
            rooms: Vec::new(),
        };
        node.on_control_frame(LinkId(link), frame, 0).unwrap();
    }

    fn closed_links(node: &mut Node) -> Vec<u64> {
        let closed = node.take_actions().into_iter().filter_map(|it| match it {
            Action::CloseLink(link) => Some(link.0),
            _ => None,
        });
        closed.collect()
    }

    #[test]
    fn unused_links_leave_the_first_open() {
        let mut node = node_with_standby_links();
        assert_eq!(node.interested_peer_mask(&[RoomKey(7)]), 1);
        node.on_inbound_link_down(LinkId(2), 0);
        node.on_inbound_link_down(LinkId(3), 0);
        assert!(closed_links(&mut node).is_empty());
        assert_eq!(node.interested_peer_mask(&[RoomKey(7)]), 0);
    }

    #[test]
    fn used_link_replaces_the_earlier_ones() {
        let mut node = node_with_standby_links();
        receive_snapshot(&mut node, 3);
        assert_eq!(closed_links(&mut node), [2, 1]);
        assert_eq!(node.interested_peer_mask(&[RoomKey(7)]), 0);
    }

    #[test]
    fn oldest_standby_link_replaces_a_lost_link() {
        let mut node = node_with_standby_links();
        node.on_inbound_link_down(LinkId(1), 0);
        assert_eq!(node.inbound_link_from("b", 10), Some(LinkId(2)));
        assert!(closed_links(&mut node).is_empty());
    }

    #[test]
    fn restart_closes_standby_links() {
        let mut node = node_with_standby_links();
        accept(&mut node, 4, 11);
        assert_eq!(closed_links(&mut node), [2, 3, 1]);
    }
}

//! Link lifecycle: dial results, hello validation, and link loss.

use std::net::SocketAddr;

use super::{Node, standby::StandbyLink};
use crate::proto::dial::ExpectedNode;
use crate::proto::interest::feed::RoomInterestFeed;
use crate::proto::interest::view::PeerRoomInterest;
use crate::proto::rules::Rule;
use crate::proto::{Action, Hello, LinkId, LinkRejection, NodeLifecycle, PROTOCOL_VERSION};

/// Time for which a rejection due to conflicting configuration is remembered. The rejecting node is
/// dialed again sooner than this.
const CONFIG_CONFLICT_TTL_MS: u64 = 10_000;

/// State of a link that this node sends on.
#[derive(Debug)]
pub(super) struct OutboundLinkState {
    pub(super) link_id: LinkId,
    /// The dialed address, which may differ from the peer's advertised one.
    pub(super) dialed_address: SocketAddr,
    pub(super) peer_hello: Hello,
    /// Progress of sending this node's rooms.
    pub(super) room_interest_feed: RoomInterestFeed,
    /// Sequence number up to which the peer has acknowledged this node's rooms.
    pub(super) acked_room_change_seq: Option<u64>,
    /// The last acknowledgement sent: the inbound link that it refers to, and the sequence number.
    /// The peer tracks acknowledgements per link.
    pub(super) last_sent_ack: Option<(LinkId, u64)>,
    /// Whether the writer is polling for frames and needs no wakeup.
    pub(super) is_writer_awake: bool,
    /// Whether a counter frame goes before a room frame next time. The two kinds alternate.
    pub(super) is_counter_frame_next: bool,
    /// Time at which the peer last answered this node's gossip, or else at which the link came up.
    pub(super) gossip_answered_at_ms: u64,
    /// The peer's bit position in peer masks, once it has one.
    pub(super) peer_slot: Option<u8>,
}

/// State of a link that a peer sends on.
#[derive(Debug)]
pub(super) struct InboundLinkState {
    pub(super) link_id: LinkId,
    pub(super) peer_hello: Hello,
    /// The peer's rooms, as received on this link.
    pub(super) peer_rooms: PeerRoomInterest,
    /// The peer's bit position in peer masks, once it has one.
    pub(super) peer_slot: Option<u8>,
    /// Whether the sender stopped being a live peer at some time while this link was up.
    pub(super) has_lost_peer_slot: bool,
    /// The peer's bit in peer masks if its rooms are known exactly, otherwise 0.
    pub(super) synced_peer_bit: u64,
    /// Whether the link is lost but retained, which happens only when a simulation disables a rule.
    pub(super) is_lost: bool,
}

impl OutboundLinkState {
    pub(super) fn leads_to(&self, node: &ExpectedNode) -> bool {
        self.peer_hello.address == node.advertised_address && self.peer_hello.node_name == node.name
    }
}

impl InboundLinkState {
    /// Returns the acknowledgement to send for this link, if any.
    ///
    /// An acknowledgement promises that events are forwarded, which they are only to peers. A
    /// joining node has no events yet, so it need not delay the sender's subscriptions. It waits
    /// a limited time for the sender to become a peer before it becomes ready.
    pub(super) fn ack_to_send(&self, local_lifecycle: NodeLifecycle) -> Option<(LinkId, u64)> {
        if self.peer_slot.is_none() && local_lifecycle != NodeLifecycle::Joining {
            return None;
        }
        Some((self.link_id, self.peer_rooms.seq_to_acknowledge()?))
    }
}

/// A rejection of this node that requires a configuration change.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConfigConflict {
    pub(super) address: SocketAddr,
    pub(super) rejection: LinkRejection,
    /// Expiry time, unless the rejection is repeated.
    pub(super) expires_at_ms: u64,
}

impl Node {
    /// Requests a link to an address that gossip wants to reach.
    pub(crate) fn request_dial(&mut self, address: SocketAddr, now_ms: u64) {
        self.dialer.request_dial(address, now_ms);
        self.recompute_derived_state(now_ms);
    }

    /// Requests a link to a peer that is expected back, and keeps its backoff short.
    pub(crate) fn request_prompt_dial(&mut self, address: SocketAddr, now_ms: u64) {
        self.dialer.shorten_backoff(address);
        self.request_dial(address, now_ms);
    }

    /// Handles a dial that got no response. Returns `true` for the first of consecutive failures,
    /// which is worth logging.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr, now_ms: u64, random: u64) -> bool {
        self.rng_state = random;
        let is_first = self.record_dial_failure(address, now_ms);
        self.recompute_derived_state(now_ms);
        is_first
    }

    /// Handles a dial that the other node rejected. Returns `true` for the first of consecutive
    /// failures.
    pub(crate) fn on_dial_rejected(
        &mut self,
        address: SocketAddr,
        refused: LinkRejection,
        now_ms: u64,
        random: u64,
    ) -> bool {
        self.rng_state = random;
        let is_first = self.record_dial_rejection(address, refused, now_ms);
        self.recompute_derived_state(now_ms);
        is_first
    }

    /// Handles a successful dial: the other node accepted the link and sent `peer_hello`.
    pub(crate) fn on_outbound_link_up(
        &mut self,
        link_id: LinkId,
        address: SocketAddr,
        peer_hello: Hello,
        now_ms: u64,
    ) {
        if let Err(refused) = self.validate_hello(&peer_hello) {
            self.actions.push(Action::CloseLink(link_id));
            match refused {
                LinkRejection::SelfDial if !self.dialer.expects_node_at(address) => {
                    self.dialer.mark_own_address(address)
                }
                _ => _ = self.record_dial_failure(address, now_ms),
            }
        } else {
            self.detect_peer_restart(&peer_hello, now_ms);
            self.dialer.on_link_up(address, &peer_hello, now_ms);
            // Any earlier conflict with that node is resolved.
            self.config_conflicts.retain(|it| it.address != address);
            if self.has_outbound_link_to(&peer_hello.node_name) {
                // Already linked through another address.
                self.actions.push(Action::CloseLink(link_id));
                self.record_link_loss(address, now_ms);
            } else {
                self.last_peer_appeared_at_ms = now_ms;
                self.counters.on_link_up(&peer_hello.node_name);
                self.outbound_links.push(OutboundLinkState {
                    link_id,
                    dialed_address: address,
                    peer_hello,
                    room_interest_feed: RoomInterestFeed::new(),
                    acked_room_change_seq: None,
                    last_sent_ack: None,
                    is_writer_awake: false,
                    is_counter_frame_next: false,
                    gossip_answered_at_ms: now_ms,
                    peer_slot: None,
                });
            }
        }
        self.recompute_derived_state(now_ms);
    }

    /// Handles the loss of an outbound link.
    pub(crate) fn on_outbound_link_down(&mut self, link: LinkId, now_ms: u64, random: u64) {
        self.rng_state = random;
        self.remove_outbound_link(now_ms, |outbound| outbound.link_id == link);
        self.recompute_derived_state(now_ms);
    }

    /// Validates the hello of a node that dialed this one. If it is accepted, frames may follow on
    /// `link_id`.
    pub(crate) fn on_inbound_hello(
        &mut self,
        link_id: LinkId,
        peer_hello: Hello,
        now_ms: u64,
    ) -> Result<(), LinkRejection> {
        self.validate_hello(&peer_hello)?;
        self.detect_peer_restart(&peer_hello, now_ms);
        if self.has_usable_link_from(&peer_hello) {
            self.standby_links.push(StandbyLink {
                link_id,
                peer_hello,
            });
        } else {
            self.close_standby_links(&peer_hello.node_name, self.standby_links.len());
            self.replace_inbound_link(link_id, peer_hello, now_ms);
        }
        self.recompute_derived_state(now_ms);
        Ok(())
    }

    /// Makes `link_id` the inbound link from a node, and closes the previous one.
    pub(super) fn replace_inbound_link(&mut self, link_id: LinkId, peer_hello: Hello, now_ms: u64) {
        let actions = &mut self.actions;
        self.inbound_links.retain(|inbound| {
            let is_replaced = inbound.peer_hello.node_name == peer_hello.node_name;
            if is_replaced {
                actions.push(Action::CloseLink(inbound.link_id));
            }
            !is_replaced
        });
        self.inbound_links.push(InboundLinkState {
            link_id,
            peer_hello,
            peer_rooms: PeerRoomInterest::new(now_ms, self.enabled_rules),
            peer_slot: None,
            has_lost_peer_slot: false,
            synced_peer_bit: 0,
            is_lost: false,
        });
    }

    /// Handles the loss of an inbound link.
    pub(crate) fn on_inbound_link_down(&mut self, link: LinkId, now_ms: u64) {
        if self
            .enabled_rules
            .is_enabled(Rule::UnsyncPeerRoomsOnLinkLoss)
        {
            self.inbound_links.retain(|inbound| inbound.link_id != link);
        } else if let Some(lost) = self.inbound_links.iter_mut().find(|it| it.link_id == link) {
            lost.is_lost = true;
        }
        self.update_standby_links_after_loss(link, now_ms);
        self.recompute_derived_state(now_ms);
    }

    /// Checks whether a link with the node that sent `hello` is allowed, in either direction.
    pub(crate) fn validate_hello(&self, hello: &Hello) -> Result<(), LinkRejection> {
        let own = &self.settings;
        if !hello.matches_cluster(&own.cluster_name, &own.cluster_label) {
            return Err(LinkRejection::WrongCluster);
        }
        if hello.protocol_version != PROTOCOL_VERSION {
            let (rejecting_node_version, rejected_node_version) =
                (PROTOCOL_VERSION, hello.protocol_version);
            return Err(LinkRejection::VersionMismatch {
                rejecting_node_version,
                rejected_node_version,
            });
        }
        if hello.node_name == own.name {
            let holder_address = own.address;
            let is_own = hello.generation == own.generation && hello.address == holder_address;
            return Err(if is_own {
                LinkRejection::SelfDial
            } else {
                LinkRejection::NameTaken { holder_address }
            });
        }
        let peers = self.members.peers().map(|(_, it)| it);
        let peers = peers.map(|it| (&it.name, it.generation, it.address));
        let inbound = self
            .inbound_links
            .iter()
            .filter(|it| !it.is_lost)
            // The link of a dead peer lingers until it times out, and must not hold the name.
            .filter(|it| !it.has_lost_peer_slot || it.peer_hello.generation >= hello.generation)
            .map(|it| &it.peer_hello);
        let inbound = inbound.map(|it| (&it.node_name, it.generation, it.address));
        for (_, generation, holder_address) in
            peers.chain(inbound).filter(|it| *it.0 == hello.node_name)
        {
            if holder_address != hello.address {
                return Err(LinkRejection::NameTaken { holder_address });
            }
            if generation > hello.generation {
                return Err(LinkRejection::StaleGeneration {
                    latest_known_generation: generation,
                });
            }
        }
        Ok(())
    }

    /// Drops the earlier generations of a node whose hello shows that it restarted, without waiting
    /// for gossip.
    fn detect_peer_restart(&mut self, hello: &Hello, now_ms: u64) {
        let is_older = |generation| generation < hello.generation;
        if self
            .members
            .live_generations_of(&hello.node_name)
            .any(|it| is_older(it.generation))
        {
            self.members
                .on_node_restart(&hello.node_name, hello.generation);
            self.reconcile_members(now_ms);
        }
        let earlier: Vec<LinkId> = self
            .outbound_links
            .iter()
            .filter(|it| {
                it.peer_hello.node_name == hello.node_name && is_older(it.peer_hello.generation)
            })
            .map(|it| it.link_id)
            .collect();
        self.close_outbound_links(&earlier, now_ms);
    }

    /// Closes outbound links.
    pub(super) fn close_outbound_links(&mut self, links: &[LinkId], now_ms: u64) {
        for link in links {
            self.remove_outbound_link(now_ms, |outbound| outbound.link_id == *link);
            self.actions.push(Action::CloseLink(*link));
        }
    }

    /// Removes the first matching outbound link, whichever side closed it.
    fn remove_outbound_link(&mut self, now_ms: u64, is_match: impl Fn(&OutboundLinkState) -> bool) {
        let Some(at) = self.outbound_links.iter().position(is_match) else {
            return;
        };
        let lost = self.outbound_links.swap_remove(at);
        if let Some(peer_slot) = lost.peer_slot {
            self.actions.push(Action::PeerUnlinked { peer_slot });
        }
        self.counters.on_link_down(&lost.peer_hello.node_name);
        self.record_link_loss(lost.dialed_address, now_ms);
    }

    fn record_dial_rejection(
        &mut self,
        address: SocketAddr,
        refused: LinkRejection,
        now_ms: u64,
    ) -> bool {
        let is_first = match refused {
            LinkRejection::SelfDial if !self.dialer.expects_node_at(address) => {
                self.dialer.mark_own_address(address);
                false
            }
            _ => self.record_dial_failure(address, now_ms),
        };
        if refused.is_config_conflict() {
            self.record_config_conflict(address, refused, now_ms);
        }
        is_first
    }

    /// Records that another node rejected this one, and reports the conflict if it is new.
    pub(super) fn record_config_conflict(
        &mut self,
        address: SocketAddr,
        rejection: LinkRejection,
        now_ms: u64,
    ) {
        let is_match = |it: &ConfigConflict| it.address == address && it.rejection == rejection;
        let is_reported = self.config_conflicts.iter().any(is_match);
        self.config_conflicts.retain(|it| it.address != address);
        self.config_conflicts.push(ConfigConflict {
            address,
            rejection,
            expires_at_ms: now_ms + CONFIG_CONFLICT_TTL_MS,
        });
        if !is_reported {
            self.actions
                .push(Action::ReportConfigConflict { address, rejection });
        }
    }

    fn record_dial_failure(&mut self, address: SocketAddr, now_ms: u64) -> bool {
        let random = self.next_jitter();
        self.dialer.on_dial_failed(address, now_ms, random)
    }

    fn record_link_loss(&mut self, address: SocketAddr, now_ms: u64) {
        let random = self.next_jitter();
        self.dialer.on_link_down(address, now_ms, random);
    }

    pub(super) fn has_outbound_link_to(&self, name: &str) -> bool {
        self.outbound_links
            .iter()
            .any(|it| *it.peer_hello.node_name == *name)
    }
}

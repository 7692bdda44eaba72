//! Link lifecycle: dial results, hello validation, and link loss.

use std::net::SocketAddr;

use super::Node;
use crate::proto::interest::feed::InterestFeed;
use crate::proto::interest::view::PeerInterest;
use crate::proto::rules::Rule;
use crate::proto::{Action, Hello, LinkId, PROTOCOL_VERSION, Rejection};

/// Time for which a rejection is remembered. The rejecting node is dialed again sooner than this.
const CONFLICT_TTL_MS: u64 = 10_000;

/// State of a link that this node sends on.
#[derive(Debug)]
pub(super) struct OutboundState {
    pub(super) link: LinkId,
    /// The dialed address, which may differ from the peer's advertised one.
    pub(super) dialed_address: SocketAddr,
    pub(super) hello: Hello,
    /// Progress of sending this node's rooms.
    pub(super) feed: InterestFeed,
    /// Sequence number up to which the peer has acknowledged this node's rooms.
    pub(super) acked: Option<u64>,
    /// The last acknowledgement sent: the inbound link that it refers to, and the sequence number.
    /// The peer tracks acknowledgements per link.
    pub(super) ack_sent: Option<(LinkId, u64)>,
    /// Whether the writer is polling for frames and needs no wakeup.
    pub(super) is_awake: bool,
    /// Whether counter frames go first next time. Interest and counter frames alternate.
    pub(super) counts_next: bool,
    /// The peer's slot, once it has one.
    pub(super) slot: Option<u8>,
}

/// State of a link that a peer sends on.
#[derive(Debug)]
pub(super) struct InboundState {
    pub(super) link: LinkId,
    pub(super) hello: Hello,
    /// The peer's rooms, as received on this link.
    pub(super) view: PeerInterest,
    /// The peer's slot, once it has one.
    pub(super) slot: Option<u8>,
    /// Whether the peer has lost a slot while this link was up.
    pub(super) was_peer: bool,
    /// The slot's bit if the view is synced, otherwise 0.
    pub(super) route_bit: u64,
    /// Whether the link is lost but retained, which happens only when a simulation disables a rule.
    pub(super) is_lost: bool,
}

impl InboundState {
    /// Returns the acknowledgement to send for this link, if any.
    pub(super) fn ack(&self) -> Option<(LinkId, u64)> {
        Some((self.link, self.view.ackable_seq()?))
    }
}

/// A rejection of this node that requires a configuration change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conflict {
    pub(super) address: SocketAddr,
    pub(super) refused: Rejection,
    /// Expiry time, unless the rejection is repeated.
    pub(super) until_ms: u64,
}

impl Node {
    /// Requests a link to an address that gossip wants to reach.
    pub(crate) fn request_dial(&mut self, address: SocketAddr, now_ms: u64) {
        self.dialer.request_dial(address, now_ms);
        self.reconcile(now_ms);
    }

    /// Handles a dial that got no response. Returns `true` for the first of consecutive failures,
    /// which is worth logging.
    pub(crate) fn on_dial_failed(&mut self, address: SocketAddr, now_ms: u64, random: u64) -> bool {
        self.random = random;
        let is_first = self.record_dial_failure(address, now_ms);
        self.reconcile(now_ms);
        is_first
    }

    /// Handles a dial that the other node rejected. Returns `true` for the first of consecutive
    /// failures.
    pub(crate) fn on_dial_rejected(
        &mut self,
        address: SocketAddr,
        refused: Rejection,
        now_ms: u64,
        random: u64,
    ) -> bool {
        self.random = random;
        let is_first = self.refused(address, refused, now_ms);
        self.reconcile(now_ms);
        is_first
    }

    /// Handles a successful dial: the other node accepted the link and sent `hello`.
    pub(crate) fn on_outbound_up(
        &mut self,
        link: LinkId,
        address: SocketAddr,
        hello: Hello,
        now_ms: u64,
    ) {
        if let Err(refused) = self.validate_hello(&hello) {
            self.actions.push(Action::CloseLink(link));
            match refused {
                Rejection::SelfDial => self.dialer.mark_own_address(address),
                _ => _ = self.record_dial_failure(address, now_ms),
            }
        } else {
            self.detect_restart(&hello, now_ms);
            self.dialer.on_link_up(address, &hello.name, now_ms);
            // Any earlier conflict with that node is resolved.
            self.conflicts.retain(|it| it.address != address);
            if self.is_linked(&hello.name) {
                // Already linked through another address.
                self.actions.push(Action::CloseLink(link));
                self.record_link_loss(address, now_ms);
            } else {
                self.peer_appeared_at_ms = now_ms;
                self.counters.link_up(&hello.name);
                self.outbound.push(OutboundState {
                    link,
                    dialed_address: address,
                    hello,
                    feed: InterestFeed::new(),
                    acked: None,
                    ack_sent: None,
                    is_awake: false,
                    counts_next: false,
                    slot: None,
                });
            }
        }
        self.reconcile(now_ms);
    }

    /// Handles the loss of an outbound link.
    pub(crate) fn on_outbound_down(&mut self, link: LinkId, now_ms: u64, random: u64) {
        self.random = random;
        self.drop_outbound(now_ms, |outbound| outbound.link == link);
        self.reconcile(now_ms);
    }

    /// Validates the hello of a node that dialed this one. If it is accepted, frames may follow on
    /// `link`.
    pub(crate) fn on_inbound_hello(
        &mut self,
        link: LinkId,
        hello: Hello,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        self.validate_hello(&hello)?;
        self.detect_restart(&hello, now_ms);
        let actions = &mut self.actions;
        self.inbound.retain(|inbound| {
            let is_replaced = inbound.hello.name == hello.name;
            if is_replaced {
                actions.push(Action::CloseLink(inbound.link));
            }
            !is_replaced
        });
        self.inbound.push(InboundState {
            link,
            hello,
            view: PeerInterest::new(now_ms, self.rules),
            slot: None,
            was_peer: false,
            route_bit: 0,
            is_lost: false,
        });
        self.reconcile(now_ms);
        Ok(())
    }

    /// Handles the loss of an inbound link.
    pub(crate) fn on_inbound_down(&mut self, link: LinkId, now_ms: u64) {
        if self.rules.is_enabled(Rule::InvalidateOnLinkLoss) {
            self.inbound.retain(|inbound| inbound.link != link);
        } else if let Some(lost) = self.inbound.iter_mut().find(|it| it.link == link) {
            lost.is_lost = true;
        }
        self.reconcile(now_ms);
    }

    /// Checks whether a link with this node is allowed, in either direction.
    fn validate_hello(&self, hello: &Hello) -> Result<(), Rejection> {
        let own = &self.settings;
        if hello.cluster != own.cluster {
            return Err(Rejection::WrongCluster);
        }
        if hello.protocol != PROTOCOL_VERSION {
            let (ours, theirs) = (PROTOCOL_VERSION, hello.protocol);
            return Err(Rejection::VersionMismatch { ours, theirs });
        }
        if hello.name == own.name {
            let address = own.address;
            let is_own = hello.generation == own.generation && hello.address == address;
            return Err(if is_own {
                Rejection::SelfDial
            } else {
                Rejection::NameTaken { address }
            });
        }
        let peers = self.members.peers().map(|(_, it)| it);
        let peers = peers.map(|it| (&it.name, it.generation, it.address));
        let inbound = self
            .inbound
            .iter()
            .filter(|it| !it.is_lost)
            // The link of a dead peer lingers until it times out, and must not hold the name.
            .filter(|it| !it.was_peer || it.hello.generation >= hello.generation)
            .map(|it| &it.hello);
        let inbound = inbound.map(|it| (&it.name, it.generation, it.address));
        for (_, generation, address) in peers.chain(inbound).filter(|it| *it.0 == hello.name) {
            if address != hello.address {
                return Err(Rejection::NameTaken { address });
            }
            if generation > hello.generation {
                return Err(Rejection::StaleGeneration { known: generation });
            }
        }
        Ok(())
    }

    /// Drops the earlier generations of a node whose hello shows that it restarted, without waiting
    /// for gossip.
    fn detect_restart(&mut self, hello: &Hello, now_ms: u64) {
        let is_older = |generation| generation < hello.generation;
        if self
            .members
            .alive(&hello.name)
            .any(|it| is_older(it.generation))
        {
            self.members.on_restart(&hello.name, hello.generation);
            self.reconcile_members(now_ms);
        }
        let earlier: Vec<LinkId> = self
            .outbound
            .iter()
            .filter(|it| it.hello.name == hello.name && is_older(it.hello.generation))
            .map(|it| it.link)
            .collect();
        self.close_outbound(&earlier, now_ms);
    }

    /// Closes outbound links.
    pub(super) fn close_outbound(&mut self, links: &[LinkId], now_ms: u64) {
        for link in links {
            self.drop_outbound(now_ms, |outbound| outbound.link == *link);
            self.actions.push(Action::CloseLink(*link));
        }
    }

    /// Removes the first matching outbound link, whichever side closed it.
    fn drop_outbound(&mut self, now_ms: u64, is_match: impl Fn(&OutboundState) -> bool) {
        let Some(at) = self.outbound.iter().position(is_match) else {
            return;
        };
        let lost = self.outbound.swap_remove(at);
        if let Some(slot) = lost.slot {
            self.actions.push(Action::Unlinked { slot });
        }
        self.counters.link_down(&lost.hello.name);
        self.record_link_loss(lost.dialed_address, now_ms);
    }

    fn refused(&mut self, address: SocketAddr, refused: Rejection, now_ms: u64) -> bool {
        let is_first = match refused {
            Rejection::SelfDial => {
                self.dialer.mark_own_address(address);
                false
            }
            _ => self.record_dial_failure(address, now_ms),
        };
        if refused.is_conflict() {
            self.record_conflict(address, refused, now_ms);
        }
        is_first
    }

    /// Records that another node rejected this one, and reports the conflict if it is new.
    pub(super) fn record_conflict(&mut self, address: SocketAddr, refused: Rejection, now_ms: u64) {
        let is_match = |it: &Conflict| it.address == address && it.refused == refused;
        let is_reported = self.conflicts.iter().any(is_match);
        self.conflicts.retain(|it| it.address != address);
        self.conflicts.push(Conflict {
            address,
            refused,
            until_ms: now_ms + CONFLICT_TTL_MS,
        });
        if !is_reported {
            self.actions.push(Action::Conflict { address, refused });
        }
    }

    fn record_dial_failure(&mut self, address: SocketAddr, now_ms: u64) -> bool {
        let random = self.jitter();
        self.dialer.on_dial_failed(address, now_ms, random)
    }

    fn record_link_loss(&mut self, address: SocketAddr, now_ms: u64) {
        let random = self.jitter();
        self.dialer.on_link_down(address, now_ms, random);
    }

    pub(super) fn is_linked(&self, name: &str) -> bool {
        self.outbound.iter().any(|it| *it.hello.name == *name)
    }
}

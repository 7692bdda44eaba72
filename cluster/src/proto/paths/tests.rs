//! Tests of one node's path selection against a scripted network.

use std::collections::BTreeSet;

use proptest::{
    collection::vec,
    prelude::{any, prop_assert, proptest},
};

use super::{
    PathAction::{DirectPathRestored, PeerUnreachable},
    *,
};

const PEER_NAMES: [&str; 3] = ["b", "c", "d"];

/// Node `a` with its peers `b`, `c` and `d`. All links are busy.
struct TestNetwork {
    paths: PeerPaths,
    peers: Vec<PeerLinkSnapshot>,
    /// Peers that `a` does not reach directly.
    unreachable_peers: BTreeSet<&'static str>,
    /// Peers that do not relay.
    non_relaying_peers: BTreeSet<&'static str>,
    /// The probes of the latest round.
    pending_probes: Vec<(Arc<str>, PathAction)>,
}

impl TestNetwork {
    fn new() -> Self {
        let peer = |(name, port): (&str, u16)| PeerLinkSnapshot {
            name: name.into(),
            address: ([127, 0, 0, 1], port).into(),
            is_draining: false,
            link: Some(LinkCounters {
                id: LinkId(port.into()),
                sent_frame_count: 0,
                received_ack_count: 0,
            }),
        };
        let mut world = Self {
            paths: PeerPaths::default(),
            peers: PEER_NAMES.into_iter().zip(1..).map(peer).collect(),
            unreachable_peers: BTreeSet::new(),
            non_relaying_peers: BTreeSet::new(),
            pending_probes: Vec::new(),
        };
        world.tick();
        world
    }

    /// Returns a network in which `b` is relayed through `c`.
    fn with_relayed_peer() -> Self {
        let mut world = Self::new();
        world.unreachable_peers.insert("b");
        assert_eq!(
            world.run_rounds(20),
            [(4, PathAction::RelayingStarted("c".into()))]
        );
        world
    }

    /// Runs rounds. Returns the path changes, each with its round number, starting at 1.
    fn run_rounds(&mut self, rounds: u32) -> Vec<(u32, PathAction)> {
        let mut changes = Vec::new();
        for round in 1..=rounds {
            self.answer_probes();
            self.simulate_link_traffic();
            changes.extend(self.tick().into_iter().map(|change| (round, change)));
        }
        changes
    }

    fn tick(&mut self) -> Vec<PathAction> {
        let is_probe = |(_, action): &(_, PathAction)| {
            matches!(
                action,
                PathAction::ProbeDirect(_) | PathAction::ProbeViaRelay(_)
            )
        };
        let (probes, changes): (_, Vec<_>) =
            self.paths.tick(&self.peers).into_iter().partition(is_probe);
        self.pending_probes = probes;
        changes.into_iter().map(|(_, change)| change).collect()
    }

    fn answer_probes(&mut self) {
        for (peer, probe) in mem::take(&mut self.pending_probes) {
            match probe {
                PathAction::ProbeViaRelay(via) if self.can_relay_via(&via) => {
                    self.paths.on_relayed_reply(&peer, &via);
                }
                PathAction::ProbeDirect(_) if !self.unreachable_peers.contains(&*peer) => {
                    self.paths.on_direct_reply(&peer);
                }
                _ => {}
            }
        }
    }

    fn simulate_link_traffic(&mut self) {
        for at in 0..self.peers.len() {
            let name = &self.peers[at].name;
            let arrives = match self.relay_of(name) {
                Some(via) => self.can_relay_via(via),
                None => !self.unreachable_peers.contains(&**name),
            };
            if let Some(link) = &mut self.peers[at].link {
                link.sent_frame_count += 1;
                link.received_ack_count += u64::from(arrives);
            }
        }
    }

    fn can_relay_via(&self, via: &str) -> bool {
        !self.unreachable_peers.contains(via) && !self.non_relaying_peers.contains(via)
    }

    fn relay_of(&self, peer: &str) -> Option<&str> {
        self.paths.relay_node_for(peer).map(|via| &**via)
    }
}

#[test]
fn working_and_idle_links_are_not_probed() {
    let mut world = TestNetwork::new();
    for _ in 0..10 {
        assert_eq!(
            (world.run_rounds(1), &world.pending_probes),
            (vec![], &vec![])
        );
        assert_eq!((world.tick(), &world.pending_probes), (vec![], &vec![]));
        assert_eq!(world.paths.relayed_or_suspected_peers().count(), 0);
    }
}

#[test]
fn broken_path_is_relayed_until_it_heals() {
    let mut world = TestNetwork::with_relayed_peer();
    assert_eq!(world.relay_of("b"), Some("c"));
    assert_eq!(
        world.pending_probes.len(),
        2,
        "one relay, and the direct path"
    );
    world.unreachable_peers.clear();
    assert_eq!(
        world.run_rounds(20),
        [(ROUNDS_BEFORE_RETURN_TO_DIRECT, DirectPathRestored)]
    );
    assert_eq!(
        (world.relay_of("b"), &world.pending_probes),
        (None, &vec![])
    );
}

#[test]
fn a_peer_that_was_never_linked_is_relayed() {
    let mut world = TestNetwork::new();
    world.peers[0].link = None;
    assert_eq!(world.run_rounds(20), [], "it replies directly");
    world.unreachable_peers.insert("b");
    assert_eq!(
        world.run_rounds(20),
        [(3, PathAction::RelayingStarted("c".into()))]
    );
}

#[test]
fn peer_sending_via_relay_is_relayed_even_if_acks_arrive() {
    let mut world = TestNetwork::new();
    world.unreachable_peers.insert("b");
    for _ in 0..4 {
        world.peers[0].link.as_mut().unwrap().received_ack_count += 1;
        assert_eq!(world.relay_of("b"), None);
        world.paths.on_relayed_packets("b");
        world.run_rounds(1);
    }
    assert_eq!(world.relay_of("b"), Some("c"));
}

#[test]
fn a_stopped_peer_is_not_relayed_even_if_it_replies_through_a_relay_first() {
    let mut world = TestNetwork::new();
    (world.unreachable_peers, world.non_relaying_peers) = (["b"].into(), PEER_NAMES.into());
    assert_eq!(world.run_rounds(20), []);
    world.non_relaying_peers.clear();
    assert_eq!(world.run_rounds(1), []);
    world.unreachable_peers.clear();
    assert_eq!(world.run_rounds(20), []);
}

#[test]
fn path_stays_direct_if_acks_arrive_but_probes_are_lost() {
    for mut world in [TestNetwork::new(), TestNetwork::with_relayed_peer()] {
        for _ in 0..20 {
            world.simulate_link_traffic();
            world.paths.on_relayed_reply("b", &"d".into());
            assert_eq!(world.tick(), []);
        }
    }
}

#[test]
fn a_flapping_link_stays_relayed() {
    let mut world = TestNetwork::with_relayed_peer();
    for _ in 0..5 {
        world.unreachable_peers.clear();
        assert_eq!(world.run_rounds(ROUNDS_BEFORE_RETURN_TO_DIRECT - 1), []);
        world.unreachable_peers.insert("b");
        assert_eq!(world.run_rounds(1), []);
    }
}

#[test]
fn a_relay_that_fails_dies_or_drains_is_replaced() {
    let faults: [fn(&mut TestNetwork); 3] = [
        |world| _ = world.non_relaying_peers.insert("c"),
        |world| _ = world.peers.remove(1),
        |world| world.peers[1].is_draining = true,
    ];
    for fault in faults {
        let mut world = TestNetwork::with_relayed_peer();
        fault(&mut world);
        assert_eq!(
            world.run_rounds(20),
            [(2, PathAction::RelaySwitched("d".into()))]
        );
    }
}

#[test]
fn draining_relay_is_used_if_no_other_exists() {
    let mut world = TestNetwork::with_relayed_peer();
    world.peers.iter_mut().for_each(|it| it.is_draining = true);
    assert_eq!(
        (world.run_rounds(20), world.relay_of("b")),
        (vec![], Some("c"))
    );
}

#[test]
fn first_direct_reply_restores_direct_path_if_no_relay_works() {
    let mut world = TestNetwork::with_relayed_peer();
    (world.unreachable_peers, world.non_relaying_peers) = ([].into(), PEER_NAMES.into());
    assert_eq!(
        world.run_rounds(20),
        [(SILENT_ROUNDS_BEFORE_FAILOVER, DirectPathRestored)]
    );
}

#[test]
fn a_relayed_peer_is_forgotten_only_when_it_stops_replying() {
    let mut world = TestNetwork::with_relayed_peer();
    world.peers.remove(0);
    assert_eq!(
        (world.run_rounds(20), world.relay_of("b")),
        (vec![], Some("c"))
    );
    world.non_relaying_peers = PEER_NAMES.into();
    assert_eq!(
        world.run_rounds(20),
        [(SILENT_ROUNDS_BEFORE_UNREACHABLE, PeerUnreachable)]
    );
    assert!(!world.paths.contains_peer("b") && world.pending_probes.is_empty());
}

proptest! {
    #[test]
    fn relays_are_reached_directly_and_paths_converge(
        phases in vec((any::<[bool; 3]>(), any::<[bool; 3]>(), 1..8_u32), 1..12),
    ) {
        let chosen = |flags: [bool; 3]| {
            let names = PEER_NAMES.into_iter().zip(flags);
            names.filter_map(|(name, is_set)| is_set.then_some(name)).collect()
        };
        let mut world = TestNetwork::new();
        for (unreachable, no_relay, rounds) in phases {
            (world.unreachable_peers, world.non_relaying_peers) = (chosen(unreachable), chosen(no_relay));
            for _ in 0..rounds {
                world.run_rounds(1);
                let mut relays = PEER_NAMES.iter().filter_map(|name| world.relay_of(name));
                prop_assert!(relays.all(|via| !world.paths.is_relayed(via)));
            }
        }
        world.run_rounds(12);
        let has_relay = PEER_NAMES.iter().any(|name| world.can_relay_via(name));
        for name in PEER_NAMES {
            let via = world.relay_of(name);
            prop_assert!(via.is_some() == (has_relay && world.unreachable_peers.contains(name)));
            prop_assert!(via.is_none_or(|via| world.can_relay_via(via)));
        }
    }
}

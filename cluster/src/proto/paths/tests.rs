//! Tests of one node's path selection against a scripted network.

use std::collections::BTreeSet;

use proptest::{
    collection::vec,
    prelude::{any, prop_assert, proptest},
};

use super::{
    PathAction::{Healed, Unreachable},
    *,
};

const NAMES: [&str; 3] = ["b", "c", "d"];

/// Node `a` with its peers `b`, `c` and `d`. All links are busy.
struct TestNetwork {
    paths: Paths,
    peers: Vec<PeerSample>,
    /// Peers that `a` does not reach directly.
    unreachable: BTreeSet<&'static str>,
    /// Peers that do not relay.
    no_relay: BTreeSet<&'static str>,
    /// The probes of the latest round.
    probes: Vec<(Arc<str>, PathAction)>,
}

impl TestNetwork {
    fn new() -> Self {
        let peer = |(name, port): (&str, u16)| PeerSample {
            name: name.into(),
            address: ([127, 0, 0, 1], port).into(),
            is_draining: false,
            link: Some(LinkSample {
                id: LinkId(port.into()),
                sent: 0,
                acks: 0,
            }),
        };
        let mut world = Self {
            paths: Paths::default(),
            peers: NAMES.into_iter().zip(1..).map(peer).collect(),
            unreachable: BTreeSet::new(),
            no_relay: BTreeSet::new(),
            probes: Vec::new(),
        };
        world.tick();
        world
    }

    /// Returns a world in which `b` is relayed through `c`.
    fn relayed() -> Self {
        let mut world = Self::new();
        world.unreachable.insert("b");
        assert_eq!(world.run(20), [(4, PathAction::Relayed("c".into()))]);
        world
    }

    /// Runs rounds. Returns the path changes, each with its round number, starting at 1.
    fn run(&mut self, rounds: u32) -> Vec<(u32, PathAction)> {
        let mut changes = Vec::new();
        for round in 1..=rounds {
            self.reply();
            self.transfer();
            changes.extend(self.tick().into_iter().map(|change| (round, change)));
        }
        changes
    }

    fn tick(&mut self) -> Vec<PathAction> {
        let is_probe = |(_, action): &(_, PathAction)| {
            matches!(action, PathAction::ProbeDirect(_) | PathAction::ProbeVia(_))
        };
        let (probes, changes): (_, Vec<_>) =
            self.paths.tick(&self.peers).into_iter().partition(is_probe);
        self.probes = probes;
        changes.into_iter().map(|(_, change)| change).collect()
    }

    fn reply(&mut self) {
        for (peer, probe) in mem::take(&mut self.probes) {
            match probe {
                PathAction::ProbeVia(via) if self.relays(&via) => {
                    self.paths.on_relayed_reply(&peer, &via);
                }
                PathAction::ProbeDirect(_) if !self.unreachable.contains(&*peer) => {
                    self.paths.on_direct_reply(&peer);
                }
                _ => {}
            }
        }
    }

    fn transfer(&mut self) {
        for at in 0..self.peers.len() {
            let name = &self.peers[at].name;
            let arrives = match self.relay_of(name) {
                Some(via) => self.relays(via),
                None => !self.unreachable.contains(&**name),
            };
            if let Some(link) = &mut self.peers[at].link {
                link.sent += 1;
                link.acks += u64::from(arrives);
            }
        }
    }

    fn relays(&self, via: &str) -> bool {
        !self.unreachable.contains(via) && !self.no_relay.contains(via)
    }

    fn relay_of(&self, peer: &str) -> Option<&str> {
        self.paths.via(peer).map(|via| &**via)
    }
}

#[test]
fn working_and_idle_links_are_not_probed() {
    let mut world = TestNetwork::new();
    for _ in 0..10 {
        assert_eq!((world.run(1), &world.probes), (vec![], &vec![]));
        assert_eq!((world.tick(), &world.probes), (vec![], &vec![]));
        assert_eq!(world.paths.impaired().count(), 0);
    }
}

#[test]
fn broken_path_is_relayed_until_it_heals() {
    let mut world = TestNetwork::relayed();
    assert_eq!(world.relay_of("b"), Some("c"));
    assert_eq!(world.probes.len(), 2, "one relay, and the direct path");
    world.unreachable.clear();
    assert_eq!(world.run(20), [(ROUNDS_TO_HEAL, Healed)]);
    assert_eq!((world.relay_of("b"), &world.probes), (None, &vec![]));
}

#[test]
fn a_peer_that_was_never_linked_is_relayed() {
    let mut world = TestNetwork::new();
    world.peers[0].link = None;
    assert_eq!(world.run(20), [], "it replies directly");
    world.unreachable.insert("b");
    assert_eq!(world.run(20), [(3, PathAction::Relayed("c".into()))]);
}

#[test]
fn a_peer_that_relays_is_followed_although_its_acks_arrive() {
    let mut world = TestNetwork::new();
    world.unreachable.insert("b");
    for _ in 0..4 {
        world.peers[0].link.as_mut().unwrap().acks += 1;
        assert_eq!(world.relay_of("b"), None);
        world.paths.on_relayed_packets("b");
        world.run(1);
    }
    assert_eq!(world.relay_of("b"), Some("c"));
}

#[test]
fn a_stopped_peer_is_not_relayed_even_if_it_replies_through_a_relay_first() {
    let mut world = TestNetwork::new();
    (world.unreachable, world.no_relay) = (["b"].into(), NAMES.into());
    assert_eq!(world.run(20), []);
    world.no_relay.clear();
    assert_eq!(world.run(1), []);
    world.unreachable.clear();
    assert_eq!(world.run(20), []);
}

#[test]
fn acks_keep_a_path_whose_probes_are_lost() {
    for mut world in [TestNetwork::new(), TestNetwork::relayed()] {
        for _ in 0..20 {
            world.transfer();
            world.paths.on_relayed_reply("b", &"d".into());
            assert_eq!(world.tick(), []);
        }
    }
}

#[test]
fn a_flapping_link_stays_relayed() {
    let mut world = TestNetwork::relayed();
    for _ in 0..5 {
        world.unreachable.clear();
        assert_eq!(world.run(ROUNDS_TO_HEAL - 1), []);
        world.unreachable.insert("b");
        assert_eq!(world.run(1), []);
    }
}

#[test]
fn a_relay_that_fails_dies_or_drains_is_replaced() {
    let faults: [fn(&mut TestNetwork); 3] = [
        |world| _ = world.no_relay.insert("c"),
        |world| _ = world.peers.remove(1),
        |world| world.peers[1].is_draining = true,
    ];
    for fault in faults {
        let mut world = TestNetwork::relayed();
        fault(&mut world);
        assert_eq!(world.run(20), [(2, PathAction::Switched("d".into()))]);
    }
}

#[test]
fn a_draining_relay_is_better_than_none() {
    let mut world = TestNetwork::relayed();
    world.peers.iter_mut().for_each(|it| it.is_draining = true);
    assert_eq!((world.run(20), world.relay_of("b")), (vec![], Some("c")));
}

#[test]
fn without_a_relay_the_first_direct_reply_is_enough() {
    let mut world = TestNetwork::relayed();
    (world.unreachable, world.no_relay) = ([].into(), NAMES.into());
    assert_eq!(world.run(20), [(ROUNDS_TO_FAIL_OVER, Healed)]);
}

#[test]
fn a_relayed_peer_is_forgotten_only_when_it_stops_replying() {
    let mut world = TestNetwork::relayed();
    world.peers.remove(0);
    assert_eq!((world.run(20), world.relay_of("b")), (vec![], Some("c")));
    world.no_relay = NAMES.into();
    assert_eq!(world.run(20), [(ROUNDS_TO_GIVE_UP, Unreachable)]);
    assert!(!world.paths.contains("b") && world.probes.is_empty());
}

proptest! {
    #[test]
    fn relays_are_reached_directly_and_paths_converge(
        phases in vec((any::<[bool; 3]>(), any::<[bool; 3]>(), 1..8_u32), 1..12),
    ) {
        let chosen = |flags: [bool; 3]| {
            let names = NAMES.into_iter().zip(flags);
            names.filter_map(|(name, is_set)| is_set.then_some(name)).collect()
        };
        let mut world = TestNetwork::new();
        for (unreachable, no_relay, rounds) in phases {
            (world.unreachable, world.no_relay) = (chosen(unreachable), chosen(no_relay));
            for _ in 0..rounds {
                world.run(1);
                let mut relays = NAMES.iter().filter_map(|name| world.relay_of(name));
                prop_assert!(relays.all(|via| !world.paths.is_relayed(via)));
            }
        }
        world.run(12);
        let has_relay = NAMES.iter().any(|name| world.relays(name));
        for name in NAMES {
            let via = world.relay_of(name);
            prop_assert!(via.is_some() == (has_relay && world.unreachable.contains(name)));
            prop_assert!(via.is_none_or(|via| world.relays(via)));
        }
    }
}

use super::*;
use crate::proto::fixtures;

const OWN_NAME: &str = "me";

fn gossip_member(name: &str, generation: u64, port: u16, is_alive: bool) -> GossipMember {
    GossipMember {
        is_alive,
        ..fixtures::live_member(name, generation, port, NodeLifecycle::Ready)
    }
}

/// Applies a gossip view and returns the resulting events in short form.
fn apply_gossip(members: &mut Members, known: Vec<GossipMember>) -> Vec<String> {
    members.set_gossip_view(known);
    reconcile_and_describe_events(members)
}

fn reconcile_and_describe_events(members: &mut Members) -> Vec<String> {
    let events = members.reconcile_peers_with_gossip(OWN_NAME, 0);
    let events = events.into_iter().map(|event| match event {
        MemberEvent::PeerDown(slot, peer) => format!("-{slot} {} {}", peer.name, peer.generation),
        MemberEvent::PeerUp(slot) => {
            let peer = members.peer(slot).unwrap();
            format!("+{slot} {} {}", peer.name, peer.generation)
        }
        MemberEvent::LifecycleChanged(slot) => format!("={slot}"),
    });
    events.collect()
}

#[test]
fn latest_live_generation_wins() {
    let mut members = Members::default();
    let all = vec![
        gossip_member("a", 1, 1, true),
        gossip_member("a", 3, 1, false),
        gossip_member("a", 2, 1, true),
    ];
    assert_eq!(apply_gossip(&mut members, all), ["+0 a 2"]);
    let all = vec![
        gossip_member("a", 2, 1, true),
        gossip_member("a", 3, 1, true),
        gossip_member("me", 9, 1, true),
    ];
    assert_eq!(apply_gossip(&mut members, all), ["-0 a 2", "+0 a 3"]);
    assert_eq!(
        apply_gossip(&mut members, vec![gossip_member("a", 3, 1, false)]),
        ["-0 a 3"]
    );
    assert_eq!(
        apply_gossip(&mut members, vec![gossip_member("a", 3, 1, true)]),
        ["+0 a 3"]
    );
}

#[test]
fn node_at_other_address_cannot_take_name_of_live_peer() {
    let mut members = Members::default();
    assert_eq!(
        apply_gossip(&mut members, vec![gossip_member("a", 1, 1, true)]),
        ["+0 a 1"]
    );
    let both = vec![
        gossip_member("a", 1, 1, true),
        gossip_member("a", 2, 2, true),
    ];
    assert!(apply_gossip(&mut members, both).is_empty());
    let moved = vec![
        gossip_member("a", 1, 1, false),
        gossip_member("a", 2, 2, true),
    ];
    assert_eq!(apply_gossip(&mut members, moved), ["-0 a 1", "+0 a 2"]);
}

#[test]
fn hello_reveals_restart_before_gossip() {
    let mut members = Members::default();
    let old = vec![gossip_member("a", 1, 1, true)];
    apply_gossip(&mut members, old.clone());
    members.on_node_restart(&"a".into(), 2);
    assert_eq!(reconcile_and_describe_events(&mut members), ["-0 a 1"]);
    assert!(apply_gossip(&mut members, old).is_empty(), "gossip is late");
    let both = vec![
        gossip_member("a", 1, 1, true),
        gossip_member("a", 2, 1, true),
    ];
    assert_eq!(apply_gossip(&mut members, both), ["+0 a 2"]);
    apply_gossip(&mut members, vec![gossip_member("a", 2, 1, true)]);
    assert!(
        members.min_generation_by_node.is_empty(),
        "the restart is forgotten once gossip knows it"
    );
}

#[test]
fn returning_node_reuses_its_slot() {
    let mut members = Members::default();
    let both = vec![
        gossip_member("a", 1, 1, true),
        gossip_member("b", 1, 2, true),
    ];
    assert_eq!(apply_gossip(&mut members, both), ["+0 a 1", "+1 b 1"]);
    apply_gossip(&mut members, vec![gossip_member("b", 1, 2, true)]);
    let other = vec![
        gossip_member("b", 1, 2, true),
        gossip_member("c", 1, 3, true),
    ];
    assert_eq!(
        apply_gossip(&mut members, other),
        ["+2 c 1"],
        "the slot of a is reserved for its return"
    );
    let back = vec![
        gossip_member("a", 2, 1, true),
        gossip_member("b", 1, 2, true),
    ];
    assert_eq!(apply_gossip(&mut members, back), ["-2 c 1", "+0 a 2"]);
}

#[test]
fn peer_count_is_limited_by_slots() {
    let mut members = Members::default();
    let named = |number: u16| gossip_member(&format!("n{number}"), 1, number, true);
    let all: Vec<GossipMember> = (0..70).map(named).collect();
    assert_eq!(apply_gossip(&mut members, all.clone()).len(), MAX_PEERS);
    assert!(apply_gossip(&mut members, all.clone()).is_empty());
    // One peer leaves, and a node without a slot takes its place.
    let events = apply_gossip(&mut members, all[1..].to_vec());
    assert_eq!(events.len(), 2, "{events:?}");
}

#[test]
fn lifecycle_names_round_trip() {
    for lifecycle in [
        NodeLifecycle::Joining,
        NodeLifecycle::Ready,
        NodeLifecycle::Draining,
    ] {
        assert_eq!(NodeLifecycle::from_name(lifecycle.name()), Some(lifecycle));
    }
    assert_eq!(NodeLifecycle::from_name("resting"), None);
    let mut members = Members::default();
    apply_gossip(&mut members, vec![gossip_member("a", 1, 1, true)]);
    let mut draining = gossip_member("a", 1, 1, true);
    draining.lifecycle = NodeLifecycle::Draining;
    assert_eq!(apply_gossip(&mut members, vec![draining]), ["=0"]);
}

#[test]
fn peer_counts_as_regained_until_the_others_would_have_returned() {
    let mut members = Members::default();
    let mut regained_after = |a: bool, b: bool, now_ms| {
        members.set_gossip_view(vec![
            gossip_member("a", 1, 1, a),
            gossip_member("b", 1, 2, b),
        ]);
        members.reconcile_peers_with_gossip(OWN_NAME, now_ms);
        members.regained_peers(100, now_ms).count()
    };
    assert_eq!(regained_after(true, true, 100), 0);
    assert_eq!(regained_after(true, false, 200), 0);
    assert_eq!(regained_after(false, false, 300), 0);
    assert_eq!(regained_after(true, false, 1000), 1);
    assert_eq!(regained_after(true, false, 5999), 1);
    assert_eq!(regained_after(true, false, 6000), 0);
    assert_eq!(regained_after(true, true, 7000), 1);
    // "b" was there when "a" failed.
    assert_eq!(regained_after(false, true, 8000), 0);
}

//! Microbenchmarks of the state machine. Run with
//! `cargo test --release -p tidings-cluster sim::benchmarks -- --ignored --nocapture`.

use std::hint::black_box;
use std::time::Instant;

use crate::proto::fixtures::{live_member, test_hello, test_settings};
use crate::proto::{ControlFrame, LinkId, Node, NodeLifecycle, RoomKey};

/// Returns the key of a realistic room name. Each peer has its own rooms, and one in ten is shared.
fn room_key(peer: u64, number: u64) -> RoomKey {
    let peer = if number.is_multiple_of(10) { 0 } else { peer };
    RoomKey::from_name(format!("/\0room:{peer}:{number}").as_bytes())
}

/// Returns a node linked with `peers` peers that have `rooms` rooms each.
fn node_with_linked_peers(peers: u64, rooms: u64) -> Node {
    let mut node = Node::new(test_settings("me", 0, true), 0);
    let name = |peer: u64| format!("peer{peer}");
    let known =
        (1..=peers).map(|peer| live_member(&name(peer), 1, peer as u16, NodeLifecycle::Ready));
    node.on_gossip(known.collect(), 0, 0);
    for peer in 1..=peers {
        let hello = test_hello(&name(peer), 1, peer as u16);
        let (outbound, inbound) = (LinkId(peer), LinkId(100 + peer));
        node.on_outbound_link_up(outbound, hello.address, hello.clone(), 0);
        node.on_inbound_hello(inbound, hello, 0).unwrap();
        let keys: Vec<RoomKey> = (0..rooms).map(|number| room_key(peer, number)).collect();
        for frame in snapshot_frames(&keys) {
            node.on_control_frame(inbound, frame, 0).unwrap();
        }
        while node.next_control_frame(outbound, 0).is_some() {}
    }
    _ = node.take_actions();
    node
}

fn snapshot_frames(keys: &[RoomKey]) -> Vec<ControlFrame> {
    let mut frames: Vec<ControlFrame> = keys
        .chunks(4096)
        .map(|rooms| ControlFrame::RoomSnapshot {
            last_change_seq: keys.len() as u64,
            total_room_count: keys.len() as u32,
            is_first_part: false,
            is_last_part: false,
            rooms: rooms.to_vec(),
        })
        .collect();
    let count = frames.len();
    for (at, frame) in frames.iter_mut().enumerate() {
        if let ControlFrame::RoomSnapshot {
            is_first_part,
            is_last_part,
            ..
        } = frame
        {
            (*is_first_part, *is_last_part) = (at == 0, at + 1 == count);
        }
    }
    frames
}

fn print_time_per_call(label: &str, calls: u64, since: Instant) {
    let ns = since.elapsed().as_nanos() as f64 / calls as f64;
    println!("{label}: {ns:.0} ns");
}

#[test]
#[ignore = "benchmark"]
fn bench_room_to_peer_routing() {
    for peers in [2, 9] {
        let node = node_with_linked_peers(peers, 100_000);
        // Rooms of one peer, of all, and of none, in a cache-unfriendly order.
        let lookups: Vec<RoomKey> = (0..200_000_u64)
            .map(|number| {
                room_key(
                    1 + number % (peers + 1),
                    number.wrapping_mul(7919) % 100_000,
                )
            })
            .collect();
        let started = Instant::now();
        let found = lookups
            .iter()
            .map(|it| black_box(node.interested_peer_mask(&[*it])).count_ones());
        let found: u32 = found.sum();
        print_time_per_call(
            &format!("route, {peers} peers of 100k rooms ({found})"),
            200_000,
            started,
        );
    }
}

#[test]
#[ignore = "benchmark"]
fn bench_join_and_leave() {
    for peers in [0, 2, 9] {
        let mut node = node_with_linked_peers(peers, 100);
        let keys: Vec<RoomKey> = (0..1_000_000).map(|number| room_key(0, number)).collect();
        let started = Instant::now();
        keys.iter()
            .for_each(|key| _ = black_box(node.join_room(*key, 0)));
        print_time_per_call(
            &format!("join of a million, {peers} links"),
            1_000_000,
            started,
        );
        let started = Instant::now();
        keys.iter().for_each(|key| node.leave_room(*key, 0));
        print_time_per_call(
            &format!("leave of a million, {peers} links"),
            1_000_000,
            started,
        );
        let started = Instant::now();
        keys.iter()
            .for_each(|key| _ = black_box(node.join_room(*key, 0)));
        print_time_per_call(
            &format!("join within the linger, {peers} links"),
            1_000_000,
            started,
        );
    }
}

#[test]
#[ignore = "benchmark"]
fn bench_snapshot_of_a_million_rooms() {
    let mut from = node_with_linked_peers(1, 0);
    (0..1_000_000).for_each(|number| _ = from.join_room(room_key(0, number), 0));
    // The log is bounded, so the link needs a new snapshot.
    let started = Instant::now();
    let mut frames: Vec<ControlFrame> = from.next_control_frame(LinkId(1), 0).into_iter().collect();
    println!(
        "first frame of a snapshot of a million: {:?}",
        started.elapsed()
    );
    frames.extend(std::iter::from_fn(|| from.next_control_frame(LinkId(1), 0)));
    println!("all {} frames: {:?}", frames.len(), started.elapsed());
    let started = Instant::now();
    let bytes: Vec<_> = frames.iter().map(ControlFrame::encode).collect();
    println!("encoded: {:?}", started.elapsed());
    let started = Instant::now();
    let read = bytes
        .into_iter()
        .map(|it| ControlFrame::decode(it).unwrap().unwrap());
    let read: Vec<ControlFrame> = read.collect();
    println!("decoded: {:?}", started.elapsed());
    let mut to = node_with_linked_peers(1, 0);
    let started = Instant::now();
    let mut longest = started.elapsed();
    for frame in read {
        let one = Instant::now();
        to.on_control_frame(LinkId(101), frame, 0).unwrap();
        longest = longest.max(one.elapsed());
    }
    println!(
        "applied: {:?}, longest frame {longest:?}",
        started.elapsed()
    );
    assert_eq!(to.peer_snapshots()[0].room_count, 1_000_000);
    println!("next tick: {:?}", {
        let started = Instant::now();
        to.tick(1, 0);
        started.elapsed()
    });
}

#[test]
#[ignore = "benchmark"]
fn bench_ticks_and_frames() {
    let mut node = node_with_linked_peers(9, 100_000);
    let started = Instant::now();
    (1..10_001).for_each(|now_ms| _ = black_box(node.tick(now_ms, 0)));
    print_time_per_call("tick, 9 peers", 10_000, started);
    let started = Instant::now();
    for _ in 0..10_000 {
        let ack = ControlFrame::RoomChangeAck {
            receiver_generation: 10,
            seq: 0,
        };
        node.on_control_frame(LinkId(101), ack, 20_000).unwrap();
    }
    print_time_per_call("a small frame, 9 peers", 10_000, started);
}

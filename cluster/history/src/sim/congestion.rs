//! Bursts, failovers and bulk copies on links and nodes that are too slow for them.

mod link;
mod world;

use tidings_test_support::sim::seed_range;

use crate::slots::{
    EnabledRules, EntryBody, NodeId, RETRIED_ID_PREFIX, Rule, SlotNo, rank_nodes_for_slot,
};
use world::{Network, SLOT_COUNT, World};

/// What a loss-based congestion controller achieves at 80 ms with 1 % loss.
const LOSSY: Network = Network {
    round_trip_ms: 80,
    bytes_per_ms: 200,
    messages_per_ms: 100,
};
/// 20 Mbit/s.
const NARROW: Network = Network {
    round_trip_ms: 30,
    bytes_per_ms: 2500,
    messages_per_ms: 100,
};
const SLOW_NODES: Network = Network {
    round_trip_ms: 0,
    bytes_per_ms: 100_000,
    messages_per_ms: 1,
};

type Scenario = fn(&mut World) -> Result<(), String>;

#[track_caller]
fn assert_holds(scenario: Scenario, networks: &[Network]) {
    for seed in seed_range(2) {
        for network in networks {
            let mut world = World::new(seed, *network, EnabledRules::default());
            let result = scenario(&mut world).and_then(|()| world.run_until_converged());
            assert_eq!(result, Ok(()), "seed {seed}, {network:?}");
        }
    }
}

#[track_caller]
fn assert_fails_without(rule: Rule, scenario: Scenario, network: Network) {
    let result = scenario(&mut World::new(1, network, EnabledRules::all_except(rule)));
    assert!(result.is_err(), "nothing fails without {rule:?}");
}

fn burst(world: &mut World) -> Result<(), String> {
    (0..4000).for_each(|_| world.emit(1, 500));
    world.run_for(5000);
    // An event goes to its owner and then to the follower.
    let kept = world.calls.iter().filter(|it| it.is_kept == Some(true));
    world.check_traffic(kept.count() * 500 * 5 / 2)?;
    world.check_steady_for(2000)?;
    match world.opened_epochs {
        0 => Ok(()),
        count => Err(format!("17: the burst caused {count} failovers")),
    }
}

fn crash_with_clients(world: &mut World) -> Result<(), String> {
    for client in 0..3000 {
        world.connect_client(1 + client % 3);
        world.run_for(5);
    }
    world.run_for(1000);
    let connect_bytes = std::mem::take(&mut world.sent_bytes);
    world.cluster.nodes.remove(&NodeId(3));
    world.cluster.mark_all_nodes_ready();
    (0..1000).for_each(|client| world.connect_client(1 + client % 2));
    world.run_for(12_000);
    world.check_traffic(connect_bytes * 3 / 2)?;
    world.check_steady_for(2000)
}

fn drain_with_history(world: &mut World) -> Result<(), String> {
    for nth in 0..3000 {
        world.emit(1 + nth % 3, 10_000);
        world.run_for(5);
    }
    world.run_for(1000);
    world.sent_bytes = 0;
    world
        .cluster
        .set_ready_nodes(&[NodeId(1), NodeId(2)].into());
    world.check_steady_for(12_000)?;
    // The node held two thirds of the 30 MB.
    assert!(world.sent_bytes > 15_000_000, "the history was not copied");
    world.check_traffic(25_000_000)
}

/// Offers more than three times what the `LOSSY` links carry.
fn sustained_overload(world: &mut World) -> Result<(), String> {
    // The busiest link limits the rate. An event goes from its node to the owner, then to the follower.
    let mut events_by_link = std::collections::BTreeMap::<_, usize>::new();
    for slot in 0..SLOT_COUNT as SlotNo {
        let nodes = rank_nodes_for_slot(slot, (1..=3).map(NodeId));
        for (from, to, count) in [(0, 1, 3), (1, 0, 1), (2, 0, 1)] {
            *events_by_link.entry((nodes[from], nodes[to])).or_default() += count;
        }
    }
    let busiest = events_by_link.into_values().max().unwrap();
    let capacity = 15_000 * LOSSY.bytes_per_ms / 1150 * 3 * SLOT_COUNT as usize / busiest;
    for nth in 0..30_000 {
        world.emit(1 + nth % 3, 1000);
        if nth % 10 == 0 {
            world.run_for(5);
        }
    }
    let kept = world
        .calls
        .iter()
        .filter(|it| it.is_kept == Some(true))
        .count();
    if kept < capacity * 8 / 10 {
        return Err(format!("17: {kept} emits were kept, but {capacity} fit"));
    }
    world.run_for(3000);
    world.check_steady_for(2000)
}

/// Links break and lose what is on them, and the owner changes, while a node emits to one room.
fn retries_on_breaking_links(world: &mut World) -> Result<(), String> {
    let owner = world.cluster.slot_owner(0).unwrap();
    let sender = owner.0 % 3 + 1;
    world.subscribe(NodeId(sender), 0);
    world.run_for(500);
    for nth in 0..1000 {
        world.emit_to(sender, 0, RETRIED_ID_PREFIX, 100);
        world.run_for(10);
        if world.rng.true_with_percent_chance(2) {
            world.links.clear();
        }
        if nth == 500 {
            world.cluster.nodes.remove(&owner);
            world.cluster.mark_all_nodes_ready();
        }
    }
    world.run_for(15_000);
    let ids = world
        .delivered
        .iter()
        .filter_map(|entry| match &entry.body {
            EntryBody::Event { emit_id, .. } => Some(emit_id.clone()),
            EntryBody::RecoveryRecordChange { .. } => None,
        });
    match ids.eq((0..1000).map(|nth| format!("{RETRIED_ID_PREFIX}{nth}"))) {
        true => Ok(()),
        false => Err(format!(
            "{} events arrived, or out of order",
            world.delivered.len()
        )),
    }
}

/// A node that holds no slots subscribes to four times what it can receive.
fn slow_subscriber(world: &mut World) -> Result<(), String> {
    world
        .cluster
        .set_ready_nodes(&[NodeId(1), NodeId(2)].into());
    (0..SLOT_COUNT).for_each(|slot| world.subscribe(NodeId(3), slot as SlotNo));
    world.run_for(4000);
    world.slow_receiver = Some(NodeId(3));
    for nth in 0..4000 {
        world.emit(1 + nth % 2, 10_000);
        world.run_for(5);
        if let Some(link) = world.links.values().find(|it| it.queued_bytes() > 4 << 20) {
            return Err(format!("16: {} bytes are queued", link.queued_bytes()));
        }
    }
    world.slow_receiver = None;
    world.run_for(15_000);
    assert_eq!(world.delivered.len(), 4000);
    Ok(())
}

#[test]
fn overload_keeps_the_throughput_and_ends_with_the_load() {
    assert_holds(sustained_overload, &[LOSSY]);
    assert_fails_without(Rule::LimitRequestsInFlight, sustained_overload, LOSSY);
}

#[test]
fn retried_emits_arrive_once_and_in_order() {
    assert_holds(retries_on_breaking_links, &[NARROW]);
    assert_fails_without(Rule::AcceptEmitsInOrder, retries_on_breaking_links, NARROW);
}

#[test]
fn feeds_of_a_slow_subscriber_wait_in_the_log() {
    assert_holds(slow_subscriber, &[NARROW]);
    assert_fails_without(Rule::TimersAwaitDelivery, slow_subscriber, NARROW);
}

#[test]
fn burst_causes_no_extra_traffic_and_no_failover() {
    assert_holds(burst, &[LOSSY, NARROW, SLOW_NODES]);
}

#[test]
fn survivors_absorb_the_clients_of_a_crashed_node() {
    assert_holds(crash_with_clients, &[LOSSY, SLOW_NODES]);
    assert_fails_without(Rule::TimersAwaitDelivery, crash_with_clients, LOSSY);
}

#[test]
fn copying_history_fails_no_emit() {
    assert_holds(drain_with_history, &[NARROW]);
}

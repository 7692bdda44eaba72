//! Scripted scenarios, each of which violates an invariant if one rule is disabled.
//!
//! They cover rules that random runs rarely exercise, because the failure needs a specific sequence
//! of events.

use super::world::World;
use crate::slots::{Rule, Rules, SlotMessage, SlotRequest};

pub(super) type Scenario = fn(u64, Rules) -> Result<(), String>;

/// Number of seeds per scenario. What a crashed disk loses is still random.
const SEEDS_PER_SCENARIO: u64 = 8;

/// Asserts that a scenario passes with all rules enabled and fails without `rule`.
pub(super) fn assert_rule_required(rule: Rule, scenario: Scenario) {
    for seed in 1..=SEEDS_PER_SCENARIO {
        scenario(seed, Rules::default()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    let failure =
        (1..=SEEDS_PER_SCENARIO).find_map(|seed| scenario(seed, Rules::without(rule)).err());
    println!("{rule:?}: {failure:?}");
    assert!(failure.is_some(), "the scenario passes without {rule:?}");
}

fn is_install(message: &SlotMessage) -> bool {
    matches!(message, SlotMessage::Install { .. })
}

/// Two of three nodes store the slot's assignment, then two more join. Unless the slot is reopened,
/// the three nodes without the assignment form a majority.
#[test]
fn slot_is_reopened_when_cluster_grows() {
    assert_rule_required(Rule::ReopenOnGrowth, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.hold_messages(&[2], is_install);
        world.run_until_healthy()?;
        world.drop_held();
        world.add_node()?;
        world.run_until_healthy()?;
        world.add_node()?;
        world.run_until_healthy()?;
        world.emit_named(1, "known")?;
        world.run_for(100)?;
        world.partition(&[1, 3]);
        world.run_for(6000)?;
        world.heal();
        world.converge_and_expect(&["known"])
    });
}

/// Three of five nodes store the assignment, but one loses power before its fsync. The three nodes
/// without the assignment form a majority.
#[test]
fn assignment_survives_power_loss() {
    assert_rule_required(Rule::SyncAssignment, |seed, rules| {
        let mut world = World::scenario(seed, 5, &[2, 4, 5], rules)?;
        world.run_for(4000)?;
        world.hold_messages(&[2, 4, 5], is_install);
        world.start_node(1)?;
        world.start_node(3)?;
        world.run_until_held(3)?;
        world.stall_disk(5);
        world.release_held(1, 5);
        world.hold_messages(&[2, 4], is_install);
        world.run_for(50)?;
        world.power_off_node(5);
        world.drop_held();
        world.partition(&[1, 3]);
        world.emit_named(1, "known")?;
        world.resume_disks();
        world.start_node(5)?;
        world.run_for(6000)?;
        world.heal();
        world.converge_and_expect(&[])
    });
}

/// A follower loses power and its replicated entries. Then the messages that made it the follower
/// arrive again.
#[test]
fn restart_invalidates_promise() {
    assert_rule_required(Rule::RestartInvalidatesPromise, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.capture_duplicates(&[3], |it| {
            matches!(it, SlotMessage::Follow { .. } | SlotMessage::Fetched { .. })
        });
        world.run_until_healthy()?;
        world.emit_named(1, "known")?;
        world.run_for(50)?;
        world.persist_disk(1);
        world.power_off_node(3);
        world.start_node(3)?;
        world.replay_duplicates();
        world.run_for(20)?;
        world.kill_node(1);
        world.run_for(6000)?;
        world.start_node(1)?;
        world.converge_and_expect(&["known"])
    });
}

/// A node that has promised a higher epoch is asked to follow a lower one that is still being
/// opened.
#[test]
fn follower_rejects_epoch_below_its_promise() {
    assert_rule_required(Rule::FollowWhilePromised, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[2, 3], rules)?;
        world.block_link(1, 3);
        world.block_link(3, 1);
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::Follow { .. }));
        world.run_for(300)?;
        world.start_node(1)?;
        // Node 3 starts opening first and keeps retrying for a second.
        world.run_until_held_from(1)?;
        world.release_held(3, 2);
        world.run_for(20)?;
        world.drop_held();
        world.heal();
        world.converge_and_expect(&[])
    });
}

/// A duplicate `FeedOpen` reaches the same owner in its next epoch, which the subscriber does not
/// know yet. The stream would restart there, and the subscriber would mistake its messages for a
/// continuation.
#[test]
fn feed_stream_is_bound_to_one_epoch() {
    assert_rule_required(Rule::FeedBoundToEpoch, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.run_until_healthy()?;
        world.capture_duplicates(&[1], |it| matches!(it, SlotMessage::FeedOpen { .. }));
        world.connect_and_join(2)?;
        for name in ["one", "two", "three"] {
            world.emit_named(1, name)?;
            world.run_for(30)?;
        }
        world.drain_client_inboxes()?;
        world.set_gossip_blocked(2, true);
        world.persist_disk(3);
        world.kill_node(3);
        world.run_for(3000)?;
        world.replay_duplicates();
        world.run_for(20)?;
        for name in ["four", "five", "six", "seven", "eight", "nine"] {
            world.emit_named(1, name)?;
            world.run_for(30)?;
        }
        world.drain_client_inboxes()?;
        world.set_gossip_blocked(2, false);
        world.run_for(2000)?;
        world.drain_client_inboxes()?;
        world.start_node(3)?;
        world.converge_and_expect(&["nine"])
    });
}

/// A room is left before its join is confirmed, then joined again. The late confirmation belongs to
/// the first join, and the owner sends nothing for the room until it receives the second.
#[test]
fn late_reply_to_earlier_join_is_ignored() {
    assert_rule_required(Rule::FeedAwaitsLatestJoin, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.run_until_healthy()?;
        world.connect_and_join(2)?;
        world.connect_client(1, 2)?;
        world.connect_client(2, 2)?;
        world.hold_messages(&[2], |it| {
            matches!(it, SlotMessage::FeedData { added: Some(_), .. })
        });
        world.toggle_room(1, "b:0")?;
        world.run_until_held(1)?;
        world.disconnect_client(1)?;
        world.run_for(20)?;
        world.hold_messages(&[1], |it| {
            matches!(
                it,
                SlotMessage::FeedChange {
                    subscribe: true,
                    ..
                }
            )
        });
        world.toggle_room(2, "b:0")?;
        world.run_for(20)?;
        world.release_held(1, 2);
        world.run_for(50)?;
        world.drain_client_inboxes()?;
        world.emit_named_in("b:0", 1, "between")?;
        world.run_for(30)?;
        world.release_held(2, 1);
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.emit_named_in("b:0", 1, "after")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.converge_and_expect(&["between", "after"])
    });
}

/// Three of five nodes are running and partitioned. A client reconnects to one side and joins a
/// room without a quorum. That change is lost when the partition heals, and the client is
/// disconnected before its record is rewritten. Every node that knows about it dies, so the record
/// is later found in its old state.
#[test]
fn offset_is_invalidated_when_record_may_be_lost() {
    assert_rule_required(Rule::InvalidateOffset, |seed, rules| {
        let mut world = World::scenario(seed, 5, &[1, 2, 3, 4, 5], rules)?;
        world.run_until_healthy()?;
        world.connect_and_join(1)?;
        world.emit_named(1, "known")?;
        world.run_for(100)?;
        world.drain_client_inboxes()?;
        (1..=5).for_each(|id| world.persist_disk(id));
        world.kill_node(4);
        world.kill_node(5);
        world.partition(&[3]);
        world.run_for(4000)?;
        // Restart node 3, so that its epochs are higher than the other side's.
        world.kill_node(3);
        world.start_node(3)?;
        world.run_for(4000)?;
        world.disconnect_client(0)?;
        world.connect_client(0, 2)?;
        world.toggle_room(0, "b:0")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        (1..=3).for_each(|id| world.persist_disk(id));
        world.kill_node(1);
        world.hold_messages(&[3], |it| matches!(it, SlotMessage::Request { .. }));
        world.heal();
        world.run_until_open(3, &[3, 2])?;
        world.release_held(2, 3);
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::Replicate { .. }));
        world.run_until_disconnected(0)?;
        world.power_off_node(3);
        world.drop_held();
        world.persist_disk(2);
        world.kill_node(2);
        for id in [1, 2, 4, 5] {
            world.start_node(id)?;
        }
        world.run_for(8000)?;
        world.connect_client(0, 4)?;
        world.run_for(1000)?;
        world.drain_client_inboxes()?;
        world.start_node(3)?;
        world.converge_and_expect(&["known"])
    });
}

/// A client moves twice, and both takeovers of its record are duplicated. They raise the record's
/// version, so that the next real change looks as if it had been written already.
#[test]
fn record_fork_is_detected() {
    assert_rule_required(Rule::DetectRecordFork, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.run_until_healthy()?;
        world.connect_and_join(1)?;
        let is_take = |it: &SlotMessage| match it {
            SlotMessage::Request { request, .. } => {
                matches!(request, SlotRequest::TakeOverRecord { .. })
            }
            _ => false,
        };
        world.capture_duplicates(&[1], is_take);
        world.emit_named(1, "known")?;
        for id in [2, 3] {
            world.run_for(100)?;
            world.drain_client_inboxes()?;
            world.disconnect_client(0)?;
            world.connect_client(0, id)?;
        }
        world.run_for(100)?;
        world.hold_messages(&[3], |it| {
            matches!(it, SlotMessage::EvictRecordOwner { .. })
        });
        world.replay_duplicates();
        world.run_for(100)?;
        world.drop_held();
        world.toggle_room(0, "b:0")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.converge_and_expect(&["known"])
    });
}

/// One replica is down and the other loses power. No epoch is quorum-committed until the first
/// replica returns, however often the slot is reopened.
#[test]
fn quorum_commit_waits_for_replica_of_last_assignment() {
    assert_rule_required(Rule::ReplicaHasAssignment, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
        world.run_until_healthy()?;
        world.emit_named(1, "known")?;
        world.run_for(100)?;
        world.persist_disk(3);
        world.kill_node(3);
        world.power_off_node(1);
        world.start_node(1)?;
        world.run_for(8000)?;
        world.start_node(3)?;
        world.converge_and_expect(&["known"])
    });
}

/// In a two-node cluster, the owner appends entries that never reach the follower, then crashes.
/// Events that the follower commits alone survive the owner's return, although the owner's log is
/// longer.
#[test]
fn base_with_later_epoch_beats_longer_log() {
    assert_rule_required(Rule::PreferLatestEpochBase, |seed, rules| {
        let mut world = World::scenario(seed, 2, &[1, 2], rules)?;
        world.run_until_healthy()?;
        world.block_link(1, 2);
        for name in ["never", "answered", "to anybody"] {
            world.emit_named(1, name)?;
        }
        world.run_for(20)?;
        world.persist_disk(1);
        world.kill_node(1);
        world.heal();
        world.run_for(4000)?;
        world.emit_named(2, "alone")?;
        world.run_for(500)?;
        world.start_node(1)?;
        world.converge_and_expect(&["alone"])
    });
}

/// The follower emits an event and crashes, possibly before storing it. The owner crashes too, and
/// stays down for longer.
#[test]
fn follower_stores_entries_before_acting_on_early_notify() {
    assert_rule_required(Rule::StoreBeforeApplyingNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [3, 1]))
    });
}

/// The owner crashes, possibly before storing the follower's event. The follower crashes too, and
/// stays down for longer.
#[test]
fn owner_stores_entries_before_early_notify() {
    assert_rule_required(Rule::StoreBeforeEarlyNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [1, 3]))
    });
}

/// Emits at the follower while half of all disk writes are slow, then kills both replicas and
/// restarts them one after the other.
fn kill_both_replicas(seed: u64, rules: Rules, [one, other]: [usize; 2]) -> Result<(), String> {
    let mut world = World::scenario(seed, 3, &[1, 2, 3], rules)?;
    world.run_until_healthy()?;
    world.slow_disks(50);
    world.emit_named(3, "answered or not")?;
    world.run_for(30)?;
    world.slow_disks(0);
    world.kill_node(one);
    world.persist_disk(other);
    world.kill_node(other);
    world.start_node(one)?;
    world.run_for(8000)?;
    world.start_node(other)?;
    world.converge_and_expect(&[])
}

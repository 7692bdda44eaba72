//! Scripted runs, each of which breaks a promise if one rule is left out.
//!
//! They are for rules that worlds left to chance hardly ever miss: it takes several things in a row
//! that chance does not bring about.

use super::world::World;
use crate::slots::{Rule, Rules, SlotMessage, SlotRequest};

pub(super) type Scenario = fn(u64, Rules) -> Result<(), String>;

/// How often each course is gone through: what a disk loses is still left to chance.
const SEEDS_PER_SCENARIO: u64 = 8;

/// A course goes well, and not without the rule.
pub(super) fn assert_rule_required(rule: Rule, scenario: Scenario) {
    for seed in 1..=SEEDS_PER_SCENARIO {
        scenario(seed, Rules::default()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    let failure =
        (1..=SEEDS_PER_SCENARIO).find_map(|seed| scenario(seed, Rules::without(rule)).err());
    println!("{rule:?}: {failure:?}");
    assert!(failure.is_some(), "the course goes well without {rule:?}");
}

fn is_install(message: &SlotMessage) -> bool {
    matches!(message, SlotMessage::Install { .. })
}

/// Three nodes, of which two hold the slot and know it; two more come. If the slot is not opened
/// again, the three that do not know of it are more than half.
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

/// Of the three of five that noted who holds the slot, one has not written it through and loses
/// power. The three that do not know it are more than half.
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

/// A follower loses power, and what it copied; then comes late what once made it the follower.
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

/// Whoever has promised a higher epoch is asked to follow a lower one, which is still being opened.
#[test]
fn follower_rejects_epoch_below_its_promise() {
    assert_rule_required(Rule::FollowWhilePromised, |seed, rules| {
        let mut world = World::scenario(seed, 3, &[2, 3], rules)?;
        world.block_link(1, 3);
        world.block_link(3, 1);
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::Follow { .. }));
        world.run_for(300)?;
        world.start_node(1)?;
        // The third asks first, and goes on asking for a second.
        world.run_until_held_from(1)?;
        world.release_held(3, 2);
        world.run_for(20)?;
        world.drop_held();
        world.heal();
        world.converge_and_expect(&[])
    });
}

/// A request to be fed comes again, at the next epoch of the same owner, of which the listener has
/// not heard: the same stream begins anew there, and the listener takes what follows for the next.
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

/// A room is left before the answer to its join is there, and joined again: the late answer is to
/// the first join, and the owner feeds nothing of the room until it hears of the second.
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

/// Three nodes of five are parted. A client that comes back to one side joins a room; that is not
/// kept, and lost with the branch when they meet, where the client is cut off before its record is
/// asked for. Whoever could still ask for it dies; the record is found as it was before all this.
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
        // Its epochs are later than those of the other side.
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

/// A client moves twice, and both takes of its record arrive again. They raise the count of changes,
/// so that the home's next change looks like one that was written.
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

/// One of the two that hold the slot is down, the other loses power: nothing is kept until the
/// first is back, however often the slot is opened.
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

/// The owner of two nodes adds what the other never gets, and goes down. What the other answers
/// alone meanwhile stays when the owner is back, though its log is longer.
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

/// The follower asks for an event and dies, perhaps while that is on its way to its disk; the owner
/// dies, too, and stays away for longer.
#[test]
fn follower_stores_entries_before_acting_on_early_notify() {
    assert_rule_required(Rule::StoreBeforeApplyingNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [3, 1]))
    });
}

/// The same with both in each other's place.
#[test]
fn owner_stores_entries_before_early_notify() {
    assert_rule_required(Rule::StoreBeforeEarlyNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [1, 3]))
    });
}

/// Every other write to a disk takes long.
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

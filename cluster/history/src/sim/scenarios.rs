//! Scripted scenarios, each of which violates an invariant if one rule is disabled.
//!
//! They cover rules that random runs rarely exercise, because the failure needs a specific sequence
//! of events.

use super::world::World;
use crate::slots::{EnabledRules, Rule, SlotMessage, SlotRequest};

pub(super) type Scenario = fn(u64, EnabledRules) -> Result<(), String>;

/// Number of seeds per scenario. What a crashed disk loses is still random.
const SEEDS_PER_SCENARIO: u64 = 8;

/// Asserts that a scenario passes with all rules enabled and fails without `rule`.
pub(super) fn assert_fails_only_without_rule(rule: Rule, scenario: Scenario) {
    for seed in 1..=SEEDS_PER_SCENARIO {
        scenario(seed, EnabledRules::default())
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    let failure = (1..=SEEDS_PER_SCENARIO)
        .find_map(|seed| scenario(seed, EnabledRules::all_except(rule)).err());
    println!("{rule:?}: {failure:?}");
    assert!(failure.is_some(), "the scenario passes without {rule:?}");
}

fn is_install_assignment_message(message: &SlotMessage) -> bool {
    matches!(message, SlotMessage::StoreAssignment { .. })
}

/// Three of five nodes store the assignment, but one loses power before its fsync. The three nodes
/// without the assignment form a majority.
#[test]
fn replica_assignment_survives_power_loss() {
    assert_fails_only_without_rule(Rule::FsyncAssignmentBeforeReply, |seed, rules| {
        let mut world = World::new_scenario(seed, 5, &[2, 4, 5], rules)?;
        world.run_for(4000)?;
        world.hold_messages(&[2, 4, 5], is_install_assignment_message);
        world.start_node(1)?;
        world.start_node(3)?;
        world.run_until_messages_held(3)?;
        world.stall_disk(5);
        world.release_held_messages(1, 5);
        world.hold_messages(&[2, 4], is_install_assignment_message);
        world.run_for(50)?;
        world.power_off_node(5);
        world.drop_held_messages();
        world.partition(&[1, 3]);
        world.emit_with_id(1, "known")?;
        world.resume_disks();
        world.start_node(5)?;
        world.run_for(6000)?;
        world.heal_all_links();
        world.converge_and_expect_events(&[])
    });
}

/// A minority with one replica opens more epochs than the majority does with the other.
#[test]
fn minority_stores_no_assignment() {
    assert_fails_only_without_rule(Rule::AssignmentNeedsQuorumPromise, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 5, rules)?;
        world.partition(&[1, 2]);
        world.run_for(4000)?;
        (0..10).try_for_each(|_| world.start_opening_slot(1))?;
        world.emit_with_id(3, "known")?;
        world.run_for(3000)?;
        world.converge_and_expect_events(&["known"])
    });
}

/// The requests to store an assignment arrive again after the next failover. A roster change then
/// relies on the stored assignments.
#[test]
fn late_assignment_does_not_replace_its_successor() {
    assert_fails_only_without_rule(Rule::AssignOnlyInPromisedEpoch, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 5, rules)?;
        world.capture_messages_for_replay(&[2, 3, 4, 5], is_install_assignment_message);
        world.start_opening_slot(1)?;
        world.run_for(200)?;
        world.capture_messages_for_replay(&[], is_install_assignment_message);
        world.start_opening_slot(1)?;
        world.run_for(200)?;
        world.replay_captured_messages();
        world.run_for(200)?;
        world.destroy_node(1);
        world.hold_messages(&[2, 3, 4, 5], |it| {
            matches!(it, SlotMessage::SealLogRequest { .. })
        });
        world.join_new_host()?;
        world.run_for(4000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    });
}

/// The follower delivers an event whose commit the owner has yet to learn of. The client then moves
/// to a third node, whose feed starts before that event.
fn reconnect_ahead_of_feed(seed: u64, rules: EnabledRules) -> Result<(), String> {
    let mut world = World::new_cluster(seed, 3, 3, rules)?;
    // This client's record is in the other slot, which goes on committing.
    world.connect_client(1, 3)?;
    world.join_or_leave_room(1, "a:0")?;
    world.run_for(300)?;
    world.hold_messages(&[1], |it| matches!(it, SlotMessage::ReplicateAck { .. }));
    world.emit_with_id(3, "early")?;
    world.run_for(50)?;
    world.drain_client_inboxes()?;
    world.disconnect_client(1)?;
    world.start_connecting_client(1, 2)?;
    world.run_for(100)?;
    world.release_held_messages(3, 1);
    world.converge_and_expect_events(&["early"])
}

/// Disabling the second rule also removes the positions that the first checks.
#[test]
fn client_that_is_ahead_of_the_feed_gets_no_duplicate() {
    for rule in [
        Rule::RetryClientAheadOfFeed,
        Rule::JoinAndCursorMustBeInOwnerLog,
    ] {
        assert_fails_only_without_rule(rule, reconnect_ahead_of_feed);
    }
}

/// A follower loses power and its replicated entries. Then the messages that made it the follower
/// arrive again.
#[test]
fn node_restart_invalidates_its_epoch_promise() {
    assert_fails_only_without_rule(Rule::RestartInvalidatesPromise, |seed, rules| {
        let mut world = World::new_scenario(seed, 3, &[1, 2, 3], rules)?;
        world.capture_messages_for_replay(&[3], |it| {
            matches!(
                it,
                SlotMessage::FollowRequest { .. } | SlotMessage::FetchLogResponse { .. }
            )
        });
        world.run_until_healthy()?;
        world.emit_with_id(1, "known")?;
        world.run_for(50)?;
        world.make_log_writes_durable(1);
        world.power_off_node(3);
        world.start_node(3)?;
        world.replay_captured_messages();
        world.run_for(20)?;
        world.kill_node(1);
        world.run_for(6000)?;
        world.start_node(1)?;
        world.converge_and_expect_events(&["known"])
    });
}

/// A node that has promised a higher epoch is asked to follow a lower one that is still being
/// opened.
#[test]
fn follower_rejects_epoch_older_than_promised() {
    assert_fails_only_without_rule(Rule::FollowOnlyPromisedEpoch, |seed, rules| {
        let mut world = World::new_scenario(seed, 3, &[2, 3], rules)?;
        world.block_link(1, 3);
        world.block_link(3, 1);
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::FollowRequest { .. }));
        world.run_for(300)?;
        world.start_node(1)?;
        // Node 3 starts opening first and keeps retrying for a second.
        world.run_until_message_held_from(1)?;
        world.release_held_messages(3, 2);
        world.run_for(20)?;
        world.drop_held_messages();
        world.heal_all_links();
        world.converge_and_expect_events(&[])
    });
}

/// A duplicate `FeedOpen` reaches the same owner in its next epoch, which the subscriber does not
/// know yet. The stream would restart there, and the subscriber would mistake its messages for a
/// continuation.
#[test]
fn feed_stream_is_bound_to_one_epoch() {
    assert_fails_only_without_rule(Rule::FeedBoundToEpoch, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.capture_messages_for_replay(&[1], |it| matches!(it, SlotMessage::FeedOpen { .. }));
        world.connect_client_and_join_room(2)?;
        for name in ["one", "two", "three"] {
            world.emit_with_id(1, name)?;
            world.run_for(30)?;
        }
        world.drain_client_inboxes()?;
        world.set_gossip_blocked(2, true);
        world.make_log_writes_durable(3);
        world.kill_node(3);
        world.run_for(3000)?;
        world.replay_captured_messages();
        world.run_for(20)?;
        for name in ["four", "five", "six", "seven", "eight", "nine"] {
            world.emit_with_id(1, name)?;
            world.run_for(30)?;
        }
        world.drain_client_inboxes()?;
        world.set_gossip_blocked(2, false);
        world.run_for(2000)?;
        world.drain_client_inboxes()?;
        world.start_node(3)?;
        world.converge_and_expect_events(&["nine"])
    });
}

/// A room is left before its join is confirmed, then joined again. The late confirmation belongs to
/// the first join, and the owner sends nothing for the room until it receives the second.
#[test]
fn late_reply_to_earlier_join_is_ignored() {
    assert_fails_only_without_rule(Rule::RoomAwaitsLatestJoinAck, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.connect_client_and_join_room(2)?;
        world.connect_client(1, 2)?;
        world.connect_client(2, 2)?;
        world.hold_messages(&[2], |it| {
            matches!(
                it,
                SlotMessage::FeedData {
                    added_room: Some(_),
                    ..
                }
            )
        });
        world.join_or_leave_room(1, "b:0")?;
        world.run_until_messages_held(1)?;
        world.disconnect_client(1)?;
        world.run_for(20)?;
        world.hold_messages(&[1], |it| {
            matches!(
                it,
                SlotMessage::FeedRoomChange {
                    is_subscribe: true,
                    ..
                }
            )
        });
        world.join_or_leave_room(2, "b:0")?;
        world.run_for(20)?;
        world.release_held_messages(1, 2);
        world.run_for(50)?;
        world.drain_client_inboxes()?;
        world.emit_with_id_to_room("b:0", 1, "between")?;
        world.run_for(30)?;
        world.release_held_messages(2, 1);
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.emit_with_id_to_room("b:0", 1, "after")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.converge_and_expect_events(&["between", "after"])
    });
}

/// Three of five nodes are running and partitioned. A client reconnects to one side and joins a
/// room without a quorum. That change is lost when the partition heals, and the client is
/// disconnected before its record is rewritten. Every node that knows about it dies, so the record
/// is later found in its old state.
#[test]
fn client_offset_is_invalidated_if_recovery_record_may_be_lost() {
    assert_fails_only_without_rule(Rule::InvalidateOffsetOfLostRecord, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 5, rules)?;
        world.connect_client_and_join_room(1)?;
        world.emit_with_id(1, "known")?;
        world.run_for(100)?;
        world.drain_client_inboxes()?;
        (1..=5).for_each(|id| world.make_log_writes_durable(id));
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
        world.join_or_leave_room(0, "b:0")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        (1..=3).for_each(|id| world.make_log_writes_durable(id));
        world.kill_node(1);
        world.hold_messages(&[3], |it| matches!(it, SlotMessage::Request { .. }));
        world.heal_all_links();
        world.run_until_slot_owned(3, &[3, 2])?;
        world.release_held_messages(2, 3);
        world.hold_messages(&[2], |it| {
            matches!(it, SlotMessage::ReplicateEntries { .. })
        });
        world.run_until_disconnected(0)?;
        world.power_off_node(3);
        world.drop_held_messages();
        world.make_log_writes_durable(2);
        world.kill_node(2);
        for id in [1, 2, 4, 5] {
            world.start_node(id)?;
        }
        world.run_for(8000)?;
        world.connect_client(0, 4)?;
        world.run_for(1000)?;
        world.drain_client_inboxes()?;
        world.start_node(3)?;
        world.converge_and_expect_events(&["known"])
    });
}

/// A client moves twice, and both takeovers of its record are duplicated. They raise the record's
/// version, so that the next real change looks as if it had been written already.
#[test]
fn diverged_recovery_record_is_detected() {
    assert_fails_only_without_rule(Rule::DisconnectOnLostRecordWrite, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.connect_client_and_join_room(1)?;
        let is_take = |it: &SlotMessage| match it {
            SlotMessage::Request { request, .. } => {
                matches!(request, SlotRequest::TakeOverRecoveryRecord { .. })
            }
            _ => false,
        };
        world.capture_messages_for_replay(&[1], is_take);
        world.emit_with_id(1, "known")?;
        for id in [2, 3] {
            world.run_for(100)?;
            world.drain_client_inboxes()?;
            world.disconnect_client(0)?;
            world.connect_client(0, id)?;
        }
        world.run_for(100)?;
        world.hold_messages(&[3], |it| {
            matches!(it, SlotMessage::EvictReplacedConnection { .. })
        });
        world.replay_captured_messages();
        world.run_for(100)?;
        world.drop_held_messages();
        world.join_or_leave_room(0, "b:0")?;
        world.run_for(300)?;
        world.drain_client_inboxes()?;
        world.converge_and_expect_events(&["known"])
    });
}

/// A client's record is evicted. A duplicate of its first write, which has no rooms, then arrives.
#[test]
fn late_first_write_does_not_restore_an_evicted_record() {
    assert_fails_only_without_rule(Rule::RememberRemovedRecords, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.capture_messages_for_replay(&[1], |it| {
            matches!(
                it,
                SlotMessage::Request {
                    request: SlotRequest::PutRecoveryRecord {
                        last_write_position: None,
                        ..
                    },
                    ..
                }
            )
        });
        world.connect_client_and_join_room(2)?;
        world.disconnect_client(0)?;
        world.set_memory_limit(1);
        world.run_for(500)?;
        world.set_memory_limit(u64::MAX);
        world.replay_captured_messages();
        world.run_for(100)?;
        world.connect_client(0, 3)?;
        world.converge_and_expect_events(&[])
    });
}

/// One replica is down and the other loses power. No epoch is quorum-committed until the first
/// replica returns, however often the slot is reopened.
#[test]
fn quorum_commit_waits_for_replica_of_last_assignment() {
    assert_fails_only_without_rule(Rule::ReplicaMustHaveAssignedEpoch, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.emit_with_id(1, "known")?;
        world.run_for(100)?;
        world.make_log_writes_durable(3);
        world.kill_node(3);
        world.power_off_node(1);
        world.start_node(1)?;
        world.run_for(8000)?;
        world.start_node(3)?;
        world.converge_and_expect_events(&["known"])
    });
}

/// In a two-node cluster, the owner appends entries that never reach the follower, then crashes.
/// Events that the follower commits alone survive the owner's return, although the owner's log is
/// longer.
#[test]
fn log_with_later_epoch_is_preferred_to_longer_log() {
    assert_fails_only_without_rule(Rule::PreferLogWithLatestEpoch, |seed, rules| {
        let mut world = World::new_cluster(seed, 2, 2, rules)?;
        world.block_link(1, 2);
        for name in ["never", "answered", "to anybody"] {
            world.emit_with_id(1, name)?;
        }
        world.run_for(20)?;
        world.make_log_writes_durable(1);
        world.kill_node(1);
        world.heal_all_links();
        world.run_for(4000)?;
        world.emit_with_id(2, "alone")?;
        world.run_for(500)?;
        world.start_node(1)?;
        world.converge_and_expect_events(&["alone"])
    });
}

/// The follower emits an event and crashes, possibly before storing it. The owner crashes too, and
/// stays down for longer.
#[test]
fn follower_stores_entries_before_acting_on_early_notify() {
    assert_fails_only_without_rule(Rule::StoreBeforeApplyingNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [3, 1]))
    });
}

/// The follower delivers an event whose commit the owner has yet to learn of, and gives up its role.
/// The client then changes rooms, so that its node asks the same owner for a new feed.
#[test]
fn former_follower_starts_no_feed_before_its_clients_cursors() {
    assert_fails_only_without_rule(Rule::FeedStartsAfterEarlyNotify, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        // This client's record is in the other slot, which goes on committing.
        world.connect_client(1, 3)?;
        world.join_or_leave_room(1, "a:0")?;
        world.run_for(300)?;
        world.hold_messages(&[1], |it| {
            matches!(
                it,
                SlotMessage::ReplicateAck { .. } | SlotMessage::SealLogRequest { .. }
            )
        });
        world.emit_with_id_to_room("b:0", 1, "before the join")?;
        world.emit_with_id(1, "early")?;
        world.run_for(30)?;
        world.join_or_leave_room(1, "a:0")?;
        world.run_for(30)?;
        world.start_opening_slot(3)?;
        world.join_or_leave_room(1, "b:0")?;
        world.run_for(50)?;
        world.drain_client_inboxes()?;
        world.disconnect_client(1)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&["before the join", "early"])
    });
}

/// The owner crashes, possibly before storing the follower's event. The follower crashes too, and
/// stays down for longer.
#[test]
fn owner_stores_entries_before_early_notify() {
    assert_fails_only_without_rule(Rule::StoreBeforeEarlyNotify, |seed, rules| {
        (0..8).try_for_each(|nth| kill_both_replicas(8 * seed + nth, rules, [1, 3]))
    });
}

/// Emits at the follower while half of all disk writes are slow, then kills both replicas and
/// restarts them one after the other.
fn kill_both_replicas(
    seed: u64,
    rules: EnabledRules,
    [one, other]: [usize; 2],
) -> Result<(), String> {
    let mut world = World::new_cluster(seed, 3, 3, rules)?;
    world.set_slow_disk_percent(50);
    world.emit_with_id(3, "answered or not")?;
    world.run_for(30)?;
    world.set_slow_disk_percent(0);
    world.kill_node(one);
    world.make_log_writes_durable(other);
    world.kill_node(other);
    world.start_node(one)?;
    world.run_for(8000)?;
    world.start_node(other)?;
    world.converge_and_expect_events(&[])
}

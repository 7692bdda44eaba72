//! Simulation tests of membership changes, including mutation tests of their rules.
//!
//! In addition to all other faults, nodes join with empty disks, drain, are destroyed and replaced,
//! return after their removal, are cloned, and are forgotten. Links also fail in one direction.

use super::scenarios::assert_fails_only_without_rule;
use super::world::{ElasticStats, FaultProfile, FaultRates, World};
use crate::slots::{EnabledRules, Rule, SlotMessage};
use tidings_test_support::sim::{SimRng, run_seeds_in_parallel, seed_range};

fn simulate_membership_changes(seed: u64) -> Result<ElasticStats, String> {
    let mut rng = SimRng::new(seed);
    let kind = FaultProfile::ALL[(seed % FaultProfile::ALL.len() as u64) as usize];
    let mut rates = FaultRates::random_with_membership_changes(&mut rng, kind);
    if rng.true_with_percent_chance(30) {
        rates = rates.with_removals();
    }
    if rng.true_with_percent_chance(30) {
        rates = rates.with_deletions();
    }
    let label = format!("{kind:?}, {rates:?}");
    let mut world = World::new(rng, kind, rates, EnabledRules::default());
    world.run().map_err(|error| format!("{label}: {error}"))?;
    Ok(world.membership_stats)
}

#[test]
fn invariants_hold_under_membership_changes() {
    let seeds = seed_range(350);
    let is_full_run = seeds.clone().count() >= 350;
    let stats = run_seeds_in_parallel(seeds, simulate_membership_changes, ElasticStats::add);
    println!("{stats:?}");
    if is_full_run {
        stats.assert_all_happened();
    }
}

/// A backend emits at an isolated node while the room's only client is on the other side.
fn emit_in_minority_partition(seed: u64, rules: EnabledRules) -> Result<(), String> {
    let mut world = World::new_cluster(seed, 3, 3, rules)?;
    world.connect_client_and_join_room(1)?;
    world.partition(&[2]);
    world.run_for(4000)?;
    world.emit_with_id(2, "answered, and lost")?;
    world.run_for(500)?;
    if seed.is_multiple_of(2) {
        // The duty to report the loss survives a restart.
        world.kill_node(2);
        world.start_node(2)?;
    } else {
        world.disconnect_client(0)?;
    }
    world.heal_all_links();
    world.run_for(3000)?;
    world.converge_and_expect_events(&[])
}

#[test]
fn event_lost_in_minority_partition_is_reported() {
    for rule in [
        Rule::TrackUnconfirmedEvents,
        Rule::GapInterruptsFeed,
        Rule::GapFailsRecovery,
    ] {
        assert_fails_only_without_rule(rule, emit_in_minority_partition);
    }
}

/// The majority side's owner dies as the partition heals, so the isolated node sees a quorum while
/// its own claim is the only one.
#[test]
fn slot_owner_without_quorum_does_not_confirm_events() {
    assert_fails_only_without_rule(Rule::ConfirmEventsOnlyWithQuorum, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        let (survivor, victim) = if seed.is_multiple_of(2) {
            (1, 3)
        } else {
            (3, 1)
        };
        world.connect_client_and_join_room(survivor)?;
        world.partition(&[2]);
        world.run_for(4000)?;
        world.emit_with_id(2, "answered, and lost")?;
        world.run_for(500)?;
        world.kill_node(victim);
        world.heal_all_links();
        world.run_for(3000)?;
        world.start_node(victim)?;
        world.converge_and_expect_events(&[])
    });
}

/// The owner appends an event just after it is isolated, while it still considers its epoch
/// quorum-committed. It accepts the retry in its next epoch, and the room gets no other event.
#[test]
fn event_lost_at_start_of_partition_is_reported() {
    assert_fails_only_without_rule(Rule::TrackRetriedEvents, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.connect_client_and_join_room(2)?;
        world.partition(&[1]);
        for _ in 0..2 {
            world.emit_with_id(1, "answered, and lost")?;
            world.run_for(5000)?;
        }
        world.heal_all_links();
        world.run_for(3000)?;
        world.converge_and_expect_events(&[])
    });
}

#[test]
fn roster_changes_by_one_voter_at_a_time() {
    assert_fails_only_without_rule(Rule::ChangeOneVoterAtATime, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        (0..3).try_for_each(|_| world.join_new_host())?;
        world.converge_and_expect_events(&[])
    });
}

/// Two nodes join that never hold the slot, and the third voter has missed the slot's assignment.
#[test]
fn replica_assignments_survive_roster_change() {
    assert_fails_only_without_rule(Rule::RosterChangeCopiesAssignments, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::StoreAssignment { .. }));
        world.start_opening_slot(1)?;
        world.run_for(200)?;
        world.drop_held_messages();
        (0..2).try_for_each(|_| world.join_new_host())?;
        world.converge_and_expect_events(&[])
    });
}

/// Each side of a partition tries to remove the other.
#[test]
fn roster_change_requires_majority() {
    assert_fails_only_without_rule(Rule::RosterChangeNeedsMajority, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 2, rules)?;
        world.restart_with_removal_timeout(3000)?;
        world.partition(&[4, 5]);
        world.run_for(8000)?;
        world.converge_and_expect_events(&[])
    });
}

/// A proposer learns that the next roster is agreed, and dies before any other node does.
#[test]
fn accepted_roster_is_proposed_again() {
    assert_fails_only_without_rule(Rule::ReproposeAcceptedRoster, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        world.hold_messages(&[2, 3, 4, 5], |it| {
            matches!(it, SlotMessage::RosterAnnouncement { .. })
        });
        world.join_new_host()?;
        world.run_until_message_held_from(1)?;
        world.kill_node(1);
        world.kill_node(6);
        world.drop_held_messages();
        world.run_for(10_000)?;
        world.converge_and_expect_events(&[])
    });
}

/// A proposal arrives late, after a second proposer has collected its promises.
#[test]
fn lower_ballot_is_rejected() {
    assert_fails_only_without_rule(Rule::RejectLowerBallot, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        world.hold_messages(&[2, 3, 4, 5], |it| {
            matches!(it, SlotMessage::PaxosAccept { .. })
        });
        world.join_new_host()?;
        world.run_until_message_held_from(1)?;
        (2..=6).for_each(|id| world.block_link(1, id));
        world.kill_node(6);
        world.run_until_message_held_from(2)?;
        world.heal_all_links();
        world.run_for(600)?;
        for proposer in [1, 2] {
            world.release_held_messages(proposer, 3);
            world.release_held_messages(proposer, 4);
        }
        world.run_for(30)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    });
}

fn is_roster_message(message: &SlotMessage) -> bool {
    matches!(
        message,
        SlotMessage::RosterAnnouncement { .. }
            | SlotMessage::PaxosPrepare { .. }
            | SlotMessage::PaxosAccept { .. }
    )
}

/// A node misses two promotions, and mistakes itself and one other node for a majority.
#[test]
fn promises_from_other_roster_do_not_count_toward_quorum() {
    assert_fails_only_without_rule(Rule::IgnoreOtherRosterPromises, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.hold_messages(&[3], is_roster_message);
        (0..2).try_for_each(|_| world.join_new_host())?;
        world.run_for(4000)?;
        world.partition(&[2, 3]);
        world.run_for(4000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    });
}

/// Two promotions happen after an opener has collected its promises and before its assignment is
/// stored.
#[test]
fn replica_assignment_is_not_stored_if_roster_changed() {
    assert_fails_only_without_rule(Rule::RejectStaleRosterAssignment, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.hold_messages(&[1], |it| matches!(it, SlotMessage::PaxosPromise { .. }));
        (0..2).try_for_each(|_| world.join_new_host())?;
        world.run_for(2500)?;
        world.hold_messages(&[1, 2, 4, 5], |it| {
            matches!(
                it,
                SlotMessage::StoreAssignment { .. } | SlotMessage::PaxosPromise { .. }
            )
        });
        world.start_opening_slot(3)?;
        world.run_for(80)?;
        world.hold_messages(&[3], is_roster_message);
        world.set_gossip_blocked(2, true);
        for id in [1, 2, 4, 5] {
            world.block_link(3, id);
        }
        world.run_for(700)?;
        world.release_held_messages(3, 2);
        world.hold_messages(&[3], is_roster_message);
        world.run_for(50)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    });
}

/// Only the opener stores an assignment with a high epoch. The one other node that promised that
/// epoch agrees to two promotions, and is never asked about the slot again.
#[test]
fn new_epoch_counter_exceeds_roster_minimum() {
    assert_fails_only_without_rule(Rule::EpochsExceedEarlierPromises, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.partition(&[1]);
        world.run_for(600)?;
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::StoreAssignment { .. }));
        (0..30).try_for_each(|_| world.start_opening_slot(3))?;
        world.run_for(200)?;
        world.heal_all_links();
        world.partition(&[3]);
        for id in [4, 5] {
            world.block_link(3, id);
            world.block_link(id, 3);
        }
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::SealLogRequest { .. }));
        (0..2).try_for_each(|_| world.join_new_host())?;
        world.run_for(5000)?;
        world.partition(&[2, 3]);
        world.run_for(10_000)?;
        world.emit_with_id(1, "known")?;
        world.run_for(500)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&["known"])
    });
}

/// The slot's two preferred nodes return after their removal, and crash again before they are
/// promoted.
#[test]
fn non_voters_do_not_hold_quorum_committed_slots() {
    assert_fails_only_without_rule(Rule::OnlyVotersHoldSlots, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        for id in [1, 3] {
            world.kill_node(id);
            world.run_for(6000)?;
        }
        world.hold_messages(&[2], |it| matches!(it, SlotMessage::PaxosPromise { .. }));
        [1, 3].into_iter().try_for_each(|id| world.start_node(id))?;
        world.run_for(4000)?;
        world.emit_with_id(2, "known")?;
        world.run_for(200)?;
        world.kill_node(1);
        world.kill_node(3);
        world.run_for(5000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&["known"])
    });
}

/// Both replicas of the slot are isolated for so long that the majority removes them.
#[test]
fn owner_is_demoted_when_quorum_is_lost() {
    assert_fails_only_without_rule(Rule::DemoteEpochOnQuorumLoss, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        world.restart_with_removal_timeout(6000)?;
        world.partition(&[1, 3]);
        world.run_for(12_000)?;
        world.connect_client_and_join_room(2)?;
        world.emit_with_id(1, "answered, and lost")?;
        world.run_for(500)?;
        world.heal_all_links();
        world.converge_and_expect_events(&[])
    });
}

/// Both replicas of the slot restart slowly, while the cluster has its configured size without
/// them.
#[test]
fn voter_with_last_replica_is_not_removed_early() {
    assert_fails_only_without_rule(Rule::DelayLastReplicaRemoval, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        world.emit_with_id(1, "known")?;
        world.run_for(100)?;
        world.kill_node(1);
        world.kill_node(3);
        world.run_for(30_000)?;
        world.converge_and_expect_events(&["known"])
    });
}

/// Both replicas of the slot are destroyed, and a new node joins.
#[test]
fn replaced_voter_is_removed_even_with_last_replica() -> Result<(), String> {
    let mut world = World::new_cluster(1, 5, 3, EnabledRules::default())?;
    world.destroy_node(1);
    world.destroy_node(3);
    world.run_for(2000)?;
    world.join_new_host()?;
    world.run_for(20_000)?;
    assert_eq!(world.voters(), [2, 4, 5, 6]);
    world.converge_and_expect_events(&[])
}

#[test]
fn minority_removes_no_voters() -> Result<(), String> {
    let mut world = World::new_cluster(1, 5, 2, EnabledRules::default())?;
    world.restart_with_removal_timeout(3000)?;
    for id in [3, 4, 5] {
        world.kill_node(id);
    }
    world.run_for(30_000)?;
    assert_eq!(world.voters(), [1, 2, 3, 4, 5]);
    world.converge_and_expect_events(&[])
}

#[test]
fn roster_never_shrinks_below_cluster_size() {
    assert_fails_only_without_rule(Rule::KeepMinimumRosterSize, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.restart_with_removal_timeout(3000)?;
        world.kill_node(2);
        world.run_for(10_000)?;
        world.converge_and_expect_events(&[])
    });
}

/// Both replicas of the slot drain at once, and the backfill to their successors is delayed.
#[test]
fn draining_node_waits_until_peers_hold_its_slots() {
    assert_fails_only_without_rule(Rule::DrainAwaitsSuccessorCatchUp, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 3, rules)?;
        for _ in 0..60 {
            world.emit_with_generated_id(1)?;
        }
        world.run_for(200)?;
        world.hold_messages(&[2, 4, 5], |it| {
            matches!(it, SlotMessage::BackfillResponse { .. })
        });
        world.terminate_node(1);
        world.terminate_node(3);
        world.run_for(5000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])?;
        world.check_no_committed_event_lost()
    });
}

/// Both replicas restart before their successors have the older events, and then see only each
/// other. They open the slot with the only logs that have these events.
#[test]
fn epoch_without_a_quorum_preserves_the_sources_of_a_backfill() {
    assert_fails_only_without_rule(Rule::KeepStaleLog, |seed, rules| {
        let mut world = World::new_cluster(seed, 5, 5, rules)?;
        for _ in 0..60 {
            world.emit_with_generated_id(1)?;
        }
        world.run_for(200)?;
        world.hold_messages(&[2, 4, 5], |it| {
            matches!(it, SlotMessage::BackfillResponse { .. })
        });
        world.drain_node(1);
        world.drain_node(3);
        world.run_until_slot_owned(2, &[2, 4])?;
        world.run_for(100)?;
        world.partition(&[1, 3]);
        world.use_default_grace_period();
        for id in [1, 3] {
            world.make_log_writes_durable(id);
            world.kill_node(id);
            world.start_node(id)?;
        }
        world.run_until_slot_owned(1, &[1, 3])?;
        world.run_for(4000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])?;
        world.check_no_committed_event_lost()
    });
}

/// The proposal to drop a forgotten voter times out, and nothing else is pending during the backoff.
/// The core asserts that the tick which proposes again is not that of an idle node.
#[test]
fn node_is_not_idle_while_a_roster_change_is_due() -> Result<(), String> {
    (1..=4).try_for_each(|seed| {
        let mut world = World::new_cluster(seed, 4, 3, EnabledRules::default())?;
        world.hold_messages(&[1], |it| matches!(it, SlotMessage::PaxosPromise { .. }));
        world.destroy_node(4);
        world.forget_node(4)?;
        world.run_for(8000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    })
}

/// Four of seven nodes drain at once, and the agreement on their removal is slow.
#[test]
fn draining_node_waits_for_roster_removal() {
    assert_fails_only_without_rule(Rule::DrainAwaitsRosterRemoval, |seed, rules| {
        let mut world = World::new_cluster(seed, 7, 3, rules)?;
        world.hold_messages(&[1, 2, 3], |it| {
            matches!(it, SlotMessage::PaxosPromise { .. })
        });
        (4..=7).for_each(|id| world.terminate_node(id));
        world.run_for(4000)?;
        world.drop_held_messages();
        world.converge_and_expect_events(&[])
    });
}

/// Promises are slow, and the follower may take over a second to store the base log.
#[test]
fn slow_nodes_still_reach_quorum() {
    assert_fails_only_without_rule(Rule::AdaptEpochOpenTimeout, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.set_fsync_time(150);
        world.set_slow_disk_percent(100);
        let before = world.stats.epochs_opened - world.stats.epochs_with_quorum;
        world.start_opening_slot(1)?;
        world.run_until_healthy()?;
        match world.stats.epochs_opened - world.stats.epochs_with_quorum - before {
            0 => Ok(()),
            count => Err(format!("{count} epochs were opened without a quorum")),
        }
    });
}

#[test]
fn cloned_node_takes_new_identity() {
    assert_fails_only_without_rule(Rule::DetectClonedDisk, |seed, rules| {
        let mut world = World::new_cluster(seed, 3, 3, rules)?;
        world.connect_client_and_join_room(2)?;
        world.clone_node(1)?;
        world.run_for(8000)?;
        world.emit_with_id(4, "at the clone")?;
        world.run_for(500)?;
        world.converge_and_expect_events(&["at the clone"])
    });
}

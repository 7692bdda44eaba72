//! Worlds with automatic membership, and the mutants of its rules.
//!
//! Besides all other failures, nodes join with empty disks, drain, are destroyed and replaced,
//! return after their removal, are cloned, and are forgotten. Links also fail in one direction.

use super::scenarios::takes;
use super::world::{Kind, Odds, SeenElastic, World};
use crate::slots::{Message, Rule, Rules};
use tidings_bounds::sim::{Random, run_all, seeds};

fn run(seed: u64) -> Result<SeenElastic, String> {
    let mut random = Random::new(seed);
    let kind = Kind::ALL[(seed % Kind::ALL.len() as u64) as usize];
    let odds = Odds::draw_elastic(&mut random, kind);
    let text = format!("{kind:?}, {odds:?}");
    let mut world = World::new(random, kind, odds, Rules::default());
    world.run().map_err(|why| format!("{text}: {why}"))?;
    Ok(world.seen_elastic)
}

#[test]
fn no_client_is_misled_while_nodes_come_and_go() {
    let seeds = seeds(200);
    let is_many = seeds.clone().count() >= 200;
    let seen = run_all(seeds, run, SeenElastic::add);
    println!("{seen:?}");
    if is_many {
        seen.assert_all_happened();
    }
}

/// A backend emits at a node that is cut off, while the room's only client is on the other side.
fn loss_in_a_partition(seed: u64, rules: Rules) -> Result<(), String> {
    let mut world = World::elastic_course(seed, 3, 3, rules)?;
    world.client_at(1)?;
    world.part(&[2]);
    world.go_on(4000)?;
    world.say(2, "answered, and lost")?;
    world.go_on(500)?;
    if seed.is_multiple_of(2) {
        // The duty to report it survives a restart.
        world.kill_one(2);
        world.start_one(2)?;
    } else {
        world.breaks(0)?;
    }
    world.heal();
    world.go_on(3000)?;
    world.ends_with(&[])
}

#[test]
fn a_loss_in_a_partition_is_reported() {
    for rule in [
        Rule::TrackUnconfirmed,
        Rule::GapCutsRoom,
        Rule::GapFailsRecovery,
    ] {
        takes(rule, loss_in_a_partition);
    }
}

/// The larger side's owner dies as the partition heals, so the node that was cut off sees a quorum
/// while its own claim is the only one.
#[test]
fn an_owner_without_a_kept_epoch_confirms_nothing() {
    takes(Rule::ConfirmWhenKept, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        let (survivor, victim) = if seed.is_multiple_of(2) {
            (1, 3)
        } else {
            (3, 1)
        };
        world.client_at(survivor)?;
        world.part(&[2]);
        world.go_on(4000)?;
        world.say(2, "answered, and lost")?;
        world.go_on(500)?;
        world.kill_one(victim);
        world.heal();
        world.go_on(3000)?;
        world.start_one(victim)?;
        world.ends_with(&[])
    });
}

/// The owner appends an event just after it is cut off, while it still takes its epoch for kept. It
/// accepts the retry in its next epoch, and the room gets no other event.
#[test]
fn a_loss_at_the_start_of_a_partition_is_reported() {
    takes(Rule::TrackRetried, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.client_at(2)?;
        world.part(&[1]);
        for _ in 0..2 {
            world.say(1, "answered, and lost")?;
            world.go_on(5000)?;
        }
        world.heal();
        world.go_on(3000)?;
        world.ends_with(&[])
    });
}

#[test]
fn the_roster_changes_by_one_voter() {
    takes(Rule::OneChange, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        (0..3).try_for_each(|_| world.join())?;
        world.ends_with(&[])
    });
}

/// Two nodes join that are never asked to hold the slot, and the third voter has missed its reign.
#[test]
fn reigns_move_with_the_roster() {
    takes(Rule::TransferReigns, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.hold(&[2], |it| matches!(it, Message::Install { .. }));
        world.open_now(1)?;
        world.go_on(200)?;
        world.lose_held();
        (0..2).try_for_each(|_| world.join())?;
        world.ends_with(&[])
    });
}

/// Each side of a partition would like to remove the other.
#[test]
fn a_majority_agrees_on_the_roster() {
    takes(Rule::RosterMajority, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 2, rules)?;
        world.remove_after(3000)?;
        world.part(&[4, 5]);
        world.go_on(8000)?;
        world.ends_with(&[])
    });
}

/// A proposer learns that the next roster is agreed, and dies before anyone else does.
#[test]
fn an_accepted_roster_is_proposed_again() {
    takes(Rule::RosterValue, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        world.hold(&[2, 3, 4, 5], |it| matches!(it, Message::Roster { .. }));
        world.join()?;
        world.go_on_until_held_by(1)?;
        world.kill_one(1);
        world.kill_one(6);
        world.lose_held();
        world.go_on(10_000)?;
        world.ends_with(&[])
    });
}

/// A proposal arrives late, after a second proposer has collected its promises.
#[test]
fn a_lower_ballot_is_rejected() {
    takes(Rule::RosterPromise, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        world.hold(&[2, 3, 4, 5], |it| matches!(it, Message::Accept { .. }));
        world.join()?;
        world.go_on_until_held_by(1)?;
        (2..=6).for_each(|id| world.cut_one_way(1, id));
        world.kill_one(6);
        world.go_on_until_held_by(2)?;
        world.heal();
        world.go_on(600)?;
        for proposer in [1, 2] {
            world.let_go(proposer, 3);
            world.let_go(proposer, 4);
        }
        world.go_on(30)?;
        world.lose_held();
        world.ends_with(&[])
    });
}

fn tells_of_roster(message: &Message) -> bool {
    matches!(
        message,
        Message::Roster { .. } | Message::Prepare { .. } | Message::Accept { .. }
    )
}

/// A node misses two promotions, and takes itself and one other for a majority.
#[test]
fn promises_under_another_roster_do_not_count() {
    takes(Rule::FenceSeal, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.hold(&[3], tells_of_roster);
        (0..2).try_for_each(|_| world.join())?;
        world.go_on(4000)?;
        world.part(&[2, 3]);
        world.go_on(4000)?;
        world.lose_held();
        world.ends_with(&[])
    });
}

/// Two promotions happen between an opener's promises and its reign.
#[test]
fn no_reign_is_stored_across_a_change() {
    takes(Rule::FenceInstall, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.hold(&[1], |it| matches!(it, Message::Promised { .. }));
        (0..2).try_for_each(|_| world.join())?;
        world.go_on(2500)?;
        world.hold(&[1, 2, 4, 5], |it| {
            matches!(it, Message::Install { .. } | Message::Promised { .. })
        });
        world.open_now(3)?;
        world.go_on(80)?;
        world.hold(&[3], tells_of_roster);
        world.deafen(2, true);
        for id in [1, 2, 4, 5] {
            world.cut_one_way(3, id);
        }
        world.go_on(700)?;
        world.let_go(3, 2);
        world.hold(&[3], tells_of_roster);
        world.go_on(50)?;
        world.lose_held();
        world.ends_with(&[])
    });
}

/// Only its opener stores a reign with a high epoch. The one other node that promised that epoch
/// agrees to two promotions, and is never asked about the slot again.
#[test]
fn epochs_start_above_the_floor() {
    takes(Rule::EpochFloor, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.part(&[1]);
        world.go_on(600)?;
        world.hold(&[2], |it| matches!(it, Message::Install { .. }));
        (0..30).try_for_each(|_| world.open_now(3))?;
        world.go_on(200)?;
        world.heal();
        world.part(&[3]);
        for id in [4, 5] {
            world.cut_one_way(3, id);
            world.cut_one_way(id, 3);
        }
        world.hold(&[2], |it| matches!(it, Message::Seal { .. }));
        (0..2).try_for_each(|_| world.join())?;
        world.go_on(5000)?;
        world.part(&[2, 3]);
        world.go_on(10_000)?;
        world.say(1, "known")?;
        world.go_on(500)?;
        world.lose_held();
        world.ends_with(&["known"])
    });
}

/// The two nodes that are first for the slot return after their removal, and restart before they
/// are promoted.
#[test]
fn only_voters_hold_kept_epochs() {
    takes(Rule::VotersHold, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        for id in [1, 3] {
            world.kill_one(id);
            world.go_on(6000)?;
        }
        world.hold(&[2], |it| matches!(it, Message::Promised { .. }));
        [1, 3].into_iter().try_for_each(|id| world.start_one(id))?;
        world.go_on(4000)?;
        world.say(2, "known")?;
        world.go_on(200)?;
        world.kill_one(1);
        world.kill_one(3);
        world.go_on(5000)?;
        world.lose_held();
        world.ends_with(&["known"])
    });
}

/// Both copies of the slot are cut off for so long that the majority removes them.
#[test]
fn an_owner_without_a_quorum_keeps_nothing() {
    takes(Rule::Demote, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        world.remove_after(6000)?;
        world.part(&[1, 3]);
        world.go_on(12_000)?;
        world.client_at(2)?;
        world.say(1, "answered, and lost")?;
        world.go_on(500)?;
        world.heal();
        world.ends_with(&[])
    });
}

/// Both copies of the slot restart slowly, while the cluster has its size without them.
#[test]
fn the_last_copy_is_awaited() {
    takes(Rule::AwaitLastCopy, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        world.say(1, "known")?;
        world.go_on(100)?;
        world.kill_one(1);
        world.kill_one(3);
        world.go_on(30_000)?;
        world.ends_with(&["known"])
    });
}

/// Both nodes that hold the slot are destroyed, and a new node joins.
#[test]
fn replaced_nodes_are_removed_even_with_the_last_copy() -> Result<(), String> {
    let mut world = World::elastic_course(1, 5, 3, Rules::default())?;
    world.destroy_one(1);
    world.destroy_one(3);
    world.go_on(2000)?;
    world.join()?;
    world.go_on(20_000)?;
    assert_eq!(world.voters(), [2, 4, 5, 6]);
    world.ends_with(&[])
}

#[test]
fn a_minority_removes_nobody() -> Result<(), String> {
    let mut world = World::elastic_course(1, 5, 2, Rules::default())?;
    world.remove_after(3000)?;
    for id in [3, 4, 5] {
        world.kill_one(id);
    }
    world.go_on(30_000)?;
    assert_eq!(world.voters(), [1, 2, 3, 4, 5]);
    world.ends_with(&[])
}

#[test]
fn no_removal_goes_below_the_size() {
    takes(Rule::KeepSize, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.remove_after(3000)?;
        world.kill_one(2);
        world.go_on(10_000)?;
        world.ends_with(&[])
    });
}

/// Both copies of the slot drain at once, and the older events reach their successors late.
#[test]
fn a_draining_node_waits_for_its_successors() {
    takes(Rule::AwaitSuccessors, |seed, rules| {
        let mut world = World::elastic_course(seed, 5, 3, rules)?;
        for _ in 0..60 {
            world.emit_numbered(1)?;
        }
        world.go_on(200)?;
        world.hold(&[2, 4, 5], |it| matches!(it, Message::Filled { .. }));
        world.terminate(1);
        world.terminate(3);
        world.go_on(5000)?;
        world.lose_held();
        world.ends_with(&[])?;
        world.has_lost_nothing()
    });
}

/// Four of seven drain at once, and the agreement on their removal is slow.
#[test]
fn a_draining_node_waits_for_its_removal() {
    takes(Rule::AwaitRemoval, |seed, rules| {
        let mut world = World::elastic_course(seed, 7, 3, rules)?;
        world.hold(&[1, 2, 3], |it| matches!(it, Message::Promised { .. }));
        (4..=7).for_each(|id| world.terminate(id));
        world.go_on(4000)?;
        world.lose_held();
        world.ends_with(&[])
    });
}

/// Messages wait as they do at nodes that are short of CPU.
#[test]
fn slow_nodes_open_kept_epochs() {
    takes(Rule::AdaptTimeout, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.slow_links(550);
        world.open_now(1)?;
        world.go_on_until_well()
    });
}

#[test]
fn a_clone_takes_a_new_identity() {
    takes(Rule::DetectClones, |seed, rules| {
        let mut world = World::elastic_course(seed, 3, 3, rules)?;
        world.client_at(2)?;
        world.clone_one(1)?;
        world.go_on(8000)?;
        world.say(4, "at the clone")?;
        world.go_on(500)?;
        world.ends_with(&["at the clone"])
    });
}

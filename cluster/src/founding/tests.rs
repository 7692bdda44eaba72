//! Tests of each decision. The simulation of `tidings-history` tests them together.

use super::{Standing::*, *};

const OLD_ID: ClusterId = ClusterId(1);
const NEW_ID: ClusterId = ClusterId(2);
const EMPTY: Standing = Blank {
    is_restored: false,
    is_seed: true,
};
const RESTORED: Standing = Blank {
    is_restored: true,
    is_seed: true,
};

fn founded(id: ClusterId, node_name: &str, has_lost_history: bool) -> Option<Origin> {
    Some(Origin::Founded {
        id,
        node_name: node_name.into(),
        has_lost_history,
    })
}

fn origin_of(change: impl FnOnce(&mut StoreSummary)) -> Option<Origin> {
    let mut store = StoreSummary {
        roster: StoredRoster::Alone,
        origin: None,
        has_history: false,
        has_accounts: false,
        is_restored: false,
    };
    change(&mut store);
    store.origin_at_start("a", NEW_ID)
}

/// Returns the survey of the empty seed `a`, in a cluster of size 3.
fn survey(others: &[Standing]) -> Survey {
    let contact = |(name, standing): (&str, &Standing)| Contact {
        name: name.into(),
        standing: *standing,
    };
    Survey {
        own: contact(("a", &EMPTY)),
        cluster_size: Some(3),
        contacts: ["b", "c"].into_iter().zip(others).map(contact).collect(),
        has_silent_seed: false,
    }
}

fn with_silent_seed(survey: Survey) -> Survey {
    Survey {
        has_silent_seed: true,
        ..survey
    }
}

fn member(id: ClusterId, is_new: bool) -> Standing {
    Member { id, is_new }
}

#[test]
fn only_a_used_store_founds_a_cluster_at_its_start() {
    let used = founded(NEW_ID, "a", false);
    assert_eq!(origin_of(|_| {}), None);
    assert_eq!(origin_of(|it| it.has_history = true), used);
    assert_eq!(origin_of(|it| it.has_accounts = true), used);
    let restored = |has_history| {
        origin_of(|it| {
            (it.has_accounts, it.is_restored, it.has_history) = (true, true, has_history)
        })
    };
    assert_eq!(restored(false), None);
    assert_eq!(restored(true), founded(NEW_ID, "a", true));
}

#[test]
fn founder_keeps_its_id_unless_it_is_a_clone_of_a_single_node() {
    let start = |roster, name| {
        origin_of(|it| (it.roster, it.origin) = (roster, founded(OLD_ID, name, true)))
    };
    assert_eq!(start(StoredRoster::Alone, "a"), founded(OLD_ID, "a", true));
    assert_eq!(start(StoredRoster::Alone, "b"), founded(NEW_ID, "a", true));
    let member = start(StoredRoster::Shared(OLD_ID), "b");
    assert_eq!(member, Some(Origin::Joined(Some(OLD_ID))));
}

#[test]
fn last_voter_of_a_provisional_roster_is_not_blank() {
    let start = |roster, has_history| {
        origin_of(|it| {
            (it.roster, it.has_history) = (roster, has_history);
            (it.origin, it.has_accounts) = (Some(Origin::Joined(None)), true);
        })
    };
    let unidentified = Some(Origin::Joined(None));
    assert_eq!(start(StoredRoster::Provisional, true), unidentified);
    assert_eq!(
        start(StoredRoster::Alone, true),
        founded(NEW_ID, "a", false)
    );
    assert_eq!(start(StoredRoster::Alone, false), None);
}

#[test]
fn only_members_of_the_same_or_of_an_unknown_cluster_link() {
    let own = member(OLD_ID, false);
    for (other, may_link) in [
        (member(OLD_ID, true), true),
        (Unidentified, true),
        (member(NEW_ID, false), false),
        (Undecided, false),
        (EMPTY, false),
    ] {
        assert_eq!([own.may_link(other), other.may_link(own)], [may_link; 2]);
    }
    assert!(!EMPTY.may_link(EMPTY) && !EMPTY.may_link(Unidentified));
}

#[test]
fn cluster_of_one_is_joined_only_if_every_seed_has_answered() {
    let (established, new) = (member(OLD_ID, false), member(NEW_ID, true));
    let hurried = |others: &[Standing]| with_silent_seed(survey(others)).decide();
    let join = |id| Ok(Decision::Join(id));
    assert_eq!(hurried(&[new, established]), join(Some(OLD_ID)));
    let with_old_peer = with_silent_seed(survey(&[new, Unidentified]));
    assert_eq!(with_old_peer.decide(), join(None));
    let with_new_peer = with_silent_seed(survey(&[new]));
    assert_eq!(with_new_peer.decide(), Err(Obstacle::SilentSeed));
    assert_eq!(
        survey(&[new, Undecided]).decide(),
        Err(Obstacle::SilentSeed)
    );
    assert_eq!(survey(&[new, EMPTY]).decide(), join(Some(NEW_ID)));
}

#[test]
fn blank_node_does_not_choose_between_clusters() {
    for is_new in [false, true] {
        let decision = survey(&[member(OLD_ID, is_new), member(NEW_ID, is_new)]).decide();
        assert_eq!(decision, Err(Obstacle::SeveralClusters("b, c".into())));
    }
}

#[test]
fn first_blank_node_founds_once_all_are_present() {
    let found = |has_lost_history| Ok(Decision::Found { has_lost_history });
    let all = || survey(&[EMPTY, EMPTY]);
    assert_eq!(all().decide(), found(false));
    assert_eq!(with_silent_seed(all()).decide(), Err(Obstacle::SilentSeed));
    let (present, size) = (2, 3);
    let too_few = Obstacle::TooFewNodes { present, size };
    assert_eq!(survey(&[EMPTY]).decide(), Err(too_few));
    let mut without_size = all();
    without_size.cluster_size = None;
    assert_eq!(without_size.decide(), Err(Obstacle::SizeNotSet));
    let other = Obstacle::OtherFounder("c".into());
    assert_eq!(survey(&[EMPTY, RESTORED]).decide(), Err(other));
    let restored_outside_seeds = Blank {
        is_restored: true,
        is_seed: false,
    };
    assert_eq!(
        survey(&[EMPTY, restored_outside_seeds]).decide(),
        found(true)
    );
}

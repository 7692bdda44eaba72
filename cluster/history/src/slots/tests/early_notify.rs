//! What a follower is told with the entry that it copies, and not after it.

use bytes::Bytes;

use super::cluster::{Group, place, settings};
use crate::slots::*;

/// How many messages it takes until a follower that asks for an event, and listens, has its answer
/// and the event.
fn messages(hears_ahead: bool) -> usize {
    let mut group = Group::new(3, &settings());
    if !hears_ahead {
        group.all_are_older();
    }
    let owner = group.owner(0).expect("a slot is owned");
    let follower = group.nodes[&owner].peek(0).copies[1];
    group.join(follower, 0, "trades:1");
    group.rest.clear();
    let before = group.messages;
    let answer = group.emit(follower, "trades:1", 1, Bytes::from_static(b"!"));
    assert!(
        matches!(answer, SlotAnswer::Done { copies: 2, .. }),
        "{answer:?}"
    );
    let rest = group.rest.remove(&follower).unwrap_or_default();
    let delivered =
        |it: &Action| matches!(it, Action::Deliver { entries, .. } if entries.len() == 1);
    assert_eq!(
        rest.iter().filter(|it| delivered(it)).count(),
        1,
        "{rest:?}"
    );
    group.messages - before
}

#[test]
fn a_follower_is_told_with_the_copy_if_it_knows_that() {
    // It asks, is sent the entry and what to do then, and answers.
    assert_eq!(messages(true), 4);
    // It asks, is sent the entry, and answers; then come the event and the answer.
    assert_eq!(messages(false), 5);
}

/// Its answer to the owner is lost, so the owner learns later than anybody else that all have the event.
#[test]
fn a_place_that_only_the_follower_knows_is_waited_for() {
    let mut group = Group::new(3, &settings());
    let owner = group.owner(0).expect("a slot is owned");
    let follower = group.nodes[&owner].peek(0).copies[1];
    group.holds = |message| matches!(message, Message::Copied { .. });
    let answer = group.emit(follower, "trades:1", 1, Bytes::from_static(b"!"));
    group.holds = |_| false;
    let after = Some(place(answer));
    let (room, limit) = (Bytes::from_static(b"trades:1"), 1);
    let read = group.ask(owner, 0, Request::History { room, after, limit });
    assert!(
        matches!(&read, SlotAnswer::Entries { entries, .. } if entries.is_empty()),
        "{read:?}"
    );
}

//! PURE: sorts entries that were committed together in different slots into the order in which this
//! node's emitters submitted them.
//!
//! Slots are ordered independently, but a client may be in rooms of several slots.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use crate::slots::{Action, Entry, SlotNo, SlotResponse};

/// Reorders deliveries into submission order and moves them before the responses to their appends.
/// `slot_of` maps a request id to its slot; request ids increase with submission time.
pub(super) fn sort_deliveries_by_submission(
    actions: &mut Vec<Action>,
    slot_of: impl Fn(u64) -> Option<SlotNo>,
) {
    let is_delivery = |action: &&Action| matches!(action, Action::DeliverEntries { .. });
    let is_response = |action: &Action| matches!(action, Action::CompleteRequest { .. });
    if actions.iter().filter(is_delivery).count() < 2 || !actions.iter().any(is_response) {
        return;
    }
    let mut start = 0;
    while start < actions.len() {
        let end = start
            + actions[start..]
                .iter()
                .take_while(|it| is_reorderable(it))
                .count();
        let rest_len = actions.len() - end;
        sort_action_batch(actions, start..end, &slot_of);
        start = actions.len() - rest_len + 1;
    }
}

/// Returns whether a delivery may be moved across this action, which holds unless the action
/// changes the state of a feed.
fn is_reorderable(action: &Action) -> bool {
    matches!(
        action,
        Action::DeliverEntries { .. }
            | Action::CompleteRequest { .. }
            | Action::LogCommitted { .. }
            | Action::StoreLogWrites { .. }
            | Action::SendMessage { .. }
    )
}

fn sort_action_batch(
    actions: &mut Vec<Action>,
    batch: Range<usize>,
    slot_of: &impl Fn(u64) -> Option<SlotNo>,
) {
    let (mut first_request, mut delivered) = (HashMap::new(), Vec::new());
    for action in &mut actions[batch.clone()] {
        match action {
            Action::DeliverEntries { slot, entries } => {
                delivered.push((*slot, std::mem::take(entries)))
            }
            Action::CompleteRequest {
                request_id,
                response: SlotResponse::Committed { position, .. },
            } => {
                if let Some(slot) = slot_of(*request_id) {
                    let first = first_request
                        .entry((slot, position.seq))
                        .or_insert(*request_id);
                    *first = (*first).min(*request_id);
                }
            }
            _ => {}
        }
    }
    if delivered.is_empty() {
        return;
    }
    let mut latest = [0_u64; SlotNo::MAX as usize + 1];
    let mut entries: Vec<(u64, SlotNo, Arc<Entry>)> = Vec::new();
    for (slot, of_slot) in delivered {
        let latest = &mut latest[usize::from(slot)];
        for entry in of_slot {
            // Entries submitted by other nodes stay behind their predecessors in the slot.
            let request_id = first_request.get(&(slot, entry.position.seq));
            *latest = request_id.map_or(*latest, |request_id| (*latest).max(*request_id));
            entries.push((*latest, slot, entry));
        }
    }
    entries.sort_by_key(|(request_id, ..)| *request_id);
    let runs = entries.chunk_by(|(_, one, _), (_, other, _)| one == other);
    let sorted = runs.map(|run| Action::DeliverEntries {
        slot: run[0].1,
        entries: run.iter().map(|(.., entry)| entry.clone()).collect(),
    });
    let start = batch.start;
    actions
        .extract_if(batch, |it| matches!(it, Action::DeliverEntries { .. }))
        .for_each(drop);
    actions.splice(start..start, sorted);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::slots::{EntryBody, Position};

    fn position_at(seq: u64) -> Position {
        Position {
            seq,
            ..Position::default()
        }
    }

    fn deliver_action(slot: SlotNo, seqs: &[u64]) -> Action {
        let entry = |seq: &u64| {
            let body = EntryBody::Event {
                room: Bytes::new(),
                emit_id: Bytes::new(),
                payload: None,
            };
            Arc::new(Entry {
                position: position_at(*seq),
                appended_at_ms: 0,
                body,
            })
        };
        let entries = seqs.iter().map(entry).collect();
        Action::DeliverEntries { slot, entries }
    }

    fn commit_response_action(request_id: u64, seq: u64) -> Action {
        let response = SlotResponse::Committed {
            position: position_at(seq),
            replica_count: 1,
            quorum_committed: true,
        };
        Action::CompleteRequest {
            request_id,
            response,
        }
    }

    fn sorted(mut actions: Vec<Action>, slot_of: impl Fn(u64) -> Option<SlotNo>) -> Vec<Action> {
        sort_deliveries_by_submission(&mut actions, slot_of);
        actions
    }

    fn describe_actions(actions: Vec<Action>) -> Vec<String> {
        let described = actions.into_iter().map(|action| match action {
            Action::DeliverEntries { slot, entries } => {
                let seqs = entries.iter().map(|entry| entry.position.seq);
                format!("{slot}: {:?}", seqs.collect::<Vec<_>>())
            }
            Action::CompleteRequest { request_id, .. } => format!("answer {request_id}"),
            other => format!("{other:?}"),
        });
        described.collect()
    }

    #[test]
    fn entries_across_slots_follow_submission_order() {
        // Odd requests go to slot 1, even ones to slot 2. Entry 8 of slot 2 is from another node.
        let slot_of = |request_id| Some(if request_id % 2 == 1 { 1 } else { 2 });
        let actions = vec![
            deliver_action(1, &[5, 6]),
            commit_response_action(11, 5),
            commit_response_action(13, 6),
            deliver_action(2, &[7, 8, 9]),
            commit_response_action(12, 7),
            commit_response_action(14, 9),
        ];
        let expected = [
            "1: [5]",
            "2: [7, 8]",
            "1: [6]",
            "2: [9]",
            "answer 11",
            "answer 13",
            "answer 12",
            "answer 14",
        ];
        assert_eq!(describe_actions(sorted(actions, slot_of)), expected);
    }

    #[test]
    fn deliveries_are_not_reordered_across_feed_changes() {
        let room = Bytes::new();
        let cut = Action::InterruptRoomFeed { slot: 1, room };
        let actions = vec![
            deliver_action(2, &[1]),
            commit_response_action(2, 1),
            cut.clone(),
            deliver_action(1, &[1]),
            commit_response_action(1, 1),
        ];
        let expected = [
            "2: [1]",
            "answer 2",
            &format!("{cut:?}"),
            "1: [1]",
            "answer 1",
        ];
        assert_eq!(
            describe_actions(sorted(actions, |request_id| Some(request_id as SlotNo))),
            expected
        );
    }
}

//! PURE: sorts entries that were committed together in different slots into the order in which this
//! node's emitters submitted them.
//!
//! Slots are ordered independently, but a client may be in rooms of several slots.

use std::collections::HashMap;
use std::sync::Arc;

use crate::slots::{Action, Entry, SlotNo, SlotResponse};

/// Reorders deliveries into submission order and moves them before the responses to their appends.
/// `slot_of` maps a request id to its slot; request ids increase with submission time.
pub(super) fn sort_deliveries_by_submission(
    actions: Vec<Action>,
    slot_of: impl Fn(u64) -> Option<SlotNo>,
) -> Vec<Action> {
    let is_delivery = |action: &&Action| matches!(action, Action::DeliverEntries { .. });
    let is_response = |action: &Action| matches!(action, Action::CompleteRequest { .. });
    if actions.iter().filter(is_delivery).count() < 2 || !actions.iter().any(is_response) {
        return actions;
    }
    let mut ordered = Vec::with_capacity(actions.len());
    let mut batch = Vec::new();
    for action in actions {
        if is_reorderable(&action) {
            batch.push(action);
        } else {
            sort_action_batch(&mut batch, &slot_of, &mut ordered);
            ordered.push(action);
        }
    }
    sort_action_batch(&mut batch, &slot_of, &mut ordered);
    ordered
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
    batch: &mut Vec<Action>,
    slot_of: &impl Fn(u64) -> Option<SlotNo>,
    ordered: &mut Vec<Action>,
) {
    let mut first_request = HashMap::new();
    let (mut delivered, mut others) = (Vec::new(), Vec::new());
    for action in batch.drain(..) {
        match action {
            Action::DeliverEntries { slot, entries } => delivered.push((slot, entries)),
            other => {
                if let Action::CompleteRequest {
                    request_id,
                    response,
                } = &other
                    && let SlotResponse::Committed { position, .. } = response
                    && let Some(slot) = slot_of(*request_id)
                {
                    let first: &mut u64 = first_request
                        .entry((slot, position.seq))
                        .or_insert(*request_id);
                    *first = (*first).min(*request_id);
                }
                others.push(other);
            }
        }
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
    for run in entries.chunk_by(|(_, one, _), (_, other, _)| one == other) {
        let entries = run.iter().map(|(.., entry)| entry.clone()).collect();
        let slot = run[0].1;
        ordered.push(Action::DeliverEntries { slot, entries });
    }
    ordered.append(&mut others);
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
        assert_eq!(
            describe_actions(sort_deliveries_by_submission(actions, slot_of)),
            expected
        );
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
            describe_actions(sort_deliveries_by_submission(actions, |request_id| Some(
                request_id as SlotNo
            ))),
            expected
        );
    }
}

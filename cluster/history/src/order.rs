//! PURE: sorts entries that were committed together in different slots into the order in which this
//! node's emitters submitted them.
//!
//! Slots are ordered independently, but a client may be in rooms of several slots.

use std::sync::Arc;

use crate::slots::{Action, Entry, SlotNo, SlotResponse};

/// Collects the deliveries up to the next change of a feed, in submission order. Also returns the
/// number of actions to execute after them, which include the responses to their appends.
///
/// `slot_of` maps a request id to its slot; request ids increase with submission time.
pub(super) fn next_deliveries(
    actions: &[Action],
    slot_of: impl Fn(u64) -> Option<SlotNo>,
) -> (usize, Vec<(SlotNo, Arc<Entry>)>) {
    let count = actions
        .iter()
        .position(|it| !is_reorderable(it))
        .map_or(actions.len(), |at| at + 1);
    let (mut requests, mut deliveries) = (Vec::new(), Vec::new());
    for action in &actions[..count] {
        match action {
            Action::DeliverEntries { slot, entries } => {
                deliveries.extend(entries.iter().map(|entry| (0, *slot, entry)))
            }
            Action::CompleteRequest {
                request_id,
                response: SlotResponse::Committed { position, .. },
            } => requests
                .extend(slot_of(*request_id).map(|slot| ((slot, position.seq), *request_id))),
            _ => {}
        }
    }
    requests.sort_unstable();
    let mut latest_ids = [0; SlotNo::MAX as usize + 1];
    for (request_id, slot, entry) in &mut deliveries {
        let (key, latest_id) = (
            (*slot, entry.position.seq),
            &mut latest_ids[usize::from(*slot)],
        );
        // Entries submitted by other nodes stay behind their predecessors in the slot.
        if let Some((found, id)) = requests.get(requests.partition_point(|it| it.0 < key))
            && *found == key
        {
            *latest_id = (*latest_id).max(*id);
        }
        *request_id = *latest_id;
    }
    deliveries.sort_by_key(|(request_id, ..)| *request_id);
    let entries = deliveries
        .iter()
        .map(|&(_, slot, entry)| (slot, entry.clone()));
    (count, entries.collect())
}

/// Returns whether a delivery may be moved across this action, which holds unless the action
/// changes a feed or its source.
fn is_reorderable(action: &Action) -> bool {
    match action {
        Action::RoomJoined { .. }
        | Action::InterruptRoomFeed { .. }
        | Action::EpochChanged { .. }
        | Action::SlotOpened { .. }
        | Action::SlotClosed { .. } => false,
        Action::DeliverEntries { .. }
        | Action::CompleteRequest { .. }
        | Action::CompleteRetry { .. }
        | Action::LogCommitted { .. }
        | Action::StoreLogWrites { .. }
        | Action::SendMessage { .. }
        | Action::RecoveryRecordTakenOver { .. }
        | Action::RenewRecoveryRecords { .. }
        | Action::EmitDeduplicated { .. }
        | Action::GapMarkerAppended { .. }
        | Action::FsyncEpochPromise { .. }
        | Action::FsyncMembership { .. }
        | Action::SlotOpenStarted { .. }
        | Action::SlotOpenAborted { .. }
        | Action::EpochLostQuorum { .. } => true,
    }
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

    fn next_seqs(
        actions: &[Action],
        slot_of: impl Fn(u64) -> Option<SlotNo>,
    ) -> (usize, Vec<(SlotNo, u64)>) {
        let (count, entries) = next_deliveries(actions, slot_of);
        (
            count,
            entries
                .iter()
                .map(|(slot, entry)| (*slot, entry.position.seq))
                .collect(),
        )
    }

    #[test]
    fn entries_across_slots_follow_submission_order() {
        // Odd requests go to slot 1, even ones to slot 2. Entry 8 of slot 2 is from another node.
        let slot_of = |request_id| Some(if request_id % 2 == 1 { 1 } else { 2 });
        let actions = vec![
            deliver_action(1, &[5, 6]),
            commit_response_action(11, 5),
            commit_response_action(13, 6),
            Action::RecoveryRecordTakenOver {
                private_session_id: Bytes::new(),
                evicted_connection: Default::default(),
            },
            Action::EmitDeduplicated {
                room: Bytes::new(),
                emit_id: Bytes::new(),
            },
            deliver_action(2, &[7, 8, 9]),
            commit_response_action(12, 7),
            commit_response_action(14, 9),
        ];
        let expected = vec![(1, 5), (2, 7), (2, 8), (1, 6), (2, 9)];
        assert_eq!(next_seqs(&actions, slot_of), (8, expected));
    }

    #[test]
    fn deliveries_are_not_reordered_across_feed_changes() {
        let room = Bytes::new();
        let cut = Action::InterruptRoomFeed { slot: 1, room };
        let actions = vec![
            deliver_action(2, &[1]),
            commit_response_action(2, 1),
            cut,
            deliver_action(1, &[1]),
            commit_response_action(1, 1),
        ];
        let slot_of = |request_id| Some(request_id as SlotNo);
        assert_eq!(next_seqs(&actions, slot_of), (3, vec![(2, 1)]));
        assert_eq!(next_seqs(&actions[3..], slot_of), (2, vec![(1, 1)]));
    }
}

//! Reads the events that a returning client missed, and builds their replay.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tidings_history::{
    RecoveredState, RecoveryOutcome,
    slots::{DeliveryCursor as SlotPositions, Entry, EntryBody, ReconnectOffset},
};
use tidings_protocol::reason::Reason;

use super::RecoveryService;
use crate::{
    cursor::{
        progress::{CatchUpProgress, ClientOffset},
        room,
        slot::SlotNo,
    },
    memory_budget::MemoryBudget,
    recovery::{
        metrics::AttemptResult,
        reader::{ReplayError, ReplayReader},
        replay::{MissedEvent, ReplayCache},
        socket_state::{
            CatchUpEvents, MissedEventsOutcome, MissedEventsReplay, ReturningClient,
            RoomLogSubscription,
        },
    },
};

impl RecoveryService {
    /// Reads the events that a returning client missed. Its socket must already be in all its rooms
    /// and buffering new events.
    pub(crate) async fn read_missed_events(
        &self,
        returning: Box<ReturningClient>,
        budget: &MemoryBudget,
    ) -> MissedEventsOutcome {
        // A removal since the admission may have missed the socket. The client's retry applies it.
        if !self
            .find_removals(&returning)
            .await
            .is_ok_and(|it| it.is_empty())
        {
            self.metrics.record(&returning, AttemptResult::Unavailable);
            return MissedEventsOutcome::TransientFailure(Reason::Unavailable);
        }
        let ReturningClient {
            recovery_record,
            client_reported_offset,
            ..
        } = &*returning;
        let text = client_reported_offset
            .as_ref()
            .map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let cursor = client_reported_offset.as_deref().map(ClientOffset::decode);
        let positions: SlotPositions = match &cursor {
            Some(Ok(offset)) => offset.cursor.iter().collect(),
            _ => SlotPositions::new(),
        };
        let presented = match (&text, &cursor) {
            (Some(text), Some(Ok(_))) => ReconnectOffset::Valid(text, &positions),
            (Some(text), Some(Err(_))) => ReconnectOffset::Unreadable(text),
            _ => ReconnectOffset::Absent,
        };
        let has_invalid_offset =
            matches!(cursor, Some(Err(_))) && text != recovery_record.previous_session_offset;
        let progress = match &cursor {
            Some(Ok(offset)) if text != recovery_record.previous_session_offset => offset.progress,
            _ => CatchUpProgress::default(),
        };
        let mut reader = self.replay_reader(&returning.namespace, budget);
        // Keeps the events in the cache until the replay has them.
        let mut events = Vec::new();
        let mut share = |slot, entry: &Entry| {
            let event = reader.share(slot, entry)?;
            let entry = event.entry.clone();
            events.push(event);
            Ok(entry)
        };
        let mut outcome = self
            .event_log
            .recover_client(
                recovery_record,
                presented,
                returning.wants_room_names,
                &mut share,
            )
            .await;
        let mut catch_ups = Vec::new();
        if matches!(outcome, RecoveryOutcome::Recovered(_)) {
            match read_remaining_catch_ups(&mut reader, &returning, progress).await {
                Ok(remaining) => catch_ups = remaining,
                Err(error) => outcome = error.into(),
            }
        }
        let is_memory_short = reader.is_memory_short;
        let is_transient = matches!(outcome, RecoveryOutcome::RetryLater);
        let failure = match outcome {
            RecoveryOutcome::Recovered(recovered) => {
                let replay = build_missed_events_replay(
                    &self.replay_cache,
                    &returning,
                    *recovered,
                    catch_ups,
                );
                if self.replay_stalls.admit(&returning, &replay) {
                    self.metrics.record(&returning, AttemptResult::Recovered);
                    return MissedEventsOutcome::Recovered(Box::new(replay));
                }
                AttemptResult::UnreadableEvent
            }
            RecoveryOutcome::Unrecoverable if has_invalid_offset => AttemptResult::InvalidOffset,
            RecoveryOutcome::Unrecoverable if is_memory_short => AttemptResult::ReplayTooLarge,
            RecoveryOutcome::Unrecoverable => AttemptResult::HistoryIncomplete,
            RecoveryOutcome::RetryLater if is_memory_short => AttemptResult::MemoryShort,
            RecoveryOutcome::RetryLater => AttemptResult::Unavailable,
        };
        self.metrics.record(&returning, failure);
        if is_transient {
            return MissedEventsOutcome::TransientFailure(Reason::Unavailable);
        }
        self.replace_unrecoverable_record(returning).await
    }

    pub(crate) fn replay_reader<'a>(
        &'a self,
        namespace: &'a str,
        budget: &'a MemoryBudget,
    ) -> ReplayReader<'a> {
        ReplayReader::new(&self.event_log, &self.replay_cache, budget, namespace)
    }

    /// Deletes a record that cannot be recovered from, and starts a new one for the client.
    async fn replace_unrecoverable_record(
        &self,
        returning: Box<ReturningClient>,
    ) -> MissedEventsOutcome {
        self.release_taken_over_record(&returning, false).await;
        let opened = self.start_new_recovery_record(returning.client_reported_offset);
        MissedEventsOutcome::Unrecoverable(Box::new((returning.identity_if_recovery_fails, opened)))
    }
}

/// Reads the earlier events that a returning client had asked for and not yet received.
async fn read_remaining_catch_ups(
    reader: &mut ReplayReader<'_>,
    returning: &ReturningClient,
    progress: CatchUpProgress,
) -> Result<Vec<CatchUpEvents>, ReplayError> {
    let remaining = returning
        .catch_ups
        .as_ref()
        .map(|it| it.remaining_after(progress));
    let mut replays = Vec::new();
    for catch_up in remaining.unwrap_or_default() {
        let key = room::room_log_key(&returning.namespace, &catch_up.room);
        let Some((_, start)) = returning.recovery_record.room_positions.get(&key) else {
            continue;
        };
        let read = reader
            .read_catch_up(
                &catch_up,
                *start,
                &|room| returning.is_in(room),
                returning
                    .catch_ups
                    .as_ref()
                    .filter(|_| !returning.wants_room_names),
            )
            .await?;
        if !read.is_complete && !catch_up.is_incomplete {
            return Err(ReplayError::Impossible);
        }
        replays.push((catch_up.number, read.events));
    }
    Ok(replays)
}

/// Builds the replay for a recovered socket.
fn build_missed_events_replay(
    cache: &ReplayCache,
    returning: &ReturningClient,
    recovered: RecoveredState,
    catch_ups: Vec<CatchUpEvents>,
) -> MissedEventsReplay {
    let entries = recovered
        .missed_entries
        .iter()
        .filter_map(|entry| find_missed_event(cache, entry, returning));
    let starts = recovered
        .subscriptions
        .into_iter()
        .filter_map(|subscription| {
            let start_position = recovered.room_positions.get(subscription.room())?.1;
            let name = room::split_room_log_key(subscription.room())?.1.to_owned();
            Some((
                name,
                RoomLogSubscription {
                    start_position,
                    subscription,
                },
            ))
        });
    let had = recovered
        .received_multi_room_events
        .iter()
        .filter_map(|entry| {
            let (key, id) = entry.as_multi_room_event()?;
            let room = room::split_room_log_key(key)?.1.into();
            Some((id.clone(), (room, entry.position)))
        });
    let seen = recovered.replayed_up_to.iter();
    let seen =
        seen.filter_map(|(key, at)| Some((room::split_room_log_key(key)?.1.to_owned(), *at)));
    MissedEventsReplay {
        catch_ups,
        cursor_before_replay: recovered.cursor_before_replay.into_iter().collect(),
        missed_events: merge_events_by_timestamp(entries),
        cursor_after_replay: recovered.cursor_after_replay.into_iter().collect(),
        received_multi_room_emits: had.collect(),
        replay_end_by_room: seen.collect(),
        room_subscriptions: starts.collect(),
    }
}

/// Returns the shared copy of a missed entry, or `None` if the socket is excluded from it.
fn find_missed_event(
    cache: &ReplayCache,
    entry: &Entry,
    returning: &ReturningClient,
) -> Option<Arc<MissedEvent>> {
    let EntryBody::Event { room, .. } = &entry.body else {
        return None;
    };
    let (slot, _) = returning.recovery_record.room_positions.get(room)?;
    let event = cache
        .get(*slot, entry.position)
        .expect("the reader holds every event that it has read");
    let is_member = |room: &str| returning.is_in(room);
    event
        .is_for(is_member, |room| {
            !returning.wants_room_names && is_member(room)
        })
        .then_some(event)
}

/// Merges per-slot sequences by timestamp. Order within a slot is preserved, even if a change of
/// owner made its clock go back.
fn merge_events_by_timestamp(
    missed: impl Iterator<Item = Arc<MissedEvent>>,
) -> Vec<Arc<MissedEvent>> {
    let mut latest = BTreeMap::<SlotNo, u64>::new();
    let mut timed: Vec<_> = missed
        .map(|missed| {
            let latest = latest.entry(missed.slot).or_default();
            *latest = missed.entry.appended_at_ms.max(*latest);
            (*latest, missed)
        })
        .collect();
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    let mut merged = Vec::with_capacity(timed.len());
    merged.extend(timed.into_iter().map(|(_, missed)| missed));
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_events_of_all_slots_are_merged_by_timestamp() {
        let cache = ReplayCache::default();
        let missed = [(1, 1, 10), (1, 2, 5), (1, 3, 30), (2, 1, 8), (2, 2, 20)]
            .map(|(slot, seq, at_ms)| cache.event_for_test(slot, seq, at_ms));
        let offsets: Vec<_> = merge_events_by_timestamp(missed.into_iter())
            .iter()
            .map(|missed| (missed.slot, missed.entry.position.seq))
            .collect();
        assert_eq!(offsets, [(2, 1), (1, 1), (1, 2), (2, 2), (1, 3)]);
    }
}

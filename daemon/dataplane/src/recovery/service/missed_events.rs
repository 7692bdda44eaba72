//! Reads the events that a returning client missed, and builds their replay.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use tidings_common::memory::MemoryUse;
use tidings_history::{
    RecoveredState, RecoveryOutcome,
    slots::{DeliveryCursor as SlotPositions, Entry, EntryBody, Position, ReconnectOffset},
};
use tidings_protocol::reason::Reason;

use super::RecoveryService;
use crate::{
    cursor::{Cursor, progress::CatchUpProgress, room},
    memory_budget::MemoryBudget,
    peers::clock_offset::MAX_CLOCK_SKEW_MS,
    recovery::{
        catch_up::CatchUp,
        metrics::AttemptResult,
        reader::{CatchUpRecipient, ReplayError, ReplayReader, drop_repeated_copies},
        replay::{MissedEvent, ReplayCache},
        returning::ReturningClient,
        socket_state::{
            CatchUpEvents, MissedEventsOutcome, MissedEventsReplay, RoomLogSubscription,
        },
    },
};

/// Estimated memory of a received copy in a replay that waits for its shard.
const RECEIVED_COPY_BYTES: usize = 224;

impl RecoveryService {
    /// Reads the events that a returning client missed. Its socket must already be in all its rooms
    /// and buffering new events.
    pub(crate) async fn read_missed_events(
        &self,
        returning: Box<ReturningClient>,
        budget: &MemoryBudget,
        is_clustered: bool,
    ) -> MissedEventsOutcome {
        let max_skew_ms = if is_clustered { MAX_CLOCK_SKEW_MS } else { 0 };
        let result = match self.find_missed_removals(&returning).await {
            Ok(removals) if removals.is_empty() => {
                self.read_replay(&returning, budget, max_skew_ms).await
            }
            // A command since the admission may have missed the socket. The client's retry applies it.
            _ => Err(AttemptResult::Unavailable),
        };
        self.metrics.record(
            &returning,
            *result.as_ref().err().unwrap_or(&AttemptResult::Recovered),
        );
        match result {
            Ok(replay) => MissedEventsOutcome::Recovered(Box::new(replay)),
            Err(AttemptResult::Unavailable | AttemptResult::MemoryShort) => {
                MissedEventsOutcome::TransientFailure(Reason::Unavailable)
            }
            Err(_) => self.replace_unrecoverable_record(returning).await,
        }
    }

    async fn read_replay(
        &self,
        returning: &ReturningClient,
        budget: &MemoryBudget,
        max_skew_ms: u64,
    ) -> Result<MissedEventsReplay, AttemptResult> {
        let offset = returning
            .offset
            .as_ref()
            .or(Err(AttemptResult::InvalidOffset))?;
        let cursor = returning.resume_cursor();
        let positions: SlotPositions = cursor.iter().collect();
        let text = cursor.encode().into();
        let reader = self.replay_reader(&returning.namespace, budget).await;
        // Keeps the events in the cache until the replay has them.
        let mut events = Vec::new();
        let mut share = |slot, entry: &Entry| {
            if entry.is_payload_trimmed() {
                reader.charge_received_copy(entry)?;
                return Ok(Arc::new(entry.clone()));
            }
            let event = reader.share(slot, entry)?;
            let entry = event.entry.clone();
            events.push(event);
            Ok(entry)
        };
        let recovering = self.event_log.recover_client(
            &returning.recovery_record,
            ReconnectOffset::Valid(&text, &positions),
            returning.wants_room_names,
            &mut share,
        );
        let mut recovered = match recovering.await {
            RecoveryOutcome::Recovered(recovered) => *recovered,
            RecoveryOutcome::Unrecoverable => {
                return Err(to_result(&reader, ReplayError::Impossible));
            }
            RecoveryOutcome::RetryLater => return Err(to_result(&reader, ReplayError::RetryLater)),
        };
        self.drop_copies_of_past_rooms(&reader, returning, &mut recovered)
            .await
            .map_err(|error| to_result(&reader, error))?;
        let catch_ups = read_remaining_catch_ups(&reader, returning, offset.progress)
            .await
            .map_err(|error| to_result(&reader, error))?;

        let mut missed = Vec::new();
        for entry in &recovered.missed_entries {
            if let Some(event) = find_missed_event(&self.replay_cache, entry, returning)
                && returning
                    .is_recipient(&event, max_skew_ms)
                    .ok_or(AttemptResult::UncertainRooms)?
            {
                missed.push(event);
            }
        }
        let last_sent_cursor =
            match missed.is_empty() && catch_ups.iter().all(|(_, it)| it.is_empty()) {
                true => offset.cursor.clone(),
                false => cursor
                    .iter()
                    .chain(missed.iter().map(|it| (it.slot, it.entry.position)))
                    .collect(),
            };
        let replay = build_missed_events_replay(
            recovered,
            catch_ups,
            missed,
            last_sent_cursor,
            events.len(),
        );
        self.replay_stalls
            .admit(returning, &replay)
            .then_some(replay)
            .ok_or(AttemptResult::UnreadableEvent)
    }

    pub(crate) async fn replay_reader<'a>(
        &'a self,
        namespace: &'a str,
        budget: &'a MemoryBudget,
    ) -> ReplayReader<'a> {
        let (cache, throttle) = (&self.replay_cache, &self.replay_throttle);
        ReplayReader::start(&self.event_log, cache, budget, throttle, namespace).await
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

fn to_result(reader: &ReplayReader<'_>, error: ReplayError) -> AttemptResult {
    match (error, reader.is_memory_short()) {
        (ReplayError::Impossible, true) => AttemptResult::ReplayTooLarge,
        (ReplayError::Impossible, false) => AttemptResult::HistoryIncomplete,
        (ReplayError::RetryLater, true) => AttemptResult::MemoryShort,
        (ReplayError::RetryLater, false) => AttemptResult::Unavailable,
    }
}

/// Reads the earlier events that a returning client had asked for and not yet received.
async fn read_remaining_catch_ups(
    reader: &ReplayReader<'_>,
    returning: &ReturningClient,
    progress: CatchUpProgress,
) -> Result<Vec<CatchUpEvents>, ReplayError> {
    let Some(log) = &returning.catch_ups else {
        return Ok(Vec::new());
    };
    let recipient = CatchUpRecipient {
        is_member: &|room| returning.is_in(room),
        catch_ups: (!returning.wants_room_names).then_some(log),
    };
    let remaining = with_start_positions(returning, log.remaining_after(progress));
    let reading = reader.read_catch_ups(&remaining, recipient, |catch_up, read| match read? {
        read if read.is_complete || catch_up.is_incomplete => Ok((catch_up.number, read.events)),
        _ => Err(ReplayError::Impossible),
    });
    let (mut replays, mut copy_hashes) = (reading.await?, HashSet::new());
    if !returning.wants_room_names {
        for (_, events) in &mut replays {
            drop_repeated_copies(events, &mut copy_hashes);
        }
    }
    if copy_hashes.is_empty() {
        return Ok(replays);
    }
    // The earlier catch-ups may have had copies of the same emits.
    let begun = with_start_positions(returning, log.begun(progress).cloned());
    let reading = reader.read_catch_ups(&begun, recipient, |catch_up, read| {
        let ids = read?
            .events
            .into_iter()
            .filter_map(|it| it.copy_id().cloned());
        Ok(ids.map(|id| (id, catch_up.number)).collect::<Vec<_>>())
    });
    let first_numbers: HashMap<_, _> = reading.await?.into_iter().rev().flatten().collect();
    for (number, events) in &mut replays {
        events.retain(|event| {
            let first = event.copy_id().and_then(|id| first_numbers.get(id));
            first.is_none_or(|first| *first >= *number)
        });
    }
    Ok(replays)
}

/// Pairs catch-ups with their rooms' start positions, and skips those whose room has none.
fn with_start_positions(
    returning: &ReturningClient,
    catch_ups: impl IntoIterator<Item = CatchUp>,
) -> Vec<(Position, CatchUp)> {
    let with_start = |catch_up: CatchUp| {
        let key = room::room_log_key(&returning.namespace, &catch_up.room);
        let (_, start) = returning.recovery_record.room_positions.get(&key)?;
        Some((*start, catch_up))
    };
    catch_ups.into_iter().filter_map(with_start).collect()
}

/// Builds the replay for a recovered socket.
fn build_missed_events_replay(
    recovered: RecoveredState,
    catch_ups: Vec<CatchUpEvents>,
    missed_events: Vec<Arc<MissedEvent>>,
    last_sent_cursor: Cursor,
    read_count: usize,
) -> MissedEventsReplay {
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
                    subscription: subscription.into_guard(),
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
        skipped_count: (read_count - missed_events.len()) as u32,
        missed_events,
        last_sent_cursor,
        cursor_after_replay: recovered.cursor_after_replay.into_iter().collect(),
        received_multi_room_emits: had.collect(),
        _copies_charge: MemoryUse::ClientQueues
            .charge(recovered.received_multi_room_events.len() * RECEIVED_COPY_BYTES),
        replay_end_by_room: seen.collect(),
        room_subscriptions: starts.collect(),
    }
}

/// Returns the shared copy of a missed entry.
fn find_missed_event(
    cache: &ReplayCache,
    entry: &Entry,
    returning: &ReturningClient,
) -> Option<Arc<MissedEvent>> {
    let EntryBody::Event { room, .. } = &entry.body else {
        return None;
    };
    let (slot, _) = returning.recovery_record.room_positions.get(room)?;
    Some(
        cache
            .get(*slot, entry.position)
            .expect("the reader holds every event that it has read"),
    )
}

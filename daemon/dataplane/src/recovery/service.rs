//! The recovery API for shards and emitters: appends to the log, and sockets' recovery records.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use parking_lot::{Mutex, MutexGuard};
use tidings_history::{
    AppendReceipt, History, HistoryError, PendingSubscription, RecordWriteReceipt, RecoveredState,
    RecoveryOutcome,
    slots::{
        DeliveryCursor as SlotPositions, Entry, EntryBody, MULTI_ROOM_ID_SUFFIX, NodeId,
        PrivateSessionId, ReconnectOffset, RecoveryRecord, RecoveryRecordOwner,
    },
};
use tidings_protocol::reason::Reason;
use tidings_storage::Store;

use super::{
    event::LoggedEvent,
    metrics::{AttemptResult, RecoveryMetrics},
    reader::{ReplayError, ReplayReader},
    reconnect_allowance::ReconnectLimitExemptions,
    record::SavedSocket,
    replay::{MissedEvent, ReplayCache},
    socket_state::{
        CatchUpEvents, MissedEventsOutcome, MissedEventsReplay, OwnedRecoveryRecord,
        RecordWriteOutcome, RecoveryRecordDraft, RecoveryRecordRelease, RecoveryStartMode,
        ReturningClient, RoomLogSubscription, recovery_record_slot,
    },
};
use crate::{
    cursor::{
        progress::{CatchUpProgress, ClientOffset},
        room,
        slot::SlotNo,
    },
    event::{EmitRequest, exclude_served_room},
    handler::{AdmittedClient, ConnectError},
    ids,
    memory_budget::MemoryBudget,
};

/// Maximum length of an offset from an earlier `pid` that is remembered. Offsets issued here are
/// shorter.
const MAX_STALE_OFFSET_BYTES: usize = 256;

/// Largest number of target rooms for which each log entry of an emit lists the earlier rooms as
/// exclusions. With more rooms, the entries are identical copies that shards deduplicate. A node of
/// an earlier version delivers every copy, once for each of a client's rooms.
const MAX_ROOMS_FOR_DEDUP_BY_EXCLUSION: usize = 16;

/// A cloneable future for an append. Resolves once the entry is committed and handed to the local
/// shards with members in the room.
pub(crate) type CommitFuture = Shared<BoxFuture<'static, Result<AppendReceipt, HistoryError>>>;

/// Connection state recovery for shards and emitters: appends events to the log, and manages
/// sockets' recovery records.
pub struct RecoveryService {
    store: Store,
    event_log: History,
    /// Identifies this boot of the node in records.
    boot_number: u64,
    connection_counter: AtomicU64,
    /// Maximum time for which a disconnected client can recover.
    recovery_window: Duration,
    replay_cache: ReplayCache,
    /// The `pid`s of permanently ended sockets whose records are about to be deleted.
    ended_private_session_ids: Mutex<HashSet<Arc<str>>>,
    /// Releases of recovery records that did not reach the slot's owner. They are retried, because
    /// a record that appears to be in use never expires.
    record_releases_to_retry: Mutex<Vec<RecoveryRecordRelease>>,
    reconnect_limit_exemptions: ReconnectLimitExemptions,
    pub(super) dropped_patterns: std::sync::OnceLock<super::classes::DroppedPatterns>,
    /// Counts clients' attempts to recover.
    pub metrics: RecoveryMetrics,
}

impl RecoveryService {
    /// Creates the service over an open store and log. `boot_number` identifies this boot of the
    /// node.
    pub fn new(
        store: Store,
        event_log: History,
        boot_number: u64,
        recovery_window: Duration,
    ) -> Self {
        Self {
            store,
            event_log,
            boot_number,
            connection_counter: AtomicU64::new(0),
            recovery_window,
            replay_cache: ReplayCache::default(),
            ended_private_session_ids: Mutex::default(),
            record_releases_to_retry: Mutex::default(),
            reconnect_limit_exemptions: ReconnectLimitExemptions::default(),
            dropped_patterns: Default::default(),
            metrics: RecoveryMetrics::default(),
        }
    }

    /// Returns the node's store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns this node's id in the log.
    pub fn node_id(&self) -> NodeId {
        self.event_log.node_id()
    }

    /// Returns the log.
    pub fn event_log(&self) -> &History {
        &self.event_log
    }

    /// Returns the rate-limit allowance for reconnecting clients.
    pub fn reconnect_limit_exemptions(&self) -> &ReconnectLimitExemptions {
        &self.reconnect_limit_exemptions
    }

    /// Returns whether recovery is enabled.
    pub fn is_enabled(&self) -> bool {
        !self.recovery_window.is_zero()
    }

    /// Returns the maximum time for which a disconnected client can recover.
    pub fn recovery_window(&self) -> Duration {
        self.recovery_window
    }

    /// Returns the memory limit in bytes for the history of all rooms.
    pub fn history_memory_limit_bytes(&self) -> usize {
        self.event_log.memory_limit_bytes() as usize
    }

    /// Appends an event to the log of each room, in call order, and returns one commit future per
    /// room.
    ///
    /// A socket in several of the rooms gets the event once, because each entry excludes the rooms
    /// before its own. With many rooms those lists would dwarf the event, so the entries are
    /// identical copies instead, which shards deduplicate. They are also copies if
    /// `has_disputed_room`, because some nodes then read only some of the entries.
    pub(crate) async fn append_to_room_logs(
        &self,
        request: &EmitRequest,
        rooms: &[Arc<str>],
        id: &str,
        has_disputed_room: bool,
    ) -> Vec<CommitFuture> {
        let mut except: Vec<&str> = request.excluded_rooms.iter().map(String::as_str).collect();
        let encode = |except: &[&str]| LoggedEvent::encode(except.iter().copied(), &request.event);
        let needs_copies = rooms.len() > MAX_ROOMS_FOR_DEDUP_BY_EXCLUSION
            || (has_disputed_room && rooms.len() > 1);
        let copy = needs_copies.then(|| {
            let id = format!("{id}{MULTI_ROOM_ID_SUFFIX}");
            (Bytes::from(id), encode(&except))
        });
        let mut submitted = Vec::with_capacity(rooms.len());
        for room in rooms {
            let (id, payload) = copy.clone().unwrap_or_else(|| {
                let id = match request.rooms.len() {
                    0 | 1 => id.to_owned(),
                    _ => format!("{id} {room}"),
                };
                (id.into(), encode(&except))
            });
            let key = room::room_log_key(&request.namespace, room);
            let response = self.event_log.submit_append(key, id, payload).await;
            let history = self.event_log.clone();
            let committed = async move {
                let done = response.await.unwrap_or(Err(HistoryError::ShuttingDown))?;
                history.wait_until_entries_delivered().await;
                Ok(done)
            };
            submitted.push(committed.boxed().shared());
            exclude_served_room(&mut except, room);
        }
        submitted
    }

    /// Takes over the record of the `pid` that a client presents, or else starts a new record.
    pub(crate) async fn take_over_or_create_record(
        &self,
        namespace: &str,
        admission: &AdmittedClient,
        pid: Option<String>,
        offset: Option<String>,
    ) -> Result<RecoveryStartMode, ConnectError> {
        if let Some(pid) = pid
            && let Some(returning) = self
                .take_over_recovery_record(namespace, admission, pid.into(), offset.clone())
                .await?
        {
            return Ok(RecoveryStartMode::ResumeFromRecord(Box::new(returning)));
        }
        Ok(self.start_new_recovery_record(offset))
    }

    /// Starts a new record for a client without a usable `pid`.
    pub(crate) fn start_new_recovery_record(&self, offset: Option<String>) -> RecoveryStartMode {
        let previous_session_offset =
            offset.filter(|offset| offset.len() <= MAX_STALE_OFFSET_BYTES);
        let (private_session_id, owning_connection) =
            (ids::new_private_session_id(), self.new_record_owner());
        RecoveryStartMode::NewRecord {
            private_session_id,
            owning_connection,
            previous_session_offset,
        }
    }

    fn new_record_owner(&self) -> RecoveryRecordOwner {
        RecoveryRecordOwner {
            node: self.node_id(),
            boot_number: self.boot_number,
            connection_id: self.connection_counter.fetch_add(1, Relaxed) + 1,
        }
    }

    /// Takes a record over for a new connection. Returns `None` if there is none for this user and
    /// namespace.
    async fn take_over_recovery_record(
        &self,
        namespace: &str,
        admission: &AdmittedClient,
        private_session_id: Arc<str>,
        client_reported_offset: Option<String>,
    ) -> Result<Option<ReturningClient>, ConnectError> {
        let user = admission.user.as_deref();
        if !ids::is_private_session_id(&private_session_id)
            || self
                .ended_private_session_ids()
                .contains(&private_session_id)
        {
            self.metrics.record_for_user(user, AttemptResult::NoRecord);
            return Ok(None);
        }
        let (slot, owner) = (
            recovery_record_slot(user, &private_session_id),
            self.new_record_owner(),
        );
        let written = client_reported_offset.as_deref().and_then(|text| {
            let cursor = ClientOffset::decode(text).ok()?.cursor;
            Some((
                text.to_owned().into(),
                cursor.recovery_record_position(slot)?,
            ))
        });
        let taken = self
            .event_log
            .take_over_recovery_record(
                slot,
                private_session_id_to_bytes(&private_session_id),
                owner,
                written,
            )
            .await;
        let taken = match taken {
            Ok(taken) => taken,
            // The log will not recover soon, so admit the client without recovery.
            Err(HistoryError::SlotUnavailable) if self.event_log.rejects_writes() => {
                self.metrics
                    .record_for_user(user, AttemptResult::StorageFailed);
                return Ok(None);
            }
            Err(HistoryError::SlotUnavailable) => {
                self.metrics
                    .record_for_user(user, AttemptResult::Unavailable);
                return Err(ConnectError::Transient(Reason::Unavailable));
            }
            Err(HistoryError::ShuttingDown) => {
                self.metrics
                    .record_for_user(user, AttemptResult::Unavailable);
                return Err(ConnectError::Transient(Reason::ShuttingDown));
            }
            Err(_) => {
                self.metrics.record_for_user(user, AttemptResult::NoRecord);
                return Ok(None);
            }
        };
        let saved = SavedSocket::decode(&taken.recovery_record.opaque_session_data).ok();
        let is_theirs = |saved: &SavedSocket| {
            saved.namespace == namespace && saved.user == user.unwrap_or_default()
        };
        let Some(saved) = saved.filter(is_theirs) else {
            self.metrics.record_for_user(user, AttemptResult::OtherUser);
            // Release the record, because its rightful client may still reconnect.
            let slot_and_owner = (slot, owner);
            self.release_recovery_record(RecoveryRecordRelease {
                private_session_id,
                slot_and_owner,
                keep_for_recovery: true,
            })
            .await;
            return Ok(None);
        };
        Ok(Some(ReturningClient {
            private_session_id,
            socket_id: saved.socket_id,
            namespace: saved.namespace,
            rooms: saved.rooms,
            join_log: saved.join_log,
            catch_ups: saved.catch_ups,
            wants_room_names: false,
            is_record_outdated: false,
            recovery_record: taken.recovery_record,
            record_takeover_receipt: RecordWriteReceipt {
                log_position: taken.log_position,
                quorum_committed: taken.quorum_committed,
            },
            client_reported_offset,
            identity_if_recovery_fails: admission.clone(),
        }))
    }

    /// Subscribes this node to a room's feed. The request is sent immediately, so if this node owns
    /// the room, it misses nothing submitted here afterwards.
    pub(crate) fn subscribe_to_room(&self, namespace: &str, name: &str) -> PendingSubscription {
        self.event_log
            .subscribe(room::room_log_key(namespace, name))
    }

    /// Waits for the feeds of a socket's newly joined rooms, then commits its record, if it has
    /// one.
    pub(crate) async fn commit_recovery_record(
        &self,
        draft: Option<RecoveryRecordDraft>,
        pending_rooms: Vec<(String, PendingSubscription)>,
    ) -> RecordWriteOutcome {
        let joined = pending_rooms.into_iter().map(async |(name, joining)| {
            let subscription = joining.wait().await?;
            let start_position = subscription.start_position();
            Ok((
                name,
                RoomLogSubscription {
                    start_position,
                    subscription,
                },
            ))
        });
        let joined = join_all(joined).await.into_iter();
        let room_subscriptions: Vec<(String, RoomLogSubscription)> = match joined.collect() {
            Ok(starts) => starts,
            Err(HistoryError::ShuttingDown) => {
                return RecordWriteOutcome::TransientFailure(Reason::ShuttingDown);
            }
            Err(_) => return RecordWriteOutcome::TransientFailure(Reason::Unavailable),
        };
        let Some(draft) = draft else {
            let write_receipt = None;
            return RecordWriteOutcome::Committed {
                room_subscriptions,
                write_receipt,
            };
        };
        let OwnedRecoveryRecord {
            slot,
            taken_over,
            last_write_position,
            ..
        } = draft.record;
        let pid = private_session_id_to_bytes(&draft.record.private_session_id);
        let record = build_recovery_record(draft, &room_subscriptions);
        match self
            .event_log
            .write_recovery_record(slot, pid, record, taken_over, last_write_position)
            .await
        {
            Ok(written) => RecordWriteOutcome::Committed {
                room_subscriptions,
                write_receipt: Some(written),
            },
            Err(HistoryError::RecoveryRecordLost) => RecordWriteOutcome::OwnershipLost,
            Err(HistoryError::ShuttingDown) => {
                RecordWriteOutcome::TransientFailure(Reason::ShuttingDown)
            }
            Err(error) => {
                tracing::warn!(%error, "failed to write a recovery record");
                RecordWriteOutcome::NotCommitted { room_subscriptions }
            }
        }
    }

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
        let result = match outcome {
            RecoveryOutcome::Recovered(_) => AttemptResult::Recovered,
            RecoveryOutcome::Unrecoverable if has_invalid_offset => AttemptResult::InvalidOffset,
            RecoveryOutcome::Unrecoverable if is_memory_short => AttemptResult::ReplayTooLarge,
            RecoveryOutcome::Unrecoverable => AttemptResult::HistoryIncomplete,
            RecoveryOutcome::RetryLater if is_memory_short => AttemptResult::MemoryShort,
            RecoveryOutcome::RetryLater => AttemptResult::Unavailable,
        };
        self.metrics.record(&returning, result);
        match outcome {
            RecoveryOutcome::Recovered(recovered) => {
                let replay = build_missed_events_replay(
                    &self.replay_cache,
                    &returning,
                    *recovered,
                    catch_ups,
                );
                MissedEventsOutcome::Recovered(Box::new(replay))
            }
            RecoveryOutcome::Unrecoverable => self.replace_unrecoverable_record(returning).await,
            RecoveryOutcome::RetryLater => {
                MissedEventsOutcome::TransientFailure(Reason::Unavailable)
            }
        }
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

    /// Releases the record of a client that does not resume from it.
    pub(super) async fn release_taken_over_record(
        &self,
        returning: &ReturningClient,
        keep_for_recovery: bool,
    ) {
        let user = returning.identity_if_recovery_fails.user.as_deref();
        let slot = recovery_record_slot(user, &returning.private_session_id);
        self.release_recovery_record(RecoveryRecordRelease {
            private_session_id: returning.private_session_id.clone(),
            slot_and_owner: (slot, returning.recovery_record.owning_connection),
            keep_for_recovery,
        })
        .await;
    }

    /// Marks a record as permanently ended. Synchronous, because the client may reconnect before
    /// `release_record` has deleted it.
    pub(crate) fn mark_private_session_ended(&self, pid: &Arc<str>) {
        self.ended_private_session_ids().insert(pid.clone());
    }

    fn ended_private_session_ids(&self) -> MutexGuard<'_, HashSet<Arc<str>>> {
        self.ended_private_session_ids.lock()
    }

    /// Releases a record: keeps it for the recovery window, or deletes it.
    pub(crate) async fn release_recovery_record(&self, release: RecoveryRecordRelease) {
        let RecoveryRecordRelease {
            ref private_session_id,
            slot_and_owner: (slot, owner),
            keep_for_recovery,
        } = release;
        let done = match keep_for_recovery {
            true => {
                self.event_log
                    .mark_client_disconnected(
                        slot,
                        private_session_id_to_bytes(private_session_id),
                        owner,
                    )
                    .await
            }
            false => {
                self.event_log
                    .delete_recovery_record(
                        slot,
                        private_session_id_to_bytes(private_session_id),
                        owner,
                    )
                    .await
            }
        };
        if let Err(HistoryError::SlotUnavailable) = done {
            return self.record_releases_to_retry.lock().push(release);
        }
        // Any other result is final: done, taken over by another connection, or never written.
        if !keep_for_recovery {
            self.ended_private_session_ids().remove(private_session_id);
        }
    }

    /// Retries the releases that failed. Called every few seconds.
    pub async fn retry_record_releases(&self) {
        let pending_releases = std::mem::take(&mut *self.record_releases_to_retry.lock());
        self.release_recovery_records(pending_releases).await;
    }

    /// Releases records concurrently, so that they share disk writes.
    pub(crate) async fn release_recovery_records(&self, releases: Vec<RecoveryRecordRelease>) {
        join_all(
            releases
                .into_iter()
                .map(|release| self.release_recovery_record(release)),
        )
        .await;
    }
}

fn private_session_id_to_bytes(pid: &str) -> PrivateSessionId {
    Bytes::copy_from_slice(pid.as_bytes())
}

/// Builds a record from a draft and the feeds that have started since.
fn build_recovery_record(
    draft: RecoveryRecordDraft,
    starts: &[(String, RoomLogSubscription)],
) -> RecoveryRecord {
    let mut room_positions = draft.start_position_by_room;
    room_positions.extend(
        starts
            .iter()
            .map(|(_, start)| start.to_recovery_record_entry()),
    );
    RecoveryRecord {
        owning_connection: draft.record.owning_connection,
        version: draft.record.version,
        room_positions,
        previous_session_offset: draft.record.previous_session_offset.map(Bytes::from),
        disconnected_at_ms: None,
        opaque_session_data: draft.encoded_socket.into(),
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

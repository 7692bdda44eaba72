//! The recovery API for shards and emitters: appends to the log, and sockets' recovery records.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use tidings_history::{
    AppendReceipt, History, HistoryError, PendingSubscription, RecordCommit, RecoveredState,
    RecoveryOutcome,
    slots::{
        Cursor as Positions, Entry, EntryBody, MULTI_ROOM_SUFFIX, NodeId, Pid, PresentedOffset,
        RecordOwner, RecoveryRecord,
    },
};
use tidings_storage::Store;

use super::{
    event::{EventDecodeError, LoggedEvent},
    reconnect_allowance::ReconnectAllowance,
    record::SavedSocket,
    socket_state::{
        MissedEvent, OwnedRecord, ReadOutcome, RecordDraft, RecordRelease, Replay, ReturningClient,
        RoomFeed, SocketStart, WriteOutcome, record_slot,
    },
};
use crate::{
    cursor::{
        Cursor, room,
        slot::{Offset, SlotNo},
    },
    event::EmitRequest,
    handler::{Admission, ConnectError},
    ids,
    locks::lock,
    protocol::reason::Reason,
};

/// Maximum length of an offset from an earlier `pid` that is remembered. Offsets issued here are
/// shorter.
const MAX_STALE_OFFSET_BYTES: usize = 256;

/// Up to this many rooms, each entry of an emit excludes the rooms before it; beyond it, the
/// entries are copies. A node of an earlier version delivers every copy, once for each of a
/// client's rooms.
const MAX_ROOMS_WITH_EXCLUSIONS: usize = 16;

/// A cloneable future for an append. Resolves once the entry is committed and handed to the local
/// shards with members in the room.
pub(crate) type CommitFuture = Shared<BoxFuture<'static, Result<AppendReceipt, HistoryError>>>;

/// The rest of the node's interface to recovery.
pub struct RecoveryService {
    store: Store,
    history: History,
    /// Identifies this boot of the node in records.
    boot: u64,
    connections: AtomicU64,
    /// Maximum time for which a disconnected client can recover.
    window: Duration,
    /// Memory limit in bytes for the history of all rooms.
    memory_limit: usize,
    /// The `pid`s of permanently ended sockets whose records are about to be deleted.
    ended: Mutex<HashSet<Arc<str>>>,
    /// Releases that did not reach the slot's owner. They are retried, because a record that
    /// appears to be in use never expires.
    pending_releases: Mutex<Vec<RecordRelease>>,
    reconnect_allowance: ReconnectAllowance,
}

impl RecoveryService {
    /// Creates the service over an open store and log. `boot` identifies this boot of the node.
    pub fn new(
        store: Store,
        history: History,
        boot: u64,
        window: Duration,
        memory_limit: usize,
    ) -> Self {
        Self {
            store,
            history,
            boot,
            connections: AtomicU64::new(0),
            window,
            memory_limit,
            ended: Mutex::default(),
            pending_releases: Mutex::default(),
            reconnect_allowance: ReconnectAllowance::default(),
        }
    }

    /// Returns the node's store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns this node's id in the log.
    pub fn node(&self) -> NodeId {
        self.history.node_id()
    }

    /// Returns the log.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the rate-limit allowance for reconnecting clients.
    pub fn reconnect_allowance(&self) -> &ReconnectAllowance {
        &self.reconnect_allowance
    }

    /// Returns whether recovery is enabled.
    pub fn is_enabled(&self) -> bool {
        !self.window.is_zero()
    }

    /// Returns the maximum time for which a disconnected client can recover.
    pub fn window(&self) -> Duration {
        self.window
    }

    /// Returns the memory limit in bytes for the history of all rooms.
    pub fn memory_limit(&self) -> usize {
        self.memory_limit
    }

    /// Appends an event to the log of each room, in call order, and returns one commit future per
    /// room.
    ///
    /// A socket in several of the rooms gets the event once, because each entry excludes the rooms
    /// before its own. With many rooms those lists would dwarf the event, so the entries are
    /// identical copies instead, which shards deduplicate.
    pub(crate) async fn submit(
        &self,
        request: &EmitRequest,
        rooms: &[Arc<str>],
        id: &str,
    ) -> Vec<CommitFuture> {
        let mut except: Vec<&str> = request.except.iter().map(String::as_str).collect();
        let encode = |except: &[&str]| LoggedEvent::encode(except.iter().copied(), &request.event);
        let copy = (rooms.len() > MAX_ROOMS_WITH_EXCLUSIONS).then(|| {
            let id = format!("{id}{MULTI_ROOM_SUFFIX}");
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
            let key = room::key(&request.namespace, room);
            let response = self.history.submit(key, id, payload).await;
            let history = self.history.clone();
            let committed = async move {
                let done = response.await.unwrap_or(Err(HistoryError::Closed))?;
                history.wait_delivered().await;
                Ok(done)
            };
            submitted.push(committed.boxed().shared());
            except.push(room);
        }
        submitted
    }

    /// Takes over the record of the `pid` that a client presents, or else starts a new record.
    pub(crate) async fn open(
        &self,
        namespace: &str,
        admission: &Admission,
        pid: Option<String>,
        offset: Option<String>,
    ) -> Result<SocketStart, ConnectError> {
        if let Some(pid) = pid.filter(|pid| ids::is_pid(pid))
            && !self.ended().contains(&*pid)
            && let Some(returning) = self
                .take_over_record(namespace, admission, pid.into(), offset.clone())
                .await?
        {
            return Ok(SocketStart::Returning(Box::new(returning)));
        }
        Ok(self.new_record(offset))
    }

    /// Starts a new record for a client without a usable `pid`.
    pub(crate) fn new_record(&self, offset: Option<String>) -> SocketStart {
        let stale_offset = offset.filter(|offset| offset.len() <= MAX_STALE_OFFSET_BYTES);
        let (pid, owner) = (ids::pid(), self.new_record_owner());
        SocketStart::Fresh {
            pid,
            owner,
            stale_offset,
        }
    }

    fn new_record_owner(&self) -> RecordOwner {
        RecordOwner {
            node: self.node(),
            boot: self.boot,
            connection: self.connections.fetch_add(1, Relaxed) + 1,
        }
    }

    /// Takes a record over for a new connection. Returns `None` if there is none for this user and
    /// namespace.
    async fn take_over_record(
        &self,
        namespace: &str,
        admission: &Admission,
        pid: Arc<str>,
        offset: Option<String>,
    ) -> Result<Option<ReturningClient>, ConnectError> {
        let user = admission.user.as_deref();
        let (slot, owner) = (record_slot(user, &pid), self.new_record_owner());
        let written = offset.as_deref().and_then(|text| {
            let cursor = Cursor::decode(text).ok()?;
            Some((text.to_owned().into(), cursor.record_position(slot)?))
        });
        let taken = self
            .history
            .take_over_record(slot, name(&pid), owner, written)
            .await;
        let taken = match taken {
            Ok(taken) => taken,
            // The log will not recover soon, so admit the client without recovery.
            Err(HistoryError::Unavailable) if self.history.storage_failure().is_some() => {
                return Ok(None);
            }
            Err(HistoryError::Unavailable) => {
                return Err(ConnectError::Transient(Reason::Unavailable));
            }
            Err(HistoryError::Closed) => return Err(ConnectError::Transient(Reason::ShuttingDown)),
            Err(_) => return Ok(None),
        };
        let saved = SavedSocket::decode(&taken.record.data).ok();
        let is_theirs = |saved: &SavedSocket| {
            saved.namespace == namespace && saved.user == user.unwrap_or_default()
        };
        let Some(saved) = saved.filter(is_theirs) else {
            // Release the record, because its rightful client may still reconnect.
            let owner = (slot, owner);
            self.release_record(RecordRelease {
                pid,
                owner,
                recoverable: true,
            })
            .await;
            return Ok(None);
        };
        Ok(Some(ReturningClient {
            pid,
            sid: saved.sid,
            rooms: saved.rooms,
            record: taken.record,
            takeover: RecordCommit {
                position: taken.position,
                quorum_committed: taken.quorum_committed,
            },
            offset,
            admission: admission.clone(),
        }))
    }

    /// Subscribes this node to a room's feed. The request is sent immediately, so if this node owns
    /// the room, it misses nothing submitted here afterwards.
    pub(crate) fn listen(&self, namespace: &str, name: &str) -> PendingSubscription {
        self.history.subscribe(room::key(namespace, name))
    }

    /// Waits for the feeds of a socket's newly joined rooms, then commits its record, if it has
    /// one.
    pub(crate) async fn commit_record(
        &self,
        draft: Option<RecordDraft>,
        pending_rooms: Vec<(String, PendingSubscription)>,
    ) -> WriteOutcome {
        let joined = pending_rooms.into_iter().map(async |(name, joining)| {
            let listening = joining.wait().await?;
            let start_position = listening.start();
            Ok((
                name,
                RoomFeed {
                    start_position,
                    listening,
                },
            ))
        });
        let joined = join_all(joined).await.into_iter();
        let feeds: Vec<(String, RoomFeed)> = match joined.collect() {
            Ok(starts) => starts,
            Err(HistoryError::Closed) => return WriteOutcome::Failed(Reason::ShuttingDown),
            Err(_) => return WriteOutcome::Failed(Reason::Unavailable),
        };
        let Some(draft) = draft else {
            let written = None;
            return WriteOutcome::Committed { feeds, written };
        };
        let OwnedRecord {
            slot,
            taken_over,
            last_written,
            ..
        } = draft.record;
        let pid = name(&draft.record.pid);
        let record = record(draft, &feeds);
        match self
            .history
            .put_record(slot, pid, record, taken_over, last_written)
            .await
        {
            Ok(written) => WriteOutcome::Committed {
                feeds,
                written: Some(written),
            },
            Err(HistoryError::RecordLost) => WriteOutcome::Lost,
            Err(HistoryError::Closed) => WriteOutcome::Failed(Reason::ShuttingDown),
            Err(error) => {
                tracing::warn!(%error, "failed to write a recovery record");
                WriteOutcome::NotCommitted { feeds }
            }
        }
    }

    /// Reads the events that a returning client missed. Its socket must already be in all its rooms
    /// and buffering new events.
    pub(crate) async fn read_missed(&self, returning: Box<ReturningClient>) -> ReadOutcome {
        let ReturningClient { record, offset, .. } = &*returning;
        let text = offset
            .as_ref()
            .map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let cursor = offset.as_deref().map(Cursor::decode);
        let positions: Positions = match &cursor {
            Some(Ok(cursor)) => cursor.iter().collect(),
            _ => Positions::new(),
        };
        let presented = match (&text, &cursor) {
            (Some(text), Some(Ok(_))) => PresentedOffset::Valid(text, &positions),
            (Some(text), Some(Err(_))) => PresentedOffset::Unreadable(text),
            _ => PresentedOffset::Absent,
        };
        match self.history.recover(record, presented).await {
            RecoveryOutcome::Recovered(recovered) => match build_replay(&returning, *recovered) {
                Ok(replay) => ReadOutcome::Recovered(Box::new(replay)),
                Err(error) => {
                    tracing::error!(%error, "failed to recover a client; it starts as a new one");
                    self.start_fresh(returning).await
                }
            },
            RecoveryOutcome::Unrecoverable => self.start_fresh(returning).await,
            RecoveryOutcome::RetryLater => ReadOutcome::Failed(Reason::Unavailable),
        }
    }

    /// Deletes a record that cannot be recovered from, and starts a new one for the client.
    async fn start_fresh(&self, returning: Box<ReturningClient>) -> ReadOutcome {
        let ReturningClient {
            pid,
            record,
            offset,
            admission,
            ..
        } = *returning;
        let slot = record_slot(admission.user.as_deref(), &pid);
        self.release_record(RecordRelease {
            pid,
            owner: (slot, record.record_owner),
            recoverable: false,
        })
        .await;
        let opened = self.new_record(offset);
        ReadOutcome::Unrecoverable(Box::new((admission, opened)))
    }

    /// Marks a record as permanently ended. Synchronous, because the client may reconnect before
    /// `release_record` has deleted it.
    pub(crate) fn mark_ended(&self, pid: &Arc<str>) {
        self.ended().insert(pid.clone());
    }

    fn ended(&self) -> MutexGuard<'_, HashSet<Arc<str>>> {
        lock(&self.ended)
    }

    /// Releases a record: keeps it for the recovery window, or deletes it.
    pub(crate) async fn release_record(&self, release: RecordRelease) {
        let RecordRelease {
            ref pid,
            owner: (slot, owner),
            recoverable,
        } = release;
        let done = match recoverable {
            true => self.history.release_record(slot, name(pid), owner).await,
            false => self.history.delete_record(slot, name(pid), owner).await,
        };
        if let Err(HistoryError::Unavailable) = done {
            return lock(&self.pending_releases).push(release);
        }
        // Any other result is final: done, taken over by another connection, or never written.
        if !recoverable {
            self.ended().remove(pid);
        }
    }

    /// Retries the releases that failed. Called every few seconds.
    pub async fn retry_releases(&self) {
        let pending_releases = std::mem::take(&mut *lock(&self.pending_releases));
        self.release_records(pending_releases).await;
    }

    /// Releases records concurrently, so that they share disk writes.
    pub(crate) async fn release_records(&self, releases: Vec<RecordRelease>) {
        join_all(
            releases
                .into_iter()
                .map(|release| self.release_record(release)),
        )
        .await;
    }
}

fn name(pid: &str) -> Pid {
    Bytes::copy_from_slice(pid.as_bytes())
}

/// Builds a record from a draft and the feeds that have started since.
fn record(draft: RecordDraft, starts: &[(String, RoomFeed)]) -> RecoveryRecord {
    let mut rooms = draft.rooms;
    rooms.extend(starts.iter().map(|(_, start)| start.record_entry()));
    RecoveryRecord {
        record_owner: draft.record.owner,
        version: draft.record.version,
        rooms,
        stale_offset: draft.record.stale_offset.map(Bytes::from),
        released_at_ms: None,
        data: draft.data.into(),
    }
}

/// Builds the replay for a recovered socket.
fn build_replay(
    returning: &ReturningClient,
    recovered: RecoveredState,
) -> Result<Replay, EventDecodeError> {
    let mut entries = Vec::with_capacity(recovered.missed.len());
    for entry in &recovered.missed {
        if let Some(missed) = missed(entry, returning)? {
            entries.push((entry.appended_at_ms, missed));
        }
    }
    let starts = recovered.subscriptions.into_iter().filter_map(|listening| {
        let start_position = recovered.rooms.get(listening.room())?.1;
        let name = room::parse(listening.room())?.1.to_owned();
        Some((
            name,
            RoomFeed {
                start_position,
                listening,
            },
        ))
    });
    let had = recovered.received_copies.iter().filter_map(|entry| {
        let (key, id) = entry.multi_room_copy()?;
        let room = room::parse(key)?.1.into();
        Some((id.clone(), (room, entry.position)))
    });
    let seen = recovered.replayed_up_to.iter();
    let seen = seen.filter_map(|(key, at)| Some((room::parse(key)?.1.to_owned(), *at)));
    Ok(Replay {
        cursor_before: recovered.cursor_before.into_iter().collect(),
        entries: merge_by_time(entries),
        cursor_after: recovered.cursor_after.into_iter().collect(),
        received_copies: had.collect(),
        replayed_upto: seen.collect(),
        feeds: starts.collect(),
    })
}

/// Decodes a log entry for replay. Returns `None` if it is not an event for this socket.
fn missed(
    entry: &Entry,
    returning: &ReturningClient,
) -> Result<Option<MissedEvent>, EventDecodeError> {
    let EntryBody::Event {
        room,
        payload: Some(payload),
        ..
    } = &entry.body
    else {
        return Ok(None);
    };
    let Some((slot, _)) = returning.record.rooms.get(room) else {
        return Ok(None);
    };
    let LoggedEvent { except, event } = LoggedEvent::decode(payload)?;
    let is_excluded = except
        .iter()
        .any(|out| *out == returning.sid || returning.rooms.contains(out));
    Ok((!is_excluded).then(|| MissedEvent {
        offset: Offset {
            slot: *slot,
            position: entry.position,
        },
        event,
    }))
}

/// Merges per-slot sequences by timestamp. Order within a slot is preserved, even if a change of
/// owner made its clock go back.
fn merge_by_time(missed: Vec<(u64, MissedEvent)>) -> Vec<MissedEvent> {
    let mut latest = BTreeMap::<SlotNo, u64>::new();
    let mut timed: Vec<_> = missed
        .into_iter()
        .map(|(at_ms, missed)| {
            let latest = latest.entry(missed.offset.slot).or_default();
            *latest = at_ms.max(*latest);
            (*latest, missed)
        })
        .collect();
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    timed.into_iter().map(|(_, missed)| missed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cursor::slot::{EpochId, Position},
        event::Event,
    };

    fn at(slot: SlotNo, seq: u64, at_ms: u64) -> (u64, MissedEvent) {
        let event = Event::for_test(&format!("{slot} {seq}"), &[]);
        let epoch = EpochId::default();
        let position = Position { epoch, seq };
        let offset = Offset { slot, position };
        (at_ms, MissedEvent { offset, event })
    }

    #[test]
    fn slots_are_merged_by_timestamp() {
        let missed = vec![
            at(1, 1, 10),
            at(1, 2, 5),
            at(1, 3, 30),
            at(2, 1, 8),
            at(2, 2, 20),
        ];
        let names: Vec<_> = merge_by_time(missed)
            .into_iter()
            .map(|missed| missed.event.name)
            .collect();
        assert_eq!(names, ["2 1", "1 1", "1 2", "2 2", "1 3"]);
    }
}

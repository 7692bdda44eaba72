//! Stores and finds commands. They apply to returning clients already while they are being written.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use slab::Slab;
use tidings_common::clock::now_ms;
use tidings_storage::{ReplicatedRecord, Revocation, Store, StoreError};

use super::RecoveryService;
use crate::recovery::commands::{
    CommandPeriod, HistoryDeletion, SocketCommand, StoredCommand, Subject,
    rows::{self, CommandDecoder},
};

/// How much longer than the recovery window a command is kept. The window starts only when a
/// client's loss is noticed, which takes longest if its node has died too.
const RETENTION_MARGIN: Duration = Duration::from_secs(15 * 60);

/// The commands of each write in flight. Every call to the store ends within seconds.
pub(super) type CommandWrites = Arc<Mutex<Slab<Vec<StoredCommand>>>>;

impl RecoveryService {
    /// Returns the time for which a command is kept.
    pub(crate) fn command_retention_ms(&self) -> u64 {
        (self.recovery_window + RETENTION_MARGIN).as_millis() as u64
    }

    pub(crate) fn command_period(&self, issued_ms: u64) -> CommandPeriod {
        CommandPeriod {
            issued_ms,
            expires_ms: issued_ms.saturating_add(self.command_retention_ms()),
        }
    }

    /// Applies commands to the clients that return from now on, and stores them durably, even if the
    /// returned future is dropped.
    pub(crate) fn store_commands(
        &self,
        commands: Vec<StoredCommand>,
    ) -> impl Future<Output = Result<(), StoreError>> + use<> {
        let records = commands
            .iter()
            .flat_map(StoredCommand::to_records)
            .collect();
        let (store, writes) = (self.store.clone(), self.command_writes.clone());
        let key = writes.lock().insert(commands);
        let task = tokio::spawn(async move {
            let result = write_records(&store, records).await;
            writes.lock().remove(key);
            result
        });
        async move { task.await.unwrap_or(Err(StoreError::Closed)) }
    }

    /// Waits until the stored commands would survive a power failure.
    pub(crate) async fn sync_commands(&self) -> Result<(), StoreError> {
        self.store.sync_before_reply().await
    }

    /// Returns the commands of `subjects`, among others.
    pub(crate) async fn list_socket_commands(
        &self,
        subjects: impl Iterator<Item = Subject>,
    ) -> Result<Vec<SocketCommand>, StoreError> {
        let prefixes = subjects.map(|it| rows::subject_prefix(&it)).collect();
        let in_flight = self.commands_in_flight();
        let rows = self.store.list_revocations_with_prefixes(prefixes).await?;
        self.decode_commands(in_flight, &rows).await
    }

    /// Returns the commands of all subjects.
    pub(crate) async fn list_all_socket_commands(&self) -> Result<Vec<SocketCommand>, StoreError> {
        let in_flight = self.commands_in_flight();
        let rows = self
            .store
            .scan_revocations_with_prefix(rows::SUBJECT_PREFIX)
            .await?;
        self.decode_commands(in_flight, &rows).await
    }

    /// Call before the store is read, so that a write cannot end in between.
    fn commands_in_flight(&self) -> Vec<SocketCommand> {
        self.command_writes
            .lock()
            .iter()
            .flat_map(|(_, it)| it)
            .filter_map(|it| match it {
                StoredCommand::Sockets(command) => Some(command.clone()),
                StoredCommand::DeleteHistory(_) => None,
            })
            .collect()
    }

    /// Adds the commands in `subject_rows` to `commands`.
    async fn decode_commands(
        &self,
        mut commands: Vec<SocketCommand>,
        subject_rows: &[Revocation],
    ) -> Result<Vec<SocketCommand>, StoreError> {
        let decoder = CommandDecoder::new(subject_rows);
        let parts = match decoder.body_prefixes() {
            prefixes if prefixes.is_empty() => Vec::new(),
            prefixes => self.store.list_revocations_with_prefixes(prefixes).await?,
        };
        commands.extend(decoder.finish(&parts));
        Ok(commands)
    }

    pub(crate) async fn list_history_deletions(&self) -> Result<Vec<HistoryDeletion>, StoreError> {
        let rows = self
            .store
            .list_revocations_with_prefixes(vec![rows::DELETION_PREFIX.into()])
            .await?;
        Ok(rows.iter().filter_map(rows::decode_deletion).collect())
    }
}

async fn write_records(store: &Store, records: Vec<ReplicatedRecord>) -> Result<(), StoreError> {
    if records.is_empty() {
        return Ok(());
    }
    let storing = store.merge_peer_records(records, now_ms(), true);
    // A join or connect that follows the command must not fall into the same millisecond.
    let (stored, ()) = tokio::join!(storing, tokio::time::sleep(Duration::from_millis(1)));
    let warn = |error: &tidings_storage::StoreError| {
        tidings_common::warn_throttled!(
            error = error,
            "failed to store a command; offline clients may miss it"
        )
    };
    stored.map(drop).inspect_err(warn)
}

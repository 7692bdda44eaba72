//! Online backup of a running store.

use std::sync::Arc;

use super::format::{BackupInfo, Encoder};
use super::scan::{self, ScanCursor};
use crate::error::StoreError;
use crate::store::Store;
use crate::store::thread::StorageCallKind;

/// Name of the store's slot table file within a backup.
pub(super) const SLOT_TABLE_FILE_NAME: &str = "store/slots";
pub(super) const NODE_ROSTER_FILE_NAME: &str = "store/roster";

/// A backup in progress. Dropping it cancels the backup.
pub struct Backup {
    store: Store,
    backup_info: BackupInfo,
    /// Files to include that do not belong to the store, by name.
    extra_files: Vec<(String, Vec<u8>)>,
    /// Guard that keeps the storage thread tracking written rows for as long as it is alive.
    change_tracking_guard: Arc<()>,
    encoder: Option<Encoder>,
    stage: BackupStage,
}

/// The next step of a backup.
enum BackupStage {
    WriteHeader,
    ScanRows(ScanCursor),
    CopyChangedRows,
    Done,
}

impl Store {
    /// Starts a backup of the store and `extra_files`, consistent as of its last chunk. Each chunk
    /// is read in an ordinary call, so other calls proceed in between.
    pub fn start_backup(
        &self,
        backup_info: BackupInfo,
        extra_files: Vec<(String, Vec<u8>)>,
    ) -> Backup {
        Backup {
            store: self.clone(),
            backup_info,
            extra_files,
            change_tracking_guard: Arc::new(()),
            encoder: None,
            stage: BackupStage::WriteHeader,
        }
    }
}

impl Backup {
    /// Returns the next bytes of the backup, or `None` at the end. After an error the output so far
    /// is incomplete and fails verification.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        loop {
            let bytes = match std::mem::replace(&mut self.stage, BackupStage::Done) {
                BackupStage::WriteHeader => self.begin().await?,
                BackupStage::ScanRows(cursor) => self.encode_next_rows(cursor).await?,
                BackupStage::CopyChangedRows => self.encode_next_changed_rows().await?,
                BackupStage::Done => return Ok(None),
            };
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }

    async fn begin(&mut self) -> Result<Vec<u8>, StoreError> {
        let tracking_guard = self.change_tracking_guard.clone();
        let begun = self
            .store
            .call_storage_thread(StorageCallKind::Read, move |ctx| {
                match ctx
                    .tables
                    .changed_row_tracker
                    .start_tracking(&tracking_guard)
                {
                    true => Ok(()),
                    false => Err(StoreError::BackupInProgress),
                }
            });
        begun.await?;
        // Rows are read by position, without their checksums. Damage does not fail the backup,
        // because a restore leaves out the history.
        self.store.scrub_history().await?;
        let (mut encoder, mut bytes) = Encoder::begin_backup(&self.backup_info);
        for (name, content) in std::mem::take(&mut self.extra_files) {
            bytes.extend(encoder.encode_file_block(&name, &content));
        }
        self.encoder = Some(encoder);
        self.stage = BackupStage::ScanRows(ScanCursor::default());
        Ok(bytes)
    }

    async fn encode_next_rows(&mut self, cursor: ScanCursor) -> Result<Vec<u8>, StoreError> {
        let read = self
            .store
            .call_storage_thread(StorageCallKind::Read, |ctx| {
                scan::read_next_row_chunk(ctx.tables, cursor)
            });
        let (chunk, next) = read.await?;
        self.stage = next.map_or(BackupStage::CopyChangedRows, BackupStage::ScanRows);
        let encoder = self.encoder.as_mut().ok_or(StoreError::Closed)?;
        let chunk = chunk.filter(|chunk| !chunk.rows.is_empty());
        Ok(chunk.map_or_else(Vec::new, |chunk| {
            encoder.encode_rows_block(chunk.table.name(), &chunk.rows)
        }))
    }

    async fn encode_next_changed_rows(&mut self) -> Result<Vec<u8>, StoreError> {
        let read = self
            .store
            .call_storage_thread(StorageCallKind::Read, |ctx| {
                scan::read_changed_rows(ctx.tables, ctx.paths)
            });
        let last = read.await?;
        let mut encoder = self.encoder.take().ok_or(StoreError::Closed)?;
        let mut bytes = Vec::new();
        for chunk in last.chunks {
            bytes.extend(encoder.encode_rows_block(chunk.table.name(), &chunk.rows));
        }
        let Some(files) = last.cluster_state_files else {
            self.encoder = Some(encoder);
            self.stage = BackupStage::CopyChangedRows;
            return Ok(bytes);
        };
        for (name, content) in files {
            bytes.extend(encoder.encode_file_block(name, &content));
        }
        bytes.extend(encoder.encode_end_block());
        Ok(bytes)
    }
}

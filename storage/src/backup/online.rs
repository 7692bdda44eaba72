//! Online backup of a running store.

use std::sync::Arc;

use super::format::{BackupInfo, Encoder};
use super::scan::{self, Cursor};
use crate::error::StoreError;
use crate::store::Store;
use crate::store::thread::CallKind;

/// Names of the store's side files within a backup.
pub(super) const SLOTS_FILE: &str = "store/slots";
pub(super) const ROSTER_FILE: &str = "store/roster";

/// A backup in progress. Dropping it cancels the backup.
pub struct Backup {
    store: Store,
    info: BackupInfo,
    /// Files to include that do not belong to the store, by name.
    extra_files: Vec<(String, Vec<u8>)>,
    /// Written rows are tracked for as long as this is alive.
    tracking_guard: Arc<()>,
    encoder: Option<Encoder>,
    stage: Stage,
}

/// The next step of a backup.
enum Stage {
    Begin,
    Rows(Cursor),
    Changes,
    Done,
}

impl Store {
    /// Starts a backup of the store and `extra_files`, consistent as of its last chunk. Each chunk
    /// is read in an ordinary call, so other calls proceed in between.
    pub fn backup(&self, info: BackupInfo, extra_files: Vec<(String, Vec<u8>)>) -> Backup {
        Backup {
            store: self.clone(),
            info,
            extra_files,
            tracking_guard: Arc::new(()),
            encoder: None,
            stage: Stage::Begin,
        }
    }
}

impl Backup {
    /// Returns the next bytes of the backup, or `None` at the end. After an error the output so far
    /// is incomplete and fails verification.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        loop {
            let bytes = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Begin => self.begin().await?,
                Stage::Rows(cursor) => self.next_rows(cursor).await?,
                Stage::Changes => self.next_changes().await?,
                Stage::Done => return Ok(None),
            };
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }

    async fn begin(&mut self) -> Result<Vec<u8>, StoreError> {
        let tracking_guard = self.tracking_guard.clone();
        let begun = self.store.call(CallKind::Read, move |ctx| {
            match ctx.trees.changed_rows.begin(&tracking_guard) {
                true => Ok(()),
                false => Err(StoreError::BackupInProgress),
            }
        });
        begun.await?;
        let (mut encoder, mut bytes) = Encoder::begin(&self.info);
        for (name, content) in std::mem::take(&mut self.extra_files) {
            bytes.extend(encoder.file(&name, &content));
        }
        self.encoder = Some(encoder);
        self.stage = Stage::Rows(Cursor::default());
        Ok(bytes)
    }

    async fn next_rows(&mut self, cursor: Cursor) -> Result<Vec<u8>, StoreError> {
        let read = self
            .store
            .call(CallKind::Read, |ctx| scan::rows(ctx.trees, cursor));
        let (chunk, next) = read.await?;
        self.stage = next.map_or(Stage::Changes, Stage::Rows);
        let encoder = self.encoder.as_mut().ok_or(StoreError::Closed)?;
        let chunk = chunk.filter(|chunk| !chunk.rows.is_empty());
        Ok(chunk.map_or_else(Vec::new, |chunk| {
            encoder.rows(chunk.table.name(), &chunk.rows)
        }))
    }

    async fn next_changes(&mut self) -> Result<Vec<u8>, StoreError> {
        let read = self.store.call(CallKind::Read, |ctx| {
            scan::read_changes(ctx.trees, ctx.files)
        });
        let last = read.await?;
        let mut encoder = self.encoder.take().ok_or(StoreError::Closed)?;
        let mut bytes = Vec::new();
        for chunk in last.chunks {
            bytes.extend(encoder.rows(chunk.table.name(), &chunk.rows));
        }
        let Some(files) = last.files else {
            self.encoder = Some(encoder);
            self.stage = Stage::Changes;
            return Ok(bytes);
        };
        for (name, content) in files {
            bytes.extend(encoder.file(name, &content));
        }
        bytes.extend(encoder.end());
        Ok(bytes)
    }
}

//! `GET /api/v1/backup`: streams a backup of the store while the node is running.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use tidings_common::clock::now_ms;
use tidings_storage::{Backup, BackupInfo, StoreError};
use tokio::sync::mpsc;

use super::{
    PrivateApi,
    error::ApiError,
    response::{self, Response},
};
use crate::backup;

/// Maximum number of chunks, each a few hundred kilobytes, buffered for the caller.
const MAX_BUFFERED_CHUNKS: usize = 2;

/// Time that the caller has to read one chunk. Limited because the store must retain concurrent
/// writes until the backup ends.
const CHUNK_SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a backup and streams it as the response.
pub(in crate::http) async fn stream_backup_response(
    api: &PrivateApi,
) -> Result<Response, ApiError> {
    let extra_files = read_acme_files_for_backup(&api.data_dir).await?;
    let about = BackupInfo {
        node_name: api.node.node_name().to_owned(),
        program_version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at_ms: now_ms(),
        was_node_running: true,
    };
    let mut backup = api
        .node
        .recovery_service
        .store()
        .start_backup(about, extra_files);
    let first = backup.next_chunk().await.map_err(|error| match error {
        StoreError::BackupInProgress => ApiError::conflict(error.to_string()),
        error => ApiError::unavailable(error.to_string()),
    })?;
    let (out, chunks) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    tokio::spawn(stream_chunks(backup, first, out));
    Ok(response::byte_stream_response(chunks))
}

async fn read_acme_files_for_backup(dir: &Path) -> Result<Vec<(String, Vec<u8>)>, ApiError> {
    let dir = dir.to_owned();
    let read = tokio::task::spawn_blocking(move || backup::read_acme_files(&dir)).await;
    match read {
        Ok(Ok(extra_files)) => Ok(extra_files),
        Ok(Err(error)) => Err(ApiError::unavailable(error.to_string())),
        Err(_) => Err(ApiError::internal()),
    }
}

/// Sends the backup's chunks to `out`. An aborted backup lacks its end marker, so the receiver can
/// detect it.
async fn stream_chunks(mut backup: Backup, first: Option<Vec<u8>>, out: mpsc::Sender<Bytes>) {
    let mut chunk = first;
    while let Some(bytes) = chunk {
        let sent = tokio::time::timeout(CHUNK_SEND_TIMEOUT, out.send(bytes.into())).await;
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return tracing::warn!("backup aborted: the caller disconnected"),
            Err(_) => {
                return tracing::warn!(after = ?CHUNK_SEND_TIMEOUT, "backup aborted: the caller stopped reading");
            }
        }
        chunk = match backup.next_chunk().await {
            Ok(chunk) => chunk,
            Err(error) => return tracing::error!(%error, "backup failed"),
        };
    }
    tracing::info!("backup completed");
}

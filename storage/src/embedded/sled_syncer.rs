//! Makes sled's writes survive a power loss.
//!
//! sled 0.34.7 calls its log *stable* after `sync_file_range`, which flushes neither the file's
//! metadata nor the disk's cache, and it never syncs [blobs](super::sled_log). Hence the rules:
//!
//! 1. The writer syncs new blobs after each flush, so they cannot pile up.
//! 2. A background thread then syncs the log, and records its length in the file `synced`.
//! 3. When the stable part of the log reaches a new segment, the writer waits for both. The next
//!    segment header declares all earlier segments complete, and once it is written, sled reuses or
//!    truncates the segments and deletes the blobs that they supersede.
//!
//! A power loss can thus damage only the log after the recorded length, and the blobs of that part.
//! `open::sled_check` makes sled's recovery stop at the first such damage.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::fs::Dir;
use sled::Db;
use tidings_util::files::{ignore_not_found, read_if_exists, sync_dir};

use super::sled_log::SEGMENT_BYTES;
use crate::{
    files::{StorePaths, sync_dir_contents},
    health::StorageHealth,
};

/// Minimum interval between background syncs of the log.
const LOG_SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// The writer's handle for syncing sled's files.
pub(super) struct SledSyncer {
    blobs: BlobSyncer,
    /// Number of segments that the log had when the writer last waited for a sync.
    synced_segment_count: u64,
    log: Arc<Mutex<SyncedLog>>,
    /// Log lengths to sync. Rule 3 limits the queue to the flushes of one segment.
    length_tx: Sender<u64>,
    /// Separate from the journal's sync thread, where syncs wait for the rewriting of segments.
    thread: JoinHandle<()>,
}

/// Finds and syncs new blobs, whose ids only grow.
pub(crate) struct BlobSyncer {
    paths: StorePaths,
    /// Kept open, so that small writes succeed when the process is out of file descriptors.
    dir: Dir,
    /// Lowest id that an unsynced blob can have.
    next_id: u64,
}

struct SyncedLog {
    file: File,
    length_file: File,
    synced_length: u64,
}

impl SledSyncer {
    /// Syncs the files of a newly opened `db`, and spawns the background thread.
    pub(super) fn start(
        db: &Db,
        paths: &StorePaths,
        health: Arc<StorageHealth>,
    ) -> io::Result<Self> {
        let length = stable_log_length(db);
        // After a rebuild, the log may be shorter than recorded.
        let first_unsynced = read_synced_length(paths)?.unwrap_or(length).min(length);
        let mut blobs = BlobSyncer::open(paths, first_unsynced)?;
        blobs.sync_new(&|| {})?;
        // Recovery deletes the blobs beyond the end of the log, whose ids will be used again.
        sync_dir(&paths.sled_blob_dir())?;
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        let mut log = SyncedLog {
            file: File::open(paths.sled_log_file())?,
            length_file: options.open(paths.sled_synced_length_file())?,
            synced_length: 0,
        };
        sync_dir_contents(&paths.sled_dir())?;
        log.record_length(length)?;
        let log = Arc::new(Mutex::new(log));
        let (thread_log, (length_tx, length_rx)) = (log.clone(), channel());
        let thread = Builder::new().name("tidings-sled-sync".to_owned());
        let thread = thread.spawn(move || {
            if let Err(error) = run_sync_thread(&thread_log, &length_rx) {
                health.mark_failed(&format!("cannot sync: {error}"));
            }
        })?;
        Ok(Self {
            blobs,
            synced_segment_count: length.div_ceil(SEGMENT_BYTES),
            log,
            length_tx,
            thread,
        })
    }

    /// Applies rule 3. Must follow every write, as sled writes full segments without a flush.
    pub(super) fn sync_if_in_new_segment(&mut self, db: &Db) -> io::Result<()> {
        let length = stable_log_length(db);
        let segment_count = length.div_ceil(SEGMENT_BYTES);
        if segment_count > self.synced_segment_count {
            self.blobs.sync_new(&|| {})?;
            self.log.lock().sync_to(length)?;
            self.synced_segment_count = segment_count;
        }
        Ok(())
    }

    /// Applies all rules. Must follow every flush.
    pub(super) fn sync_after_flush(&mut self, db: &Db) -> io::Result<()> {
        self.blobs.sync_new(&|| {})?;
        // The thread exits early only after it has failed the store.
        let _ = self.length_tx.send(stable_log_length(db));
        self.sync_if_in_new_segment(db)
    }

    /// Waits until everything that was flushed is synced.
    pub(super) fn close(self) {
        drop(self.length_tx);
        // The thread reports errors through the store's health.
        let _ = self.thread.join();
    }
}

impl BlobSyncer {
    /// Opens the directory of blobs, of which those below `next_id` are synced already.
    pub(crate) fn open(paths: &StorePaths, next_id: u64) -> io::Result<Self> {
        Ok(Self {
            paths: paths.clone(),
            dir: Dir::new(File::open(paths.sled_blob_dir())?)?,
            next_id,
        })
    }

    /// Syncs the blobs that were created since the last call.
    pub(crate) fn sync_new(&mut self, on_progress: &dyn Fn()) -> io::Result<()> {
        let first_id = self.next_id;
        self.dir.rewind();
        for entry in &mut self.dir {
            let id = entry?.file_name().to_string_lossy().parse::<u64>().ok();
            if let Some(id) = id.filter(|id| *id >= first_id)
                && let Some(blob) = ignore_not_found(File::open(self.paths.sled_blob_file(id)))?
            {
                blob.sync_data()?;
                self.next_id = self.next_id.max(id + 1);
                on_progress();
            }
        }
        if self.next_id > first_id {
            sync_dir(&self.paths.sled_blob_dir())?;
        }
        Ok(())
    }
}

impl SyncedLog {
    fn sync_to(&mut self, length: u64) -> io::Result<()> {
        if length > self.synced_length {
            self.file.sync_data()?;
            self.record_length(length)?;
        }
        Ok(())
    }

    /// Overwrites the record in place, which needs no free space and touches only one sector.
    fn record_length(&mut self, length: u64) -> io::Result<()> {
        self.length_file.write_all_at(&encode_length(length), 0)?;
        self.length_file.sync_data()?;
        self.synced_length = length;
        Ok(())
    }
}

/// Returns the length up to which the log and its blobs are known to be synced, or `None` without
/// a valid record. Earlier releases wrote none.
pub(crate) fn read_synced_length(paths: &StorePaths) -> io::Result<Option<u64>> {
    let record = read_if_exists(&paths.sled_synced_length_file())?.unwrap_or_default();
    let length = record.first_chunk().copied().map(u64::from_be_bytes);
    Ok(length.filter(|length| record.starts_with(&encode_length(*length))))
}

fn run_sync_thread(log: &Mutex<SyncedLog>, length_rx: &Receiver<u64>) -> io::Result<()> {
    let mut due = Instant::now();
    while let Ok(mut length) = length_rx.recv() {
        while let Ok(newer) = length_rx.recv_timeout(due.saturating_duration_since(Instant::now()))
        {
            length = newer;
        }
        due = Instant::now() + LOG_SYNC_INTERVAL;
        log.lock().sync_to(length)?;
    }
    Ok(())
}

fn encode_length(length: u64) -> Vec<u8> {
    let bytes = length.to_be_bytes();
    [&bytes[..], &crc32fast::hash(&bytes).to_be_bytes()].concat()
}

/// Returns the length of the log that sled has written. The fields are undocumented, but sled's
/// version is pinned.
fn stable_log_length(db: &Db) -> u64 {
    (db.context.pagecache.log.stable_offset() + 1).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open::sled_config;

    /// Covers `write_blob` in sled's `pagecache/blob_io.rs`, which does not sync, and `stabilize`
    /// in `pagecache/segment.rs`, which discards whatever the stable segments supersede.
    #[test]
    fn blobs_and_full_segments_are_synced_before_the_next_write() {
        let dir = tempfile::tempdir().unwrap();
        let paths = StorePaths::new(dir.path()).unwrap();
        let db = sled_config(&paths).open().unwrap();
        let mut syncer = SledSyncer::start(&db, &paths, Arc::new(StorageHealth::new(0))).unwrap();
        for key in 0..100_u8 {
            db.insert([key], vec![key; 16 << 10]).unwrap();
            db.flush().unwrap();
            syncer.sync_after_flush(&db).unwrap();
            for blob in std::fs::read_dir(paths.sled_blob_dir()).unwrap() {
                let id: u64 = blob.unwrap().file_name().to_str().unwrap().parse().unwrap();
                assert!(id < syncer.blobs.next_id);
            }
            assert_eq!(
                syncer.log.lock().synced_length.div_ceil(SEGMENT_BYTES),
                stable_log_length(&db).div_ceil(SEGMENT_BYTES)
            );
        }
        assert!(syncer.blobs.next_id > SEGMENT_BYTES);
        syncer.close();
        assert_eq!(
            read_synced_length(&paths).unwrap(),
            Some(stable_log_length(&db))
        );
    }

    #[test]
    fn length_record_keeps_its_format() {
        assert_eq!(
            encode_length(1),
            [0, 0, 0, 0, 0, 0, 0, 1, 0x12, 0x25, 0xef, 0xff]
        );
    }
}

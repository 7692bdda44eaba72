//! Checks sled's files before sled opens them, because its recovery hides losses.
//!
//! Recovery (`pagecache/iterator.rs` in sled 0.34.7) silently erases the log from the first torn
//! message or blob on. That is right only for the part that was not
//! [synced](crate::embedded::sled_syncer) yet. It also skips a message whose blob is missing, and
//! applies the later ones to an outdated page, which corrupts the tree.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    ops::ControlFlow,
};

use tidings_util::files::{read_if_exists, remove_if_exists};

use crate::{
    embedded::{
        sled_log::{
            MAX_MESSAGE_HEADER_BYTES, Message, SEGMENT_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader,
            is_intact_blob, segment_start,
        },
        sled_syncer::{BlobSyncer, read_synced_length},
    },
    files::StorePaths,
};

/// Dry run of sled's recovery.
pub(super) struct SledCheck<'a> {
    paths: &'a StorePaths,
    on_progress: &'a dyn Fn(),
    log: File,
    synced_length: Option<u64>,
    /// Length of the log that sled's snapshot covers.
    snapshot_lsn: u64,
    /// Start of the segments that must be contiguous. Earlier ones may have been reused.
    tail_lsn: u64,
    /// End of the messages that can be recovered.
    end_lsn: u64,
    /// Id of the unreadable blob at `end_lsn`, if there is one.
    torn_blob_id: Option<u64>,
    /// Pages whose current contents need a missing blob.
    lost_pages: BTreeSet<u64>,
}

impl<'a> SledCheck<'a> {
    /// Reads the log since the last snapshot, with its blobs. Changes nothing.
    pub(super) fn run(paths: &'a StorePaths, on_progress: &'a dyn Fn()) -> io::Result<Self> {
        let snapshots = list_snapshot_suffixes(paths)?;
        let lsns = snapshots
            .iter()
            .filter_map(|suffix| u64::from_str_radix(suffix, 16).ok());
        let snapshot_lsn = lsns.max().unwrap_or(0);
        let mut check = Self {
            paths,
            on_progress,
            log: File::open(paths.sled_log_file())?,
            synced_length: read_synced_length(paths)?,
            snapshot_lsn,
            tail_lsn: segment_start(snapshot_lsn),
            end_lsn: segment_start(snapshot_lsn),
            torn_blob_id: None,
            lost_pages: BTreeSet::new(),
        };
        for (lsn, offset) in check.locate_segments()? {
            let is_after_gap = lsn > check.tail_lsn && lsn != check.end_lsn;
            if is_after_gap || check.scan_segment(lsn, offset)?.is_break() {
                break;
            }
        }
        Ok(check)
    }

    /// Describes the damage, if recovery may lose more than the writes since the last sync.
    pub(super) fn damage(&self) -> Option<String> {
        let (end, lost) = (self.end_lsn, self.lost_pages.len());
        let synced = self.synced_length.unwrap_or(0).max(self.tail_lsn);
        match self.torn_blob_id {
            Some(id) if end < synced || self.synced_length.is_none() => {
                Some(format!("sled/blobs/{id} is missing or incomplete"))
            }
            _ if end < synced => Some(format!("sled's log ends at {end} instead of {synced}")),
            _ if lost > 0 => Some(format!("sled/blobs lacks the files of {lost} pages")),
            _ => None,
        }
    }

    /// Prepares the files so that sled recovers exactly the messages that were checked.
    pub(super) fn prepare_recovery(&self) -> io::Result<()> {
        fs::create_dir_all(self.paths.sled_blob_dir())?;
        if let Some(id) = self.torn_blob_id {
            // Unlike a missing blob, an empty one ends the recovery. sled then deletes it.
            File::create(self.paths.sled_blob_file(id))?;
        }
        // sled would take an unfinished snapshot for the latest one.
        for suffix in list_snapshot_suffixes(self.paths)? {
            if suffix.ends_with(".generating") {
                remove_if_exists(&self.paths.sled_dir().join(format!("snap.{suffix}")))?;
            }
        }
        // The next snapshot refers to everything, including a crashed process's unsynced writes.
        BlobSyncer::open(self.paths, self.synced_length.unwrap_or(0))?
            .sync_new(self.on_progress)?;
        self.log.sync_data()
    }

    /// Returns the file offsets of the segments since the snapshot by LSN, and sets `tail_lsn`.
    fn locate_segments(&mut self) -> io::Result<BTreeMap<u64, u64>> {
        let mut offsets = BTreeMap::new();
        for offset in (0..self.log.metadata()?.len()).step_by(SEGMENT_BYTES as usize) {
            let bytes = self.read_log(offset, SEGMENT_HEADER_BYTES as u64)?;
            if let Some(header) = SegmentHeader::decode(&bytes)
                && header.lsn >= segment_start(self.snapshot_lsn)
            {
                self.tail_lsn = self.tail_lsn.max(segment_start(header.stable_lsn));
                offsets.insert(header.lsn, offset);
            }
        }
        Ok(offsets)
    }

    /// Advances `end_lsn` over the valid messages of a segment. Breaks at a torn blob.
    fn scan_segment(&mut self, lsn: u64, offset: u64) -> io::Result<ControlFlow<()>> {
        let bytes = self.read_log(offset, SEGMENT_BYTES)?;
        let segment_end = lsn + SEGMENT_BYTES;
        self.end_lsn = lsn + SEGMENT_HEADER_BYTES as u64;
        while let Some(message) = Message::decode(&bytes[(self.end_lsn - lsn) as usize..], lsn) {
            if message.is_padding() {
                self.end_lsn = segment_end;
                break;
            }
            if self.apply_message(&message)?.is_break() {
                self.torn_blob_id = message.blob_id;
                return Ok(ControlFlow::Break(()));
            }
            self.end_lsn += message.length;
        }
        if self.end_lsn + MAX_MESSAGE_HEADER_BYTES >= segment_end {
            self.end_lsn = segment_end;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Accounts for the message at `end_lsn`. Breaks if recovery must stop before it.
    fn apply_message(&mut self, message: &Message) -> io::Result<ControlFlow<()>> {
        if let Some(id) = message.blob_id {
            (self.on_progress)();
            let synced = self.synced_length.unwrap_or(0);
            let is_unsynced = id >= synced.max(self.tail_lsn).max(self.snapshot_lsn);
            match read_if_exists(&self.paths.sled_blob_file(id))? {
                Some(blob) if is_intact_blob(&blob) => {}
                // sled may have deleted the blob, in which case a replacement follows.
                None if !is_unsynced => {
                    if self.end_lsn >= self.snapshot_lsn {
                        self.lost_pages.insert(message.page_id);
                    }
                    return Ok(ControlFlow::Continue(()));
                }
                _ => return Ok(ControlFlow::Break(())),
            }
        }
        if message.is_page_replacement() {
            self.lost_pages.remove(&message.page_id);
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    fn read_log(&mut self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        (self.on_progress)();
        let mut bytes = Vec::with_capacity(length as usize);
        self.log.seek(SeekFrom::Start(offset))?;
        (&self.log).take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// Returns the names of sled's snapshots, without the prefix `snap.`.
fn list_snapshot_suffixes(paths: &StorePaths) -> io::Result<Vec<String>> {
    let mut suffixes = Vec::new();
    for entry in fs::read_dir(paths.sled_dir())? {
        let name = entry?.file_name();
        suffixes.extend(
            name.to_string_lossy()
                .strip_prefix("snap.")
                .map(str::to_owned),
        );
    }
    Ok(suffixes)
}

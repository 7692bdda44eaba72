//! The journal's extent: a small file that records which segments exist and where they end.
//!
//! Checksums cannot show that whole records or segments are missing. The extent is overwritten after
//! each flush, before the flush is acknowledged, so it covers every acknowledged write. It is synced
//! only on close, and proves nothing after a power loss.
//!
//! The file has the fields of [`Extent`] in big-endian order, followed by their CRC-32. It lies
//! beside the journal's directory, so that it also exposes an outdated copy of that directory.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use super::{Journal, LoadError, RecoveryMode, segment_path};

const FIELDS_LEN: usize = 24;
const FILE_LEN: usize = FIELDS_LEN + 4;

/// The data that a journal is known to have held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// The oldest segment in use. Earlier ones may still await their removal.
    first_segment: u32,
    active_segment: u32,
    /// Total size of the segments in use before the active one.
    sealed_bytes: u64,
    active_bytes: u64,
}

impl Extent {
    /// Checks the segments in `dir`, which have these `numbers`, against the recorded extent.
    /// Returns the extent, unless there is none that applies.
    pub(super) fn verify(
        dir: &Path,
        numbers: &[u32],
        mode: RecoveryMode,
    ) -> Result<Option<Self>, LoadError> {
        if matches!(mode, RecoveryMode::PowerLoss | RecoveryMode::Salvage) {
            return Ok(None);
        }
        let Some(extent) = Self::read(dir)? else {
            return Ok(None);
        };
        let (mut sealed_bytes, mut active_bytes, mut end) = (0, 0, (0, 0));
        for number in numbers {
            let size_bytes = fs::metadata(segment_path(dir, *number))?.len();
            if (extent.first_segment..extent.active_segment).contains(number) {
                sealed_bytes += size_bytes;
            } else if *number == extent.active_segment {
                active_bytes = size_bytes;
            }
            end = (*number, size_bytes);
        }
        if mode == RecoveryMode::CleanClose && end > extent.end() {
            // A release that keeps no extent has used the journal since.
            return Ok(None);
        }
        let missing_bytes = extent.sealed_bytes.saturating_sub(sealed_bytes)
            + extent.active_bytes.saturating_sub(active_bytes);
        match missing_bytes {
            0 => Ok(Some(extent)),
            _ => Err(LoadError::Corrupt(format!(
                "{missing_bytes} bytes of the journal in {} are missing",
                dir.display()
            ))),
        }
    }

    /// Returns the segment number and offset at which the last acknowledged write ends.
    pub(super) fn end(self) -> (u32, u64) {
        (self.active_segment, self.active_bytes)
    }

    fn read(dir: &Path) -> Result<Option<Self>, LoadError> {
        let path = extent_path(dir);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };
        match Self::decode(&bytes) {
            // A crash right after the file's creation leaves it empty.
            None if !bytes.is_empty() => {
                Err(LoadError::Corrupt(format!("{} is invalid", path.display())))
            }
            extent => Ok(extent),
        }
    }

    fn encode(self) -> [u8; FILE_LEN] {
        let mut bytes = [0; FILE_LEN];
        let mut fields = &mut bytes[..];
        fields.put_u32(self.first_segment);
        fields.put_u32(self.active_segment);
        fields.put_u64(self.sealed_bytes);
        fields.put_u64(self.active_bytes);
        let checksum = crc32fast::hash(&bytes[..FIELDS_LEN]);
        bytes[FIELDS_LEN..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut fields, checksum) = bytes.split_at_checked(FIELDS_LEN)?;
        (checksum == crc32fast::hash(fields).to_be_bytes()).then(|| Self {
            first_segment: fields.get_u32(),
            active_segment: fields.get_u32(),
            sealed_bytes: fields.get_u64(),
            active_bytes: fields.get_u64(),
        })
    }
}

impl<R> Journal<R> {
    /// Records the extent now and after every change. This erases the evidence of missing data, so
    /// the caller must have persisted any loss.
    pub(crate) fn start_recording_extent(&mut self) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(extent_path(&self.dir))?;
        file.write_all_at(&self.extent().encode(), 0)?;
        file.set_len(FILE_LEN as u64)?;
        self.extent_file = Some(file);
        Ok(())
    }

    /// Makes the recorded extent survive a power loss.
    pub(crate) fn sync_extent(&self) -> io::Result<()> {
        self.extent_file.iter().try_for_each(fs::File::sync_data)
    }

    pub(super) fn record_extent(&self) -> io::Result<()> {
        match &self.extent_file {
            Some(file) => file.write_all_at(&self.extent().encode(), 0),
            None => Ok(()),
        }
    }

    fn extent(&self) -> Extent {
        let (sealed, active) = (&self.sealed_segments, &self.active_segment);
        Extent {
            first_segment: sealed.front().unwrap_or(active).number,
            active_segment: active.number,
            sealed_bytes: self.sealed_bytes,
            active_bytes: active.size_bytes,
        }
    }
}

fn extent_path(dir: &Path) -> PathBuf {
    dir.with_extension("extent")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    proptest! {
        #[test]
        fn extent_round_trips_and_detects_a_flipped_bit(
            first_segment: u32,
            active_segment: u32,
            sealed_bytes: u64,
            active_bytes: u64,
            bit in 0..FILE_LEN * 8,
        ) {
            let extent = Extent { first_segment, active_segment, sealed_bytes, active_bytes };
            let mut bytes = extent.encode();
            assert_eq!(Extent::decode(&bytes), Some(extent));
            assert_eq!(Extent::decode(&bytes[..bit / 8]), None);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Extent::decode(&bytes), None);
        }
    }
}

//! The backup file format.
//!
//! A magic line is followed by blocks. Each has a kind (1 byte), a length (4 bytes, big-endian), a
//! body of that length, and the first 8 bytes of the SHA-256 of everything before them. Corruption
//! is thus detected in the affected block, and no block can be omitted, moved or taken from another
//! backup.
//!
//! The first block describes the backup. The last one holds the row and file counts and the full
//! digest, and nothing follows it.
//!
//! Of several rows with the same table and key the last one wins; a row without a value is a
//! deletion.

use std::collections::BTreeMap;

use bytes::BufMut;
use sha2::{Digest, Sha256};

use crate::codec::{RowWriter, put_prefixed_field};

/// First line of every backup, with the format version.
pub(super) const MAGIC: &[u8] = b"tidings-backup 1\n";

/// Prefix of [`MAGIC`] that all format versions share.
pub(super) const MAGIC_PREFIX: &[u8] = b"tidings-backup ";

/// Maximum size of a block's body: enough for the largest row together with the rest of its chunk.
pub(super) const MAX_BLOCK_BYTES: usize = 64 << 20;

/// Number of digest bytes that follow each block.
pub(super) const CHECKSUM_LEN: usize = 8;

/// Value length that marks a deleted row.
pub(super) const TOMBSTONE_LENGTH_MARKER: u32 = u32::MAX;

pub(super) const INFO_BLOCK_KIND: u8 = b'A';
pub(super) const ROWS_BLOCK_KIND: u8 = b'R';
pub(super) const FILE_BLOCK_KIND: u8 = b'F';
pub(super) const END_BLOCK_KIND: u8 = b'E';

/// A key and its value, or `None` for a deletion.
pub(super) type Row = (Vec<u8>, Option<Vec<u8>>);

/// Header of a backup: its origin and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// Name of the node that was backed up.
    pub node_name: String,
    /// Version of the program that made the backup.
    pub program_version: String,
    /// Start time of the backup, in Unix milliseconds.
    pub started_at_ms: u64,
    /// Whether the node was running during the backup.
    pub was_node_running: bool,
}

/// Summary of the contents of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSummary {
    /// Number of rows per table, including deletions.
    pub row_counts_by_table: BTreeMap<String, u64>,
    /// Size of each file, by name.
    pub file_sizes_by_name: BTreeMap<String, u64>,
    /// Total size of the backup in bytes.
    pub total_bytes: u64,
}

/// Incremental backup encoder: each call returns the next bytes of the file.
pub(super) struct Encoder {
    hasher: Sha256,
    contents_summary: BackupSummary,
}

impl Encoder {
    /// Creates an encoder. Returns it with the magic line and the info block.
    pub(super) fn begin_backup(info: &BackupInfo) -> (Self, Vec<u8>) {
        let mut encoder = Self {
            hasher: Sha256::new(),
            contents_summary: BackupSummary::default(),
        };
        encoder.hash_and_count_bytes(MAGIC);
        let body = RowWriter::new()
            .put_u64(info.started_at_ms)
            .put_u64(u64::from(info.was_node_running))
            .put_string(&info.node_name)
            .put_string(&info.program_version)
            .finish();
        let block = encoder.encode_block(INFO_BLOCK_KIND, &body);
        (encoder, [MAGIC, &block].concat())
    }

    /// Encodes a block of rows of one table.
    pub(super) fn encode_rows_block(&mut self, tree: &str, rows: &[Row]) -> Vec<u8> {
        *self
            .contents_summary
            .row_counts_by_table
            .entry(tree.to_owned())
            .or_default() += rows.len() as u64;
        let mut body = RowWriter::new().put_string(tree).finish();
        for (key, value) in rows {
            put_prefixed_field(&mut body, key);
            match value {
                Some(value) => put_prefixed_field(&mut body, value),
                None => body.put_u32(TOMBSTONE_LENGTH_MARKER),
            }
        }
        self.encode_block(ROWS_BLOCK_KIND, &body)
    }

    /// Encodes a block that holds one whole file, such as the slot table or the roster.
    pub(super) fn encode_file_block(&mut self, name: &str, content: &[u8]) -> Vec<u8> {
        self.contents_summary
            .file_sizes_by_name
            .insert(name.to_owned(), content.len() as u64);
        let body = RowWriter::new().put_string(name).finish_with_bytes(content);
        self.encode_block(FILE_BLOCK_KIND, &body)
    }

    /// Encodes the end block.
    pub(super) fn encode_end_block(mut self) -> Vec<u8> {
        let digest = self.hasher.clone().finalize();
        let rows = self.contents_summary.row_counts_by_table.values().sum();
        let files = self.contents_summary.file_sizes_by_name.len() as u64;
        let body = RowWriter::new()
            .put_u64(rows)
            .put_u64(files)
            .finish_with_bytes(&digest);
        self.encode_block(END_BLOCK_KIND, &body)
    }

    fn encode_block(&mut self, kind: u8, body: &[u8]) -> Vec<u8> {
        let mut block = Vec::with_capacity(1 + 4 + body.len() + CHECKSUM_LEN);
        block.push(kind);
        put_prefixed_field(&mut block, body);
        self.hash_and_count_bytes(&block);
        let digest = self.hasher.clone().finalize();
        block.extend_from_slice(&digest[..CHECKSUM_LEN]);
        self.hash_and_count_bytes(&digest[..CHECKSUM_LEN]);
        block
    }

    fn hash_and_count_bytes(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.contents_summary.total_bytes += bytes.len() as u64;
    }
}

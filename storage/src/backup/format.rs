//! The format of a backup file.
//!
//! A line that names the format, then blocks: a kind (1 byte), a length (4 bytes, big-endian), a body of
//! that length, and the first 8 bytes of the SHA-256 of everything before them. So damage is found in
//! the block that has it, and no block can be left out, moved or taken from another backup. The first
//! block says what the backup is of; the last one how much it has, with the whole digest; nothing
//! follows it.
//!
//! Of several rows with the same tree and key the last one counts; one without a value is removed.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use crate::codec::RowWriter;

/// Begins every backup; the number is the format's.
pub(super) const MAGIC: &[u8] = b"tidings-backup 1\n";

/// What [`MAGIC`] of any format begins with.
pub(super) const MAGIC_PREFIX: &[u8] = b"tidings-backup ";

/// The longest body: the longest row that a store takes fits, and with it the piece that it came in.
pub(super) const MAX_BLOCK_BYTES: usize = 64 << 20;

/// Bytes of a digest behind each block.
pub(super) const CHECKSUM_LEN: usize = 8;

/// Stands for the length of a value that is removed.
pub(super) const TOMBSTONE_LEN: u32 = u32::MAX;

pub(super) const INFO_BLOCK: u8 = b'A';
pub(super) const ROWS_BLOCK: u8 = b'R';
pub(super) const FILE_BLOCK: u8 = b'F';
pub(super) const END_BLOCK: u8 = b'E';

/// A key and its value; without one it is removed.
pub(super) type Row = (Vec<u8>, Option<Vec<u8>>);

/// What a backup is of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// The name of the node.
    pub node: String,
    /// The version of the program that made it.
    pub program_version: String,
    /// When it was begun, unix milliseconds.
    pub started_at_ms: u64,
    /// Whether the node ran.
    pub was_running: bool,
}

/// How much a backup has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupContents {
    /// Rows by tree, removed ones included.
    pub rows: BTreeMap<String, u64>,
    /// Files by name, with their lengths.
    pub files: BTreeMap<String, u64>,
    /// Bytes in all.
    pub bytes: u64,
}

/// Writes a backup: each call answers the next bytes of it.
pub(super) struct Encoder {
    hasher: Sha256,
    contents: BackupContents,
}

impl Encoder {
    /// Begins one.
    pub(super) fn begin(info: &BackupInfo) -> (Self, Vec<u8>) {
        let mut encoder = Self {
            hasher: Sha256::new(),
            contents: BackupContents::default(),
        };
        encoder.hash_and_count(MAGIC);
        let body = RowWriter::new()
            .u64(info.started_at_ms)
            .u64(u64::from(info.was_running))
            .string(&info.node)
            .string(&info.program_version)
            .finish();
        let block = encoder.block(INFO_BLOCK, &body);
        (encoder, [MAGIC, &block].concat())
    }

    /// Rows of one tree.
    pub(super) fn rows(&mut self, tree: &str, rows: &[Row]) -> Vec<u8> {
        *self.contents.rows.entry(tree.to_owned()).or_default() += rows.len() as u64;
        let mut body = RowWriter::new().string(tree).finish();
        for (key, value) in rows {
            put_with_length(&mut body, length(key), key);
            match value {
                Some(value) => put_with_length(&mut body, length(value), value),
                None => put_with_length(&mut body, TOMBSTONE_LEN, &[]),
            }
        }
        self.block(ROWS_BLOCK, &body)
    }

    /// A file that lies beside the trees.
    pub(super) fn file(&mut self, name: &str, content: &[u8]) -> Vec<u8> {
        self.contents
            .files
            .insert(name.to_owned(), content.len() as u64);
        let body = RowWriter::new().string(name).rest(content);
        self.block(FILE_BLOCK, &body)
    }

    /// Ends it.
    pub(super) fn end(mut self) -> Vec<u8> {
        let digest = self.hasher.clone().finalize();
        let rows = self.contents.rows.values().sum();
        let files = self.contents.files.len() as u64;
        let body = RowWriter::new().u64(rows).u64(files).rest(&digest);
        self.block(END_BLOCK, &body)
    }

    fn block(&mut self, kind: u8, body: &[u8]) -> Vec<u8> {
        let mut block = Vec::with_capacity(1 + 4 + body.len() + CHECKSUM_LEN);
        block.push(kind);
        put_with_length(&mut block, length(body), body);
        self.hash_and_count(&block);
        let digest = self.hasher.clone().finalize();
        block.extend_from_slice(&digest[..CHECKSUM_LEN]);
        self.hash_and_count(&digest[..CHECKSUM_LEN]);
        block
    }

    fn hash_and_count(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.contents.bytes += bytes.len() as u64;
    }
}

fn put_with_length(to: &mut Vec<u8>, length: u32, bytes: &[u8]) {
    to.extend_from_slice(&length.to_be_bytes());
    to.extend_from_slice(bytes);
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("pieces are far shorter")
}

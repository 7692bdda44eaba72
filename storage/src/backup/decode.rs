//! Decodes and verifies a backup file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::format::{
    BackupInfo, BackupSummary, CHECKSUM_LEN, END_BLOCK_KIND, FILE_BLOCK_KIND, INFO_BLOCK_KIND,
    MAGIC, MAGIC_PREFIX, MAX_BLOCK_BYTES, ROWS_BLOCK_KIND, Row, TOMBSTONE_LENGTH_MARKER,
};
use crate::{codec::RowReader, error::StoreError};

/// Error reading a backup file. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading the file failed.
    #[error("cannot read the backup: {0}")]
    Io(#[from] io::Error),
    /// The file does not start with the backup header.
    #[error("the file is not a tidings backup")]
    NotABackup,
    /// The file has a format version that this program does not support.
    #[error("unsupported backup format {0:?}; use the tidings version that made the backup")]
    UnknownFormat(String),
    /// The file ends early: the backup did not finish, or was copied only in part.
    #[error(
        "the backup is truncated after {0} bytes; it did not finish, or was copied only in part"
    )]
    Truncated(u64),
    /// A block fails verification.
    #[error("the backup is corrupt in the block at byte {offset}: {detail}")]
    Corrupt {
        /// Byte offset of the block.
        offset: u64,
        /// Description of the corruption.
        detail: String,
    },
}

/// A data block of a backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Block {
    TableRows { table_name: String, rows: Vec<Row> },
    File { name: String, content: Vec<u8> },
}

/// Reads a backup block by block.
pub(super) struct Decoder<R> {
    input: R,
    hasher: Sha256,
    backup_info: BackupInfo,
    contents_summary: BackupSummary,
    /// Byte offset of the current block.
    block_offset: u64,
}

/// Verifies a whole backup file, and returns its header and a summary of its contents.
pub fn verify_backup(path: &Path) -> Result<(BackupInfo, BackupSummary), BackupError> {
    verify_backup_stream(File::open(path)?)
}

/// Verifies the backup that `input` yields, like [`verify_backup`].
pub fn verify_backup_stream(input: impl Read) -> Result<(BackupInfo, BackupSummary), BackupError> {
    let mut decoder = Decoder::new(BufReader::new(input))?;
    while decoder.next_block()?.is_some() {}
    Ok((decoder.backup_info, decoder.contents_summary))
}

impl<R: Read> Decoder<R> {
    /// Creates a decoder, and reads the backup's magic line and info block.
    pub(super) fn new(input: R) -> Result<Self, BackupError> {
        let backup_info = BackupInfo {
            node_name: String::new(),
            program_version: String::new(),
            started_at_ms: 0,
            was_node_running: false,
        };
        let mut decoder = Self {
            input,
            hasher: Sha256::new(),
            backup_info,
            contents_summary: BackupSummary::default(),
            block_offset: 0,
        };
        decoder.read_magic()?;
        let (kind, body) = decoder.read_block()?;
        if kind != INFO_BLOCK_KIND {
            return Err(decoder.corruption_error("the info block is missing"));
        }
        let info = parse_info_block(&body).map_err(|error| decoder.corruption_error(error))?;
        decoder.backup_info = info;
        Ok(decoder)
    }

    pub(super) fn backup_info(&self) -> &BackupInfo {
        &self.backup_info
    }

    /// Returns a summary of the blocks read so far.
    pub(super) fn contents_summary(&self) -> &BackupSummary {
        &self.contents_summary
    }

    /// Returns the next data block, or `None` after verifying the end block.
    pub(super) fn next_block(&mut self) -> Result<Option<Block>, BackupError> {
        let digest = self.hasher.clone().finalize();
        let (kind, body) = self.read_block()?;
        match kind {
            ROWS_BLOCK_KIND => {
                let (table_name, rows) =
                    parse_rows_block(&body).map_err(|error| self.corruption_error(error))?;
                *self
                    .contents_summary
                    .row_counts_by_table
                    .entry(table_name.clone())
                    .or_default() += rows.len() as u64;
                Ok(Some(Block::TableRows { table_name, rows }))
            }
            FILE_BLOCK_KIND => {
                let (name, content) =
                    parse_file_block(&body).map_err(|error| self.corruption_error(error))?;
                let length = content.len() as u64;
                self.contents_summary
                    .file_sizes_by_name
                    .insert(name.clone(), length);
                Ok(Some(Block::File { name, content }))
            }
            END_BLOCK_KIND => {
                self.verify_end_block(&body, &digest)?;
                Ok(None)
            }
            other => Err(self.corruption_error(format!("unknown block kind {other}"))),
        }
    }

    fn verify_end_block(&mut self, body: &[u8], digest: &[u8]) -> Result<(), BackupError> {
        let rows: u64 = self.contents_summary.row_counts_by_table.values().sum();
        let files = self.contents_summary.file_sizes_by_name.len() as u64;
        let declared = parse_end_block(body).map_err(|error| self.corruption_error(error))?;
        if declared != (rows, files, digest) {
            return Err(self.corruption_error("the contents do not match the end block"));
        }
        if self.input.read(&mut [0])? != 0 {
            self.block_offset = self.contents_summary.total_bytes;
            return Err(self.corruption_error("unexpected data after the end block"));
        }
        Ok(())
    }

    fn read_magic(&mut self) -> Result<(), BackupError> {
        let mut found = Vec::new();
        let max_len = MAGIC.len() as u64;
        self.input.by_ref().take(max_len).read_to_end(&mut found)?;
        if found == MAGIC {
            self.hash_and_count_bytes(MAGIC);
            return Ok(());
        }
        match found.strip_prefix(MAGIC_PREFIX) {
            Some(rest) => Err(BackupError::UnknownFormat(
                String::from_utf8_lossy(rest).trim().to_owned(),
            )),
            None => Err(BackupError::NotABackup),
        }
    }

    /// Reads the next block and verifies its checksum. Returns its kind and body.
    fn read_block(&mut self) -> Result<(u8, Vec<u8>), BackupError> {
        self.block_offset = self.contents_summary.total_bytes;
        let mut head = [0; 5];
        self.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_BLOCK_BYTES {
            return Err(self.corruption_error(format!("block length {length} exceeds the limit")));
        }
        let mut body = Vec::new();
        // Not preallocated: a corrupt length must not allocate more than the file holds.
        self.input
            .by_ref()
            .take(length as u64)
            .read_to_end(&mut body)?;
        if body.len() < length {
            let file_end = self.contents_summary.total_bytes + body.len() as u64;
            return Err(BackupError::Truncated(file_end));
        }
        self.hash_and_count_bytes(&body);
        let digest = self.hasher.clone().finalize();
        let mut checksum = [0; CHECKSUM_LEN];
        self.read_exact(&mut checksum)?;
        if checksum != digest[..CHECKSUM_LEN] {
            return Err(self.corruption_error("checksum mismatch"));
        }
        Ok((kind, body))
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        let before = self.contents_summary.total_bytes;
        self.input
            .read_exact(bytes)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => BackupError::Truncated(before),
                _ => BackupError::Io(error),
            })?;
        self.hash_and_count_bytes(bytes);
        Ok(())
    }

    fn hash_and_count_bytes(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.contents_summary.total_bytes += bytes.len() as u64;
    }

    pub(super) fn corruption_error(&self, detail: impl ToString) -> BackupError {
        BackupError::Corrupt {
            offset: self.block_offset,
            detail: detail.to_string(),
        }
    }
}

const SOURCE_NAME_IN_ERRORS: &str = "the backup";

fn parse_info_block(body: &[u8]) -> Result<BackupInfo, StoreError> {
    let mut reader = RowReader::new(SOURCE_NAME_IN_ERRORS, body)?;
    let (started_at_ms, was_node_running) = (reader.read_u64()?, reader.read_u64()? != 0);
    let (node_name, program_version) = (reader.read_string()?, reader.read_string()?);
    reader.expect_end()?;
    Ok(BackupInfo {
        node_name,
        program_version,
        started_at_ms,
        was_node_running,
    })
}

pub(super) fn parse_rows_block(body: &[u8]) -> Result<(String, Vec<Row>), StoreError> {
    let mut reader = RowReader::new(SOURCE_NAME_IN_ERRORS, body)?;
    let tree = reader.read_string()?;
    let mut rows = Vec::new();
    while !reader.is_empty() {
        let key = reader.read_prefixed_bytes()?.to_vec();
        let length = reader.read_length()?;
        let value = match length == TOMBSTONE_LENGTH_MARKER as usize {
            true => None,
            false => Some(reader.read_raw_bytes(length)?.to_vec()),
        };
        rows.push((key, value));
    }
    Ok((tree, rows))
}

fn parse_file_block(body: &[u8]) -> Result<(String, Vec<u8>), StoreError> {
    let mut reader = RowReader::new(SOURCE_NAME_IN_ERRORS, body)?;
    let name = reader.read_string()?;
    Ok((name, reader.into_remaining().to_vec()))
}

fn parse_end_block(body: &[u8]) -> Result<(u64, u64, &[u8]), StoreError> {
    let mut reader = RowReader::new(SOURCE_NAME_IN_ERRORS, body)?;
    Ok((
        reader.read_u64()?,
        reader.read_u64()?,
        reader.into_remaining(),
    ))
}

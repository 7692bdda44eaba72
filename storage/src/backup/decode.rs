//! Decodes and verifies a backup file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::format::{
    BackupContents, BackupInfo, CHECKSUM_LEN, END_BLOCK, FILE_BLOCK, INFO_BLOCK, MAGIC,
    MAGIC_PREFIX, MAX_BLOCK_BYTES, ROWS_BLOCK, Row, TOMBSTONE_LEN,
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
    Rows { tree: String, rows: Vec<Row> },
    File { name: String, content: Vec<u8> },
}

/// Reads a backup block by block.
pub(super) struct Decoder<R> {
    input: R,
    hasher: Sha256,
    info: BackupInfo,
    contents: BackupContents,
    /// Byte offset of the current block.
    block_offset: u64,
}

/// Verifies a whole backup file, and returns its header and a summary of its contents.
pub fn check_backup(path: &Path) -> Result<(BackupInfo, BackupContents), BackupError> {
    let mut decoder = Decoder::new(BufReader::new(File::open(path)?))?;
    while decoder.next()?.is_some() {}
    Ok((decoder.info, decoder.contents))
}

impl<R: Read> Decoder<R> {
    /// Reads the magic line and the info block.
    pub(super) fn new(input: R) -> Result<Self, BackupError> {
        let info = BackupInfo {
            node: String::new(),
            program_version: String::new(),
            started_at_ms: 0,
            was_running: false,
        };
        let mut decoder = Self {
            input,
            hasher: Sha256::new(),
            info,
            contents: BackupContents::default(),
            block_offset: 0,
        };
        decoder.read_magic()?;
        let (kind, body) = decoder.read_block()?;
        if kind != INFO_BLOCK {
            return Err(decoder.corrupt("the info block is missing"));
        }
        let info = parse_info(&body).map_err(|error| decoder.corrupt(error))?;
        decoder.info = info;
        Ok(decoder)
    }

    pub(super) fn info(&self) -> &BackupInfo {
        &self.info
    }

    /// Returns a summary of the blocks read so far.
    pub(super) fn contents(&self) -> &BackupContents {
        &self.contents
    }

    /// Returns the next data block, or `None` after verifying the end block.
    pub(super) fn next(&mut self) -> Result<Option<Block>, BackupError> {
        let digest = self.hasher.clone().finalize();
        let (kind, body) = self.read_block()?;
        match kind {
            ROWS_BLOCK => {
                let (tree, rows) = parse_rows(&body).map_err(|error| self.corrupt(error))?;
                *self.contents.rows.entry(tree.clone()).or_default() += rows.len() as u64;
                Ok(Some(Block::Rows { tree, rows }))
            }
            FILE_BLOCK => {
                let (name, content) = parse_file(&body).map_err(|error| self.corrupt(error))?;
                let length = content.len() as u64;
                self.contents.files.insert(name.clone(), length);
                Ok(Some(Block::File { name, content }))
            }
            END_BLOCK => {
                self.verify_end(&body, &digest)?;
                Ok(None)
            }
            other => Err(self.corrupt(format!("unknown block kind {other}"))),
        }
    }

    fn verify_end(&mut self, body: &[u8], digest: &[u8]) -> Result<(), BackupError> {
        let rows: u64 = self.contents.rows.values().sum();
        let files = self.contents.files.len() as u64;
        let declared = parse_end(body).map_err(|error| self.corrupt(error))?;
        if declared != (rows, files, digest) {
            return Err(self.corrupt("the contents do not match the end block"));
        }
        if self.input.read(&mut [0])? != 0 {
            self.block_offset = self.contents.bytes;
            return Err(self.corrupt("unexpected data after the end block"));
        }
        Ok(())
    }

    fn read_magic(&mut self) -> Result<(), BackupError> {
        let mut found = Vec::new();
        let max_len = MAGIC.len() as u64;
        self.input.by_ref().take(max_len).read_to_end(&mut found)?;
        if found == MAGIC {
            self.hash_and_count(MAGIC);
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
        self.block_offset = self.contents.bytes;
        let mut head = [0; 5];
        self.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_BLOCK_BYTES {
            return Err(self.corrupt(format!("block length {length} exceeds the limit")));
        }
        let mut body = Vec::new();
        // Not preallocated: a corrupt length must not allocate more than the file holds.
        self.input
            .by_ref()
            .take(length as u64)
            .read_to_end(&mut body)?;
        if body.len() < length {
            let file_end = self.contents.bytes + body.len() as u64;
            return Err(BackupError::Truncated(file_end));
        }
        self.hash_and_count(&body);
        let digest = self.hasher.clone().finalize();
        let mut checksum = [0; CHECKSUM_LEN];
        self.read_exact(&mut checksum)?;
        if checksum != digest[..CHECKSUM_LEN] {
            return Err(self.corrupt("checksum mismatch"));
        }
        Ok((kind, body))
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        let before = self.contents.bytes;
        self.input
            .read_exact(bytes)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => BackupError::Truncated(before),
                _ => BackupError::Io(error),
            })?;
        self.hash_and_count(bytes);
        Ok(())
    }

    fn hash_and_count(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.contents.bytes += bytes.len() as u64;
    }

    pub(super) fn corrupt(&self, detail: impl ToString) -> BackupError {
        BackupError::Corrupt {
            offset: self.block_offset,
            detail: detail.to_string(),
        }
    }
}

const ERROR_CONTEXT: &str = "the backup";

fn parse_info(body: &[u8]) -> Result<BackupInfo, StoreError> {
    let mut reader = RowReader::new(ERROR_CONTEXT, body)?;
    let (started_at_ms, was_running) = (reader.u64()?, reader.u64()? != 0);
    let (node, program_version) = (reader.string()?, reader.string()?);
    reader.expect_end()?;
    Ok(BackupInfo {
        node,
        program_version,
        started_at_ms,
        was_running,
    })
}

pub(super) fn parse_rows(body: &[u8]) -> Result<(String, Vec<Row>), StoreError> {
    let mut reader = RowReader::new(ERROR_CONTEXT, body)?;
    let tree = reader.string()?;
    let mut rows = Vec::new();
    while !reader.is_empty() {
        let key = reader.bytes()?.to_vec();
        let length = reader.length()?;
        let value = match length == TOMBSTONE_LEN as usize {
            true => None,
            false => Some(reader.take(length)?.to_vec()),
        };
        rows.push((key, value));
    }
    Ok((tree, rows))
}

fn parse_file(body: &[u8]) -> Result<(String, Vec<u8>), StoreError> {
    let mut reader = RowReader::new(ERROR_CONTEXT, body)?;
    let name = reader.string()?;
    Ok((name, reader.rest().to_vec()))
}

fn parse_end(body: &[u8]) -> Result<(u64, u64, &[u8]), StoreError> {
    let mut reader = RowReader::new(ERROR_CONTEXT, body)?;
    Ok((reader.u64()?, reader.u64()?, reader.rest()))
}

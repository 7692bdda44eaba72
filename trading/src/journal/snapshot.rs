//! Streaming reads of the journal and the archive while they are being written.

use std::{
    collections::{HashSet, hash_map::DefaultHasher},
    fs::File,
    hash::{Hash, Hasher},
    io::{self, BufRead, BufReader, Seek},
};

use super::{ARCHIVE_FILE, Journal, decode_line};
use crate::book::JournalRecord;

/// Open files that contain all records so far, even if compaction runs meanwhile.
#[derive(Debug)]
pub(crate) struct JournalSnapshot {
    /// The archive, if any, followed by the journal.
    files: Vec<File>,
}

impl Journal {
    pub(crate) fn open_snapshot(&self) -> io::Result<JournalSnapshot> {
        // Open the journal first, so that a record being archived is in at least one of the files.
        let mut files = vec![File::open(&self.path)?];
        match File::open(self.path.with_file_name(ARCHIVE_FILE)) {
            Ok(archive) => files.insert(0, archive),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(JournalSnapshot { files })
    }

    /// Returns an account's records that are not archived.
    pub(crate) fn read_account_records(&self, account: &str) -> io::Result<Vec<JournalRecord>> {
        let mut records = Vec::new();
        for_each_record(&File::open(&self.path)?, |record| {
            records.extend((record.account_name == account).then_some(record));
        })?;
        Ok(records)
    }

    /// Returns all records of an order, including archived ones.
    pub(crate) fn read_order_history(&self, order: &str) -> io::Result<Vec<JournalRecord>> {
        let mut order_history = Vec::new();
        let is_match = |record: &JournalRecord| record.order_id == order;
        self.open_snapshot()?
            .visit_matching_records(is_match, |record| order_history.push(record))?;
        Ok(order_history)
    }
}

impl JournalSnapshot {
    /// Visits an account's records. Each order's records come in chronological order.
    pub(crate) fn visit_account_records(
        &mut self,
        account: &str,
        visit: impl FnMut(JournalRecord),
    ) -> io::Result<()> {
        self.visit_matching_records(|record| record.account_name == account, visit)
    }

    fn visit_matching_records(
        &mut self,
        is_match: impl Fn(&JournalRecord) -> bool,
        mut visit: impl FnMut(JournalRecord),
    ) -> io::Result<()> {
        let mut known = HashSet::new();
        for file in &mut self.files {
            file.rewind()?;
            for_each_record(file, |record| {
                // A crash during compaction leaves records in both files.
                if is_match(&record) && known.insert(hash_record(&record)) {
                    visit(record);
                }
            })?;
        }
        Ok(())
    }
}

fn for_each_record(file: &File, mut visit: impl FnMut(JournalRecord)) -> io::Result<()> {
    for line in BufReader::new(file).split(b'\n').skip(1) {
        // The last line may be incomplete.
        decode_line(&line?)
            .into_iter()
            .flatten()
            .for_each(&mut visit);
    }
    Ok(())
}

fn hash_record(record: &JournalRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    let text = serde_json::to_vec(record).unwrap_or_default();
    text.hash(&mut hasher);
    hasher.finish()
}

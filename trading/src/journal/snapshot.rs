//! Reading the journal and the archive while they are in use, one line at a time.

use std::{
    collections::{HashSet, hash_map::DefaultHasher},
    fs::File,
    hash::{Hash, Hasher},
    io::{self, BufRead, BufReader, Seek},
};

use super::{ARCHIVE_FILE, Journal, decode_line};
use crate::book::JournalRecord;

/// Open files with all records so far, even if some move to the archive meanwhile.
#[derive(Debug)]
pub(crate) struct JournalSnapshot {
    /// The archive comes first.
    files: Vec<File>,
}

impl Journal {
    pub(crate) fn snapshot(&self) -> io::Result<JournalSnapshot> {
        // In this order, a record that moves between the two is in at least one.
        let mut files = vec![File::open(&self.path)?];
        match File::open(self.path.with_file_name(ARCHIVE_FILE)) {
            Ok(archive) => files.insert(0, archive),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(JournalSnapshot { files })
    }

    /// The records of an account's orders that are not archived.
    pub(crate) fn account_records(&self, account: &str) -> io::Result<Vec<JournalRecord>> {
        let mut records = Vec::new();
        for_each_record(&File::open(&self.path)?, |record| {
            records.extend((record.account == account).then_some(record));
        })?;
        Ok(records)
    }

    /// All that happened to an order.
    pub(crate) fn order_history(&self, order: &str) -> io::Result<Vec<JournalRecord>> {
        let mut order_history = Vec::new();
        let is_match = |record: &JournalRecord| record.order == order;
        self.snapshot()?
            .scan_where(is_match, |record| order_history.push(record))?;
        Ok(order_history)
    }
}

impl JournalSnapshot {
    /// Visits the records of an account; those of one order come in the order in which they happened.
    pub(crate) fn scan(
        &mut self,
        account: &str,
        visit: impl FnMut(JournalRecord),
    ) -> io::Result<()> {
        self.scan_where(|record| record.account == account, visit)
    }

    fn scan_where(
        &mut self,
        is_match: impl Fn(&JournalRecord) -> bool,
        mut visit: impl FnMut(JournalRecord),
    ) -> io::Result<()> {
        let mut known = HashSet::new();
        for file in &mut self.files {
            file.rewind()?;
            for_each_record(file, |record| {
                // What was being moved at a crash is in both.
                if is_match(&record) && known.insert(fingerprint(&record)) {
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

fn fingerprint(record: &JournalRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    let text = serde_json::to_vec(record).unwrap_or_default();
    text.hash(&mut hasher);
    hasher.finish()
}

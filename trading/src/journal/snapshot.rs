//! Reading the journal and the archive while they are in use, one line at a time.

use std::{
    collections::{HashSet, hash_map::DefaultHasher},
    fs::File,
    hash::{Hash, Hasher},
    io::{self, BufRead, BufReader, Seek},
};

use super::{ARCHIVE, Journal, parse};
use crate::book::Record;

/// Open files with all records so far, even if some move to the archive meanwhile.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// The archive comes first.
    files: Vec<File>,
}

impl Journal {
    pub(crate) fn snapshot(&self) -> io::Result<Snapshot> {
        // In this order, a record that moves between the two is in at least one.
        let mut files = vec![File::open(&self.path)?];
        match File::open(self.path.with_file_name(ARCHIVE)) {
            Ok(archive) => files.insert(0, archive),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(Snapshot { files })
    }

    /// The records of an account's orders that are not archived.
    pub(crate) fn records_of(&self, account: &str) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for_each_record(&File::open(&self.path)?, |record| {
            records.extend((record.account == account).then_some(record));
        })?;
        Ok(records)
    }

    /// All that happened to an order.
    pub(crate) fn story(&self, order: &str) -> io::Result<Vec<Record>> {
        let mut story = Vec::new();
        let is_match = |record: &Record| record.order == order;
        self.snapshot()?
            .scan_where(is_match, |record| story.push(record))?;
        Ok(story)
    }
}

impl Snapshot {
    /// Visits the records of an account; those of one order come in the order in which they happened.
    pub(crate) fn scan(&mut self, account: &str, visit: impl FnMut(Record)) -> io::Result<()> {
        self.scan_where(|record| record.account == account, visit)
    }

    fn scan_where(
        &mut self,
        is_match: impl Fn(&Record) -> bool,
        mut visit: impl FnMut(Record),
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

fn for_each_record(file: &File, mut visit: impl FnMut(Record)) -> io::Result<()> {
    for line in BufReader::new(file).split(b'\n').skip(1) {
        // The last line may be incomplete.
        parse(&line?).into_iter().flatten().for_each(&mut visit);
    }
    Ok(())
}

fn fingerprint(record: &Record) -> u64 {
    let mut hasher = DefaultHasher::new();
    let text = serde_json::to_vec(record).unwrap_or_default();
    text.hash(&mut hasher);
    hasher.finish()
}

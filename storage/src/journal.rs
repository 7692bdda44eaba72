//! The history of rooms: a log of files that go as a whole, and in memory where its rows stand in them.
//!
//! | module | what it is |
//! |---|---|
//! | `record` | PURE: what the files are made of |
//! | `scan` | reads a file |
//! | `load` | what a journal's folder held when it was opened |
//! | `tidy` | rows that still count move on, then the oldest file goes |
//! | `syncer` | takes to the disk what was written, in the background |
//! | `index` | the tables: where the values stand |
//!
//! A change is written behind all others, and nothing is ever written over. So a write costs one
//! system call for all that is waiting, no lock, and no other thread; and a row that ended costs
//! nothing until the file that holds it goes. When files hold more that ended than counts, the oldest
//! is read again, the rows in it that count are written anew, and it is removed: a little after each
//! group of calls, so that none waits for it.
//!
//! **Invariant:** files go in the order in which they were written. What says that a row was removed
//! goes after the row.

pub(crate) mod index;
mod load;
mod record;
mod scan;
pub(crate) mod syncer;
#[cfg(test)]
mod tests;
mod compact;

use std::collections::VecDeque;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::{make_folder, remove_folder};
pub(crate) use load::{Flaw, Leniency};
use record::MAGIC;
pub(crate) use record::Write;
use syncer::{Synced, Syncer};
use compact::Tidying;

/// A file that is longer gets a successor. Tests see more of them.
const FILE: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Bytes that may wait to be written before the calls that wait for them are done.
const PENDING: usize = 1 << 20;

/// Where a value stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The number of the file.
    pub(crate) file: u32,
    /// How many bytes stand before it.
    pub(crate) at: u32,
}

/// The rows of a journal, as they are in memory.
pub(crate) trait Rows {
    /// Makes a change that stands at `place`. Says how long the value was that does not count any
    /// more, if there was one.
    fn apply(&mut self, write: Write<'_>, place: Place) -> Option<usize>;

    /// Whether a row still is what stands at `place`.
    fn counts(&self, write: Write<'_>, place: Place) -> bool;

    /// A row that counts was written anew at `place`.
    fn moved(&mut self, write: Write<'_>, place: Place);
}

/// One of the files.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u32,
    length: u64,
}

/// Rows, and what they take on the disk.
pub(crate) struct Counted<R> {
    pub(crate) rows: R,
    /// Bytes of rows that count.
    bytes: u64,
}

/// A journal that is open.
pub(crate) struct Journal<R> {
    counted: Counted<R>,
    folder: PathBuf,
    /// The files that are complete, oldest first.
    older: VecDeque<Segment>,
    /// The one that is written to, without what is pending.
    last: Segment,
    file: Arc<Synced>,
    /// What is to be written next, at the end of the last file.
    pending: Vec<u8>,
    tidying: Option<Tidying>,
    /// Bytes written since the last step of tidying.
    written: u64,
    syncer: Syncer,
}

impl<R: Rows> Counted<R> {
    fn new(rows: R) -> Self {
        Self { rows, bytes: 0 }
    }

    fn apply(&mut self, write: Write<'_>, place: Place) {
        let key = write.key.len();
        if let Some(value) = self.rows.apply(write, place) {
            self.bytes -= record::cost(key, value);
        }
        if let Some(value) = write.value {
            self.bytes += record::cost(key, value.len());
        }
    }
}

impl<R: Rows> Journal<R> {
    /// Makes a new one in the place of whatever a start that was cut short has left.
    pub(crate) fn create(folder: &Path, rows: R, syncer: Syncer) -> io::Result<Self> {
        remove_folder(folder)?;
        make_folder(folder)?;
        syncer.name(folder);
        let (last, file) = start(folder, 1, &syncer)?;
        Ok(Self::new(
            folder,
            Counted::new(rows),
            VecDeque::new(),
            last,
            file,
            syncer,
        ))
    }

    fn new(
        folder: &Path,
        counted: Counted<R>,
        older: VecDeque<Segment>,
        last: Segment,
        file: Arc<Synced>,
        syncer: Syncer,
    ) -> Self {
        Self {
            counted,
            folder: folder.to_owned(),
            older,
            last,
            file,
            pending: Vec::new(),
            tidying: None,
            written: 0,
            syncer,
        }
    }

    /// The rows as they are now.
    pub(crate) fn rows(&self) -> &R {
        &self.counted.rows
    }

    /// Makes changes that are kept all together or not at all. They are on their way to the disk
    /// after the next [`Journal::flush`].
    pub(crate) fn commit(&mut self, writes: &[Write<'_>]) -> io::Result<()> {
        let places = self.append(writes)?;
        for (write, place) in writes.iter().zip(places) {
            self.counted.apply(*write, place);
        }
        Ok(())
    }

    /// Writes a record; says where its values stand.
    fn append(&mut self, writes: &[Write<'_>]) -> io::Result<Vec<Place>> {
        let start = self.begin()?;
        let places = writes.iter().map(|write| self.put(*write));
        let places = places.collect::<io::Result<_>>()?;
        record::end(&mut self.pending, start);
        Ok(places)
    }

    /// Begins a record, in a new file if this one is long enough.
    fn begin(&mut self) -> io::Result<usize> {
        if self.pending.len() >= PENDING {
            self.flush()?;
        }
        if self.last.length + self.pending.len() as u64 >= FILE {
            self.flush()?;
            let (next, file) = start(&self.folder, self.last.number + 1, &self.syncer)?;
            self.older.push_back(self.last);
            (self.last, self.file) = (next, file);
        }
        Ok(record::begin(&mut self.pending))
    }

    /// Adds a write to the record that was begun; says where its value stands.
    fn put(&mut self, write: Write<'_>) -> io::Result<Place> {
        let at = self.last.length + record::put(&mut self.pending, write) as u64;
        let at = u32::try_from(at).map_err(io::Error::other)?;
        let file = self.last.number;
        Ok(Place { file, at })
    }

    /// Hands what is pending to the system: it survives the death of the process.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.file.write(&self.pending, self.last.length)?;
        self.syncer.sync(&self.file);
        self.last.length += self.pending.len() as u64;
        self.written += self.pending.len() as u64;
        self.pending.clear();
        self.pending.shrink_to(PENDING);
        Ok(())
    }

    /// Reads a value.
    pub(crate) fn read(&self, place: Place, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let at = u64::from(place.at);
        if place.file != self.last.number {
            Synced::new(std::fs::File::open(self.path(place.file))?).read(&mut bytes, at)?;
        } else if at < self.last.length {
            self.file.read(&mut bytes, at)?;
        } else {
            let from = (at - self.last.length) as usize;
            bytes.copy_from_slice(&self.pending[from..from + length]);
        }
        Ok(bytes)
    }

    /// Bytes of all files.
    fn length(&self) -> u64 {
        let older: u64 = self.older.iter().map(|segment| segment.length).sum();
        older + self.last.length + self.pending.len() as u64
    }

    fn path(&self, number: u32) -> PathBuf {
        path(&self.folder, number)
    }
}

/// Makes a file to write to.
fn start(folder: &Path, number: u32, syncer: &Syncer) -> io::Result<(Segment, Arc<Synced>)> {
    let path = path(folder, number);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = Synced::new(options.open(&path)?);
    file.write(MAGIC, 0)?;
    syncer.name(&path);
    syncer.sync(&file);
    let length = MAGIC.len() as u64;
    Ok((Segment { number, length }, file))
}

/// Names sort by number.
fn path(folder: &Path, number: u32) -> PathBuf {
    folder.join(format!("{number:010}"))
}

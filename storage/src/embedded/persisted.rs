//! Tables in memory that are persisted in sled for the next start: all rows but the history.
//!
//! Changes are made in memory. The runs that they are in are noted, and given to the
//! [writer](super::writer) as they are then: those that somebody waits for after each group of calls, the
//! others a few at a time while it has nothing else to do. However often a run changes meanwhile, it is
//! written once.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sled::Db;

use super::{
    digests::Digests,
    kinds::Kind,
    row_chunks::{self, Change, Runs, Start},
    table::{Row, Table},
    writer::{Task, WhenWritten, Writer},
};
use crate::{
    error::StoreError,
    journal::{Flaw, syncer::Syncer},
    health::Pulse,
};

/// sled's tree of runs.
const ROWS: &str = "rows";

/// Between two portions of what nobody waits for.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);

/// Runs in such a portion: whoever logs in meanwhile waits until it is written.
const PORTION: usize = 32;

/// How often each run is read when it is loaded. sled looks at how much it has in memory only when 64 pages
/// of a part of it were read, however large they are.
const READS: usize = 4;

/// The tables, and what of them is still to be written.
pub(crate) struct PersistedTables {
    /// In the order of [`Kind::ALL`].
    tables: Vec<Table>,
    /// Summaries of the replicated tables, updated by every write.
    digests: Digests,
    runs: Runs,
    /// Runs that changed: those that are waited for, and the others.
    urgent: BTreeSet<Start>,
    later: BTreeSet<Start>,
    /// Where in the second of these the writer is.
    turn: Start,
    given: Instant,
    /// Whether what is written is waited for, and whether anything was since that was said.
    lasts: bool,
    is_touched: bool,
    writer: Writer,
    pulse: Arc<Pulse>,
}

impl PersistedTables {
    /// Reads all of it. `moves` is called as long as it gets on.
    pub(crate) fn open(
        db: Db,
        log: std::fs::File,
        pulse: Arc<Pulse>,
        syncer: Syncer,
        moves: &dyn Fn(),
    ) -> Result<Self, Flaw> {
        let mut rows = Kind::ALL.map(|_| Vec::new());
        let mut digests = Digests::default();
        let mut all = Runs::new();
        let mut urgent = BTreeSet::new();
        let tree = db.open_tree(ROWS).map_err(flaw)?;
        let mut runs = tree.iter();
        let mut next = runs.next().transpose().map_err(flaw)?;
        while let Some((start, run)) = next {
            moves();
            for _ in 0..READS {
                tree.get(&start).map_err(flaw)?;
            }
            next = runs.next().transpose().map_err(flaw)?;
            let unknown = || Flaw::Damaged("sled holds rows of no table".to_owned());
            let (number, _) = start.split_first().ok_or_else(unknown)?;
            let kind = Kind::of(*number).ok_or_else(unknown)?;
            let end = next
                .as_ref()
                .filter(|(next, _)| next.first() == Some(number));
            let rows = &mut rows[kind as usize - 1];
            let read = row_chunks::each(&run, |key, value| {
                if end.is_none_or(|(end, _)| key < &end[1..]) {
                    rows.push(Row::new(key, value));
                    digests.add(kind, key, value);
                } else {
                    // Its writer was stopped when it cut the run. It must not come back when the next one
                    // goes, so this one is written anew before.
                    urgent.insert(Start::from(&*start));
                }
            });
            read.map_err(|error| Flaw::Damaged(error.to_string()))?;
            all.add(&start);
        }
        let rows = Kind::ALL.into_iter().zip(rows);
        let tables = rows.map(|(kind, rows)| {
            moves();
            Table::new(kind.form(), rows)
        });
        Ok(Self {
            tables: tables.collect(),
            digests,
            runs: all,
            urgent,
            later: BTreeSet::new(),
            turn: Start::default(),
            given: Instant::now(),
            lasts: false,
            is_touched: false,
            writer: Writer::start(db, tree, log, pulse.clone(), syncer)?,
            pulse,
        })
    }

    /// The rows of one kind.
    pub(crate) fn table(&self, kind: Kind) -> &Table {
        &self.tables[kind as usize - 1]
    }

    /// Returns the digests of the replicated tables.
    pub(crate) fn digests(&self) -> &Digests {
        &self.digests
    }

    /// Says whether somebody waits until what is written from now on survives the death of the process.
    pub(crate) fn begin(&mut self, lasts: bool) {
        (self.lasts, self.is_touched) = (lasts, false);
    }

    /// Whether anything was written since.
    pub(crate) fn is_touched(&self) -> bool {
        self.is_touched
    }

    /// Writes a row; without a value it is removed.
    pub(crate) fn write(&mut self, kind: Kind, key: &[u8], value: Option<&[u8]>) {
        self.is_touched = true;
        let table = &mut self.tables[kind as usize - 1];
        let old = table.get(key);
        let is_new = old != value;
        if is_new {
            old.inspect(|old| self.digests.remove(kind, key, old));
            value.inspect(|new| self.digests.add(kind, key, new));
            table.put(key, value);
        }
        let run = self.runs.of(kind, key);
        // What somebody else has written and nobody waited for is waited for now.
        if self.lasts && (self.later.remove(&run) || is_new) {
            self.urgent.insert(run);
        } else if is_new && !self.urgent.contains(&run) {
            self.later.insert(run);
        }
    }

    /// Has written what is waited for, and then says so.
    pub(crate) fn keep(&mut self, answers: Vec<WhenWritten>) {
        let runs = std::mem::take(&mut self.urgent);
        let changes: Vec<_> = runs.iter().flat_map(|run| self.changes(run)).collect();
        if !changes.is_empty() {
            self.writer.give(Task::Write(changes));
        }
        if !answers.is_empty() {
            self.writer.give(Task::Answer(answers));
        }
    }

    /// Has a little written of what nobody waits for, if it is time; says whether there is more.
    pub(crate) fn trickle(&mut self) -> bool {
        if !self.later.is_empty() && !self.writer.is_busy() && self.given.elapsed() >= PAUSE {
            self.portion();
        }
        !self.later.is_empty()
    }

    /// Has all written, and waits for it. `moves` is called as long as it gets on.
    fn settle(&mut self, moves: &dyn Fn()) -> Result<(), StoreError> {
        self.keep(Vec::new());
        let mut steps = 0;
        loop {
            self.pulse.check()?;
            if self.writer.is_busy() {
                self.pulse.beat();
                // A portion may be long: a table that is new is one run.
                if std::mem::replace(&mut steps, self.pulse.writer_steps()) != steps {
                    moves();
                }
                std::thread::sleep(Duration::from_micros(100));
            } else if self.later.is_empty() {
                return Ok(());
            } else {
                self.portion();
                moves();
            }
        }
    }

    /// Has all written, and then that it is a store. Until then it is none.
    pub(crate) fn put_format(&mut self, moves: &dyn Fn()) -> Result<(), StoreError> {
        self.settle(moves)?;
        self.writer.give(Task::Format);
        self.settle(moves)
    }

    /// Has all written, and lets go of sled; without room only what somebody waits for.
    pub(crate) fn close(mut self, has_room: bool) -> Result<(), StoreError> {
        if !has_room {
            self.later.clear();
        }
        self.settle(&|| {})?;
        self.writer.end()
    }

    fn portion(&mut self) {
        let mut changes = Vec::new();
        while changes.len() < PORTION {
            let behind = (Excluded(&self.turn), Unbounded);
            let next = self
                .later
                .range::<Start, _>(behind)
                .next()
                .or(self.later.first());
            let Some(run) = next.cloned() else { break };
            self.later.remove(&run);
            changes.extend(self.changes(&run));
            self.turn = run;
        }
        self.given = Instant::now();
        self.writer.give(Task::Write(changes));
    }

    fn changes(&mut self, run: &Start) -> Vec<Change> {
        let table = &self.tables[usize::from(run[0]) - 1];
        let rows = self.runs.within(run, table.from(Included(&run[1..])));
        self.runs.write(run, &rows)
    }
}

/// Tells what is wrong with the data from what is wrong around it.
pub(crate) fn flaw(error: sled::Error) -> Flaw {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error {
        sled::Error::Io(error) if !matches!(error.kind(), InvalidData | UnexpectedEof) => {
            Flaw::Io(error)
        }
        error => Flaw::Damaged(StoreError::from(error).reason()),
    }
}

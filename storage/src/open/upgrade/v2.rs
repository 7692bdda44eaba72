//! From format 2: sled had what stays, a row for a row; sessions and what goes with them were in the journal
//! `sessions`, counters in `counters`. The history stays where it is.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Failed, Migration};
use crate::embedded::kinds::Kind;
use crate::embedded::persisted::{PersistedTables, flaw};
use crate::files::{Files, remove_folder, sync_folder_of};
use crate::journal::{Journal, Place, Rows, Write, syncer::Syncer};
use crate::open::settings;
use crate::health::Pulse;

/// What was in sled.
const TREES: [Kind; 4] = [Kind::User, Kind::Admin, Kind::Key, Kind::Meta];

/// The numbers of the tables in the journals.
const TABLES: [(u8, Kind); 5] = [
    (1, Kind::Session),
    (3, Kind::Counter),
    (4, Kind::Revocation),
    (5, Kind::Shared),
    (6, Kind::Stay),
];

fn journals(files: &Files) -> [PathBuf; 2] {
    ["sessions", "counters"].map(|name| files.root.join(name))
}

pub(super) fn copy(migration: &Migration<'_>) -> Result<(), Failed> {
    let old = |error| Failed::Old(flaw(error));
    let pulse = Arc::new(Pulse::new(0));
    let (syncer, syncing) = Syncer::start(pulse.clone())?;
    let new = settings(migration.to)
        .open()
        .map_err(crate::StoreError::from)?;
    let log = File::open(migration.to.sled_log())?;
    let persisted = PersistedTables::open(new, log, pulse, syncer.clone(), migration.moves);
    let mut taken = Taken {
        persisted: persisted.map_err(crate::StoreError::from)?,
        bytes: 0,
    };
    for kind in TREES {
        for row in &migration.old.open_tree(kind.name()).map_err(old)? {
            let (key, value) = row.map_err(old)?;
            taken.put(kind, &key, Some(&value));
            (migration.moves)();
        }
    }
    for journal in journals(migration.from) {
        let rows = Journal::open(
            &journal,
            &mut taken,
            migration.leniency,
            syncer.clone(),
            migration.moves,
        );
        drop(rows.map_err(Failed::Old)?);
    }
    migration.check_room(taken.bytes)?;
    taken.persisted.put_format(migration.moves)?;
    taken.persisted.close(true)?;
    drop(syncer);
    Ok(syncing.end()?)
}

/// Removes the journals whose rows a store of today's format has in sled.
pub(in crate::open) fn clear(files: &Files) -> io::Result<()> {
    for journal in journals(files) {
        if journal.exists() {
            remove_folder(&journal)?;
            sync_folder_of(&journal)?;
        }
    }
    Ok(())
}

/// Rows that go over as they are read: of several changes of one the last counts.
struct Taken {
    persisted: PersistedTables,
    bytes: usize,
}

impl Taken {
    fn put(&mut self, kind: Kind, key: &[u8], value: Option<&[u8]>) -> Option<usize> {
        let before = self.persisted.table(kind).get(key).map(<[u8]>::len);
        self.persisted.write(kind, key, value);
        self.bytes -= before.map_or(0, |before| key.len() + before);
        self.bytes += value.map_or(0, |value| key.len() + value.len());
        before
    }
}

fn kind(write: Write<'_>) -> Option<Kind> {
    let found = TABLES.iter().find(|(number, _)| *number == write.table);
    found.map(|(_, kind)| *kind)
}

impl Rows for &mut Taken {
    /// Rows of a table that is not known count as removed.
    fn apply(&mut self, write: Write<'_>, _: Place) -> Option<usize> {
        self.put(kind(write)?, write.key, write.value)
    }

    fn counts(&self, write: Write<'_>, _: Place) -> bool {
        let value = kind(write).and_then(|kind| self.persisted.table(kind).get(write.key));
        write.value.is_some() && value == write.value
    }

    fn moved(&mut self, _: Write<'_>, _: Place) {}
}

//! Tests that migrate stores of earlier formats, with an interruption at each step.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use std::sync::Arc;

use tidings_test_support::files::copy_dir;

use super::{RecoveryMode, UpgradeError, sync_sled, upgrade_store_format};
use crate::StoreError;
use crate::embedded::{kinds::TableKind, tables::TableName};
use crate::files::{LastRunState, StorePaths};
use crate::health::StorageHealth;
use crate::journal::{
    Journal, JournalIndex, Position, RowWrite, index::ENTRIES_TABLE_ID, syncer::FileSyncer,
};
use crate::open::{StoreConfig, open, sled_config};

/// The contents of a store, by table and key.
type AllRows = BTreeMap<(TableName, Vec<u8>), Vec<u8>>;

const ROWS_PER_TABLE: u32 = 300;

/// Generates many rows for each table, some of them large. Only history keys have a fixed format.
fn generate_rows() -> AllRows {
    let tables = TableName::ALL
        .into_iter()
        .filter(|table| *table != TableName::FormatVersion)
        // Earlier formats did not have these tables.
        .filter(|table| {
            !matches!(
                table,
                TableName::Persisted(TableKind::CookieSecret | TableKind::AccountVersion)
            )
        });
    let rows = tables.flat_map(|table| {
        (0..ROWS_PER_TABLE).map(move |number| {
            let key = match table {
                TableName::History(ENTRIES_TABLE_ID) => {
                    [&[7][..], &u64::from(number).to_be_bytes()].concat()
                }
                _ => format!("{:x}", number.wrapping_mul(0x9e37_79b9)).into_bytes(),
            };
            // A version byte and an expiry envelope.
            let mut value = [&[1][..], &[0xff; 16], &[1]].concat();
            value.extend(table.name().bytes());
            value.resize(18 + number as usize % 90, 0);
            if number == 5 {
                value.resize(200_000, 5);
            }
            ((table, key), value)
        })
    });
    rows.collect()
}

fn v2_journal_and_table_id(table: TableName) -> Option<(&'static str, u8)> {
    match table {
        TableName::Persisted(TableKind::Session) => Some(("sessions", 1)),
        TableName::Persisted(TableKind::Counter) => Some(("counters", 3)),
        TableName::Persisted(TableKind::Revocation) => Some(("sessions", 4)),
        TableName::Persisted(TableKind::MongoSession) => Some(("sessions", 5)),
        TableName::Persisted(TableKind::ConnectionRecord) => Some(("sessions", 6)),
        TableName::History(table) => Some(("history", table)),
        _ => None,
    }
}

/// Index for a journal that is only written.
struct NoopIndex;

impl JournalIndex for NoopIndex {
    fn apply_write(&mut self, _: RowWrite<'_>, _: Position) -> Option<usize> {
        None
    }

    fn is_live(&self, _: RowWrite<'_>, _: Position) -> bool {
        false
    }

    fn relocate_row(&mut self, _: RowWrite<'_>, _: Position) {}
}

/// Writes a store as releases with this format did.
fn write_old_store(files: &StorePaths, format: u8, all: &AllRows) {
    fs::create_dir_all(&files.root).unwrap();
    let db = sled_config(files).open().unwrap();
    let (syncer, sync_thread) = FileSyncer::start(Arc::new(StorageHealth::new(0))).unwrap();
    let mut journals = BTreeMap::new();
    for name in ["sessions", "counters", "history"]
        .iter()
        .filter(|_| format == 2)
    {
        let dir = files.root.join(name);
        let journal = Journal::create(&dir, NoopIndex, syncer.clone()).unwrap();
        journals.insert(*name, journal);
    }
    for (count, ((table, key), value)) in all.iter().enumerate() {
        match v2_journal_and_table_id(*table).filter(|_| format == 2) {
            Some((name, table_id)) => {
                let journal = journals.get_mut(name).unwrap();
                // Include overwritten and deleted rows.
                let write = |value| RowWrite::new(table_id, key, value);
                journal
                    .commit(&[write(Some(b"earlier"))], &[], &[])
                    .unwrap();
                journal.commit(&[write(Some(value))], &[], &[]).unwrap();
                if table_id != 6 || name != "history" {
                    let key = &[key, &b"gone"[..]].concat()[..];
                    let write = |value| RowWrite::new(table_id, key, value);
                    journal
                        .commit(&[write(Some(value)), write(None)], &[], &[])
                        .unwrap();
                }
            }
            None => {
                let tree = db.open_tree(table.name()).unwrap();
                tree.insert(key, &value[..]).unwrap();
            }
        }
        if count % 100 == 0 {
            db.flush().unwrap();
        }
    }
    let row = [&[1][..], &u64::from(format).to_be_bytes()].concat();
    db.open_tree("store")
        .unwrap()
        .insert("format", row)
        .unwrap();
    drop(db);
    for journal in journals.values_mut() {
        journal.flush().unwrap();
    }
    drop((journals, syncer));
    sync_thread.join().unwrap();
    sync_sled(files).unwrap();
    LastRunState::write(files, true).unwrap();
}

/// Opens a store, asserts that it holds exactly these rows, and closes it.
fn assert_store_contains(root: &Path, all: &AllRows) {
    let (opened, report) = open(StoreConfig::without_disk_reserve(root)).unwrap();
    assert!(
        !report.is_newly_created && report.corrupt_copy_path.is_none(),
        "{report:?}"
    );
    let mut found = AllRows::new();
    for table in TableName::ALL
        .into_iter()
        .filter(|table| *table != TableName::FormatVersion)
    {
        for row in opened.tables.raw_rows_after_key(table, None) {
            let (key, value) = row.unwrap();
            found.insert((table, key), value);
        }
    }
    assert!(found == *all, "{} of {} rows", found.len(), all.len());
    assert_eq!(
        opened.tables.table(TableKind::User).len(),
        ROWS_PER_TABLE as usize
    );
    opened.tables.close(true).unwrap();
    let mut parts: Vec<_> = fs::read_dir(root)
        .unwrap()
        .map(|part| part.unwrap().file_name().into_string().unwrap())
        .collect();
    parts.sort();
    assert_eq!(
        parts,
        ["history", "history.extent", "lock", "sled", "state"]
    );
}

#[test]
fn upgrade_survives_interruption_at_every_step() {
    let all = generate_rows();
    for format in [1, 2] {
        let dir = tempfile::tempdir().unwrap();
        let files = |name: &str| StorePaths::new(&dir.path().join(name)).unwrap();
        let (old, new) = (files("old"), files("new"));
        write_old_store(&old, format, &all);
        copy_dir(&old.root, &new.root);
        assert_store_contains(&new.root, &all);
        // A second start finds the migrated store unchanged.
        assert_store_contains(&new.root, &all);
        let parts = match format {
            1 => &["sled", "history"][..],
            _ => &["sled"],
        };
        type Interruption<'a> = &'a dyn Fn(&StorePaths);
        let written = |at: &StorePaths| {
            fs::create_dir(at.finished_upgrade_dir()).unwrap();
            for part in parts {
                copy_dir(&new.root.join(part), &at.finished_upgrade_dir().join(part));
            }
        };
        let moved = |at: &StorePaths, count: usize| {
            written(at);
            for part in parts.iter().take(count) {
                let _ = fs::remove_dir_all(at.root.join(part));
                fs::rename(at.finished_upgrade_dir().join(part), at.root.join(part)).unwrap();
            }
        };
        let interruptions: [(&str, Interruption<'_>); 6] = [
            ("while the new files are written", &|at| {
                fs::create_dir(at.upgrade_staging_dir()).unwrap();
                copy_dir(&new.sled_dir(), &at.upgrade_staging_dir().join("sled"));
                fs::write(at.upgrade_staging_dir().join("sled/db"), "half").unwrap();
            }),
            ("after the commit", &written),
            ("after the old files are removed", &|at| {
                written(at);
                fs::remove_dir_all(at.sled_dir()).unwrap();
            }),
            ("after the first part is moved", &|at| moved(at, 1)),
            ("after all parts are moved", &|at| {
                moved(at, 2);
                fs::remove_dir(at.finished_upgrade_dir()).unwrap();
            }),
            ("while the old journals are removed", &|at| {
                moved(at, 2);
                fs::remove_dir(at.finished_upgrade_dir()).unwrap();
                let _ = fs::remove_file(at.root.join("sessions/0000000001"));
            }),
        ];
        for (number, (when, interrupt)) in interruptions.iter().enumerate() {
            println!("format {format}, {when}");
            let at = files(&number.to_string());
            copy_dir(&old.root, &at.root);
            interrupt(&at);
            assert_store_contains(&at.root, &all);
            fs::remove_dir_all(&at.root).unwrap();
        }
    }
}

/// Corruption in an old journal is reported, and the readable rows are migrated.
#[test]
fn corrupt_old_store_is_copied_and_salvaged() {
    let mut all = generate_rows();
    let dir = tempfile::tempdir().unwrap();
    let files = StorePaths::new(&dir.path().join("store")).unwrap();
    write_old_store(&files, 2, &all);
    fs::remove_dir_all(files.root.join("counters")).unwrap();
    let (opened, report) = open(StoreConfig::without_disk_reserve(&files.root)).unwrap();
    assert!(report.corrupt_copy_path.unwrap().join("sessions").exists());
    opened.tables.close(true).unwrap();
    drop(opened.lock);
    fs::remove_file(files.possible_data_loss_marker()).unwrap();
    all.retain(|(table, _), _| *table != TableName::Persisted(TableKind::Counter));
    assert_store_contains(&files.root, &all);
}

/// Checks that a batch of a format 1 store needs free space for its own size only, and that a
/// migration without that space leaves the store intact.
#[test]
fn upgrade_from_v1_needs_space_for_one_batch() {
    const RESERVE_BYTES: u64 = 1 << 60;
    let all = generate_rows();
    let dir = tempfile::tempdir().unwrap();
    let files = StorePaths::new(&dir.path().join("old")).unwrap();
    write_old_store(&files, 1, &all);
    let old = sled_config(&files).open().unwrap();
    let result = upgrade_store_format(
        old,
        1,
        &files,
        RESERVE_BYTES,
        RecoveryMode::ProcessCrash,
        &|| {},
    );
    let Err(UpgradeError::WriteNewStore(StoreError::DiskFull { needed, .. })) = result else {
        panic!("{result:?}");
    };
    assert_eq!(needed - RESERVE_BYTES, 16 << 20);
    sync_sled(&files).unwrap();
    assert_store_contains(&files.root, &all);
}

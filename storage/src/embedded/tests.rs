//! Model-based tests: after any sequence of calls, and after a reload from disk, the tables match
//! plain maps.

use std::{collections::BTreeMap, sync::Arc};

use proptest::{
    collection::vec,
    prelude::{Just, Strategy, any, prop_oneof, proptest},
    test_runner::Config,
};
use tidings_test_support::files::copy_dir;
use tidings_util::files::create_private_dir;

use super::{
    expiry,
    keys::{self, ApiKey},
    kinds::{DecodeRow, TableKind},
    mongo_sessions::{self, CachedMongoSession},
    opaque::{self, ConnectionRecord},
    revocations::{self, Revocation},
    sessions::{self, EXPIRED_SESSION_RETENTION_MS, Session},
    trees::StoreTables,
    users::{self, User},
};
use crate::{
    files::StorePaths,
    health::StorageHealth,
    journal::RecoveryMode,
    open::{lock::wait_for_sled_unlock, sled_config},
};

#[derive(Debug, Clone)]
enum Step {
    PutSession(Session),
    DeleteSession(String),
    DeleteUserSessions(String),
    CreateSession(Session),
    MergeSession(Session),
    RevokeSessions(Revocation),
    SaveCounter(Vec<u8>, Vec<u8>, u64),
    SweepExpired(u64),
}

/// The expected contents of the tables. Counters map to their value and expiry.
#[derive(Default)]
struct ReferenceModel {
    sessions: BTreeMap<String, Session>,
    counters: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// Revocation time and expiry, by session id and user.
    revocations: BTreeMap<(Option<String>, String), (u64, u64)>,
}

/// Generates few distinct names, so that steps collide. Some are prefixes of others.
fn arb_name() -> impl Strategy<Value = String> {
    prop_oneof![Just("a"), Just("ab"), Just("a\0b"), Just("")].prop_map(str::to_owned)
}

/// Generates few distinct times, so that rows expire together. Sessions are swept an hour later
/// than other rows.
fn arb_time_ms() -> impl Strategy<Value = u64> {
    prop_oneof![
        0..6_u64,
        (0..6_u64).prop_map(|after| EXPIRED_SESSION_RETENTION_MS + after),
        Just(u64::MAX)
    ]
}

fn arb_session() -> impl Strategy<Value = Session> {
    (arb_name(), arb_name(), 0..6_u64, arb_time_ms()).prop_map(
        |(id, user, created_ms, expires_ms)| Session {
            claims: None,
            id,
            user,
            created_ms,
            expires_ms,
        },
    )
}

fn arb_revocation() -> impl Strategy<Value = Revocation> {
    (
        proptest::option::of(arb_name()),
        arb_name(),
        0..6_u64,
        arb_time_ms(),
    )
        .prop_map(|(session_id, user, revoked_ms, expires_ms)| Revocation {
            session_id,
            user,
            revoked_ms,
            expires_ms,
        })
}

fn arb_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        arb_session().prop_map(Step::PutSession),
        arb_name().prop_map(Step::DeleteSession),
        arb_name().prop_map(Step::DeleteUserSessions),
        arb_session().prop_map(Step::CreateSession),
        arb_session().prop_map(Step::MergeSession),
        arb_revocation().prop_map(Step::RevokeSessions),
        (arb_name(), any::<[u8; 2]>(), arb_time_ms())
            .prop_map(|(key, value, end)| Step::SaveCounter(key.into_bytes(), value.to_vec(), end)),
        arb_time_ms().prop_map(Step::SweepExpired),
    ]
}

impl ReferenceModel {
    /// Applies a step to the model and to the tables, and compares the results.
    fn apply_step(&mut self, trees: &mut StoreTables, step: Step) {
        match step {
            Step::PutSession(session) => {
                sessions::put(trees, &session);
                self.sessions.insert(session.id.clone(), session);
            }
            Step::DeleteSession(id) => {
                let was = sessions::delete(trees, &id).unwrap();
                assert_eq!(was, self.sessions.remove(&id));
            }
            Step::DeleteUserSessions(user) => {
                let gone = remove_sessions_in_batches(|after| {
                    sessions::delete_for_user(trees, &user, after, BATCH_SIZE).unwrap()
                });
                assert_eq!(gone, self.sessions_of_user(&user));
                self.sessions.retain(|_, session| session.user != user);
            }
            Step::CreateSession(session) => self.create_session(trees, session),
            Step::MergeSession(session) => self.merge_session(trees, session),
            Step::RevokeSessions(revocation) => self.revoke_sessions(trees, revocation),
            Step::SaveCounter(key, value, end) => {
                opaque::put_with_expiry(trees, TableKind::Counter, &key, &value, end);
                self.counters.insert(key, (value, end));
            }
            Step::SweepExpired(now) => self.sweep_expired_rows(trees, now),
        }
    }

    fn merge_session(&mut self, trees: &mut StoreTables, session: Session) {
        let is_current = sessions::merge(trees, &session)
            .unwrap()
            .is_current_version();
        let of_session = (Some(session.id.clone()), String::new());
        for key in [of_session.clone(), (None, session.user.clone())] {
            let entry = self.revocations.get_mut(&key);
            if let Some(entry) = entry.filter(|entry| entry.0 >= session.created_ms) {
                entry.1 = entry.1.max(session.expires_ms);
                return assert!(!is_current);
            }
        }
        let here = self.sessions.get(&session.id).unwrap_or(&session);
        let mut both = [here.clone(), session.clone()];
        both.sort_by_key(|it| (it.created_ms, it.expires_ms, it.user.clone()));
        let [loser, winner] = both;
        assert_eq!(is_current, winner == session);
        if loser.expires_ms > winner.expires_ms {
            let entry = self.revocations.entry(of_session).or_default();
            *entry = (entry.0.max(loser.created_ms), entry.1.max(loser.expires_ms));
        }
        self.sessions.insert(session.id, winner);
    }

    fn create_session(&mut self, trees: &mut StoreTables, session: Session) {
        let created = sessions::create(trees, session.clone()).unwrap();
        let before = self.sessions.get(&session.id);
        assert!(before.is_none_or(|before| before.created_ms < created.created_ms));
        assert!(created.created_ms >= session.created_ms);
        assert!(self.revocation_cutoff_ms(&session) < Some(created.created_ms));
        assert_eq!(created.expires_ms, session.expires_ms);
        self.sessions.insert(created.id.clone(), created);
    }

    fn revoke_sessions(&mut self, trees: &mut StoreTables, revocation: Revocation) {
        let is_revoked = |session: &Session| {
            session.created_ms <= revocation.revoked_ms
                && match &revocation.session_id {
                    Some(id) => session.id == *id,
                    None => session.user == revocation.user,
                }
        };
        let all = self.sessions.values().cloned();
        let ended: Vec<Session> = all.filter(is_revoked).collect();
        self.sessions.retain(|_, session| !is_revoked(session));
        let gone = remove_sessions_in_batches(|after| {
            revocations::apply_revocation(trees, &revocation, 7, after, BATCH_SIZE).unwrap()
        });
        assert_eq!(gone, ended);
        let last_ms = ended.iter().map(|session| session.expires_ms).max();
        let key = match &revocation.session_id {
            Some(id) => (Some(id.clone()), String::new()),
            None => (None, revocation.user),
        };
        let entry = self.revocations.entry(key).or_default();
        entry.0 = entry.0.max(revocation.revoked_ms);
        entry.1 = entry.1.max(revocation.expires_ms).max(last_ms.unwrap_or(0));
    }

    fn revocation_cutoff_ms(&self, session: &Session) -> Option<u64> {
        let of_session = (Some(session.id.clone()), String::new());
        let keys = [of_session, (None, session.user.clone())];
        let until = keys.iter().filter_map(|key| self.revocations.get(key));
        until.map(|(until_ms, _)| *until_ms).max()
    }

    fn sweep_expired_rows(&mut self, trees: &mut StoreTables, now: u64) {
        let before = (self.sessions.len(), self.counters.len());
        self.sessions.retain(|_, session| {
            session
                .expires_ms
                .saturating_add(EXPIRED_SESSION_RETENTION_MS)
                > now
        });
        self.counters.retain(|_, (_, end)| *end > now);
        let revocations = self.revocations.len();
        self.revocations.retain(|_, (_, end)| *end > now);
        let swept = expiry::sweep_expired_rows(trees, now, usize::MAX);
        assert_eq!(swept.removed_sessions, before.0 - self.sessions.len());
        assert_eq!(swept.removed_counters, before.1 - self.counters.len());
        assert_eq!(
            swept.removed_revocations,
            revocations - self.revocations.len()
        );
        assert!(!swept.has_more_expired_rows);
    }

    fn sessions_of_user(&self, user: &str) -> Vec<Session> {
        let all = self.sessions.values().cloned();
        all.filter(|session| session.user == user).collect()
    }

    fn assert_matches_tables(&self, trees: &StoreTables) {
        let all: Vec<_> = self.sessions.values().cloned().collect();
        let page = trees.read_page::<Session>(TableKind::Session, None, usize::MAX);
        assert_eq!(page.unwrap(), all);
        for user in ["a", "ab", "a\0b", "", "b"] {
            let found = sessions::list_for_user(trees, user, None, usize::MAX);
            assert_eq!(found.unwrap(), self.sessions_of_user(user));
        }
        assert_eq!(trees.table(TableKind::Session).len(), all.len());
        let entry = revocations::read_page(trees, None, 0, usize::MAX).unwrap();
        assert_eq!(entry.revocations.len(), self.revocations.len());
        for found in entry.revocations {
            let key = match found.session_id {
                Some(id) => (Some(id), String::new()),
                None => (None, found.user),
            };
            let ends = (found.revoked_ms, found.expires_ms);
            assert_eq!(self.revocations.get(&key), Some(&ends));
        }
        let counters = self.counters.iter();
        let counters: Vec<_> = counters
            .map(|(key, (value, end))| (key.clone(), value.clone(), *end))
            .collect();
        let page = trees.read_page::<ConnectionRecord>(TableKind::Counter, None, usize::MAX);
        assert_eq!(page.unwrap(), counters);
    }
}

/// The smallest possible batch, to exercise pagination.
const BATCH_SIZE: usize = 1;

fn remove_sessions_in_batches(
    mut end: impl FnMut(Option<&str>) -> (Vec<Session>, Option<String>),
) -> Vec<Session> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let (ended, next) = end(after.as_deref());
        all.extend(ended);
        if next.is_none() {
            return all;
        }
        after = next;
    }
}

/// Creates an empty store in a temporary directory.
pub(super) fn new_store() -> (tempfile::TempDir, StorePaths, StoreTables) {
    let dir = tempfile::tempdir().unwrap();
    let files = StorePaths::new(dir.path()).unwrap();
    let trees = open_tables(&files, None);
    (dir, files, trees)
}

fn open_tables(files: &StorePaths, history: Option<RecoveryMode>) -> StoreTables {
    let db = sled_config(files).open().unwrap();
    let health = Arc::new(StorageHealth::new(0));
    StoreTables::open(db, files, history, health, &|| {}).unwrap()
}

proptest! {
    #![proptest_config(Config { cases: 200, ..Config::default() })]

    #[test]
    fn tables_match_model_across_restart(
        steps in vec(arb_step(), 1..60),
        stop: proptest::sample::Index,
    ) {
        let (_dir, files, mut trees) = new_store();
        let mut model = ReferenceModel::default();
        let stop = stop.index(steps.len());
        for (number, step) in steps.into_iter().enumerate() {
            if number == stop {
                trees.close(true).unwrap();
                wait_for_sled_unlock(&files.sled_log_file()).unwrap();
                trees = open_tables(&files, Some(RecoveryMode::ProcessCrash));
                model.assert_matches_tables(&trees);
            }
            model.apply_step(&mut trees, step);
            model.assert_matches_tables(&trees);
        }
    }
}

fn mongo_session(document: &str, user: &str, expires_ms: u64) -> CachedMongoSession {
    CachedMongoSession {
        document_id: document.to_owned(),
        session_id: document.to_owned(),
        user: user.to_owned(),
        expires_ms,
        read_at_ms: 5,
        content_hash: 7,
    }
}

proptest! {
    #![proptest_config(Config { cases: 60, ..Config::default() })]

    #[test]
    fn rows_round_trip(
        name: String,
        text: String,
        value: Vec<u8>,
        scopes in vec(any::<String>(), 0..8),
        created_ms: u64,
        expires_ms: u64,
    ) {
        let (_dir, _, mut trees) = new_store();
        let (id, secret_hash) = (name.clone(), text.clone());
        let key = ApiKey { id, name: text.clone(), secret_hash, scopes, created_ms };
        keys::put_api_key(&mut trees, &key);
        assert_eq!(trees.get_decoded_row(TableKind::ApiKey, &name).unwrap(), Some(key));
        let user = User { name: name.clone(), password_hash: text.clone(), created_ms };
        users::put(&mut trees, TableKind::Admin, &user);
        assert_eq!(trees.get_decoded_row(TableKind::Admin, &name).unwrap(), Some(user));
        let session = Session { created_ms, expires_ms, ..Session::for_test(&name, &text) };
        sessions::put(&mut trees, &session);
        assert_eq!(trees.get_decoded_row(TableKind::Session, &name).unwrap(), Some(session));
        let session = mongo_session(&name, &text, expires_ms);
        mongo_sessions::put(&mut trees, &session);
        assert_eq!(trees.get_decoded_row(TableKind::MongoSession, &name).unwrap(), Some(session));
        opaque::put_with_expiry(&mut trees, TableKind::ConnectionRecord, name.as_bytes(), &value, expires_ms);
        let record: ConnectionRecord = (name.clone().into_bytes(), value, expires_ms);
        assert_eq!(trees.get_decoded_row(TableKind::ConnectionRecord, &name).unwrap(), Some(record));
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(
        key in vec(any::<u8>(), 0..8),
        row in vec(prop_oneof![Just(1), any::<u8>()], 0..64),
    ) {
        for kind in TableKind::ALL {
            let _ = (User::decode(kind, &key, &row), ApiKey::decode(kind, &key, &row));
            let _ = (Session::decode(kind, &key, &row), CachedMongoSession::decode(kind, &key, &row));
            let _ = ConnectionRecord::decode(kind, &key, &row);
        }
        let _ = (revocations::decode(&key, &row), sessions::session_user_from_row(&row), expiry::expiry_ms_of_row(&row));
    }
}

#[test]
fn debug_redacts_session_ids() {
    let revocation = Revocation {
        session_id: Some("hunter2".into()),
        user: "u".into(),
        revoked_ms: 1,
        expires_ms: 2,
    };
    let (session, shared) = (
        Session::for_test("hunter2", "u"),
        mongo_session("hunter2", "u", 1),
    );
    let debug = format!("{session:?} {shared:?} {revocation:?}");
    assert!(!debug.contains("hunter2"), "{debug}");
}

/// Writes many counters as deferred writes.
fn write_many_counters(trees: &mut StoreTables) {
    trees.persisted_tables.begin_storage_call(false);
    for number in 0..1000_u32 {
        let key = number.to_be_bytes();
        opaque::put_with_expiry(trees, TableKind::Counter, &key, &[7; 500], u64::MAX);
    }
}

/// Commits the durable writes and waits until they are persisted.
fn commit_and_wait(trees: &mut StoreTables) {
    let (tx, rx) = std::sync::mpsc::channel();
    trees
        .persisted_tables
        .commit(vec![Box::new(move |outcome| tx.send(outcome).unwrap())]);
    rx.recv().unwrap().unwrap();
}

fn count_counter_rows(trees: &StoreTables) -> usize {
    trees.table(TableKind::Counter).len()
}

#[test]
fn session_deletion_is_persisted_before_deferred_writes() {
    let (dir, files, mut trees) = new_store();
    trees.persisted_tables.begin_storage_call(true);
    mongo_sessions::put(&mut trees, &mongo_session("d", "u", u64::MAX));
    commit_and_wait(&mut trees);
    write_many_counters(&mut trees);
    mongo_sessions::delete(&mut trees, "d");
    commit_and_wait(&mut trees);
    // Copy the files as a crash would leave them.
    let killed = StorePaths {
        root: dir.path().join("killed"),
    };
    create_private_dir(&killed.root).unwrap();
    copy_dir(&files.sled_dir(), &killed.sled_dir());
    copy_dir(&files.history_dir(), &killed.history_dir());
    let found = open_tables(&killed, Some(RecoveryMode::ProcessCrash));
    assert!(count_counter_rows(&found) < 1000);
    let session = found.get_decoded_row::<CachedMongoSession>(TableKind::MongoSession, "d");
    assert_eq!(session.unwrap(), None);
}

#[test]
fn repeated_session_delete_waits_for_durability() {
    let (_dir, _, mut trees) = new_store();
    let session = Session::for_test("s", "u");
    sessions::put(&mut trees, &session);
    for was in [Some(session), None] {
        trees.persisted_tables.begin_storage_call(true);
        assert_eq!(sessions::delete(&mut trees, "s").unwrap(), was);
        assert!(trees.persisted_tables.has_current_call_written());
    }
}

/// Checks that writing a large new table reports progress, without which opening a store times out.
#[test]
fn initializing_a_store_with_many_rows_reports_progress() {
    let (_dir, _, mut trees) = new_store();
    write_many_counters(&mut trees);
    let progress = std::cell::Cell::new(0);
    trees
        .write_format_version(&|| progress.set(progress.get() + 1))
        .unwrap();
    assert!(progress.get() > 10, "{}", progress.get());
}

#[test]
fn close_on_full_disk_skips_deferred_writes() {
    for has_disk_space in [true, false] {
        let (_dir, files, mut trees) = new_store();
        write_many_counters(&mut trees);
        trees.persisted_tables.begin_storage_call(true);
        trees.put_row(TableKind::Metadata, b"k", b"v");
        trees.close(has_disk_space).unwrap();
        wait_for_sled_unlock(&files.sled_log_file()).unwrap();
        let found = open_tables(&files, Some(RecoveryMode::ProcessCrash));
        assert_eq!(found.table(TableKind::Metadata).get(b"k"), Some(&b"v"[..]));
        assert_eq!(
            count_counter_rows(&found),
            if has_disk_space { 1000 } else { 0 }
        );
    }
}

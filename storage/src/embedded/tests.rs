//! Any order of calls leaves the rows that a plain map would hold, also once they are read from the disk
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::test_runner::Config;

use super::{
    expiry,
    keys::{self, ApiKey},
    kinds::{Decode, Kind},
    opaque::{self, Stay},
    revocations::{self, Revocation},
    sessions::{self, SESSION_KEPT_MS, Session},
    mongo_sessions::{self, SharedSession},
    trees::Trees,
    users::{self, User},
};
use crate::{
    files::{Files, make_folder},
    journal::Leniency,
    open::{lock::freed, settings},
    health::Pulse,
};

#[derive(Debug, Clone)]
enum Step {
    PutSession(Session),
    DeleteSession(String),
    DeleteUser(String),
    MakeSession(Session),
    CopySession(Session),
    Revoke(Revocation),
    SaveCounter(Vec<u8>, Vec<u8>, u64),
    Sweep(u64),
}

/// What the rows should be. The third of a counter is its end.
#[derive(Default)]
struct Model {
    sessions: BTreeMap<String, Session>,
    counters: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// By session and user: until when sessions are ended, and how long that is kept.
    revocations: BTreeMap<(Option<String>, String), (u64, u64)>,
}

/// Few names, so that steps meet; one user's name begins like another's.
fn name() -> impl Strategy<Value = String> {
    prop_oneof![Just("a"), Just("ab"), Just("a\0b"), Just("")].prop_map(str::to_owned)
}

/// Few times, so that rows end together; sessions end an hour later than the others.
fn time() -> impl Strategy<Value = u64> {
    prop_oneof![
        0..6_u64,
        (0..6_u64).prop_map(|after| SESSION_KEPT_MS + after),
        Just(u64::MAX)
    ]
}

fn session() -> impl Strategy<Value = Session> {
    (name(), name(), 0..6_u64, time()).prop_map(|(id, user, created_ms, expires_ms)| Session {
        id,
        user,
        created_ms,
        expires_ms,
    })
}

fn revocation() -> impl Strategy<Value = Revocation> {
    (proptest::option::of(name()), name(), 0..6_u64, time()).prop_map(
        |(session, user, revoked_ms, expires_ms)| Revocation {
            session,
            user,
            revoked_ms,
            expires_ms,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        session().prop_map(Step::PutSession),
        name().prop_map(Step::DeleteSession),
        name().prop_map(Step::DeleteUser),
        session().prop_map(Step::MakeSession),
        session().prop_map(Step::CopySession),
        revocation().prop_map(Step::Revoke),
        (name(), any::<[u8; 2]>(), time()).prop_map(|(key, value, end)| Step::SaveCounter(
            key.into_bytes(),
            value.to_vec(),
            end
        )),
        time().prop_map(Step::Sweep),
    ]
}

impl Model {
    /// Does a step here and there, and compares the answers.
    fn take(&mut self, trees: &mut Trees, step: Step) {
        match step {
            Step::PutSession(session) => {
                sessions::put(trees, &session);
                self.sessions.insert(session.id.clone(), session);
            }
            Step::DeleteSession(id) => {
                let was = sessions::delete(trees, &id).unwrap();
                assert_eq!(was, self.sessions.remove(&id));
            }
            Step::DeleteUser(user) => {
                let gone = in_portions(|after| {
                    sessions::delete_of_user(trees, &user, after, PORTION).unwrap()
                });
                assert_eq!(gone, self.of_user(&user));
                self.sessions.retain(|_, session| session.user != user);
            }
            Step::MakeSession(session) => self.make(trees, session),
            Step::CopySession(session) => self.copy(trees, session),
            Step::Revoke(revocation) => self.revoke(trees, revocation),
            Step::SaveCounter(key, value, end) => {
                opaque::put(trees, Kind::Counter, &key, &value, end);
                self.counters.insert(key, (value, end));
            }
            Step::Sweep(now) => self.sweep(trees, now),
        }
    }

    fn copy(&mut self, trees: &mut Trees, session: Session) {
        let is_current = sessions::copy(trees, &session).unwrap().is_current();
        let of_session = (Some(session.id.clone()), String::new());
        for key in [of_session.clone(), (None, session.user.clone())] {
            let kept = self.revocations.get_mut(&key);
            if let Some(kept) = kept.filter(|kept| kept.0 >= session.created_ms) {
                kept.1 = kept.1.max(session.expires_ms);
                return assert!(!is_current);
            }
        }
        let here = self.sessions.get(&session.id).unwrap_or(&session);
        let mut both = [here.clone(), session.clone()];
        both.sort_by_key(|it| (it.created_ms, it.expires_ms, it.user.clone()));
        let [loser, winner] = both;
        assert_eq!(is_current, winner == session);
        if loser.expires_ms > winner.expires_ms {
            let kept = self.revocations.entry(of_session).or_default();
            *kept = (kept.0.max(loser.created_ms), kept.1.max(loser.expires_ms));
        }
        self.sessions.insert(session.id, winner);
    }

    fn make(&mut self, trees: &mut Trees, session: Session) {
        let made = sessions::make(trees, session.clone()).unwrap();
        let before = self.sessions.get(&session.id);
        assert!(before.is_none_or(|before| before.created_ms < made.created_ms));
        assert!(made.created_ms >= session.created_ms);
        assert!(self.ended_until(&session) < Some(made.created_ms));
        assert_eq!(made.expires_ms, session.expires_ms);
        self.sessions.insert(made.id.clone(), made);
    }

    fn revoke(&mut self, trees: &mut Trees, revocation: Revocation) {
        let is_meant = |session: &Session| {
            session.created_ms <= revocation.revoked_ms
                && match &revocation.session {
                    Some(id) => session.id == *id,
                    None => session.user == revocation.user,
                }
        };
        let all = self.sessions.values().cloned();
        let ended: Vec<Session> = all.filter(is_meant).collect();
        self.sessions.retain(|_, session| !is_meant(session));
        let gone =
            in_portions(|after| revocations::put(trees, &revocation, 7, after, PORTION).unwrap());
        assert_eq!(gone, ended);
        let last_ms = ended.iter().map(|session| session.expires_ms).max();
        let key = match &revocation.session {
            Some(id) => (Some(id.clone()), String::new()),
            None => (None, revocation.user),
        };
        let kept = self.revocations.entry(key).or_default();
        kept.0 = kept.0.max(revocation.revoked_ms);
        kept.1 = kept.1.max(revocation.expires_ms).max(last_ms.unwrap_or(0));
    }

    fn ended_until(&self, session: &Session) -> Option<u64> {
        let of_session = (Some(session.id.clone()), String::new());
        let keys = [of_session, (None, session.user.clone())];
        let until = keys.iter().filter_map(|key| self.revocations.get(key));
        until.map(|(until_ms, _)| *until_ms).max()
    }

    fn sweep(&mut self, trees: &mut Trees, now: u64) {
        let before = (self.sessions.len(), self.counters.len());
        self.sessions
            .retain(|_, session| session.expires_ms.saturating_add(SESSION_KEPT_MS) > now);
        self.counters.retain(|_, (_, end)| *end > now);
        let revocations = self.revocations.len();
        self.revocations.retain(|_, (_, end)| *end > now);
        let swept = expiry::sweep(trees, now, usize::MAX);
        assert_eq!(swept.sessions, before.0 - self.sessions.len());
        assert_eq!(swept.counters, before.1 - self.counters.len());
        assert_eq!(swept.revocations, revocations - self.revocations.len());
        assert!(!swept.more);
    }

    fn of_user(&self, user: &str) -> Vec<Session> {
        let all = self.sessions.values().cloned();
        all.filter(|session| session.user == user).collect()
    }

    fn check(&self, trees: &Trees) {
        let all: Vec<_> = self.sessions.values().cloned().collect();
        let page = trees.page::<Session>(Kind::Session, None, usize::MAX);
        assert_eq!(page.unwrap(), all);
        for user in ["a", "ab", "a\0b", "", "b"] {
            let found = sessions::of_user(trees, user, None, usize::MAX);
            assert_eq!(found.unwrap(), self.of_user(user));
        }
        assert_eq!(trees.table(Kind::Session).len(), all.len());
        let kept = revocations::page(trees, None, 0, usize::MAX).unwrap();
        assert_eq!(kept.found.len(), self.revocations.len());
        for found in kept.found {
            let key = match found.session {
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
        let page = trees.page::<Stay>(Kind::Counter, None, usize::MAX);
        assert_eq!(page.unwrap(), counters);
    }
}

/// As few as can be.
const PORTION: usize = 1;

fn in_portions(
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

/// An empty store; its folder goes with the first of these.
pub(super) fn new() -> (tempfile::TempDir, Files, Trees) {
    let dir = tempfile::tempdir().unwrap();
    let files = Files::new(dir.path()).unwrap();
    let trees = open(&files, None);
    (dir, files, trees)
}

fn open(files: &Files, history: Option<Leniency>) -> Trees {
    let db = settings(files).open().unwrap();
    let pulse = Arc::new(Pulse::new(0));
    Trees::open(db, files, history, pulse, &|| {}).unwrap()
}

proptest! {
    #![proptest_config(Config { cases: 200, ..Config::default() })]

    #[test]
    fn rows_are_what_a_map_would_hold_whatever_the_order(
        steps in vec(step(), 1..60),
        stop: proptest::sample::Index,
    ) {
        let (_dir, files, mut trees) = new();
        let mut model = Model::default();
        let stop = stop.index(steps.len());
        for (number, step) in steps.into_iter().enumerate() {
            if number == stop {
                trees.close(true).unwrap();
                freed(&files.sled_log()).unwrap();
                trees = open(&files, Some(Leniency::Killed));
                model.check(&trees);
            }
            model.take(&mut trees, step);
            model.check(&trees);
        }
    }
}

/// What was read of a session in MongoDB.
fn read(document: &str, user: &str, expires_ms: u64) -> SharedSession {
    SharedSession {
        document: document.to_owned(),
        id: document.to_owned(),
        user: user.to_owned(),
        expires_ms,
        read_ms: 5,
        content: 7,
    }
}

proptest! {
    #![proptest_config(Config { cases: 60, ..Config::default() })]

    #[test]
    fn what_is_stored_comes_back(
        name: String,
        text: String,
        value: Vec<u8>,
        scopes in vec(any::<String>(), 0..8),
        created_ms: u64,
        expires_ms: u64,
    ) {
        let (_dir, _, mut trees) = new();
        let (id, hash) = (name.clone(), text.clone());
        let key = ApiKey { id, name: text.clone(), hash, scopes, created_ms };
        keys::put(&mut trees, &key);
        assert_eq!(trees.one(Kind::Key, &name).unwrap(), Some(key));
        let user = User { name: name.clone(), password_hash: text.clone(), created_ms };
        users::put(&mut trees, Kind::Admin, &user);
        assert_eq!(trees.one(Kind::Admin, &name).unwrap(), Some(user));
        let session = Session { created_ms, expires_ms, ..Session::of(&name, &text) };
        sessions::put(&mut trees, &session);
        assert_eq!(trees.one(Kind::Session, &name).unwrap(), Some(session));
        let session = read(&name, &text, expires_ms);
        mongo_sessions::put(&mut trees, &session);
        assert_eq!(trees.one(Kind::Shared, &name).unwrap(), Some(session));
        opaque::put(&mut trees, Kind::Stay, name.as_bytes(), &value, expires_ms);
        let stay: Stay = (name.clone().into_bytes(), value, expires_ms);
        assert_eq!(trees.one(Kind::Stay, &name).unwrap(), Some(stay));
    }
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(
        key in vec(any::<u8>(), 0..8),
        row in vec(prop_oneof![Just(1), any::<u8>()], 0..64),
    ) {
        for kind in Kind::ALL {
            let _ = (User::decode(kind, &key, &row), ApiKey::decode(kind, &key, &row));
            let _ = (Session::decode(kind, &key, &row), SharedSession::decode(kind, &key, &row));
            let _ = Stay::decode(kind, &key, &row);
        }
        let _ = (revocations::decode(&key, &row), sessions::owner(&row), expiry::due(&row));
    }
}

#[test]
fn debug_hides_what_a_client_presents() {
    let revocation = Revocation {
        session: Some("hunter2".into()),
        user: "u".into(),
        revoked_ms: 1,
        expires_ms: 2,
    };
    let (session, shared) = (Session::of("hunter2", "u"), read("hunter2", "u", 1));
    let shown = format!("{session:?} {shared:?} {revocation:?}");
    assert!(!shown.contains("hunter2"), "{shown}");
}

/// Changes many counters, for which nobody waits.
fn count(trees: &mut Trees) {
    trees.persisted.begin(false);
    for number in 0..1000_u32 {
        let key = number.to_be_bytes();
        opaque::put(trees, Kind::Counter, &key, &[7; 500], u64::MAX);
    }
}

/// Returns once all is kept that is waited for.
fn keep(trees: &mut Trees) {
    let (told, kept) = std::sync::mpsc::channel();
    trees
        .persisted
        .keep(vec![Box::new(move |outcome| told.send(outcome).unwrap())]);
    kept.recv().unwrap().unwrap();
}

fn counters(trees: &Trees) -> usize {
    trees.table(Kind::Counter).len()
}

#[test]
fn the_end_of_a_session_is_kept_before_what_nobody_waits_for() {
    let (dir, files, mut trees) = new();
    trees.persisted.begin(true);
    mongo_sessions::put(&mut trees, &read("d", "u", u64::MAX));
    keep(&mut trees);
    count(&mut trees);
    mongo_sessions::delete(&mut trees, "d");
    keep(&mut trees);
    // As a kill would leave it.
    let killed = Files {
        root: dir.path().join("killed"),
    };
    let mut cp = std::process::Command::new("cp");
    let copying = cp.arg("-r").args([files.sled(), files.history()]);
    make_folder(&killed.root).unwrap();
    assert!(copying.arg(&killed.root).status().unwrap().success());
    let found = open(&killed, Some(Leniency::Killed));
    assert!(counters(&found) < 1000);
    let session = found.one::<SharedSession>(Kind::Shared, "d");
    assert_eq!(session.unwrap(), None);
}

#[test]
fn who_ends_a_session_again_waits_until_its_end_is_kept() {
    let (_dir, _, mut trees) = new();
    let session = Session::of("s", "u");
    sessions::put(&mut trees, &session);
    for was in [Some(session), None] {
        trees.persisted.begin(true);
        assert_eq!(sessions::delete(&mut trees, "s").unwrap(), was);
        assert!(trees.persisted.is_touched());
    }
}

/// Whoever opens a store gives up one that does not get on.
#[test]
fn a_new_table_says_all_the_time_that_it_is_being_written() {
    let (_dir, _, mut trees) = new();
    count(&mut trees);
    let moves = std::cell::Cell::new(0);
    trees.put_format(&|| moves.set(moves.get() + 1)).unwrap();
    assert!(moves.get() > 10, "{}", moves.get());
}

#[test]
fn a_stop_without_room_writes_only_what_is_waited_for() {
    for has_room in [true, false] {
        let (_dir, files, mut trees) = new();
        count(&mut trees);
        trees.persisted.begin(true);
        trees.put(Kind::Meta, b"k", b"v");
        trees.close(has_room).unwrap();
        freed(&files.sled_log()).unwrap();
        let found = open(&files, Some(Leniency::Killed));
        assert_eq!(found.table(Kind::Meta).get(b"k"), Some(&b"v"[..]));
        assert_eq!(counters(&found), if has_room { 1000 } else { 0 });
    }
}

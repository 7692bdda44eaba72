//! The merge rule, on stores that change independently and exchange records in any order.

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::test_runner::{Config, RngSeed};
use tempfile::TempDir;
use tidings_bounds::{json, within};

use super::*;
use crate::embedded::{
    digests::{Digests, group_of},
    expiry,
    tests::new,
    users::{self, User},
};

/// A store and its folder.
struct Replica {
    trees: Trees,
    _folder: TempDir,
}

#[derive(Clone, Debug)]
enum Step {
    Make(Session),
    Revoke(Revocation),
    PutUser(User),
    /// As a release without replication wrote it.
    PutUnversioned(User),
    DeleteUser(String, u64),
    PullFrom(usize),
}

impl Replica {
    fn new() -> Self {
        let (_folder, _, trees) = new();
        Self { trees, _folder }
    }

    fn scan(&self, table: ReplicatedTable, windows: Option<Vec<u64>>) -> Vec<Record> {
        let mut request = Scan {
            table,
            windows,
            after: None,
        };
        let mut records = Vec::new();
        loop {
            let page = scan(&self.trees, &request, 2);
            records.extend(page.records);
            request.after = page.next;
            if request.after.is_none() {
                return records;
            }
        }
    }

    fn records(&self) -> Vec<Record> {
        let tables = ReplicatedTable::ALL.into_iter();
        tables.flat_map(|table| self.scan(table, None)).collect()
    }

    /// Merges records that have been encoded and decoded, in the smallest steps.
    fn merge(&mut self, records: &[Record]) -> Merged {
        let encoded = serde_json::to_vec(records).unwrap();
        let mut merge = Merge::new(serde_json::from_slice(&encoded).unwrap());
        while !merge.is_done() {
            merge.step(&mut self.trees, 0, 1, &|_, _| {}).unwrap();
        }
        merge.merged
    }

    fn put_user(&mut self, user: &User, now_ms: u64) {
        let (trees, table) = (&mut self.trees, AccountTable::Users);
        accounts::change(trees, table, &user.name, now_ms, |trees| {
            users::put(trees, Kind::User, user);
        });
    }

    fn delete_user(&mut self, name: &str, now_ms: u64) {
        let (trees, table) = (&mut self.trees, AccountTable::Users);
        accounts::change(trees, table, name, now_ms, |trees| {
            trees.take(Kind::User, name.as_bytes());
        });
    }

    fn revoke(&mut self, revocation: &Revocation, now_ms: u64) {
        revocations::put(&mut self.trees, revocation, now_ms, None, usize::MAX).unwrap();
    }

    fn password(&self) -> Option<String> {
        let user = self.trees.one::<User>(Kind::User, "ann").unwrap();
        user.map(|user| user.password_hash)
    }

    fn session(&self) -> Option<Session> {
        self.trees.one(Kind::Session, "s").unwrap()
    }

    /// Checks that the digests describe the rows, and that windows hold all of them.
    fn check_digests(&self) {
        let mut fresh = Digests::default();
        for kind in Kind::ALL {
            let rows = self.trees.table(kind).after(None);
            rows.for_each(|(key, value)| fresh.add(kind, key, value));
        }
        let digests = self.trees.persisted.digests();
        assert_eq!(digests.totals(), fresh.totals());
        for table in [ReplicatedTable::Revocations, ReplicatedTable::Sessions] {
            let groups = digests.groups(table, 0, usize::MAX);
            assert_eq!(groups, fresh.groups(table, 0, usize::MAX));
            let mut found = Vec::new();
            for (group, digest) in groups {
                let windows = digests.windows(table, group).into_iter().map(|it| it.0);
                let windows: Vec<u64> = windows.collect();
                assert!(windows.iter().all(|window| group_of(*window) == group));
                let records = self.scan(table, Some(windows));
                assert_eq!(records.len() as u64, digest.rows);
                found.extend(records);
            }
            let all = self.scan(table, None);
            assert!(all.len() == found.len() && all.iter().all(|it| found.contains(it)));
        }
    }
}

fn ann(password: &str, created_ms: u64) -> User {
    User {
        name: "ann".to_owned(),
        password_hash: password.to_owned(),
        created_ms,
    }
}

fn version(created_ms: u64, expires_ms: u64) -> Session {
    Session {
        created_ms,
        expires_ms,
        ..Session::of("s", "ann")
    }
}

fn step() -> impl Strategy<Value = Step> {
    let (name, time) = (|| "[abc]", || 0..6_u64);
    // In one window, in several of one group, and in several groups.
    let expiry = || prop_oneof![0..3_u64, (0..3_u64).prop_map(|it| it << 16), 1..1_u64 << 26];
    let user = || {
        (name(), name(), time()).prop_map(|(name, password_hash, created_ms)| User {
            name,
            password_hash,
            created_ms,
        })
    };
    let session = (name(), name(), time(), expiry());
    let revocation = (proptest::option::of(name()), name(), time(), expiry());
    prop_oneof![
        3 => session.prop_map(|(id, user, created_ms, expires_ms)| {
            Step::Make(Session { id, user, created_ms, expires_ms })
        }),
        1 => revocation.prop_map(|(session, user, revoked_ms, expires_ms)| {
            Step::Revoke(Revocation { session, user, revoked_ms, expires_ms })
        }),
        1 => user().prop_map(Step::PutUser),
        1 => user().prop_map(Step::PutUnversioned),
        1 => (name(), time()).prop_map(|(name, now_ms)| Step::DeleteUser(name, now_ms)),
        2 => (0..3_usize).prop_map(Step::PullFrom),
    ]
}

proptest! {
    #![proptest_config(Config { cases: 100, rng_seed: RngSeed::Fixed(45), ..Config::default() })]

    #[test]
    fn replicas_converge_and_stale_copies_change_nothing(steps in vec((0..3_usize, step()), 1..50)) {
        let mut replicas = [Replica::new(), Replica::new(), Replica::new()];
        let mut stale = Vec::new();
        for (index, step) in steps {
            let replica = &mut replicas[index];
            match step {
                Step::Make(session) => drop(sessions::make(&mut replica.trees, session).unwrap()),
                Step::Revoke(revocation) => replica.revoke(&revocation, index as u64),
                Step::PutUser(user) => replica.put_user(&user, user.created_ms),
                Step::PutUnversioned(user) => {
                    if accounts::record(&replica.trees, AccountTable::Users, &user.name).is_none() {
                        users::put(&mut replica.trees, Kind::User, &user);
                    }
                }
                Step::DeleteUser(name, now_ms) => replica.delete_user(&name, now_ms),
                Step::PullFrom(other) => {
                    let records = replicas[other].records();
                    replicas[index].merge(&records);
                }
            }
            replicas[index].check_digests();
            stale.extend(replicas[index].scan(ReplicatedTable::Accounts, None));
            stale.extend(replicas[index].scan(ReplicatedTable::Revocations, None));
        }
        for index in (0..3).cycle().take(12) {
            let records = replicas[index].records();
            replicas[(index + 1) % 3].merge(&records);
        }
        let (records, totals) = (replicas[0].records(), replicas[0].trees.persisted.digests().totals());
        for replica in &mut replicas {
            assert_eq!(replica.merge(&stale).changed, 0);
            assert!(replica.records() == records);
            assert_eq!(replica.trees.persisted.digests().totals(), totals);
        }
    }

    #[test]
    fn any_text_is_decoded_in_little_memory(
        fields in json(&["table", "key", "changed_ms", "row", "id", "user", "session"]),
        kind in "(Account|Revocation|Session)",
    ) {
        let text = format!("{{\"{kind}\":{fields}}}");
        within(60, text.as_bytes(), || serde_json::from_str::<Record>(&text).is_ok());
    }

    #[test]
    fn a_row_that_cannot_be_read_is_not_stored(row in vec(any::<u8>(), 0..9)) {
        let record = serde_json::json!({"Account": {"table": "Users", "key": "ann", "row": row}});
        assert!(Merge::new(vec![serde_json::from_value(record).unwrap()]).is_done());
    }
}

#[test]
fn of_unversioned_rows_the_later_created_wins_and_any_change_wins_over_both() {
    let (mut first, mut second) = (Replica::new(), Replica::new());
    users::put(&mut first.trees, Kind::User, &ann("z", 10));
    users::put(&mut second.trees, Kind::User, &ann("a", 20));
    assert_eq!(second.merge(&first.records()).changed, 0);
    let merged = first.merge(&second.records());
    assert_eq!(first.password().as_deref(), Some("a"));
    assert_eq!(merged.accounts[0].superseded_ms, None, "sessions stay");
    // By a clock that is behind.
    first.put_user(&ann("new", 20), 5);
    let merged = second.merge(&first.records());
    assert_eq!(second.password().as_deref(), Some("new"));
    assert_eq!(merged.accounts[0].superseded_ms, Some(21));
}

#[test]
fn a_deleted_user_stays_deleted_and_can_be_added_again_by_a_slow_clock() {
    let (mut here, mut away) = (Replica::new(), Replica::new());
    away.put_user(&ann("old", 100), 100);
    here.merge(&away.records());
    here.delete_user("ann", 50);
    expiry::sweep(&mut here.trees, u64::MAX, usize::MAX);
    here.merge(&away.records());
    assert_eq!(here.password(), None);
    let tombstone = here.records();
    here.put_user(&ann("again", 40), 40);
    here.merge(&tombstone);
    away.merge(&here.records());
    for replica in [here, away] {
        assert_eq!(replica.password().as_deref(), Some("again"));
    }
}

#[test]
fn a_longer_version_of_a_session_does_not_return_when_the_shorter_one_is_swept() {
    let (long, short) = (version(1, 1 << 40), version(2, 10));
    for order in [[&long, &short], [&short, &long]] {
        let mut replica = Replica::new();
        replica.merge(&order.map(|session| Record::Session(session.clone())));
        assert_eq!(replica.session(), Some(short.clone()));
        expiry::sweep(&mut replica.trees, 1 << 39, usize::MAX);
        replica.merge(&[Record::Session(long.clone())]);
        assert_eq!(replica.session(), None);
    }
}

#[test]
fn a_tombstone_outlasts_every_version_that_it_meets() {
    let mut replica = Replica::new();
    let revocation = Revocation {
        session: Some("s".to_owned()),
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    };
    replica.revoke(&revocation, 5);
    let extended = [Record::Session(version(4, 1 << 40))];
    assert_eq!(replica.merge(&extended).missed[0].expires_ms, 1 << 40);
    expiry::sweep(&mut replica.trees, 1 << 39, usize::MAX);
    replica.merge(&extended);
    assert_eq!(replica.session(), None);
}

#[test]
fn a_step_ends_a_bounded_number_of_sessions() {
    let mut replica = Replica::new();
    (0..25).for_each(|id| sessions::put(&mut replica.trees, &Session::of(id, "ann")));
    let mut merge = Merge::new(vec![Record::Revocation(Revocation {
        session: None,
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    })]);
    for ended in [10, 20, 25] {
        merge.step(&mut replica.trees, 0, 10, &|_, _| {}).unwrap();
        assert_eq!(merge.merged.ended.len(), ended);
    }
    assert!(merge.is_done());
}

//! The merge rule, on stores that change independently and exchange records in any order.

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::test_runner::{Config, RngSeed};
use tempfile::TempDir;
use tidings_test_support::{assert_memory_bound, json};

use super::*;
use crate::embedded::{
    digests::{Digests, group_of},
    expiry,
    tests::new_store,
    users::{self, User},
};

/// A store with its temporary directory.
struct Replica {
    trees: Trees,
    _dir: TempDir,
}

#[derive(Clone, Debug)]
enum Step {
    CreateSession(Session),
    Revoke(Revocation),
    PutUser(User),
    /// Writes a user as a release without replication did.
    PutUnversioned(User),
    DeleteUser(String, u64),
    PullFrom(usize),
}

impl Replica {
    fn new() -> Self {
        let (_dir, _, trees) = new_store();
        Self { trees, _dir }
    }

    fn scan(&self, table: ReplicatedTable, windows: Option<Vec<u64>>) -> Vec<ReplicatedRecord> {
        let mut request = ScanRequest {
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

    fn records(&self) -> Vec<ReplicatedRecord> {
        let tables = ReplicatedTable::ALL.into_iter();
        tables.flat_map(|table| self.scan(table, None)).collect()
    }

    /// Merges records that have been encoded and decoded, in the smallest steps.
    fn merge(&mut self, records: &[ReplicatedRecord]) -> MergeOutcome {
        let encoded = serde_json::to_vec(records).unwrap();
        let mut merge = Merge::new(serde_json::from_slice(&encoded).unwrap());
        while !merge.is_done() {
            merge.step(&mut self.trees, 0, 1, &|_, _| {}).unwrap();
        }
        merge.outcome
    }

    fn put_user(&mut self, user: &User, now_ms: u64) {
        let (trees, table) = (&mut self.trees, AccountTable::Users);
        accounts::write_versioned(trees, table, &user.name, now_ms, |trees| {
            users::put(trees, TableKind::User, user);
        });
    }

    fn delete_user(&mut self, name: &str, now_ms: u64) {
        let (trees, table) = (&mut self.trees, AccountTable::Users);
        accounts::write_versioned(trees, table, name, now_ms, |trees| {
            trees.remove(TableKind::User, name.as_bytes());
        });
    }

    fn revoke(&mut self, revocation: &Revocation, now_ms: u64) {
        revocations::put(&mut self.trees, revocation, now_ms, None, usize::MAX).unwrap();
    }

    fn password(&self) -> Option<String> {
        let user = self.trees.get::<User>(TableKind::User, "ann").unwrap();
        user.map(|user| user.password_hash)
    }

    fn session(&self) -> Option<Session> {
        self.trees.get(TableKind::Session, "s").unwrap()
    }

    /// Checks that the digests describe the rows, and that windows hold all of them.
    fn check_digests(&self) {
        let mut fresh = Digests::default();
        for kind in TableKind::ALL {
            let rows = self.trees.table(kind).range_after(None);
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
        ..Session::for_test("s", "ann")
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
            Step::CreateSession(Session { id, user, created_ms, expires_ms })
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
                Step::CreateSession(session) => drop(sessions::create(&mut replica.trees, session).unwrap()),
                Step::Revoke(revocation) => replica.revoke(&revocation, index as u64),
                Step::PutUser(user) => replica.put_user(&user, user.created_ms),
                Step::PutUnversioned(user) => {
                    if accounts::record(&replica.trees, AccountTable::Users, &user.name).is_none() {
                        users::put(&mut replica.trees, TableKind::User, &user);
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
    fn decoding_uses_bounded_memory(
        fields in json(&["table", "key", "changed_ms", "row", "id", "user", "session"]),
        kind in "(Account|Revocation|Session)",
    ) {
        let text = format!("{{\"{kind}\":{fields}}}");
        assert_memory_bound(60, text.as_bytes(), || serde_json::from_str::<ReplicatedRecord>(&text).is_ok());
    }

    #[test]
    fn corrupt_row_is_not_merged(row in vec(any::<u8>(), 0..9)) {
        let record = serde_json::json!({"Account": {"table": "Users", "key": "ann", "row": row}});
        assert!(Merge::new(vec![serde_json::from_value(record).unwrap()]).is_done());
    }
}

#[test]
fn later_unversioned_row_wins_until_a_versioned_change() {
    let (mut first, mut second) = (Replica::new(), Replica::new());
    users::put(&mut first.trees, TableKind::User, &ann("z", 10));
    users::put(&mut second.trees, TableKind::User, &ann("a", 20));
    assert_eq!(second.merge(&first.records()).changed, 0);
    let merged = first.merge(&second.records());
    assert_eq!(first.password().as_deref(), Some("a"));
    assert_eq!(merged.accounts[0].superseded_ms, None, "sessions stay");
    // Written with a clock that is behind.
    first.put_user(&ann("new", 20), 5);
    let merged = second.merge(&first.records());
    assert_eq!(second.password().as_deref(), Some("new"));
    assert_eq!(merged.accounts[0].superseded_ms, Some(21));
}

#[test]
fn deleted_user_stays_deleted_and_can_be_recreated_despite_clock_skew() {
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
fn superseded_session_is_not_resurrected_after_sweep() {
    let (long, short) = (version(1, 1 << 40), version(2, 10));
    for order in [[&long, &short], [&short, &long]] {
        let mut replica = Replica::new();
        replica.merge(&order.map(|session| ReplicatedRecord::Session(session.clone())));
        assert_eq!(replica.session(), Some(short.clone()));
        expiry::sweep(&mut replica.trees, 1 << 39, usize::MAX);
        replica.merge(&[ReplicatedRecord::Session(long.clone())]);
        assert_eq!(replica.session(), None);
    }
}

#[test]
fn tombstone_outlives_every_merged_version() {
    let mut replica = Replica::new();
    let revocation = Revocation {
        session: Some("s".to_owned()),
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    };
    replica.revoke(&revocation, 5);
    let extended = [ReplicatedRecord::Session(version(4, 1 << 40))];
    assert_eq!(
        replica.merge(&extended).missed_revocations[0].expires_ms,
        1 << 40
    );
    expiry::sweep(&mut replica.trees, 1 << 39, usize::MAX);
    replica.merge(&extended);
    assert_eq!(replica.session(), None);
}

#[test]
fn merge_step_revokes_a_bounded_number_of_sessions() {
    let mut replica = Replica::new();
    (0..25).for_each(|id| sessions::put(&mut replica.trees, &Session::for_test(id, "ann")));
    let mut merge = Merge::new(vec![ReplicatedRecord::Revocation(Revocation {
        session: None,
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    })]);
    for ended in [10, 20, 25] {
        merge.step(&mut replica.trees, 0, 10, &|_, _| {}).unwrap();
        assert_eq!(merge.outcome.ended.len(), ended);
    }
    assert!(merge.is_done());
}

//! Tests of the merge rules, on stores that change independently and exchange records in any order.

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::test_runner::{Config, RngSeed};
use tempfile::TempDir;
use tidings_test_support::{assert_memory_bound, json_text_strategy};

use super::*;
use crate::embedded::{
    digests::{TableDigests, window_group_number},
    expiry,
    tests::new_store,
    users::{self, User},
};

/// A store with its temporary directory.
struct Replica {
    tables: StoreTables,
    _dir: TempDir,
}

#[derive(Clone, Debug)]
enum Step {
    CreateSession(Session),
    RevokeSessions(Revocation),
    PutUser(User),
    /// Writes a user as a release without replication did.
    PutUnversionedUser(User),
    DeleteUser(String, u64),
    PullFromReplica(usize),
}

impl Replica {
    fn new() -> Self {
        let (_dir, _, tables) = new_store();
        Self { tables, _dir }
    }

    fn scan_records(
        &self,
        table: ReplicatedTable,
        expiry_windows: Option<Vec<u64>>,
    ) -> Vec<ReplicatedRecord> {
        let mut request = ScanRequest {
            table,
            expiry_windows,
            resume_after: None,
        };
        let mut records = Vec::new();
        loop {
            let page = scan_page(&self.tables, &request, 2);
            records.extend(page.records);
            request.resume_after = page.next_position;
            if request.resume_after.is_none() {
                return records;
            }
        }
    }

    fn all_records(&self) -> Vec<ReplicatedRecord> {
        let tables = ReplicatedTable::ALL.into_iter();
        tables
            .flat_map(|table| self.scan_records(table, None))
            .collect()
    }

    /// Merges records that have been encoded and decoded, in the smallest steps.
    fn merge(&mut self, records: &[ReplicatedRecord]) -> MergeOutcome {
        let encoded = serde_json::to_vec(records).unwrap();
        let mut merge = IncrementalMerge::new(serde_json::from_slice(&encoded).unwrap());
        while !merge.is_done() {
            merge
                .merge_next_batch(&mut self.tables, 0, 1, &|_, _| {})
                .unwrap();
        }
        merge.outcome
    }

    fn put_user(&mut self, user: &User, now_ms: u64) {
        let (trees, table) = (&mut self.tables, AccountTable::Users);
        accounts::write_and_bump_version(trees, table, &user.name, now_ms, |trees| {
            users::put(trees, TableKind::User, user);
        });
    }

    fn delete_user(&mut self, name: &str, now_ms: u64) {
        let (trees, table) = (&mut self.tables, AccountTable::Users);
        accounts::write_and_bump_version(trees, table, name, now_ms, |trees| {
            trees.remove_row(TableKind::User, name.as_bytes());
        });
    }

    fn revoke_sessions(&mut self, revocation: &Revocation, now_ms: u64) {
        revocations::apply_revocation(&mut self.tables, revocation, now_ms, None, usize::MAX)
            .unwrap();
    }

    fn stored_password_hash(&self) -> Option<String> {
        let user = self
            .tables
            .get_decoded_row::<User>(TableKind::User, "ann")
            .unwrap();
        user.map(|user| user.password_hash)
    }

    fn stored_session(&self) -> Option<Session> {
        self.tables
            .get_decoded_row(TableKind::Session, "s")
            .unwrap()
    }

    /// Checks that the digests match the rows, and that a scan by expiry window finds every row.
    fn check_digests(&self) {
        let mut fresh = TableDigests::default();
        for kind in TableKind::ALL {
            let rows = self.tables.table(kind).rows_after_key(None);
            rows.for_each(|(key, value)| fresh.add_row(kind, key, value));
        }
        let digests = self.tables.persisted_tables.digests();
        assert_eq!(digests.table_digests(), fresh.table_digests());
        for table in [ReplicatedTable::Revocations, ReplicatedTable::Sessions] {
            let groups = digests.list_window_group_digests(table, 0, usize::MAX);
            assert_eq!(
                groups,
                fresh.list_window_group_digests(table, 0, usize::MAX)
            );
            let mut found = Vec::new();
            for (group, digest) in groups {
                let windows = digests
                    .list_expiry_window_digests(table, group)
                    .into_iter()
                    .map(|it| it.0);
                let windows: Vec<u64> = windows.collect();
                assert!(
                    windows
                        .iter()
                        .all(|window| window_group_number(*window) == group)
                );
                let records = self.scan_records(table, Some(windows));
                assert_eq!(records.len() as u64, digest.row_count);
                found.extend(records);
            }
            let all = self.scan_records(table, None);
            assert!(all.len() == found.len() && all.iter().all(|it| found.contains(it)));
        }
    }
}

fn test_user(password: &str, created_ms: u64) -> User {
    User {
        name: "ann".to_owned(),
        password_hash: password.to_owned(),
        created_ms,
    }
}

fn session_with_times(created_ms: u64, expires_ms: u64) -> Session {
    Session {
        created_ms,
        expires_ms,
        ..Session::for_test("s", "ann")
    }
}

fn arb_step() -> impl Strategy<Value = Step> {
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
            Step::CreateSession(Session { claims: None, id, user, created_ms, expires_ms })
        }),
        1 => revocation.prop_map(|(session_id, user, revoked_ms, expires_ms)| {
            Step::RevokeSessions(Revocation { session_id, user, revoked_ms, expires_ms })
        }),
        1 => user().prop_map(Step::PutUser),
        1 => user().prop_map(Step::PutUnversionedUser),
        1 => (name(), time()).prop_map(|(name, now_ms)| Step::DeleteUser(name, now_ms)),
        2 => (0..3_usize).prop_map(Step::PullFromReplica),
    ]
}

proptest! {
    #![proptest_config(Config { cases: 100, rng_seed: RngSeed::Fixed(45), ..Config::default() })]

    #[test]
    fn replicas_converge_and_stale_copies_change_nothing(steps in vec((0..3_usize, arb_step()), 1..50)) {
        let mut replicas = [Replica::new(), Replica::new(), Replica::new()];
        let mut stale = Vec::new();
        for (index, step) in steps {
            let replica = &mut replicas[index];
            match step {
                Step::CreateSession(session) => drop(sessions::create(&mut replica.tables, session).unwrap()),
                Step::RevokeSessions(revocation) => replica.revoke_sessions(&revocation, index as u64),
                Step::PutUser(user) => replica.put_user(&user, user.created_ms),
                Step::PutUnversionedUser(user) => {
                    if accounts::read_record(&replica.tables, AccountTable::Users, &user.name).is_none() {
                        users::put(&mut replica.tables, TableKind::User, &user);
                    }
                }
                Step::DeleteUser(name, now_ms) => replica.delete_user(&name, now_ms),
                Step::PullFromReplica(other) => {
                    let records = replicas[other].all_records();
                    replicas[index].merge(&records);
                }
            }
            replicas[index].check_digests();
            stale.extend(replicas[index].scan_records(ReplicatedTable::Accounts, None));
            stale.extend(replicas[index].scan_records(ReplicatedTable::Revocations, None));
        }
        for index in (0..3).cycle().take(12) {
            let records = replicas[index].all_records();
            replicas[(index + 1) % 3].merge(&records);
        }
        let (records, totals) = (replicas[0].all_records(), replicas[0].tables.persisted_tables.digests().table_digests());
        for replica in &mut replicas {
            assert_eq!(replica.merge(&stale).applied_record_count, 0);
            assert!(replica.all_records() == records);
            assert_eq!(replica.tables.persisted_tables.digests().table_digests(), totals);
        }
    }

    #[test]
    fn decoding_uses_bounded_memory(
        fields in json_text_strategy(&["table", "key", "changed_ms", "row", "id", "user", "session"]),
        kind in "(Account|Revocation|Session)",
    ) {
        let text = format!("{{\"{kind}\":{fields}}}");
        assert_memory_bound(60, text.as_bytes(), || serde_json::from_str::<ReplicatedRecord>(&text).is_ok());
    }

    #[test]
    fn corrupt_row_is_not_merged(row in vec(any::<u8>(), 0..9)) {
        let record = serde_json::json!({"Account": {"table": "Users", "key": "ann", "row": row}});
        assert!(IncrementalMerge::new(vec![serde_json::from_value(record).unwrap()]).is_done());
    }
}

#[test]
fn newer_legacy_row_wins_merge_but_loses_to_versioned_write() {
    let (mut first, mut second) = (Replica::new(), Replica::new());
    users::put(&mut first.tables, TableKind::User, &test_user("z", 10));
    users::put(&mut second.tables, TableKind::User, &test_user("a", 20));
    assert_eq!(second.merge(&first.all_records()).applied_record_count, 0);
    let merged = first.merge(&second.all_records());
    assert_eq!(first.stored_password_hash().as_deref(), Some("a"));
    assert_eq!(
        merged.account_changes[0].superseded_at_ms, None,
        "sessions stay"
    );
    // Written with a clock that is behind.
    first.put_user(&test_user("new", 20), 5);
    let merged = second.merge(&first.all_records());
    assert_eq!(second.stored_password_hash().as_deref(), Some("new"));
    assert_eq!(merged.account_changes[0].superseded_at_ms, Some(21));
}

#[test]
fn deleted_user_stays_deleted_and_can_be_recreated_despite_clock_skew() {
    let (mut here, mut away) = (Replica::new(), Replica::new());
    away.put_user(&test_user("old", 100), 100);
    here.merge(&away.all_records());
    here.delete_user("ann", 50);
    expiry::sweep_expired_rows(&mut here.tables, u64::MAX, usize::MAX);
    here.merge(&away.all_records());
    assert_eq!(here.stored_password_hash(), None);
    let tombstone = here.all_records();
    here.put_user(&test_user("again", 40), 40);
    here.merge(&tombstone);
    away.merge(&here.all_records());
    for replica in [here, away] {
        assert_eq!(replica.stored_password_hash().as_deref(), Some("again"));
    }
}

#[test]
fn superseded_session_is_not_resurrected_after_sweep() {
    let (long, short) = (session_with_times(1, 1 << 40), session_with_times(2, 10));
    for order in [[&long, &short], [&short, &long]] {
        let mut replica = Replica::new();
        replica.merge(&order.map(|session| ReplicatedRecord::Session(session.clone())));
        assert_eq!(replica.stored_session(), Some(short.clone()));
        expiry::sweep_expired_rows(&mut replica.tables, 1 << 39, usize::MAX);
        replica.merge(&[ReplicatedRecord::Session(long.clone())]);
        assert_eq!(replica.stored_session(), None);
    }
}

#[test]
fn tombstone_outlives_every_merged_version() {
    let mut replica = Replica::new();
    let revocation = Revocation {
        session_id: Some("s".to_owned()),
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    };
    replica.revoke_sessions(&revocation, 5);
    let extended = [ReplicatedRecord::Session(session_with_times(4, 1 << 40))];
    assert_eq!(
        replica.merge(&extended).revocations_missed_by_peer[0].expires_ms,
        1 << 40
    );
    expiry::sweep_expired_rows(&mut replica.tables, 1 << 39, usize::MAX);
    replica.merge(&extended);
    assert_eq!(replica.stored_session(), None);
}

#[test]
fn merge_step_revokes_a_bounded_number_of_sessions() {
    let mut replica = Replica::new();
    (0..25).for_each(|id| sessions::put(&mut replica.tables, &Session::for_test(id, "ann")));
    let mut merge = IncrementalMerge::new(vec![ReplicatedRecord::Revocation(Revocation {
        session_id: None,
        user: "ann".to_owned(),
        revoked_ms: 5,
        expires_ms: 10,
    })]);
    for ended in [10, 20, 25] {
        merge
            .merge_next_batch(&mut replica.tables, 0, 10, &|_, _| {})
            .unwrap();
        assert_eq!(merge.outcome.revoked_sessions.len(), ended);
    }
    assert!(merge.is_done());
}

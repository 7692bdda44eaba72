//! Tests of backup and restore: which data is restored, which is not, and when a restore is
//! rejected.

use std::fs;
use std::path::PathBuf;

use tidings_storage::{
    ApiKey, BackupInfo, CachedMongoSession, LogBatch, RestoreError, RestoreOptions, Revocation,
    SYNCHRONIZED_KEY, Store, User, check_backup, restore,
};

use crate::harness::{StoreDir, durable_batch, session};

const RESTORE_OPTIONS: RestoreOptions<'_> = RestoreOptions {
    include_sessions: true,
    skip_meta_keys: &["node_id"],
};

/// Creates a store with rows in every table, and a backup file of it.
async fn store_with_backup() -> (StoreDir, Store, PathBuf) {
    let (dir, store) = StoreDir::with_open_store();
    populate(&store).await;

    let about = BackupInfo {
        node: "a".to_owned(),
        program_version: "0".to_owned(),
        started_at_ms: 1,
        was_running: true,
    };
    let others = vec![("acme/account".to_owned(), b"secret".to_vec())];
    let mut backup = store.backup(about, others);
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await.unwrap() {
        bytes.extend(chunk);
    }
    let path = dir.path().with_file_name("backup");
    fs::write(&path, bytes).unwrap();
    (dir, store, path)
}

async fn populate(store: &Store) {
    for name in ["alice", "bob"] {
        let user = User {
            name: name.to_owned(),
            password_hash: "hash".to_owned(),
            created_ms: 1,
        };
        store.put_user(user, 1).await.unwrap();
        store
            .put_session(session(name, name, 1 << 50))
            .await
            .unwrap();
    }
    let revocation = Revocation {
        session: Some("bob".to_owned()),
        user: "bob".to_owned(),
        revoked_ms: 1 << 40,
        expires_ms: 1 << 50,
    };
    store.revoke(revocation, 1).await.unwrap();
    let key = ApiKey {
        id: "k".to_owned(),
        name: "shop".to_owned(),
        hash: "hash".to_owned(),
        scopes: vec!["emit".to_owned()],
        created_ms: 1,
    };
    store.put_key(key.clone()).await.unwrap();
    let id = "revoked".to_owned();
    store.put_key(ApiKey { id, ..key }).await.unwrap();
    store.delete_key("revoked", 2).await.unwrap();
    store.put_secret("fingerprint", b"secret").await.unwrap();
    store.put_meta(SYNCHRONIZED_KEY, vec![1]).await.unwrap();
    store.put_mongo_session(shared_session()).await.unwrap();
    let counter = (b"c".to_vec(), b"v".to_vec(), 1 << 50);
    store.save_counters(vec![counter]).await.unwrap();
    store.put_meta("node_id", vec![1; 8]).await.unwrap();
    store.put_meta("cookie", vec![2]).await.unwrap();
    let batch = LogBatch {
        state: vec![(vec![b'r'], Some(vec![2]))],
        ..durable_batch(vec![(1, 1, vec![1])])
    };
    store.commit_log(batch).await.unwrap();
    store.put_slot_table(vec![3]).await.unwrap();
    store.put_roster(vec![4]).await.unwrap();
}

/// Returns a cached copy of a MongoDB session.
fn shared_session() -> CachedMongoSession {
    CachedMongoSession {
        document_id: "d".to_owned(),
        id: "d".to_owned(),
        user: "alice".to_owned(),
        expires_ms: 1 << 50,
        read_at_ms: 1,
        content_hash: 2,
    }
}

#[tokio::test]
async fn restore_keeps_everything_except_history_and_node_identity() {
    let (_dir, store, path) = store_with_backup().await;
    let other = StoreDir::new();
    let (_, contents) = check_backup(&path).unwrap();
    // The backup contains everything.
    assert_eq!((contents.rows["log"], contents.rows["log_state"]), (1, 1));
    assert_eq!(contents.rows["shared_sessions"], 1);
    assert_eq!(contents.files.len(), 3);

    let restored = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap();
    assert_eq!(restored.contents, contents);
    assert_eq!(restored.skipped_meta["node_id"], [1; 8]);
    let account = ("acme/account".to_owned(), b"secret".to_vec());
    assert_eq!(restored.extra_files, [account]);

    let (reopened, report) = other.try_open().unwrap();
    // Reported as a clean stop, since there is no history that could be incomplete.
    assert!(report.clean_stop && report.same_boot && !report.fresh);
    assert_eq!(reopened.users().await, store.users().await);
    assert_eq!(reopened.keys().await, store.keys().await);
    assert_eq!(reopened.secrets().await, Ok(vec![b"secret".to_vec()]));
    // The digests also cover versions and tombstones.
    assert_eq!(reopened.table_digests().await, store.table_digests().await);
    assert_eq!(reopened.meta(SYNCHRONIZED_KEY).await, Ok(None));
    assert_eq!(reopened.counters().await, store.counters().await);
    assert_eq!(
        reopened.sessions(None, 9).await,
        store.sessions(None, 9).await
    );
    assert_eq!(reopened.sessions_of("alice").await.unwrap().len(), 1);
    assert_eq!(
        reopened.revocations(None, 0, 9).await,
        store.revocations(None, 0, 9).await
    );
    // A session revoked before the backup cannot be replicated back in.
    assert_eq!(
        reopened.merge_session(session("bob", "bob", 1 << 50)).await,
        Ok(false)
    );
    assert_eq!(reopened.meta("cookie").await, Ok(Some(vec![2])));
    assert_eq!(reopened.meta("node_id").await, Ok(None));
    assert_eq!(reopened.load_log().await, Ok(Default::default()));
    assert_eq!(reopened.slot_table().await, Ok(None));
    assert_eq!(reopened.roster().await, Ok(None));
    // Cached MongoDB sessions are not restored: they may have ended since, so they are read again.
    assert_eq!(store.mongo_session("d").await, Ok(Some(shared_session())));
    assert_eq!(reopened.mongo_session("d").await, Ok(None));
    let swept = reopened.sweep(1 << 51, 100).await.unwrap();
    let found = (swept.sessions, swept.counters, swept.mongo_sessions);
    assert_eq!(found, (1, 1, 0), "the expiry index must be restored");
    reopened.close().await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn restore_can_omit_sessions() {
    let (_dir, store, path) = store_with_backup().await;
    let other = StoreDir::new();
    let options = RestoreOptions {
        include_sessions: false,
        ..RESTORE_OPTIONS
    };
    restore(&path, &other.path(), options).unwrap();
    let reopened = other.open();
    assert_eq!(reopened.sessions(None, 9).await, Ok(Vec::new()));
    assert_eq!(reopened.sessions_of("alice").await, Ok(Vec::new()));
    assert_eq!(reopened.users().await.unwrap().len(), 2);
    assert_eq!(
        reopened
            .revocations(None, 0, 9)
            .await
            .unwrap()
            .revocations
            .len(),
        1
    );
    assert_eq!(reopened.sweep(1 << 51, 100).await.unwrap().sessions, 0);
    reopened.close().await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn restore_rejects_damaged_backup_and_existing_target() {
    let (_dir, store, path) = store_with_backup().await;
    let other = StoreDir::new();
    let intact = fs::read(&path).unwrap();
    let is_untouched = || other.siblings("").is_empty();

    let mut damaged = intact.clone();
    *damaged.last_mut().unwrap() ^= 1;
    for bad in [&damaged[..], &intact[..intact.len() - 1], b"something else"] {
        fs::write(&path, bad).unwrap();
        let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
        assert!(matches!(error, RestoreError::Backup(_)), "{error}");
        assert!(is_untouched());
    }

    fs::write(&path, &intact).unwrap();
    let unfinished = PathBuf::from(format!("{}.restoring", other.path().display()));
    fs::create_dir(&unfinished).unwrap();
    let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
    assert!(matches!(error, RestoreError::Exists(_)), "{error}");
    fs::remove_dir(&unfinished).unwrap();

    restore(&path, &other.path(), RESTORE_OPTIONS).unwrap();
    let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
    assert!(matches!(error, RestoreError::Exists(_)), "{error}");
    other.open().close().await.unwrap();
    store.close().await.unwrap();
}

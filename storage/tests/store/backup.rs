//! Tests of backup and restore: which data is restored, which is not, and when a restore is
//! rejected.

use std::fs;
use std::path::PathBuf;

use tidings_storage::{
    ApiKey, BackupInfo, CachedMongoSession, HistoryLogBatch, RestoreError, RestoreOptions,
    Revocation, SYNC_STATE_METADATA_KEY, Store, User, restore, verify_backup,
};

use crate::harness::{TempStoreDir, durable_log_batch, new_session};

const RESTORE_OPTIONS: RestoreOptions<'_> = RestoreOptions {
    include_sessions: true,
    metadata_keys_to_skip: &["node_id"],
};

/// Creates a store with rows in every table, and a backup file of it.
async fn create_store_and_backup() -> (TempStoreDir, Store, PathBuf) {
    let (dir, store) = TempStoreDir::with_open_store();
    populate_all_tables(&store).await;
    let path = write_backup(&dir, &store).await;
    (dir, store, path)
}

async fn write_backup(dir: &TempStoreDir, store: &Store) -> PathBuf {
    let about = BackupInfo {
        node_name: "a".to_owned(),
        program_version: "0".to_owned(),
        started_at_ms: 1,
        was_node_running: true,
    };
    let others = vec![("acme/account".to_owned(), b"secret".to_vec())];
    let mut backup = store.start_backup(about, others);
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next_chunk().await.unwrap() {
        bytes.extend(chunk);
    }
    let path = dir.path().with_file_name("backup");
    fs::write(&path, bytes).unwrap();
    path
}

async fn populate_all_tables(store: &Store) {
    for name in ["alice", "bob"] {
        let user = User {
            name: name.to_owned(),
            password_hash: "hash".to_owned(),
            created_ms: 1,
        };
        store.put_user(user, 1).await.unwrap();
        store
            .put_session(new_session(name, name, 1 << 50))
            .await
            .unwrap();
    }
    let revocation = Revocation {
        session_id: Some("bob".to_owned()),
        user: "bob".to_owned(),
        revoked_ms: 1 << 40,
        expires_ms: 1 << 50,
    };
    store.revoke_sessions(revocation, 1).await.unwrap();
    let key = ApiKey {
        id: "k".to_owned(),
        name: "shop".to_owned(),
        secret_hash: "hash".to_owned(),
        scopes: vec!["emit".to_owned()],
        created_ms: 1,
    };
    store.put_api_key(key.clone()).await.unwrap();
    let id = "revoked".to_owned();
    store.put_api_key(ApiKey { id, ..key }).await.unwrap();
    store.delete_api_key("revoked", 2).await.unwrap();
    store
        .put_cookie_secret("fingerprint", b"secret")
        .await
        .unwrap();
    store
        .put_metadata(SYNC_STATE_METADATA_KEY, vec![1])
        .await
        .unwrap();
    store
        .put_mongo_session(sample_mongo_session())
        .await
        .unwrap();
    let counter = (b"c".to_vec(), b"v".to_vec(), 1 << 50);
    store.save_counters(vec![counter]).await.unwrap();
    store.put_metadata("node_id", vec![1; 8]).await.unwrap();
    store.put_metadata("cookie", vec![2]).await.unwrap();
    let batch = HistoryLogBatch {
        state_changes: vec![(vec![b'r'], Some(vec![2]))],
        ..durable_log_batch(vec![(1, 1, vec![1])])
    };
    store.commit_history_batch(batch).await.unwrap();
    store.put_slot_table(vec![3]).await.unwrap();
    store.put_node_roster(vec![4]).await.unwrap();
}

/// Returns a cached copy of a MongoDB session.
fn sample_mongo_session() -> CachedMongoSession {
    CachedMongoSession {
        document_id: "d".to_owned(),
        session_id: "d".to_owned(),
        user: "alice".to_owned(),
        expires_ms: 1 << 50,
        read_at_ms: 1,
        content_hash: 2,
    }
}

#[tokio::test]
async fn restore_keeps_everything_except_history_and_node_identity() {
    let (_dir, store, path) = create_store_and_backup().await;
    let other = TempStoreDir::new();
    let (_, contents) = verify_backup(&path).unwrap();
    // The backup contains everything.
    assert_eq!(
        (
            contents.row_counts_by_table["log"],
            contents.row_counts_by_table["log_state"]
        ),
        (1, 1)
    );
    assert_eq!(contents.row_counts_by_table["shared_sessions"], 1);
    assert_eq!(contents.file_sizes_by_name.len(), 3);

    let restored = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap();
    assert_eq!(restored.contents_summary, contents);
    assert_eq!(restored.skipped_metadata["node_id"], [1; 8]);
    let account = ("acme/account".to_owned(), b"secret".to_vec());
    assert_eq!(restored.extra_files, [account]);

    let (reopened, report) = other.try_open_store().unwrap();
    // Reported as a clean stop, since there is no history that could be incomplete.
    assert!(report.was_closed_cleanly && report.is_same_os_boot && !report.is_newly_created);
    assert_eq!(reopened.list_users().await, store.list_users().await);
    assert_eq!(reopened.list_api_keys().await, store.list_api_keys().await);
    assert_eq!(
        reopened.list_cookie_secrets().await,
        Ok(vec![b"secret".to_vec()])
    );
    // The digests also cover versions and tombstones.
    assert_eq!(reopened.table_digests().await, store.table_digests().await);
    assert_eq!(
        reopened.get_metadata(SYNC_STATE_METADATA_KEY).await,
        Ok(None)
    );
    assert_eq!(reopened.list_counters().await, store.list_counters().await);
    assert_eq!(
        reopened.list_sessions(None, 9).await,
        store.list_sessions(None, 9).await
    );
    assert_eq!(reopened.list_user_sessions("alice").await.unwrap().len(), 1);
    assert_eq!(
        reopened.list_revocations(None, 0, 9).await,
        store.list_revocations(None, 0, 9).await
    );
    // A session revoked before the backup cannot be replicated back in.
    assert_eq!(
        reopened
            .merge_peer_session(new_session("bob", "bob", 1 << 50))
            .await,
        Ok(false)
    );
    assert_eq!(reopened.get_metadata("cookie").await, Ok(Some(vec![2])));
    assert_eq!(reopened.get_metadata("node_id").await, Ok(None));
    assert_eq!(reopened.load_history().await, Ok(Default::default()));
    assert_eq!(reopened.get_slot_table().await, Ok(None));
    assert_eq!(reopened.get_node_roster().await, Ok(None));
    // Cached MongoDB sessions are not restored: they may have ended since, so they are read again.
    assert_eq!(
        store.get_mongo_session("d").await,
        Ok(Some(sample_mongo_session()))
    );
    assert_eq!(reopened.get_mongo_session("d").await, Ok(None));
    let swept = reopened.sweep_expired_rows(1 << 51, 100).await.unwrap();
    let found = (
        swept.removed_sessions,
        swept.removed_counters,
        swept.removed_mongo_sessions,
    );
    assert_eq!(found, (1, 1, 0), "the expiry index must be restored");
    reopened.close().await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn restore_can_omit_sessions() {
    let (_dir, store, path) = create_store_and_backup().await;
    let other = TempStoreDir::new();
    let options = RestoreOptions {
        include_sessions: false,
        ..RESTORE_OPTIONS
    };
    restore(&path, &other.path(), options).unwrap();
    let reopened = other.open_store();
    assert_eq!(reopened.list_sessions(None, 9).await, Ok(Vec::new()));
    assert_eq!(reopened.list_user_sessions("alice").await, Ok(Vec::new()));
    assert_eq!(reopened.list_users().await.unwrap().len(), 2);
    assert_eq!(
        reopened
            .list_revocations(None, 0, 9)
            .await
            .unwrap()
            .revocations
            .len(),
        1
    );
    assert_eq!(
        reopened
            .sweep_expired_rows(1 << 51, 100)
            .await
            .unwrap()
            .removed_sessions,
        0
    );
    reopened.close().await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn restore_rejects_damaged_backup_and_existing_target() {
    let (_dir, store, path) = create_store_and_backup().await;
    let other = TempStoreDir::new();
    let intact = fs::read(&path).unwrap();
    let is_untouched = || other.list_sibling_paths("").is_empty();

    let mut damaged = intact.clone();
    *damaged.last_mut().unwrap() ^= 1;
    for bad in [&damaged[..], &intact[..intact.len() - 1], b"something else"] {
        fs::write(&path, bad).unwrap();
        let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
        assert!(matches!(error, RestoreError::InvalidBackup(_)), "{error}");
        assert!(is_untouched());
    }

    fs::write(&path, &intact).unwrap();
    let unfinished = PathBuf::from(format!("{}.restoring", other.path().display()));
    fs::create_dir(&unfinished).unwrap();
    let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
    assert!(matches!(error, RestoreError::TargetExists(_)), "{error}");
    fs::remove_dir(&unfinished).unwrap();

    restore(&path, &other.path(), RESTORE_OPTIONS).unwrap();
    let error = restore(&path, &other.path(), RESTORE_OPTIONS).unwrap_err();
    assert!(matches!(error, RestoreError::TargetExists(_)), "{error}");
    other.open_store().close().await.unwrap();
    store.close().await.unwrap();
}

#[tokio::test]
async fn backup_reports_a_damaged_history_and_completes() {
    let (dir, store, _) = create_store_and_backup().await;
    assert_eq!(store.stats().damage_count, 0);
    let segment = dir.path().join("history/0000000001");
    let mut bytes = fs::read(&segment).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(segment, bytes).unwrap();
    let backup = write_backup(&dir, &store).await;
    assert_eq!(store.stats().damage_count, 1);
    restore(&backup, &TempStoreDir::new().path(), RESTORE_OPTIONS).unwrap();
}

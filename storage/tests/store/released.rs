//! Compatibility tests with data directories and backups written by earlier releases
//! (`tests/released`).

use std::path::{Path, PathBuf};

use serde_json::Value;
use tidings_storage::{ApiKey, RestoreOptions, Store, restore};
use tidings_test_support::files::unpack;

use crate::harness::TempStoreDir;

/// Returns one fixture directory for each earlier release.
fn release_fixture_dirs() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let found = std::fs::read_dir(dir).unwrap();
    let found: Vec<_> = found.map(|entry| entry.unwrap().path()).collect();
    assert_eq!(found.len(), 13);
    found
}

async fn assert_fixture_contents(store: &Store, fixture: &Path) {
    let manifest = std::fs::read_to_string(fixture.join("holds.json")).unwrap();
    let manifest: Value = serde_json::from_str(&manifest).unwrap();
    let sessions = manifest["sessions"].as_array().unwrap();
    for session in sessions {
        let found = store.get_session(session["sessionID"].as_str().unwrap());
        let found = found.await.unwrap().expect("session is missing");
        assert_eq!(session["userId"], found.user);
        assert!(
            store
                .list_user_sessions(&found.user)
                .await
                .unwrap()
                .contains(&found)
        );
    }
    assert_eq!(
        store.list_sessions(None, 99).await.unwrap().len(),
        sessions.len()
    );
    let name = |role: &str| manifest[role]["name"].as_str().unwrap().to_owned();
    assert!(store.get_user(&name("user")).await.unwrap().is_some());
    assert!(store.get_admin(&name("admin")).await.unwrap().is_some());
    let keys = store.list_api_keys().await.unwrap();
    let scopes = |key: &ApiKey| Value::from(key.scopes.clone());
    assert!(
        keys.iter()
            .any(|key| manifest["key"]["scopes"] == scopes(key))
    );
}

#[tokio::test]
async fn old_data_dirs_open_and_upgrade_without_loss() {
    for fixture in release_fixture_dirs() {
        let dir = TempStoreDir::new();
        unpack(&fixture.join("store.tar.gz"), dir.path().parent().unwrap());
        let mut history = None;
        // The second open sees the upgraded format.
        for _ in 0..2 {
            let (store, report) = dir.try_open_store().unwrap();
            assert!(
                !report.is_newly_created && report.corrupt_copy_path.is_none(),
                "{report:?}"
            );
            assert_eq!(store.stats().damage_count, 0);
            assert_fixture_contents(&store, &fixture).await;
            let log = store.load_history().await.unwrap();
            assert!(!log.entries.is_empty());
            assert_eq!(*history.get_or_insert_with(|| log.clone()), log);
            store.close().await.unwrap();
        }
    }
}

#[tokio::test]
async fn backups_from_earlier_releases_can_be_restored() {
    for fixture in release_fixture_dirs() {
        let dir = TempStoreDir::new();
        let options = RestoreOptions {
            include_sessions: true,
            metadata_keys_to_skip: &[],
        };
        restore(&fixture.join("node.backup"), &dir.path(), options).unwrap();
        let store = dir.open_store();
        assert_fixture_contents(&store, &fixture).await;
        store.close().await.unwrap();
    }
}

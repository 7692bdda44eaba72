//! Compatibility tests with data directories and backups written by earlier releases
//! (`tests/released`).

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tidings_storage::{ApiKey, RestoreOptions, Store, restore};

use crate::harness::StoreDir;

/// Returns one fixture directory for each earlier format.
fn release_fixtures() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let found = std::fs::read_dir(dir).unwrap();
    let found: Vec<_> = found.map(|entry| entry.unwrap().path()).collect();
    assert_eq!(found.len(), 3);
    found
}

async fn assert_fixture_contents(store: &Store, fixture: &Path) {
    let manifest = std::fs::read_to_string(fixture.join("holds.json")).unwrap();
    let manifest: Value = serde_json::from_str(&manifest).unwrap();
    let sessions = manifest["sessions"].as_array().unwrap();
    for session in sessions {
        let found = store.session(session["sessionID"].as_str().unwrap());
        let found = found.await.unwrap().expect("session is missing");
        assert_eq!(session["userId"], found.user);
        assert!(
            store
                .sessions_of(&found.user)
                .await
                .unwrap()
                .contains(&found)
        );
    }
    assert_eq!(
        store.sessions(None, 99).await.unwrap().len(),
        sessions.len()
    );
    let name = |role: &str| manifest[role]["name"].as_str().unwrap().to_owned();
    assert!(store.user(&name("user")).await.unwrap().is_some());
    assert!(store.admin(&name("admin")).await.unwrap().is_some());
    let keys = store.keys().await.unwrap();
    let scopes = |key: &ApiKey| Value::from(key.scopes.clone());
    assert!(
        keys.iter()
            .any(|key| manifest["key"]["scopes"] == scopes(key))
    );
}

#[tokio::test]
async fn old_data_dirs_open_and_upgrade_without_loss() {
    for fixture in release_fixtures() {
        let dir = StoreDir::new();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(fixture.join("store.tar.gz"));
        tar.arg("-C").arg(dir.path().parent().unwrap());
        assert!(tar.status().unwrap().success());
        let mut history = None;
        // The second open sees the upgraded format.
        for _ in 0..2 {
            let (store, report) = dir.try_open().unwrap();
            assert!(!report.fresh && report.rebuilt.is_none(), "{report:?}");
            assert_fixture_contents(&store, &fixture).await;
            let log = store.load_log().await.unwrap();
            assert!(!log.entries.is_empty());
            assert_eq!(*history.get_or_insert_with(|| log.clone()), log);
            store.close().await.unwrap();
        }
    }
}

#[tokio::test]
async fn old_backups_restore() {
    for fixture in release_fixtures() {
        let dir = StoreDir::new();
        let options = RestoreOptions {
            include_sessions: true,
            skip_meta_keys: &[],
        };
        restore(&fixture.join("node.backup"), &dir.path(), options).unwrap();
        let store = dir.open();
        assert_fixture_contents(&store, &fixture).await;
        store.close().await.unwrap();
    }
}

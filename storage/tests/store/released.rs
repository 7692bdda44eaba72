//! Folders and backups that earlier releases wrote, in `tests/released`: all that they say they hold is there.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tidings_storage::{ApiKey, Choice, Store, restore};

use crate::harness::Folder;

/// One for each earlier format.
fn released() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
    let found = std::fs::read_dir(folder).unwrap();
    let found: Vec<_> = found.map(|entry| entry.unwrap().path()).collect();
    assert_eq!(found.len(), 3);
    found
}

async fn check(store: &Store, released: &Path) {
    let held = std::fs::read_to_string(released.join("holds.json")).unwrap();
    let held: Value = serde_json::from_str(&held).unwrap();
    let sessions = held["sessions"].as_array().unwrap();
    for session in sessions {
        let found = store.session(session["sessionID"].as_str().unwrap());
        let found = found.await.unwrap().expect("the session is there");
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
    let name = |who: &str| held[who]["name"].as_str().unwrap().to_owned();
    assert!(store.user(&name("user")).await.unwrap().is_some());
    assert!(store.admin(&name("admin")).await.unwrap().is_some());
    let keys = store.keys().await.unwrap();
    let scopes = |key: &ApiKey| Value::from(key.scopes.clone());
    assert!(keys.iter().any(|key| held["key"]["scopes"] == scopes(key)));
}

#[tokio::test]
async fn folders_open_whole_and_stay_so() {
    for released in released() {
        let folder = Folder::new();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(released.join("store.tar.gz"));
        tar.arg("-C").arg(folder.path().parent().unwrap());
        assert!(tar.status().unwrap().success());
        let mut history = None;
        // The second time it is of today's format.
        for _ in 0..2 {
            let (store, report) = folder.try_open().unwrap();
            assert!(!report.fresh && report.rebuilt.is_none(), "{report:?}");
            check(&store, &released).await;
            let log = store.load_log().await.unwrap();
            assert!(!log.entries.is_empty());
            assert_eq!(*history.get_or_insert_with(|| log.clone()), log);
            store.close().await.unwrap();
        }
    }
}

#[tokio::test]
async fn backups_are_restored() {
    for released in released() {
        let folder = Folder::new();
        let choice = Choice {
            sessions: true,
            leave: &[],
        };
        restore(&released.join("node.backup"), &folder.path(), choice).unwrap();
        let store = folder.open();
        check(&store, &released).await;
        store.close().await.unwrap();
    }
}

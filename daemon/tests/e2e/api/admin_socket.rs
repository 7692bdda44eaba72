//! Tests for the admin Unix socket in the data directory.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[tokio::test]
async fn admin_socket_is_owner_only() {
    let node = NodeBuilder::new().start().await;
    let sockets: Vec<_> = std::fs::read_dir(node.data_dir())
        .expect("read data dir")
        .map(|entry| entry.expect("read succeeds"))
        .filter(|entry| {
            entry
                .path()
                .extension()
                .is_some_and(|extension| extension == "sock")
        })
        .collect();
    assert_eq!(sockets.len(), 1);
    let mode = sockets[0]
        .metadata()
        .expect("file exists")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn removing_user_disconnects_their_sockets() {
    let node = NodeBuilder::new().start().await;
    let add = ["user", "add", "alice", "--password-stdin"];
    node.run_cli_expecting_success(&add, "correct horse\n");
    let mut alice = node.connect_with_new_session("alice").await;
    let out = node.run_cli_expecting_success(&["user", "remove", "alice"], "");
    assert!(out.contains("1 session ended"), "{out}");
    alice.wait_for_disconnect().await;
}

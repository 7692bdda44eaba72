//! Tests of the Admin UI on two nodes: its view, its actions and its logins span both.

use serde_json::{Value, json};
use tidings_tests::node::hash_password;
use tidings_tests::{ClusterBuilder, RunningNode, SioClient};

const ADMIN_PASSWORD: &str = "of the operator";

/// Returns the settings for every node.
fn admin_ui_settings() -> [(&'static str, Value); 4] {
    [
        ("auth.secrets", json!(["shared by all nodes"])),
        ("admin_ui.enabled", json!(true)),
        (
            "admin_ui.password_hash",
            json!(hash_password(ADMIN_PASSWORD)),
        ),
        ("admin_ui.mode", json!("development")),
    ]
}

async fn connect_admin(node: &RunningNode, auth: Value) -> SioClient {
    let connecting = node.client_builder().namespace("/admin").auth(auth);
    connecting.connect().await.expect("admin login failed")
}

/// Waits for an event called `name` whose arguments satisfy `predicate`, and returns them.
async fn wait_for_event(
    admin: &mut SioClient,
    name: &str,
    predicate: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    loop {
        let event = admin.next_event().await;
        if event.name == name && predicate(&event.args) {
            return event.args;
        }
    }
}

fn socket_ids(sockets: &Value) -> Vec<&str> {
    let sockets = sockets.as_array().expect("a list").iter();
    sockets.filter_map(|socket| socket["id"].as_str()).collect()
}

#[tokio::test]
async fn admin_ui_shows_data_from_all_nodes() {
    tidings_tests::reserve_nodes(2);
    let cluster = admin_ui_settings().into_iter().fold(
        ClusterBuilder::with_nodes(["a", "b"]),
        |all, (key, value)| all.with_config_value(key, value),
    );
    let mut cluster = cluster.start().await;
    let mut alice = cluster["a"].connect_as_user("alice").await;
    let mut bob = cluster["b"].connect_as_user("bob").await;
    let login = json!({"username": "admin", "password": ADMIN_PASSWORD});
    let mut admin = connect_admin(&cluster["a"], login).await;
    let session = admin.expect_event("session").await.first_arg().clone();
    admin.expect_event("config").await;
    let all = admin.expect_event("all_sockets").await;
    for id in [alice.sid(), bob.sid(), admin.sid()] {
        assert!(
            socket_ids(all.first_arg()).contains(&id),
            "{id} is not in {all:?}"
        );
    }
    for server in ["a", "b"] {
        let is_from_server = |args: &[Value]| args[0]["serverId"] == server;
        wait_for_event(&mut admin, "server_stats", is_from_server).await;
    }

    // Activity on the other node is reported.
    let carol = cluster["b"].connect_as_user("carol").await;
    let is_carol = |args: &[Value]| args[0]["id"] == carol.sid();
    wait_for_event(&mut admin, "socket_connected", is_carol).await;
    bob.subscribe_news("x").await;
    let is_bob = |args: &[Value]| args[1] == bob.sid();
    let received = wait_for_event(&mut admin, "event_received", is_bob).await;
    assert_eq!(received[2], json!(["subscribe:news", {"topic": "x"}]));
    cluster["a"].emit_to_room("news:x", "e", 1).await;
    let sent = wait_for_event(&mut admin, "event_sent", |args| {
        args[1] == bob.sid() && args[2][0] == "e"
    });
    assert_eq!(sent.await[2], json!(["e", 1]));

    // Actions apply on the other node.
    admin
        .emit("_disconnect", json!(["/", false, "news:x"]))
        .await;
    let gone = wait_for_event(&mut admin, "socket_disconnected", is_bob).await;
    assert_eq!(gone[2], "server namespace disconnect");
    admin.emit("emit", json!(["/", null, "all"])).await;
    alice.expect_event("all").await;

    // The login is valid on the other node.
    let mut other = connect_admin(&cluster["b"], json!({"sessionId": session})).await;
    let all = wait_for_event(&mut other, "all_sockets", |_| true).await;
    assert!(socket_ids(&all[0]).contains(&alice.sid()), "{all:?}");

    // The sockets of a dead node disappear.
    cluster["b"].force_kill();
    let again = wait_for_event(&mut admin, "all_sockets", |_| true).await;
    assert!(!socket_ids(&again[0]).contains(&carol.sid()), "{again:?}");
    assert!(socket_ids(&again[0]).contains(&alice.sid()), "{again:?}");
}

#[tokio::test]
async fn admin_ui_shows_node_that_joins_later() {
    tidings_tests::reserve_nodes(2);
    let settings = admin_ui_settings();
    let cluster = ClusterBuilder::with_nodes(["a"]);
    let cluster = settings.iter().fold(cluster, |all, (key, value)| {
        all.with_config_value(key, value.clone())
    });
    let mut cluster = cluster.start().await;
    let login = json!({"username": "admin", "password": ADMIN_PASSWORD});
    let mut admin = connect_admin(&cluster["a"], login).await;
    let new_node = settings
        .into_iter()
        .fold(cluster.new_member_builder("b"), |node, (key, value)| {
            node.with_setting(key, value)
        });
    let new_node = new_node.start().await;
    let carol = new_node.connect_as_user("carol").await;
    cluster.add_node("b", new_node);
    let (mut has_stats, mut has_socket) = (false, false);
    while !(has_stats && has_socket) {
        let event = admin.next_event().await;
        match &*event.name {
            "server_stats" => has_stats |= event.first_arg()["serverId"] == "b",
            "all_sockets" => has_socket |= socket_ids(event.first_arg()).contains(&carol.sid()),
            "socket_connected" => has_socket |= event.first_arg()["id"] == carol.sid(),
            _ => {}
        }
    }
}

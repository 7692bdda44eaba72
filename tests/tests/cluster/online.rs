//! Tests that the disconnect hook reports whether the user still has connections on other nodes.

use serde_json::Value;
use tidings_tests::{Cluster, HookServer};

#[tokio::test]
async fn disconnect_hook_reports_connections_on_other_nodes() {
    let server = HookServer::start(|_| Value::Null).await;
    let tables = server.config_toml(&["connect", "disconnect"]);
    let cluster = Cluster::of(["a", "b"]).tables(&tables).start().await;
    let session = cluster["a"].session("ann").await;
    let one = cluster["a"].connect(&session).await;
    let two = cluster["b"].connect(&session).await;
    let _cleo = cluster["b"].connect_new_session("cleo").await;
    for (client, others) in [(one, true), (two, false)] {
        let socket = client.sid().to_owned();
        client.disconnect().await;
        let count = if others { 1 } else { 2 };
        let end = server
            .wait_for_events("disconnect", count)
            .await
            .remove(count - 1);
        assert_eq!(
            (&end["socket"], &end["others"]),
            (&socket.into(), &others.into())
        );
    }
}

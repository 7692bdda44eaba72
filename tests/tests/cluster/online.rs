//! Tests that the disconnect hook reports whether the user still has connections on other nodes.

use serde_json::Value;
use tidings_tests::{ClusterBuilder, MockWebhookServer};

#[tokio::test]
async fn disconnect_hook_reports_connections_on_other_nodes() {
    let server = MockWebhookServer::start(|_| Value::Null).await;
    let tables = server.config_toml(&["connect", "disconnect"]);
    let cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(&tables)
        .start()
        .await;
    let session = cluster["a"].create_session("ann").await;
    let one = cluster["a"].connect_client(&session).await;
    let two = cluster["b"].connect_client(&session).await;
    let _cleo = cluster["b"].connect_with_new_session("cleo").await;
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

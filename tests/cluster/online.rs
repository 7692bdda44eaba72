//! Tests of the disconnect hook for clients that use several nodes.

use serde_json::json;
use tidings_tests::cluster::ALERTS_CHANNEL_CONFIG;
use tidings_tests::{ClusterBuilder, MockWebhookServer};

#[tokio::test]
async fn disconnect_hook_reports_connections_on_other_nodes() {
    let server = MockWebhookServer::start(|_| json!({})).await;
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

#[tokio::test]
async fn scale_in_reports_only_the_clients_that_do_not_recover() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(&server.config_toml(&["connect", "disconnect"]))
        .with_toml_tables(ALERTS_CHANNEL_CONFIG)
        .start()
        .await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let mut moved = Vec::new();
    for node in ["a", "b"] {
        let session = cluster["c"].create_session(node).await;
        let token = cluster["c"]
            .connect_client(&session)
            .await
            .drop_connection();
        let client = cluster[node].reconnect_client(&session, &token).await;
        assert!(client.is_recovered());
        moved.push(client);
    }
    let gone = cluster["c"].connect_with_new_session("gone").await;
    assert!(cluster["c"].terminate_and_wait().await.success());
    // Disconnects of the other clients would have been due earlier.
    for event in server.wait_for_events("disconnect", 1).await {
        assert_eq!(event["socket"], gone.sid());
        assert_eq!(event["others"], false);
    }
}

//! Tests of the disconnect hook for clients that use several nodes.

use serde_json::json;
use tidings_tests::cluster::ALERTS_CHANNEL_CONFIG;
use tidings_tests::{ClusterBuilder, MockWebhookServer};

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

//! Tests of compression for clients whose polls and upgrades reach another node than the one that
//! holds their connection.

use tidings_tests::{ClientScript, ClusterBuilder, node::API_KEY};

/// The holder of a connection decides about permessage-deflate, so it is enabled only there.
#[tokio::test]
async fn proxied_polls_and_tunnelled_websockets_are_compressed() {
    let mut cluster = ClusterBuilder::with_nodes(["holder", "peer"])
        .with_toml_tables(
            "[channels.ledger]\nrooms = [\"ledger:{topic}\"]\nopen = true\nclass = \"recoverable\"",
        )
        .start()
        .await;
    cluster["holder"].set_config_value("engine.per_message_deflate", true);
    cluster["holder"].restart().await;
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&["holder", "peer"]).await;
    ClientScript::javascript("compression.mjs")
        .arg(cluster["holder"].public_url())
        .arg(cluster["peer"].public_url())
        .env("TIDINGS_API", &cluster["holder"].private_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
}

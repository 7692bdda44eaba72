//! Tests that a linked server's Socket.IO options hold for its clients.

use tidings_tests::{ClientScript, NodeBuilder, node::API_KEY};

/// Returns a node whose own timeouts never expire, so that only a server's options can end a wait.
fn build_node() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("node.shards", 2)
        .with_setting("auth.connect_timeout", "1h")
        .with_setting("engine.upgrade_timeout", "1h")
        .with_setting("engine.ping_interval", "77s")
}

async fn run_script(file: &str, node: NodeBuilder) {
    let node = node.start().await;
    ClientScript::javascript(file)
        .arg(node.private_url())
        .arg(node.public_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
}

#[tokio::test]
async fn each_server_option_has_its_effect_or_a_warning() {
    run_script("link/option-keys.mjs", build_node()).await;
}

#[tokio::test]
async fn option_checks_also_pass_with_stock_socket_io() {
    ClientScript::javascript("link/option-keys.mjs").run().await;
}

#[tokio::test]
async fn options_hold_from_linking_until_after_a_restart() {
    tidings_tests::reserve_cores(2);
    run_script("link/option-lifetime.mjs", build_node()).await;
}

#[tokio::test]
async fn capped_options_cause_warnings() {
    let node = NodeBuilder::new()
        .with_setting("engine.transports", vec!["polling"])
        .with_setting("engine.http_compression", false)
        .with_setting("link.max_payload", "2MB")
        .with_setting("link.min_ping_interval", "5s")
        .with_setting("link.max_timeout", "60s")
        .with_setting("link.allow_compression", false);
    run_script("link/option-caps.mjs", node).await;
}

#[tokio::test]
async fn payload_cap_above_what_links_can_carry_is_rejected() {
    let node = NodeBuilder::new().with_setting("link.max_payload", "257MB");
    let (status, output) = node.run_until_exit().await;
    assert!(!status.success());
    assert!(output.contains("must be at most \"256MB\""), "{output}");
}

//! Tests that reloaded retention limits apply to rooms that already have events.

use serde_json::json;
use tidings_harness::{NodeBuilder, RunningNode, eventually};

async fn wait_for_event_count(node: &RunningNode, room: &str, count: usize) {
    let path = format!("/api/v1/rooms/{room}/history");
    eventually("the room has the expected events", async || {
        node.api_get(&path).await["events"].as_array().map(Vec::len) == Some(count)
    })
    .await;
}

#[tokio::test]
async fn reloaded_limits_apply_to_rooms_in_use() {
    let mut builder = NodeBuilder::new()
        .with_setting("engine.ping_interval", "1s")
        .with_setting("engine.ping_timeout", "1s");
    for name in ["chat", "other"] {
        builder = builder
            .with_setting(&format!("channels.{name}.rooms"), json!([name]))
            .with_setting(&format!("channels.{name}.class"), "recoverable")
            .with_setting(&format!("channels.{name}.max_entries"), 2);
    }
    let mut node = builder.start().await;
    node.emit_to_room("chat", "note", 0).await;
    node.set_config_value("channels.chat.max_entries", 10);
    assert!(node.reload_config().0.success());
    for room in ["chat", "other"].repeat(5) {
        node.emit_to_room(room, "note", 0).await;
    }
    // The other room shows that trimming has run.
    wait_for_event_count(&node, "other", 2).await;
    wait_for_event_count(&node, "chat", 6).await;
    for (key, value, count) in [("max_entries", json!(3), 3), ("window", json!("1s"), 0)] {
        node.set_config_value(&format!("channels.chat.{key}"), value);
        assert!(node.reload_config().0.success());
        wait_for_event_count(&node, "chat", count).await;
    }
}

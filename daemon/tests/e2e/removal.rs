//! Tests what a client gets before and after a backend removes it.

mod commit;
mod disconnect;
mod flush;
pub(crate) mod hook;
mod pending;

use serde_json::{Value, json};
use tidings_harness::{NodeBuilder, RunningNode, SioClient};

use hook::ManualHook;

const CHANNELS_TOML: &str = "
[[namespaces]]
name = '/'
[[namespaces]]
name = '/other'
[channels.chat]
rooms = ['chat:{id}']
open = true
class = 'recoverable'
history = true
[channels.board]
rooms = ['board:{id}']
open = true
class = 'recoverable'
[channels.job]
rooms = ['job:{id}']
open = true
class = 'conflated'
interval = '60s'
[channels.user]
rooms = ['user:{user}']
class = 'live'
";

/// Starts a node with one shard, and a hook for `event`.
async fn start_node(event: &str) -> (RunningNode, ManualHook) {
    let hook = ManualHook::bind().await;
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("node.shards", 1)
        .toml_tables(CHANNELS_TOML)
        .toml_tables(&hook.toml(event));
    (node.start().await, hook)
}

async fn remove_bob(node: &RunningNode, room: &str) {
    node.api_post(&format!("rooms/{room}/leave"), json!({"users": ["bob"]}))
        .await;
}

/// Returns the hook action that emits `event` to `room`.
fn emit_action(room: &str, event: &str) -> Value {
    json!({"emit": {"room": room, "event": event, "data": 0}})
}

async fn expect_events(client: &mut SioClient, names: &[&str]) {
    for name in names {
        client.expect_event(name).await;
    }
}

/// Asserts that the client has no further event, and does not get one that is emitted to `room`.
pub(crate) async fn assert_not_in_room(node: &RunningNode, client: &mut SioClient, room: &str) {
    node.emit_to_room(room, "members only", 0).await;
    node.emit_to_room(client.sid(), "marker", 0).await;
    client.expect_event("marker").await;
}

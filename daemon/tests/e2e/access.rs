//! Tests who gets into a room, and what a request may cost. `tests/models/access` has the seeded test.

mod grants;
mod limits;
mod snapshots;

use serde_json::{Value, json};
use tidings_harness::{NodeBuilder, RunningNode, SioClient};

use crate::removal::hook::{HookCall, ManualHook};

/// Starts a node with one shard, and a hook for `event`.
async fn start_node(channels: &str, event: &str) -> (RunningNode, ManualHook) {
    let hook = ManualHook::bind().await;
    let node = NodeBuilder::new()
        .with_setting("node.shards", 1)
        .toml_tables(&format!("[channels]\n{channels}\n{}", hook.toml(event)));
    (node.start().await, hook)
}

/// Subscribes to the id 1 without an acknowledgement, and returns the hook's call.
async fn begin_subscription(client: &mut SioClient, channel: &str, hook: &ManualHook) -> HookCall {
    client
        .emit(&format!("subscribe:{channel}"), json!([{"id": "1"}]))
        .await;
    hook.next_call().await
}

/// Returns the code with which an event is refused, or null.
async fn error_code(client: &mut SioClient, event: &str, arg: Value) -> Value {
    client.emit_and_await_reply(event, arg).await["error"]["code"].take()
}

//! A client that a backend disconnects has no reason to reconnect.

use serde_json::json;
use tidings_harness::{EngineWsClient, sio::DisconnectKind};

use super::{emit_action, start_node};

#[tokio::test]
async fn close_disconnects_every_namespace() {
    let (node, _hook) = start_node("unused").await;
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    for connect in ["40", "40/other,"] {
        client.send(format!(r#"{connect}{{"userId":"bob"}}"#)).await;
        assert!(client.recv_text_skipping_pings().await.starts_with(connect));
    }
    node.api_post("users/bob/disconnect", json!({"close": true}))
        .await;
    for disconnect in ["41", "41/other,"] {
        assert_eq!(client.recv_text_skipping_pings().await, disconnect);
    }
    client.wait_for_close().await;
}

#[tokio::test]
async fn disconnect_from_connect_hook_is_final() {
    let (node, hook) = start_node("connect").await;
    for close in [false, true] {
        let backend = async {
            let call = hook.next_call().await;
            node.emit(json!({"broadcast": true, "event": "for admitted clients"}))
                .await;
            let goodbye = emit_action(call.event["socket"].as_str().expect("an id"), "goodbye");
            call.respond(json!({"do": [goodbye, {"disconnect": close}]}))
                .await;
        };
        let (mut bob, ()) = tokio::join!(node.connect_as_user("bob"), backend);
        bob.expect_event("goodbye").await;
        assert_eq!(
            bob.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
}

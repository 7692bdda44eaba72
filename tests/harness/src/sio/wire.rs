//! Packet encoding helpers, and the task that drives the client's connection.

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{DisconnectKind, SioEvent};
use crate::engine_ws::{EngineWsClient, IncomingMessage};

/// A message to write to the WebSocket.
pub(super) enum OutgoingMessage {
    Text(String),
    Binary(Bytes),
}

/// A complete packet of the client's namespace, with its attachments.
#[derive(Debug, Clone)]
pub(super) enum Packet {
    Event(SioEvent),
    Ack { id: u64, args: Vec<Value> },
    Disconnected(DisconnectKind),
}

/// Answers pings, writes queued packets and forwards received ones, until either side closes.
pub(super) async fn run_connection(
    mut ws: EngineWsClient,
    mut to_write: mpsc::Receiver<OutgoingMessage>,
    read: mpsc::Sender<IncomingMessage>,
) {
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            outgoing = to_write.recv() => match outgoing {
                Some(OutgoingMessage::Text(text)) => ws.send(text).await,
                Some(OutgoingMessage::Binary(bytes)) => ws.send_binary(bytes).await,
                None => return,
            },
            incoming = ws.recv_without_timeout() => match incoming {
                IncomingMessage::Text(text) if text == "2" => ws.send("3").await,
                IncomingMessage::Text(text) if text == "6" => {}
                incoming => {
                    let last = matches!(incoming, IncomingMessage::Closed(_));
                    if read.send(incoming).await.is_err() || last {
                        return;
                    }
                }
            },
        }
    }
}

pub(super) fn build_event_payload(name: &str, args: Value) -> Value {
    let mut items = vec![json!(name)];
    items.extend(into_json_array(args));
    Value::Array(items)
}

pub(super) fn into_json_array(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        other => panic!("expected an array, got {other}"),
    }
}

pub(super) fn parse_json(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|e| panic!("{json:?}: {e}"))
}

/// Returns the `/nsp,` prefix of a packet, which is empty for the main namespace.
pub(super) fn namespace_prefix(namespace: &str) -> String {
    if namespace == "/" {
        String::new()
    } else {
        format!("{namespace},")
    }
}

pub(super) fn strip_namespace(body: &str) -> &str {
    if !body.starts_with('/') {
        return body;
    }
    body.split_once(',').map_or("", |(_, rest)| rest)
}

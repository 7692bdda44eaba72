//! Packet encoding helpers, and the task that drives the client's connection.

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{SioEvent, SocketEnd};
use crate::engine_ws::{EngineWs, Incoming};

/// A message to write to the WebSocket.
pub(super) enum Outgoing {
    Text(String),
    Binary(Bytes),
}

/// A complete packet of the client's namespace, with its attachments.
#[derive(Debug, Clone)]
pub(super) enum Packet {
    Event(SioEvent),
    Ack { id: u64, args: Vec<Value> },
    End(SocketEnd),
}

/// Answers pings, writes queued packets and forwards received ones, until either side closes.
pub(super) async fn run_connection(
    mut ws: EngineWs,
    mut to_write: mpsc::Receiver<Outgoing>,
    read: mpsc::Sender<Incoming>,
) {
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            outgoing = to_write.recv() => match outgoing {
                Some(Outgoing::Text(text)) => ws.send(text).await,
                Some(Outgoing::Binary(bytes)) => ws.send_binary(bytes).await,
                None => return,
            },
            incoming = ws.next() => match incoming {
                Incoming::Text(text) if text == "2" => ws.send("3").await,
                Incoming::Text(text) if text == "6" => {}
                incoming => {
                    let last = matches!(incoming, Incoming::Closed(_));
                    if read.send(incoming).await.is_err() || last {
                        return;
                    }
                }
            },
        }
    }
}

pub(super) fn event_payload(name: &str, args: Value) -> Value {
    let mut items = vec![json!(name)];
    items.extend(into_array(args));
    Value::Array(items)
}

pub(super) fn into_array(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        other => panic!("expected an array, got {other}"),
    }
}

pub(super) fn parse(json: &str) -> Value {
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

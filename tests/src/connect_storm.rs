//! Thousands of clients that connect at once.
//!
//! A client may wait behind all the others, for a time that depends on the machine. The clients
//! therefore have no timeouts; the test fails if none of them makes progress.

use std::collections::HashSet;

use futures_util::{SinkExt, StreamExt};
use serde_json::Value;
use tokio::{net::TcpStream, sync::mpsc, task::JoinSet, time::timeout};
use tokio_tungstenite::{
    client_async_with_config,
    tungstenite::{self, protocol::WebSocketConfig},
};

use crate::DEFAULT_TIMEOUT;

/// Clients that all connect at once.
pub struct ConnectStorm {
    clients: JoinSet<tungstenite::Result<()>>,
    /// Each client's packets, with its number.
    packet_rx: mpsc::UnboundedReceiver<(usize, String)>,
}

impl ConnectStorm {
    /// Starts `count` clients. `auth` returns the CONNECT payload for a client's number.
    pub fn start(address: &str, count: usize, auth: impl Fn(usize) -> Value) -> Self {
        let (packet_tx, packet_rx) = mpsc::unbounded_channel();
        let mut clients = JoinSet::new();
        for number in 0..count {
            let (address, auth, packet_tx) = (address.to_owned(), auth(number), packet_tx.clone());
            clients.spawn(async move { run_client(&address, number, &auth, &packet_tx).await });
        }
        Self { clients, packet_rx }
    }

    /// Waits until every client has received a packet that starts with `start` and contains `part`.
    pub async fn expect_at_all_clients(&mut self, start: &str, part: &str) {
        let mut waiting: HashSet<usize> = (0..self.clients.len()).collect();
        while !waiting.is_empty() {
            let received = tokio::select! {
                received = timeout(DEFAULT_TIMEOUT, self.packet_rx.recv()) => received,
                result = self.clients.join_next() => panic!("a client was disconnected: {result:?}"),
            };
            let Ok(Some((number, packet))) = received else {
                panic!(
                    "no progress, and {} clients still wait for {part}",
                    waiting.len()
                );
            };
            if !packet.starts_with('0') {
                assert!(
                    packet.starts_with(start) && packet.contains(part),
                    "expected {part}, got {packet}"
                );
                assert!(waiting.remove(&number), "received twice: {packet}");
            }
        }
    }
}

/// Connects client `number`, and reports each packet except pings until the connection ends.
async fn run_client(
    address: &str,
    number: usize,
    auth: &Value,
    packet_tx: &mpsc::UnboundedSender<(usize, String)>,
) -> tungstenite::Result<()> {
    let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
    // The default buffers of all clients would take 640 MB.
    let config = WebSocketConfig::default().read_buffer_size(1024);
    let stream = TcpStream::connect(address).await?;
    let (mut socket, _) = client_async_with_config(url, stream, Some(config)).await?;
    while let Some(message) = socket.next().await {
        let packet = message?.to_string();
        if packet == "2" {
            socket.send("3".into()).await?;
            continue;
        }
        if packet.starts_with('0') {
            socket.send(format!("40{auth}").into()).await?;
        }
        let _ = packet_tx.send((number, packet));
    }
    Ok(())
}

//! Tests that a shard replies to a client while it is still flushing a broadcast to thousands of
//! others.

use std::net::TcpStream;

use futures_util::{StreamExt, stream};
use serde_json::json;
use tidings_tests::{EngineWsClient, NodeBuilder, RunningNode};

const LIVE_CHANNELS_TOML: &str = "[channels.news]\nrooms = [\"news\"]\nclass = \"live\"\n";

/// Number of clients, chosen so that a broadcast takes much longer than one reply.
const CLIENT_COUNT: usize = 3000;

/// Number of concurrent connects during setup. Connecting all clients at once is tested in
/// `connect_storm`.
const CONNECT_CONCURRENCY: usize = 200;

/// Distance between the clients whose TCP sockets are sampled to observe how far a broadcast has
/// got.
const CLIENT_SAMPLING_STRIDE: usize = 100;

/// Number of broadcasts to try before failing. On a shared machine one may finish before the test
/// sees it start, whereas a reply that waits for the whole broadcast fails every attempt.
const MAX_BROADCAST_ATTEMPTS: usize = 20;

/// A node with enough clients to make a broadcast slow.
struct BroadcastFixture {
    node: RunningNode,
    clients: Vec<EngineWsClient>,
    /// Cloned sockets of some clients, used to peek for unread data.
    sampled_tcp_streams: Vec<TcpStream>,
}

#[derive(Clone, Copy)]
enum ProbeRequest {
    /// An event that requests an acknowledgement.
    EventWithAck,
    /// A WebSocket ping.
    WebSocketPing,
}

impl ProbeRequest {
    /// Sends the probe and waits for its reply, discarding earlier packets.
    async fn send_and_await_reply(self, client: &mut EngineWsClient) {
        match self {
            ProbeRequest::EventWithAck => {
                client.send("420[\"subscribe:news\"]").await;
                while !client.recv_text().await.starts_with("430[{\"ok\":true") {}
            }
            ProbeRequest::WebSocketPing => client.ping_and_await_pong().await,
        }
    }
}

impl BroadcastFixture {
    async fn start() -> BroadcastFixture {
        let node = NodeBuilder::new()
            .toml_tables(LIVE_CHANNELS_TOML)
            .with_setting("auth.mode", "none")
            .with_setting("node.shards", 1)
            .with_setting("engine.ping_interval", "5m")
            .with_setting("limits.events_per_minute_per_user", 0)
            .start()
            .await;
        let connections = stream::iter(0..CLIENT_COUNT).map(|_| connect_client(&node));
        let connections: Vec<_> = connections.buffered(CONNECT_CONCURRENCY).collect().await;
        let (mut clients, mut sampled_tcp_streams) = (Vec::new(), Vec::new());
        for (nth, (client, _, stream)) in connections.into_iter().enumerate() {
            clients.push(client);
            if nth % CLIENT_SAMPLING_STRIDE == 0 {
                sampled_tcp_streams.push(stream);
            }
        }
        BroadcastFixture {
            node,
            clients,
            sampled_tcp_streams,
        }
    }

    /// Sends `probe` during a broadcast. Returns whether the reply arrived before the broadcast
    /// reached all sampled clients.
    async fn is_probe_answered_mid_broadcast(
        &mut self,
        probe: ProbeRequest,
        requester: &mut EngineWsClient,
        except: &[&str],
    ) -> bool {
        let emit = json!({"broadcast": true, "except": except, "event": "e"});
        let probing = async {
            while !self.sampled_tcp_streams.iter().any(has_unread_bytes) {
                tokio::task::yield_now().await;
            }
            probe.send_and_await_reply(requester).await;
            !self.sampled_tcp_streams.iter().all(has_unread_bytes)
        };
        let (_, replied_early) = tokio::join!(self.node.emit(emit), probing);
        for client in &mut self.clients {
            assert_eq!(client.recv_text().await, "42[\"e\"]");
        }
        replied_early
    }

    async fn is_any_probe_answered_mid_broadcast(
        &mut self,
        probe: ProbeRequest,
        requester: &mut EngineWsClient,
        except: &[&str],
    ) -> bool {
        for _ in 0..MAX_BROADCAST_ATTEMPTS {
            if self
                .is_probe_answered_mid_broadcast(probe, requester, except)
                .await
            {
                return true;
            }
        }
        false
    }
}

/// Connects a client. Returns it with its socket id and a clone of its TCP stream.
async fn connect_client(node: &RunningNode) -> (EngineWsClient, String, TcpStream) {
    let stream = tokio::net::TcpStream::connect(node.public_address()).await;
    let stream = stream.and_then(tokio::net::TcpStream::into_std);
    let stream = stream.expect("TCP connect");
    let handle = stream.try_clone().expect("clone socket");
    let stream = tokio::net::TcpStream::from_std(stream).expect("register socket with tokio");
    let query = "EIO=4&transport=websocket";
    let client = EngineWsClient::from_stream(
        Box::new(stream),
        node.public_address(),
        "/socket.io/",
        query,
        &[],
    )
    .await;
    let mut client = client.expect("WebSocket handshake");
    client.read_handshake().await;
    client.send("40").await;
    let reply = client.recv_text().await;
    let id = reply
        .strip_prefix("40{\"sid\":\"")
        .and_then(|rest| rest.strip_suffix("\"}"))
        .unwrap_or_else(|| panic!("expected a CONNECT reply with only a sid, got {reply}"));
    (client, id.to_owned(), handle)
}

fn has_unread_bytes(stream: &TcpStream) -> bool {
    matches!(stream.peek(&mut [0]), Ok(1..))
}

#[tokio::test]
async fn reply_is_sent_during_broadcast_to_other_clients() {
    let mut fixture = BroadcastFixture::start().await;
    let (mut requester, id, _) = connect_client(&fixture.node).await;
    for probe in [ProbeRequest::EventWithAck, ProbeRequest::WebSocketPing] {
        assert!(
            fixture
                .is_any_probe_answered_mid_broadcast(probe, &mut requester, &[&id])
                .await
        );
    }
}

/// Checks that a client that also receives a broadcast gets its reply before the broadcast ends. It
/// connected last, so the reply must not wait for its turn in the broadcast.
#[tokio::test]
async fn reply_is_sent_during_broadcast_to_all_clients() {
    let mut fixture = BroadcastFixture::start().await;
    let (mut requester, ..) = connect_client(&fixture.node).await;
    for probe in [ProbeRequest::EventWithAck, ProbeRequest::WebSocketPing] {
        assert!(
            fixture
                .is_any_probe_answered_mid_broadcast(probe, &mut requester, &[])
                .await
        );
    }
}

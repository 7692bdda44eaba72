//! Tests that a shard replies to a client while it is still flushing a broadcast to thousands of
//! others.

use std::net::TcpStream;

use futures_util::{StreamExt, stream};
use serde_json::json;
use tidings_tests::{EngineWs, Node, RunningNode};

const LIVE_CHANNELS: &str = "[channels.news]\nrooms = [\"news\"]\n";

/// Number of clients, chosen so that a broadcast takes much longer than one reply.
const CLIENTS: usize = 3000;

/// Number of concurrent connects during setup. Connecting all clients at once is tested in
/// `connect_storm`.
const CONNECT_CONCURRENCY: usize = 200;

/// Every n-th client's socket is sampled to observe the progress of a flush.
const SAMPLE_INTERVAL: usize = 100;

/// Number of broadcasts to try. On a shared machine a flush may finish before the test sees it
/// start, whereas a reply that waits for the flush fails every attempt.
const MAX_ATTEMPTS: usize = 20;

/// A node with enough clients to make a broadcast slow.
struct BroadcastFixture {
    node: RunningNode,
    clients: Vec<EngineWs>,
    /// Cloned sockets of some clients, used to peek for unread data.
    sampled_streams: Vec<TcpStream>,
}

#[derive(Clone, Copy)]
enum Probe {
    /// An event that requests an acknowledgement.
    Event,
    /// A WebSocket ping.
    Ping,
}

impl Probe {
    /// Sends the probe and waits for its reply, discarding earlier packets.
    async fn round_trip(self, client: &mut EngineWs) {
        match self {
            Probe::Event => {
                client.send("420[\"subscribe:news\"]").await;
                while !client.text().await.starts_with("430[{\"ok\":true") {}
            }
            Probe::Ping => client.ping().await,
        }
    }
}

impl BroadcastFixture {
    async fn start() -> BroadcastFixture {
        let node = Node::new()
            .tables(LIVE_CHANNELS)
            .config("auth.mode", "none")
            .config("node.shards", 1)
            .config("engine.ping_interval", "5m")
            .config("limits.events_per_minute_per_user", 0)
            .start()
            .await;
        let connections = stream::iter(0..CLIENTS).map(|_| connect_client(&node));
        let connections: Vec<_> = connections.buffered(CONNECT_CONCURRENCY).collect().await;
        let (mut clients, mut sampled_streams) = (Vec::new(), Vec::new());
        for (nth, (client, _, stream)) in connections.into_iter().enumerate() {
            clients.push(client);
            if nth % SAMPLE_INTERVAL == 0 {
                sampled_streams.push(stream);
            }
        }
        BroadcastFixture {
            node,
            clients,
            sampled_streams,
        }
    }

    /// Sends `probe` during a broadcast. Returns whether the reply arrived before the broadcast
    /// reached all sampled clients.
    async fn replies_during_broadcast(
        &mut self,
        probe: Probe,
        requester: &mut EngineWs,
        except: &[&str],
    ) -> bool {
        let emit = json!({"broadcast": true, "except": except, "event": "e"});
        let probing = async {
            while !self.sampled_streams.iter().any(has_unread_bytes) {
                tokio::task::yield_now().await;
            }
            probe.round_trip(requester).await;
            !self.sampled_streams.iter().all(has_unread_bytes)
        };
        let (_, replied_early) = tokio::join!(self.node.emit(emit), probing);
        for client in &mut self.clients {
            assert_eq!(client.text().await, "42[\"e\"]");
        }
        replied_early
    }

    async fn replies_during_any_broadcast(
        &mut self,
        probe: Probe,
        requester: &mut EngineWs,
        except: &[&str],
    ) -> bool {
        for _ in 0..MAX_ATTEMPTS {
            if self
                .replies_during_broadcast(probe, requester, except)
                .await
            {
                return true;
            }
        }
        false
    }
}

/// Connects a client. Returns it with its socket id and a clone of its TCP stream.
async fn connect_client(node: &RunningNode) -> (EngineWs, String, TcpStream) {
    let stream = tokio::net::TcpStream::connect(node.public()).await;
    let stream = stream.and_then(tokio::net::TcpStream::into_std);
    let stream = stream.expect("TCP connect");
    let handle = stream.try_clone().expect("clone socket");
    let stream = tokio::net::TcpStream::from_std(stream).expect("register socket with tokio");
    let query = "EIO=4&transport=websocket";
    let client =
        EngineWs::from_stream(Box::new(stream), node.public(), "/socket.io/", query, &[]).await;
    let mut client = client.expect("WebSocket handshake");
    client.handshake().await;
    client.send("40").await;
    let reply = client.text().await;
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
    for probe in [Probe::Event, Probe::Ping] {
        assert!(
            fixture
                .replies_during_any_broadcast(probe, &mut requester, &[&id])
                .await
        );
    }
}

/// The requester connected last, so its reply must not wait for its turn in the broadcast.
#[tokio::test]
async fn reply_is_sent_during_broadcast_to_all_clients() {
    let mut fixture = BroadcastFixture::start().await;
    let (mut requester, ..) = connect_client(&fixture.node).await;
    for probe in [Probe::Event, Probe::Ping] {
        assert!(
            fixture
                .replies_during_any_broadcast(probe, &mut requester, &[])
                .await
        );
    }
}

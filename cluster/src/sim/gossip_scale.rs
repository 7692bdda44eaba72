//! Runs chitchat for large clusters on a paused clock, and measures its traffic:
//! `cargo test -p tidings-cluster gossip_scale -- --ignored --nocapture`.
//!
//! On a network without loss, each of 32, 64 or 100 idle nodes sends 7, 13 or 19 kB/s without
//! packet headers, and no running node is suspected of being dead. Gossip would therefore not limit
//! a cluster of 100. Its full mesh would cost each node 198 QUIC connections, 99 sends for an emit
//! to a room with members on every node, and 16 MB for 10,000 rooms per node.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Serializable, spawn_chitchat,
    transport::{ChannelTransport, Socket, Transport},
};

use crate::{
    compression::compress,
    gossip::{GOSSIP_INTERVAL, has_state_changes},
    membership::FAILURE_DETECTOR_CONFIG,
};

/// Time for all nodes to learn of each other.
const SETTLING_TIME: Duration = Duration::from_secs(6);

/// Payload that all nodes have sent.
#[derive(Default)]
struct SentBytes {
    plain: AtomicUsize,
    compressed: AtomicUsize,
}

/// An in-memory transport or socket that counts what is sent.
struct Counting<T> {
    inner: T,
    sent: Arc<SentBytes>,
}

/// Averages per node.
#[derive(Debug)]
struct Measurement {
    plain_bytes_per_second: f64,
    compressed_bytes_per_second: f64,
    /// Share of the time for which a node considers some running peer dead.
    suspicion_share: f64,
}

#[async_trait]
impl Transport for Counting<ChannelTransport> {
    async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (inner, sent) = (self.inner.open(address).await?, self.sent.clone());
        Ok(Box::new(Counting { inner, sent }))
    }
}

#[async_trait]
impl Socket for Counting<Box<dyn Socket>> {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if matches!(message, ChitchatMessage::Ack { .. }) && !has_state_changes(&message) {
            return Ok(());
        }
        let bytes = message.serialize_to_vec();
        let compressed_len = compress(&bytes).map_or(bytes.len(), |it| it.len());
        self.sent.plain.fetch_add(bytes.len(), Relaxed);
        self.sent.compressed.fetch_add(compressed_len, Relaxed);
        self.inner.send(to, message).await
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        self.inner.recv().await
    }
}

async fn start_node(index: u8, transport: &dyn Transport) -> ChitchatHandle {
    let address = |index: u8| SocketAddr::from(([10, 0, index.wrapping_mul(37), index], 7946));
    // Start times in milliseconds, spread over a month.
    let generation = 1_800_000_000_000 + u64::from(index).pow(3) * 2_654_435_761 % 2_600_000_000;
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(format!("tidings-{index}"), generation, address(index)),
        cluster_id: "tidings".to_owned(),
        gossip_interval: GOSSIP_INTERVAL,
        listen_addr: address(index),
        seed_nodes: Vec::new(),
        failure_detector_config: FAILURE_DETECTOR_CONFIG,
        marked_for_deletion_grace_period: Duration::from_secs(600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let node = spawn_chitchat(config, Vec::new(), transport).await.unwrap();
    node.gossip(address(0)).unwrap();
    node
}

async fn measure_idle_cluster(size: u8, rounds: u32) -> Measurement {
    let transport = Counting {
        inner: ChannelTransport::with_mtu(64 << 10),
        sent: Arc::default(),
    };
    let mut nodes = Vec::new();
    for index in 0..size {
        nodes.push(start_node(index, &transport).await);
        // Real nodes do not gossip in step.
        tokio::time::sleep(GOSSIP_INTERVAL / u32::from(size)).await;
    }
    tokio::time::sleep(SETTLING_TIME).await;
    let SentBytes { plain, compressed } = &*transport.sent;
    plain.store(0, Relaxed);
    compressed.store(0, Relaxed);
    let mut suspicions = 0;
    for _ in 0..rounds {
        tokio::time::sleep(GOSSIP_INTERVAL).await;
        for node in &nodes {
            let live_count = node.with_chitchat(|it| it.live_nodes().count()).await;
            suspicions += u32::from(live_count < nodes.len());
        }
    }
    let samples = f64::from(rounds * u32::from(size));
    let rate =
        |bytes: &AtomicUsize| bytes.load(Relaxed) as f64 / samples / GOSSIP_INTERVAL.as_secs_f64();
    Measurement {
        plain_bytes_per_second: rate(plain),
        compressed_bytes_per_second: rate(compressed),
        suspicion_share: f64::from(suspicions) / samples,
    }
}

#[tokio::test(start_paused = true)]
async fn compression_halves_the_gossip_of_32_nodes() {
    let measured = measure_idle_cluster(32, 3).await;
    assert!(
        measured.compressed_bytes_per_second < measured.plain_bytes_per_second / 2.0,
        "{measured:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "benchmark"]
async fn large_clusters_suspect_no_running_node() {
    for size in [32, 64, 100] {
        let measured = measure_idle_cluster(size, 50).await;
        println!("{size} nodes: {measured:.3?}");
        assert_eq!(measured.suspicion_share, 0.0);
    }
}

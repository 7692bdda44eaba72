//! Feeds [`crate::link_quality`]: reads the links' counters, and probes the paths that lose packets.

use std::{
    collections::BTreeMap,
    io::IoSliceMut,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use tokio::time::MissedTickBehavior;

use super::{ClusterCore, Link, OutboundLink};
use crate::{
    Cluster,
    aligned_timer::{ALIGNED_TICK_INTERVAL, aligned_interval},
    link_quality::{LinkQuality, LinkReading, LossDetector, LossLevel, QualityEstimator},
    proto::{LinkId, path_probe},
};

/// Interval between the probes of one path, which then take 0.4 Mbit/s.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of paths that are probed in one interval. More take turns.
const MAX_PROBES_PER_INTERVAL: usize = 4;
/// Bytes that a path delivers between two samples from which it counts as busy: 4 Mbit/s.
const BUSY_BYTES_PER_SAMPLE: u64 = 500 * ALIGNED_TICK_INTERVAL.as_millis() as u64;

/// The measurements of the paths to all peers.
#[derive(Debug, Default)]
pub(crate) struct LinkMonitor {
    /// An entry expires a minute after its last link. QUIC is never called with this lock held.
    paths: Mutex<BTreeMap<Arc<str>, MonitoredPath>>,
    /// Whether any path is probed. If not, received packets are not inspected.
    is_probing: AtomicBool,
}

#[derive(Debug)]
struct MonitoredPath {
    address: SocketAddr,
    estimator: QualityEstimator,
    detector: LossDetector,
    /// Random number from which the tokens of the probes count up.
    token_base: u64,
    probed_at_ms: u64,
}

/// The counters of all open links.
#[derive(Default)]
struct LinkReadings {
    /// The newest outbound link to each peer, with its remote address.
    outbound: BTreeMap<Arc<str>, (SocketAddr, LinkReading)>,
    /// Remote address of each link, and the bytes that it has delivered in both directions.
    delivered_bytes: BTreeMap<LinkId, (SocketAddr, u64)>,
}

impl Cluster {
    /// Returns the peers, alive or not, whose paths currently lose too many packets to be of use.
    pub fn lossy_peers(&self) -> BTreeMap<Arc<str>, LossLevel> {
        let paths = self.core.link_monitor().paths.lock();
        let levels = paths
            .iter()
            .filter_map(|(name, path)| Some((name.clone(), path.detector.level()?)));
        levels.collect()
    }

    /// Probes the path to a peer that reports loss. QUIC shows loss only to the sender.
    pub fn probe_for_loss(&self, peer: &str) {
        if let Some(path) = self.core.link_monitor().paths.lock().get_mut(peer) {
            path.detector.start_probing(self.core.uptime_ms());
        }
    }
}

impl ClusterCore {
    pub(crate) fn link_monitor(&self) -> &LinkMonitor {
        &self.packet_relay.socket.link_monitor
    }
}

impl LinkMonitor {
    pub(crate) fn quality_of(&self, peer: &str) -> LinkQuality {
        let paths = self.paths.lock();
        paths
            .get(peer)
            .map(|it| it.estimator.quality())
            .unwrap_or_default()
    }

    /// Scans received packets for replies to probes.
    pub(super) fn record_probe_replies(&self, buffers: &[IoSliceMut<'_>], meta: &[RecvMeta]) {
        if !self.is_probing.load(Relaxed) {
            return;
        }
        let batches = buffers.iter().zip(meta);
        let packets =
            batches.flat_map(|(buffer, meta)| buffer[..meta.len].chunks(meta.stride.max(1)));
        for token in packets.filter_map(path_probe::parse_reply_token) {
            for path in self.paths.lock().values_mut() {
                path.detector.on_reply(token.wrapping_sub(path.token_base));
            }
        }
    }

    fn sample(&self, readings: &LinkReadings, previous: &LinkReadings, now_ms: u64) {
        let mut paths = self.paths.lock();
        for (name, (address, reading)) in &readings.outbound {
            let path = paths
                .entry(name.clone())
                .or_insert_with(|| MonitoredPath::new(*address));
            path.address = *address;
            if path.estimator.record(*reading, now_ms) {
                path.detector.start_probing(now_ms);
            }
        }
        let mut has_new_loss = false;
        paths.retain(|_, path| {
            let was_good = !path.detector.has_bad_sample();
            let is_busy = readings.bytes_since(previous, path.address) >= BUSY_BYTES_PER_SAMPLE;
            path.detector.tick(is_busy, now_ms);
            has_new_loss |= was_good && path.detector.has_bad_sample();
            path.estimator.expire(now_ms);
            !path.estimator.is_empty()
        });
        // Only the other paths can show which end is at fault.
        for (name, path) in paths.iter_mut() {
            if has_new_loss && readings.outbound.contains_key(name) {
                path.detector.start_probing(now_ms);
            }
        }
        let is_probing = paths.values().any(|it| it.detector.is_probing(now_ms));
        self.is_probing.store(is_probing, Relaxed);
    }

    /// Returns the destination and token of each probe that is due.
    fn take_probes(&self, now_ms: u64) -> Vec<(SocketAddr, u64)> {
        let mut paths = self.paths.lock();
        let mut due: Vec<_> = paths
            .values_mut()
            .filter(|it| it.detector.is_probing(now_ms))
            .collect();
        due.sort_by_key(|it| it.probed_at_ms);
        let probes = due.into_iter().take(MAX_PROBES_PER_INTERVAL).map(|path| {
            path.probed_at_ms = now_ms;
            (
                path.address,
                path.token_base.wrapping_add(path.detector.next_probe()),
            )
        });
        probes.collect()
    }
}

impl MonitoredPath {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            estimator: QualityEstimator::default(),
            detector: LossDetector::default(),
            token_base: super::random_u64(),
            probed_at_ms: 0,
        }
    }
}

impl LinkReadings {
    fn read(core: &ClusterCore) -> Self {
        let links = BTreeMap::from_iter(core.read_lock_links().by_id.clone());
        let mut readings = Self::default();
        for (id, link) in links {
            let connection = link.connection();
            let (address, stats) = (connection.remote_address(), connection.stats());
            let bytes =
                (stats.udp_rx.bytes + stats.udp_tx.bytes).saturating_sub(stats.path.lost_bytes);
            readings.delivered_bytes.insert(id, (address, bytes));
            if let Link::Outbound(link) = link {
                let name = link.peer_hello.node_name.clone();
                readings
                    .outbound
                    .insert(name, (address, to_reading(&link, &stats)));
            }
        }
        readings
    }

    /// Returns the bytes delivered to and from `address` since the `previous` readings.
    fn bytes_since(&self, previous: &Self, address: SocketAddr) -> u64 {
        let links = self
            .delivered_bytes
            .iter()
            .filter(|(_, (remote, _))| *remote == address);
        let before = |id| {
            previous
                .delivered_bytes
                .get(id)
                .map_or(0, |(_, bytes)| *bytes)
        };
        links
            .map(|(id, (_, bytes))| bytes.saturating_sub(before(id)))
            .sum()
    }
}

/// Samples the links and sends probes until the cluster stops.
pub(crate) async fn run_link_monitor(core: Arc<ClusterCore>) {
    let monitor = core.link_monitor();
    let mut samples = aligned_interval(ALIGNED_TICK_INTERVAL);
    let mut probes = tokio::time::interval(PROBE_INTERVAL);
    probes.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut previous = LinkReadings::default();
    loop {
        // All branches are cancel-safe.
        tokio::select! {
            _ = samples.tick() => {
                let readings = LinkReadings::read(&core);
                monitor.sample(&readings, &previous, core.uptime_ms());
                previous = readings;
            }
            _ = probes.tick(), if monitor.is_probing.load(Relaxed) => send_probes(&core),
            () = core.shutdown_token.cancelled() => return,
        }
    }
}

fn send_probes(core: &ClusterCore) {
    for (address, token) in core.link_monitor().take_probes(core.uptime_ms()) {
        let probe = path_probe::encode_probe(token);
        core.packet_relay.socket.send_direct(address, &probe);
    }
}

fn to_reading(link: &OutboundLink, stats: &quinn::ConnectionStats) -> LinkReading {
    let path = &stats.path;
    LinkReading {
        link_id: link.id.0,
        // Probes of the MTU are expected to get lost, and do not count as lost.
        sent_packets: path.sent_packets.saturating_sub(path.sent_plpmtud_probes),
        lost_packets: path.lost_packets,
        received_packets: stats.udp_rx.datagrams,
        round_trip: path.rtt,
    }
}

//! Relaying: packets between two nodes that cannot reach each other go through a third.
//!
//! [`Paths`] decides, [`super::tunnel`] diverts and injects packets, and this module connects them
//! to the links. Each link has a relay stream, opened at its first frame. A relay names the origin
//! of a frame by the authenticated link that it came on, and cannot read the packets in it.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quinn::RecvStream;

use super::{
    Core, Link, OutboundLink,
    inbound::invalid_data,
    stream::{FrameDecoder, RELAY_STREAM},
    tunnel::{Packet, Route},
    udp_socket::QuicSocket,
};
use crate::{
    aligned_timer,
    proto::{
        Hop, Lifecycle, LinkId, LinkSample, PathAction, Paths, PeerSample, RelayBody, RelayFrame,
        path_probe,
    },
};

/// Maximum bytes of frames queued for one link. The oldest are dropped, and QUIC retransmits them.
pub(super) const QUEUE_CAPACITY: usize = 2 << 20;
/// Maximum bytes read from a stream at once.
const READ_SIZE: usize = 256 << 10;

/// Relaying state of this node.
pub(crate) struct Relay {
    socket: Arc<QuicSocket>,
    paths: Mutex<Paths>,
    /// Derives an unguessable token for each peer's direct probes.
    tokens: RandomState,
    forwarded_bytes: AtomicU64,
}

impl Relay {
    pub(super) fn new(socket: Arc<QuicSocket>) -> Self {
        Self {
            socket,
            paths: Mutex::default(),
            tokens: RandomState::new(),
            forwarded_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the node through which packets for `peer` go, if any.
    pub(crate) fn via(&self, peer: &str) -> Option<Arc<str>> {
        self.paths().via(peer).cloned()
    }

    /// Returns the bytes of packets that this node has passed on between others.
    pub(crate) fn forwarded_bytes(&self) -> u64 {
        self.forwarded_bytes.load(Relaxed)
    }

    fn paths(&self) -> MutexGuard<'_, Paths> {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn token(&self, peer: &str) -> u64 {
        self.tokens.hash_one(peer)
    }
}

/// Runs a round of path selection on each aligned tick, until the cluster stops.
pub(crate) async fn select_paths(core: Arc<Core>) {
    let mut ticks = aligned_timer::aligned_interval(aligned_timer::ALIGNED_TICK);
    let mut probed = Vec::new();
    while core.stop.run_until_cancelled(ticks.tick()).await.is_some() {
        run_round(&core, &mut probed);
    }
}

/// Runs one round. `probed` holds the peers with a direct probe in flight.
fn run_round(core: &Core, probed: &mut Vec<Arc<str>>) {
    let (relay, peers) = (&core.relay, sample_peers(core));
    let tunnel = &relay.socket.tunnel;
    let mut paths = relay.paths();
    for peer in probed.drain(..) {
        if tunnel.has_reply(relay.token(&peer)) {
            paths.on_direct_reply(&peer);
        }
    }
    let actions = paths.tick(&peers);
    let routes = paths.impaired().map(|(peer, address)| {
        let link = paths.via(peer).and_then(|via| core.link_to_peer(via));
        let queue = link.map(|link| link.relay_queue.clone());
        Route::new(peer.clone(), address, direct_mtu(core, address), queue)
    });
    tunnel.set_routes(routes.collect());
    drop(paths);
    let direct = actions.iter();
    let direct = direct.filter(|(_, action)| matches!(action, PathAction::ProbeDirect(_)));
    probed.extend(direct.map(|(peer, _)| peer.clone()));
    tunnel.expect_replies(probed.iter().map(|peer| relay.token(peer)));
    for (peer, action) in actions {
        execute(core, &peer, action);
    }
}

/// Returns the live peers whose address family the socket has.
fn sample_peers(core: &Core) -> Vec<PeerSample> {
    let peers = core.node().peers();
    let samples = peers.into_iter().filter_map(|peer| {
        let link = core.link_to_slot(peer.slot?);
        // A link that was dialed by a seed's address accepts packets only from there.
        let dialed = link.as_ref().map(|link| link.connection.remote_address());
        Some(PeerSample {
            address: core
                .relay
                .socket
                .to_socket_family(dialed.unwrap_or(peer.address))?,
            name: peer.name,
            is_draining: peer.lifecycle == Lifecycle::Draining,
            link: link.as_deref().map(sample_link),
        })
    });
    samples.collect()
}

fn sample_link(link: &OutboundLink) -> LinkSample {
    let stats = link.connection.stats();
    LinkSample {
        id: link.id,
        sent: stats.frame_tx.stream + stats.frame_tx.ping + stats.frame_tx.immediate_ack,
        acks: stats.frame_rx.acks,
    }
}

/// Returns the largest UDP payload that the direct path to `address` is known to carry.
fn direct_mtu(core: &Core, address: SocketAddr) -> usize {
    let links = core.read_links();
    let connections = links.by_id.values().map(|link| match link {
        Link::Outbound(link) => &link.connection,
        Link::Inbound(connection) => connection,
    });
    let connections = connections.filter(|it| it.remote_address() == address);
    let mtus = connections.map(|it| usize::from(it.stats().path.current_mtu));
    mtus.fold(path_probe::PROBE_LEN, usize::max)
}

fn execute(core: &Core, peer: &str, action: PathAction) {
    let node = &*core.config.node;
    match action {
        PathAction::ProbeDirect(address) => {
            let probe = path_probe::encode(core.relay.token(peer));
            core.relay.socket.send_direct(address, &probe);
        }
        PathAction::ProbeVia(via) => send(core, &via, Hop::ToRelay, peer, RelayBody::Probe),
        PathAction::Relayed(via) => tracing::warn!(%node, %peer, %via,
            "relaying started: UDP does not pass both ways between this node and the peer; \
             check firewalls and network policies"),
        PathAction::Switched(via) => tracing::info!(%node, %peer, %via, "relay replaced"),
        PathAction::Healed => {
            tracing::info!(%node, %peer, "relaying stopped: the direct path works again");
        }
        PathAction::Unreachable => {
            tracing::info!(%node, %peer, "relaying stopped: no other node reaches the peer");
        }
    }
}

/// Queues a frame on the link to `to`, if there is one.
fn send(core: &Core, to: &str, hop: Hop, peer: &str, body: RelayBody<'_>) {
    if let Some(link) = core.link_to_peer(to) {
        let frame = RelayFrame { hop, peer, body };
        link.relay_queue.push(frame.encode().into());
    }
}

/// Writes a link's relay stream. Never returns before the link closes.
pub(super) async fn write(link: Arc<OutboundLink>) -> io::Result<()> {
    // A peer of an earlier version stops the stream, and is still a peer.
    let _ = write_queue(&link).await;
    link.relay_queue.close();
    std::future::pending().await
}

async fn write_queue(link: &OutboundLink) -> io::Result<()> {
    let Some(first) = link.relay_queue.next().await else {
        return Ok(());
    };
    let mut stream = link.connection.open_uni().await?;
    stream.write_all(&[RELAY_STREAM]).await?;
    stream.write_chunk(first).await?;
    while let Some(frames) = link.relay_queue.next().await {
        stream.write_chunk(frames).await?;
    }
    Ok(())
}

/// Reads the relay stream of the link `id` from the peer `sender`.
pub(super) async fn read(
    core: &Core,
    id: LinkId,
    sender: &Arc<str>,
    mut stream: RecvStream,
) -> io::Result<()> {
    let local_ip = match core.link(id) {
        Some(Link::Inbound(connection)) => connection.local_ip(),
        _ => None,
    };
    let mut frames = FrameDecoder::default();
    while let Some(chunk) = stream.read_chunk(READ_SIZE, true).await? {
        frames.push(&chunk.bytes);
        while let Some(bytes) = frames.next().map_err(invalid_data)? {
            match RelayFrame::decode(&bytes) {
                Some(frame) if frame.hop == Hop::ToRelay => forward(core, sender, frame),
                Some(frame) => accept(core, sender, frame, &bytes, local_ip),
                None => {}
            }
        }
    }
    Ok(())
}

/// Passes a frame on to its destination, if both of its ends are reached directly.
fn forward(core: &Core, origin: &str, frame: RelayFrame<'_>) {
    let relay = &core.relay;
    let paths = relay.paths();
    if paths.is_relayed(origin) || paths.is_relayed(frame.peer) {
        return;
    }
    drop(paths);
    if let RelayBody::Packets { bytes, .. } = frame.body {
        relay.forwarded_bytes.fetch_add(bytes.len() as u64, Relaxed);
    }
    send(core, frame.peer, Hop::FromRelay, origin, frame.body);
}

/// Handles a frame for this node. `encoded` holds the bytes that it borrows.
fn accept(
    core: &Core,
    via: &Arc<str>,
    frame: RelayFrame<'_>,
    encoded: &Bytes,
    local_ip: Option<IpAddr>,
) {
    let (relay, origin) = (&core.relay, frame.peer);
    match frame.body {
        RelayBody::Probe => {
            if relay.paths().contains(origin) {
                send(core, via, Hop::ToRelay, origin, RelayBody::Reply);
            }
        }
        RelayBody::Reply => relay.paths().on_relayed_reply(origin, via),
        RelayBody::Packets {
            segment_size,
            bytes,
        } => {
            let Some(source) = relay.paths().on_relayed_packets(origin) else {
                return;
            };
            let payloads = bytes.chunks(segment_size.get().into());
            relay.socket.tunnel.inject(payloads.map(|payload| Packet {
                source,
                local_ip,
                payload: encoded.slice_ref(payload),
            }));
        }
    }
}

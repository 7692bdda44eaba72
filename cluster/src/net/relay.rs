//! Relaying: packets between two nodes that cannot reach each other go through a third.
//!
//! [`PeerPaths`] chooses the relay, [`super::tunnel`] diverts and injects packets, and this module
//! connects them to the links. Each link has a relay stream, opened at its first frame. A relay
//! names the origin of a frame by the authenticated link that it came on, and cannot read the
//! packets in it.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quinn::RecvStream;

use super::{
    ClusterCore, Link, OutboundLink,
    stream::{FrameDecoder, RELAY_STREAM_KIND},
    tunnel::{RelayRoute, RelayedPacket},
    udp_socket::QuicSocket,
};
use crate::{
    aligned_timer,
    proto::{
        LinkCounters, LinkId, NodeLifecycle, PathAction, PeerLinkSnapshot, PeerPaths, RelayBody,
        RelayFrame, RelayHop, path_probe,
    },
};

/// Maximum bytes of frames queued for one link. The oldest are dropped, and QUIC retransmits them.
pub(super) const RELAY_QUEUE_BYTES: usize = 2 << 20;

/// Relaying state of this node.
pub(crate) struct PacketRelay {
    pub(super) socket: Arc<QuicSocket>,
    peer_paths: Mutex<PeerPaths>,
    /// Hasher that derives an unguessable token for the direct probes of each peer.
    probe_token_hasher: RandomState,
    forwarded_bytes: AtomicU64,
}

impl PacketRelay {
    pub(super) fn new(socket: Arc<QuicSocket>) -> Self {
        Self {
            socket,
            peer_paths: Mutex::default(),
            probe_token_hasher: RandomState::new(),
            forwarded_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the node through which packets for `peer` go, if any.
    pub(crate) fn relay_node_for(&self, peer: &str) -> Option<Arc<str>> {
        self.peer_paths().relay_node_for(peer).cloned()
    }

    /// Returns the bytes of packets that this node has passed on between others.
    pub(crate) fn forwarded_bytes(&self) -> u64 {
        self.forwarded_bytes.load(Relaxed)
    }

    fn peer_paths(&self) -> MutexGuard<'_, PeerPaths> {
        self.peer_paths.lock()
    }

    fn probe_token(&self, peer: &str) -> u64 {
        self.probe_token_hasher.hash_one(peer)
    }
}

/// Runs a round of path selection on each aligned tick, until the cluster stops.
pub(crate) async fn run_path_selection_loop(core: Arc<ClusterCore>) {
    let mut ticks = aligned_timer::aligned_interval(aligned_timer::ALIGNED_TICK_INTERVAL);
    let mut probed = Vec::new();
    while core
        .shutdown_token
        .run_until_cancelled(ticks.tick())
        .await
        .is_some()
    {
        run_path_selection_round(&core, &mut probed);
    }
}

/// Runs one round of path selection: evaluates the probe replies, updates the routes, and sends new
/// probes. `probed` holds the peers with a direct probe in flight.
fn run_path_selection_round(core: &ClusterCore, probed: &mut Vec<Arc<str>>) {
    let (relay, peers) = (&core.packet_relay, collect_peer_link_states(core));
    let tunnel = &relay.socket.relay_tunnel;
    let mut paths = relay.peer_paths();
    for peer in probed.drain(..) {
        if tunnel.has_probe_reply(relay.probe_token(&peer)) {
            paths.on_direct_reply(&peer);
        }
    }
    let actions = paths.tick(&peers);
    let routes = paths.relayed_or_suspected_peers().map(|(peer, address)| {
        let link = paths
            .relay_node_for(peer)
            .and_then(|via| core.link_to_peer(via));
        let queue = link.map(|link| link.relay_frame_queue.clone());
        RelayRoute::new(peer.clone(), address, direct_path_mtu(core, address), queue)
    });
    tunnel.set_routes(routes.collect());
    drop(paths);
    let direct = actions.iter();
    let direct = direct.filter(|(_, action)| matches!(action, PathAction::ProbeDirect(_)));
    probed.extend(direct.map(|(peer, _)| peer.clone()));
    tunnel.expect_probe_replies(probed.iter().map(|peer| relay.probe_token(peer)));
    for (peer, action) in actions {
        execute_path_action(core, &peer, action);
    }
}

/// Returns the link state of each live peer that this node's socket can address (IPv4 or IPv6).
fn collect_peer_link_states(core: &ClusterCore) -> Vec<PeerLinkSnapshot> {
    let peers = core.state_machine().peer_snapshots();
    let samples = peers.into_iter().filter_map(|peer| {
        let link = core.link_to_peer_slot(peer.peer_mask_bit_index?);
        // A link that was dialed by a seed's address accepts packets only from there.
        let dialed = link.as_ref().map(|link| link.connection.remote_address());
        Some(PeerLinkSnapshot {
            address: core
                .packet_relay
                .socket
                .map_to_own_address_family(dialed.unwrap_or(peer.address))?,
            name: peer.name,
            is_draining: peer.lifecycle == NodeLifecycle::Draining,
            link: link.as_deref().map(read_link_counters),
        })
    });
    samples.collect()
}

fn read_link_counters(link: &OutboundLink) -> LinkCounters {
    let stats = link.connection.stats();
    LinkCounters {
        id: link.id,
        sent_frame_count: stats.frame_tx.stream
            + stats.frame_tx.ping
            + stats.frame_tx.immediate_ack,
        received_ack_count: stats.frame_rx.acks,
    }
}

/// Returns the largest UDP payload that the direct path to `address` is known to carry.
fn direct_path_mtu(core: &ClusterCore, address: SocketAddr) -> usize {
    let links = core.read_lock_links();
    let connections = links.by_id.values().map(|link| match link {
        Link::Outbound(link) => &link.connection,
        Link::Inbound(connection) => connection,
    });
    let connections = connections.filter(|it| it.remote_address() == address);
    let mtus = connections.map(|it| usize::from(it.stats().path.current_mtu));
    mtus.fold(path_probe::PROBE_LEN, usize::max)
}

fn execute_path_action(core: &ClusterCore, peer: &str, action: PathAction) {
    let node = &*core.config.node_name;
    match action {
        PathAction::ProbeDirect(address) => {
            let probe = path_probe::encode_probe(core.packet_relay.probe_token(peer));
            core.packet_relay.socket.send_direct(address, &probe);
        }
        PathAction::ProbeViaRelay(via) => {
            send_relay_frame(core, &via, RelayHop::ToRelay, peer, RelayBody::Probe)
        }
        PathAction::RelayingStarted(via) => tracing::warn!(%node, %peer, %via,
            "relaying started: UDP does not pass both ways between this node and the peer; \
             check firewalls and network policies"),
        PathAction::RelaySwitched(via) => tracing::info!(%node, %peer, %via, "relay replaced"),
        PathAction::DirectPathRestored => {
            tracing::info!(%node, %peer, "relaying stopped: the direct path works again");
        }
        PathAction::PeerUnreachable => {
            tracing::info!(%node, %peer, "relaying stopped: no other node reaches the peer");
        }
    }
}

/// Queues a frame on the link to `to`, if there is one.
fn send_relay_frame(
    core: &ClusterCore,
    to: &str,
    hop: RelayHop,
    origin_or_destination: &str,
    body: RelayBody<'_>,
) {
    if let Some(link) = core.link_to_peer(to) {
        let frame = RelayFrame {
            hop,
            origin_or_destination,
            body,
        };
        link.relay_frame_queue.push(frame.encode().into());
    }
}

/// Writes a link's relay stream, which opens with its first frame.
pub(super) async fn write_relay_stream(link: Arc<OutboundLink>) -> io::Result<()> {
    let queue = &link.relay_frame_queue;
    let first = queue.wait_for_chunk().await;
    let mut stream = link.connection.open_uni().await?;
    stream.write_all(&[RELAY_STREAM_KIND]).await?;
    stream.write_chunk(first).await?;
    loop {
        stream.write_chunk(queue.wait_for_chunk().await).await?;
    }
}

/// Reads the relay stream of the link `id` from the peer `sender`.
pub(super) async fn read_relay_stream(
    core: &ClusterCore,
    id: LinkId,
    sender: &Arc<str>,
    mut stream: RecvStream,
) -> io::Result<()> {
    let local_ip = match core.link_by_id(id) {
        Some(Link::Inbound(connection)) => connection.local_ip(),
        _ => None,
    };
    let mut decoder = FrameDecoder::default();
    while let Some(frames) = decoder.read_frames(&mut stream).await? {
        for bytes in frames {
            match RelayFrame::decode(&bytes) {
                Some(frame) if frame.hop == RelayHop::ToRelay => {
                    forward_relay_frame(core, sender, frame)
                }
                Some(frame) => handle_relayed_frame(core, sender, frame, &bytes, local_ip),
                None => {}
            }
        }
    }
    Ok(())
}

/// Passes a relay frame on to its destination, if this node reaches both its origin and its
/// destination directly.
fn forward_relay_frame(core: &ClusterCore, origin: &str, frame: RelayFrame<'_>) {
    let relay = &core.packet_relay;
    let paths = relay.peer_paths();
    if paths.is_relayed(origin) || paths.is_relayed(frame.origin_or_destination) {
        return;
    }
    drop(paths);
    if let RelayBody::Packets { bytes, .. } = frame.body {
        relay.forwarded_bytes.fetch_add(bytes.len() as u64, Relaxed);
    }
    send_relay_frame(
        core,
        frame.origin_or_destination,
        RelayHop::FromRelay,
        origin,
        frame.body,
    );
}

/// Handles a frame that a relay passed on to this node. `encoded` is the buffer that `frame`
/// borrows from.
fn handle_relayed_frame(
    core: &ClusterCore,
    via: &Arc<str>,
    frame: RelayFrame<'_>,
    encoded: &Bytes,
    local_ip: Option<IpAddr>,
) {
    let (relay, origin) = (&core.packet_relay, frame.origin_or_destination);
    match frame.body {
        RelayBody::Probe => {
            if relay.peer_paths().contains_peer(origin) {
                send_relay_frame(core, via, RelayHop::ToRelay, origin, RelayBody::ProbeReply);
            }
        }
        RelayBody::ProbeReply => relay.peer_paths().on_relayed_reply(origin, via),
        RelayBody::Packets {
            segment_size,
            bytes,
        } => {
            let Some(source) = relay.peer_paths().on_relayed_packets(origin) else {
                return;
            };
            let payloads = bytes.chunks(segment_size.get().into());
            relay
                .socket
                .relay_tunnel
                .queue_incoming_packets(payloads.map(|payload| RelayedPacket {
                    source,
                    local_ip,
                    payload: encoded.slice_ref(payload),
                }));
        }
    }
}

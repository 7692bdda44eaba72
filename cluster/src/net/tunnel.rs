//! The socket's side of relaying: diverts packets for relayed peers, injects theirs, and watches
//! for replies to probes. QUIC sees none of it, so connections and their TLS stay end to end.
//!
//! While nothing is relayed or probed, a batch of packets costs a few atomic operations.

use std::{
    collections::{HashMap, VecDeque},
    io::IoSliceMut,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use quinn::udp::{RecvMeta, Transmit};

use super::send_queue::SendQueue;
use crate::proto::{RelayBody, RelayFrame, RelayHop, path_probe};

/// Maximum relayed packets queued for the endpoint. Further ones are dropped, as by a full socket.
const MAX_QUEUED_RELAYED_PACKETS: usize = 4096;

/// Batches of packets that are kept for each route, to be sent again through a new relay.
///
/// QUIC doubles its retransmission timeout during an outage (RFC 9002, section 6.2.1), and would
/// otherwise stay silent for as long again as it took to find the relay.
const MAX_FRAMES_KEPT_FOR_RESEND: usize = 32;

/// Relaying state that the UDP socket shares with [`super::relay`]: routes, pending probes, and
/// packets that arrived through a relay.
#[derive(Debug, Default)]
pub(super) struct RelayTunnel {
    routes: MutexWithEmptyFlag<Vec<RelayRoute>>,
    /// Tokens of the direct-path probes in flight, and whether each has had a reply.
    probe_answered_by_token: MutexWithEmptyFlag<HashMap<u64, bool>>,
    incoming_relayed_packets: MutexWithEmptyFlag<VecDeque<RelayedPacket>>,
    /// Wakes the QUIC endpoint when `incoming_relayed_packets` is not empty.
    reader_waker: AtomicWaker,
}

/// The route to a peer that is relayed, or may be soon.
#[derive(Debug)]
pub(super) struct RelayRoute {
    peer: Arc<str>,
    /// The peer's address, in the socket's address family.
    address: SocketAddr,
    /// Largest packet that is relayed. QUIC must not discover an MTU that the direct path lacks.
    mtu: usize,
    /// The queue of the link to the relay. Without one, packets go directly.
    relay_queue: Option<Arc<SendQueue>>,
    /// The frames last sent on this route, oldest first, to be sent again through a new relay.
    recently_sent_frames: VecDeque<Bytes>,
}

/// One UDP payload that came through a relay.
#[derive(Debug)]
pub(super) struct RelayedPacket {
    pub(super) source: SocketAddr,
    /// This node's address, from which a new connection answers once the path is direct again.
    pub(super) local_ip: Option<IpAddr>,
    pub(super) payload: Bytes,
}

/// A mutex around a collection, with an atomic flag that lets readers skip the lock while the
/// collection is empty.
#[derive(Debug, Default)]
struct MutexWithEmptyFlag<T> {
    /// Whether the collection is non-empty. Written only with the lock held.
    has_items: AtomicBool,
    items: Mutex<T>,
}

impl RelayTunnel {
    /// Replaces all routes.
    pub(super) fn set_routes(&self, mut new: Vec<RelayRoute>) {
        let mut routes = self.routes.lock();
        for old in routes.drain(..) {
            if let Some(route) = new.iter_mut().find(|it| it.peer == old.peer) {
                route.inherit_recent_frames(old);
            }
        }
        self.routes.has_items.store(!new.is_empty(), Relaxed);
        *routes = new;
    }

    /// Queues outgoing packets for a relay if their destination is relayed. Returns `false` if they
    /// must be sent directly.
    pub(super) fn divert_to_relay(&self, transmit: &Transmit<'_>) -> bool {
        let Some(mut routes) = self.routes.lock_if_non_empty() else {
            return false;
        };
        let route = routes
            .iter_mut()
            .find(|it| it.address == transmit.destination);
        let bytes = transmit.contents;
        let segment_size = u16::try_from(transmit.segment_size.unwrap_or(bytes.len()));
        // A reply to a probe tests the direct path.
        let (Some(route), Some(segment_size), None) = (
            route,
            segment_size.ok().and_then(NonZeroU16::new),
            path_probe::parse_reply_token(bytes),
        ) else {
            return false;
        };
        if usize::from(segment_size.get()) > route.mtu {
            return route.relay_queue.is_some();
        }
        let frame = RelayFrame {
            hop: RelayHop::ToRelay,
            origin_or_destination: &route.peer,
            body: RelayBody::Packets {
                segment_size,
                bytes,
            },
        };
        let frame = frame.encode();
        route.send(frame.into())
    }

    /// Queues packets that came through a relay, for the QUIC endpoint to read as if from the
    /// socket.
    pub(super) fn queue_incoming_packets(&self, packets: impl Iterator<Item = RelayedPacket>) {
        let mut inbox = self.incoming_relayed_packets.lock();
        let free = MAX_QUEUED_RELAYED_PACKETS - inbox.len();
        inbox.extend(packets.take(free));
        self.incoming_relayed_packets
            .has_items
            .store(!inbox.is_empty(), Relaxed);
        drop(inbox);
        self.reader_waker.wake();
    }

    /// Moves relayed packets into the endpoint's buffers, or registers the task to be woken by the
    /// next [`RelayTunnel::queue_incoming_packets`].
    pub(super) fn poll_receive(
        &self,
        cx: &Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<usize> {
        self.reader_waker.register(cx.waker());
        self.try_receive_packets(buffers, meta)
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Moves injected packets into the endpoint's buffers. Returns their number, if any waited.
    fn try_receive_packets(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Option<usize> {
        let mut inbox = self.incoming_relayed_packets.lock_if_non_empty()?;
        let count = inbox.len().min(buffers.len());
        for ((packet, buffer), meta) in inbox.drain(..count).zip(buffers).zip(meta) {
            // Truncated as by the kernel; QUIC then discards it.
            let len = packet.payload.len().min(buffer.len());
            buffer[..len].copy_from_slice(&packet.payload[..len]);
            *meta = RecvMeta {
                addr: packet.source,
                len,
                stride: len,
                ecn: None,
                dst_ip: packet.local_ip,
            };
        }
        self.incoming_relayed_packets
            .has_items
            .store(!inbox.is_empty(), Relaxed);
        Some(count)
    }

    /// Replaces the set of probe tokens whose replies are expected.
    pub(super) fn expect_probe_replies(&self, tokens: impl Iterator<Item = u64>) {
        let mut probes = self.probe_answered_by_token.lock();
        *probes = tokens.map(|token| (token, false)).collect();
        self.probe_answered_by_token
            .has_items
            .store(!probes.is_empty(), Relaxed);
    }

    /// Returns whether a probe reply with this token has arrived since
    /// [`RelayTunnel::expect_probe_replies`].
    pub(super) fn has_probe_reply(&self, token: u64) -> bool {
        self.probe_answered_by_token.lock().get(&token) == Some(&true)
    }

    /// Scans directly received packets for probe replies.
    pub(super) fn record_probe_replies(&self, buffers: &[IoSliceMut<'_>], meta: &[RecvMeta]) {
        let Some(mut probes) = self.probe_answered_by_token.lock_if_non_empty() else {
            return;
        };
        for (buffer, meta) in buffers.iter().zip(meta) {
            let packets = buffer[..meta.len].chunks(meta.stride.max(1));
            for token in packets.filter_map(path_probe::parse_reply_token) {
                probes.entry(token).and_modify(|replied| *replied = true);
            }
        }
    }
}

impl RelayRoute {
    pub(super) fn new(
        peer: Arc<str>,
        address: SocketAddr,
        mtu: usize,
        relay_queue: Option<Arc<SendQueue>>,
    ) -> Self {
        Self {
            peer,
            address,
            mtu,
            relay_queue,
            recently_sent_frames: VecDeque::new(),
        }
    }

    /// Takes over the recent frames of the route that this one replaces, and sends them again if
    /// the relay is new.
    fn inherit_recent_frames(&mut self, old: RelayRoute) {
        self.recently_sent_frames = old.recently_sent_frames;
        if let Some(queue) = &self.relay_queue
            && old.relay_queue.is_none_or(|old| !Arc::ptr_eq(&old, queue))
        {
            for frame in &self.recently_sent_frames {
                queue.push(frame.clone());
            }
        }
    }

    /// Buffers a frame for replay and queues it for the relay. Returns whether there is a relay.
    fn send(&mut self, frame: Bytes) -> bool {
        if self.recently_sent_frames.len() == MAX_FRAMES_KEPT_FOR_RESEND {
            self.recently_sent_frames.pop_front();
        }
        self.recently_sent_frames.push_back(frame.clone());
        self.relay_queue
            .as_ref()
            .map(|queue| queue.push(frame))
            .is_some()
    }
}

impl<T> MutexWithEmptyFlag<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.items.lock()
    }

    fn lock_if_non_empty(&self) -> Option<MutexGuard<'_, T>> {
        self.has_items.load(Relaxed).then(|| self.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MTU: usize = 20;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn encode_probe_reply(token: u64) -> Vec<u8> {
        [&[0xc0, 0, 0, 0, 0, 8], &token.to_be_bytes()[..]].concat()
    }

    fn try_divert_to_relay(tunnel: &RelayTunnel, port: u16, contents: &[u8]) -> bool {
        tunnel.divert_to_relay(&Transmit {
            destination: address(port),
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        })
    }

    fn set_route_via_relay(tunnel: &RelayTunnel, queue: Option<&Arc<SendQueue>>) {
        tunnel.set_routes(vec![RelayRoute::new(
            "b".into(),
            address(1),
            MTU,
            queue.cloned(),
        )]);
    }

    #[test]
    fn diverts_only_relayed_peer_packets_but_never_probe_replies() {
        let (tunnel, queue) = (RelayTunnel::default(), Arc::new(SendQueue::new(1000)));
        set_route_via_relay(&tunnel, Some(&queue));
        assert!(
            !try_divert_to_relay(&tunnel, 2, b"packet")
                && !try_divert_to_relay(&tunnel, 1, &encode_probe_reply(7))
        );
        assert_eq!(queue.queued_bytes(), 0);
        assert!(try_divert_to_relay(&tunnel, 1, b"packet") && queue.queued_bytes() > 0);
        tunnel.set_routes(Vec::new());
        assert!(!try_divert_to_relay(&tunnel, 1, b"packet"));
    }

    #[test]
    fn packets_larger_than_mtu_are_never_relayed() {
        let (tunnel, queue) = (RelayTunnel::default(), Arc::new(SendQueue::new(1000)));
        set_route_via_relay(&tunnel, None);
        assert!(!try_divert_to_relay(&tunnel, 1, &[1; MTU + 1]));
        set_route_via_relay(&tunnel, Some(&queue));
        assert!(try_divert_to_relay(&tunnel, 1, &[1; MTU + 1]) && queue.queued_bytes() == 0);
        assert!(try_divert_to_relay(&tunnel, 1, &[1; MTU]) && queue.queued_bytes() > MTU);
    }

    #[tokio::test]
    async fn each_new_relay_gets_the_latest_packets_once() {
        let tunnel = RelayTunnel::default();
        set_route_via_relay(&tunnel, None);
        for number in 0..MAX_FRAMES_KEPT_FOR_RESEND as u8 + 5 {
            assert!(!try_divert_to_relay(&tunnel, 1, &[number]));
        }
        for queue in [(); 2].map(|()| Arc::new(SendQueue::new(1000))) {
            set_route_via_relay(&tunnel, Some(&queue));
            set_route_via_relay(&tunnel, Some(&queue));
            let frames = queue.wait_for_chunk().await;
            let frames = frames.chunks(frames.len() / MAX_FRAMES_KEPT_FOR_RESEND);
            let numbers = frames.filter_map(|frame| frame.last().copied());
            assert!(numbers.eq(5..MAX_FRAMES_KEPT_FOR_RESEND as u8 + 5));
        }
    }

    #[test]
    fn the_inbox_is_bounded_and_long_packets_are_truncated() {
        let tunnel = RelayTunnel::default();
        let packet = || RelayedPacket {
            source: address(1),
            local_ip: None,
            payload: Bytes::from_static(b"too long"),
        };
        tunnel.queue_incoming_packets(
            std::iter::repeat_with(packet).take(MAX_QUEUED_RELAYED_PACKETS + 5),
        );
        let (mut bytes, mut meta) = ([[0; 3]; 7], [RecvMeta::default(); 7]);
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let counts = std::iter::from_fn(|| tunnel.try_receive_packets(&mut buffers, &mut meta));
        assert_eq!(counts.sum::<usize>(), MAX_QUEUED_RELAYED_PACKETS);
        assert_eq!(
            (&bytes[0], meta[0].len, meta[0].addr),
            (b"too", 3, address(1))
        );
    }

    #[test]
    fn expected_replies_are_found_among_coalesced_packets() {
        let tunnel = RelayTunnel::default();
        tunnel.expect_probe_replies([7, 8].into_iter());
        let mut bytes = [encode_probe_reply(9), encode_probe_reply(7)].concat();
        let meta = RecvMeta {
            len: bytes.len(),
            stride: bytes.len() / 2,
            ..RecvMeta::default()
        };
        tunnel.record_probe_replies(&[IoSliceMut::new(&mut bytes)], &[meta]);
        assert_eq!(
            [7, 8, 9].map(|it| tunnel.has_probe_reply(it)),
            [true, false, false]
        );
    }
}

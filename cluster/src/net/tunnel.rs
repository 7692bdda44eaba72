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
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use quinn::udp::{RecvMeta, Transmit};

use super::send_queue::SendQueue;
use crate::proto::{Hop, RelayBody, RelayFrame, path_probe};

/// Maximum relayed packets queued for the endpoint. Further ones are dropped, as by a full socket.
const INBOX_CAPACITY: usize = 4096;

/// Batches of packets that are kept for each route, to be sent again through a new relay.
///
/// QUIC doubles its retransmission timeout during an outage (RFC 9002, section 6.2.1), and would
/// otherwise stay silent for as long again as it took to find the relay.
const REPLAY_CAPACITY: usize = 32;

/// State that the socket shares with [`super::relay`].
#[derive(Debug, Default)]
pub(super) struct RelayTunnel {
    routes: FlaggedMutex<Vec<Route>>,
    /// Tokens of this round's probes, and whether each has had a reply.
    probes: FlaggedMutex<HashMap<u64, bool>>,
    inbox: FlaggedMutex<VecDeque<Packet>>,
    /// Wakes the endpoint when `inbox` has packets.
    reader: AtomicWaker,
}

/// The route to a peer that is relayed, or may be soon.
#[derive(Debug)]
pub(super) struct Route {
    peer: Arc<str>,
    /// The peer's address, in the socket's address family.
    address: SocketAddr,
    /// Largest packet that is relayed. QUIC must not discover an MTU that the direct path lacks.
    mtu: usize,
    /// The queue of the link to the relay. Without one, packets go directly.
    queue: Option<Arc<SendQueue>>,
    /// The latest frames, the oldest first.
    recent: VecDeque<Bytes>,
}

/// One UDP payload that came through a relay.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) source: SocketAddr,
    /// This node's address, from which a new connection answers once the path is direct again.
    pub(super) local_ip: Option<IpAddr>,
    pub(super) payload: Bytes,
}

/// A collection with a flag that spares readers the lock while it is empty.
#[derive(Debug, Default)]
struct FlaggedMutex<T> {
    /// Written only with the lock held.
    is_in_use: AtomicBool,
    items: Mutex<T>,
}

impl RelayTunnel {
    /// Replaces all routes.
    pub(super) fn set_routes(&self, mut new: Vec<Route>) {
        let mut routes = self.routes.lock();
        for old in routes.drain(..) {
            if let Some(route) = new.iter_mut().find(|it| it.peer == old.peer) {
                route.take_over_from(old);
            }
        }
        self.routes.is_in_use.store(!new.is_empty(), Relaxed);
        *routes = new;
    }

    /// Queues packets for a relay if their destination has one. Returns whether it has.
    pub(super) fn divert(&self, transmit: &Transmit<'_>) -> bool {
        let Some(mut routes) = self.routes.lock_if_in_use() else {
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
            path_probe::reply_token(bytes),
        ) else {
            return false;
        };
        if usize::from(segment_size.get()) > route.mtu {
            return route.queue.is_some();
        }
        let frame = RelayFrame {
            hop: Hop::ToRelay,
            peer: &route.peer,
            body: RelayBody::Packets {
                segment_size,
                bytes,
            },
        };
        let frame = frame.encode();
        route.send(frame.into())
    }

    /// Queues packets for the endpoint.
    pub(super) fn inject(&self, packets: impl Iterator<Item = Packet>) {
        let mut inbox = self.inbox.lock();
        let free = INBOX_CAPACITY - inbox.len();
        inbox.extend(packets.take(free));
        self.inbox.is_in_use.store(!inbox.is_empty(), Relaxed);
        drop(inbox);
        self.reader.wake();
    }

    /// Calls [`RelayTunnel::receive`], or registers the task to be woken by the next
    /// [`RelayTunnel::inject`].
    pub(super) fn poll_receive(
        &self,
        cx: &Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<usize> {
        self.reader.register(cx.waker());
        self.receive(buffers, meta)
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Moves injected packets into the endpoint's buffers. Returns their number, if any waited.
    pub(super) fn receive(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Option<usize> {
        let mut inbox = self.inbox.lock_if_in_use()?;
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
        self.inbox.is_in_use.store(!inbox.is_empty(), Relaxed);
        Some(count)
    }

    /// Replaces the set of probe tokens whose replies are expected.
    pub(super) fn expect_replies(&self, tokens: impl Iterator<Item = u64>) {
        let mut probes = self.probes.lock();
        *probes = tokens.map(|token| (token, false)).collect();
        self.probes.is_in_use.store(!probes.is_empty(), Relaxed);
    }

    /// Returns whether a reply with this token has arrived since [`RelayTunnel::expect_replies`].
    pub(super) fn has_reply(&self, token: u64) -> bool {
        self.probes.lock().get(&token) == Some(&true)
    }

    /// Scans directly received packets for probe replies.
    pub(super) fn inspect(&self, buffers: &[IoSliceMut<'_>], meta: &[RecvMeta]) {
        let Some(mut probes) = self.probes.lock_if_in_use() else {
            return;
        };
        for (buffer, meta) in buffers.iter().zip(meta) {
            let packets = buffer[..meta.len].chunks(meta.stride.max(1));
            for token in packets.filter_map(path_probe::reply_token) {
                probes.entry(token).and_modify(|replied| *replied = true);
            }
        }
    }
}

impl Route {
    pub(super) fn new(
        peer: Arc<str>,
        address: SocketAddr,
        mtu: usize,
        queue: Option<Arc<SendQueue>>,
    ) -> Self {
        Self {
            peer,
            address,
            mtu,
            queue,
            recent: VecDeque::new(),
        }
    }

    /// Takes over from the previous round's route, and replays its frames if the relay is new.
    fn take_over_from(&mut self, old: Route) {
        self.recent = old.recent;
        if let Some(queue) = &self.queue
            && old.queue.is_none_or(|old| !Arc::ptr_eq(&old, queue))
        {
            for frame in &self.recent {
                queue.push(frame.clone());
            }
        }
    }

    /// Buffers a frame for replay and queues it for the relay. Returns whether there is a relay.
    fn send(&mut self, frame: Bytes) -> bool {
        if self.recent.len() == REPLAY_CAPACITY {
            self.recent.pop_front();
        }
        self.recent.push_back(frame.clone());
        self.queue.as_ref().map(|queue| queue.push(frame)).is_some()
    }
}

impl<T> FlaggedMutex<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_if_in_use(&self) -> Option<MutexGuard<'_, T>> {
        self.is_in_use.load(Relaxed).then(|| self.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MTU: usize = 20;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn reply(token: u64) -> Vec<u8> {
        [&[0xc0, 0, 0, 0, 0, 8], &token.to_be_bytes()[..]].concat()
    }

    fn divert(tunnel: &RelayTunnel, port: u16, contents: &[u8]) -> bool {
        tunnel.divert(&Transmit {
            destination: address(port),
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        })
    }

    fn route_via(tunnel: &RelayTunnel, queue: Option<&Arc<SendQueue>>) {
        tunnel.set_routes(vec![Route::new(
            "b".into(),
            address(1),
            MTU,
            queue.cloned(),
        )]);
    }

    #[test]
    fn only_packets_with_a_relay_are_diverted_and_replies_never() {
        let (tunnel, queue) = (RelayTunnel::default(), Arc::new(SendQueue::new(1000)));
        route_via(&tunnel, Some(&queue));
        assert!(!divert(&tunnel, 2, b"packet") && !divert(&tunnel, 1, &reply(7)));
        assert_eq!(queue.queued_bytes(), 0);
        assert!(divert(&tunnel, 1, b"packet") && queue.queued_bytes() > 0);
        tunnel.set_routes(Vec::new());
        assert!(!divert(&tunnel, 1, b"packet"));
    }

    #[test]
    fn packets_beyond_the_mtu_go_only_directly() {
        let (tunnel, queue) = (RelayTunnel::default(), Arc::new(SendQueue::new(1000)));
        route_via(&tunnel, None);
        assert!(!divert(&tunnel, 1, &[1; MTU + 1]));
        route_via(&tunnel, Some(&queue));
        assert!(divert(&tunnel, 1, &[1; MTU + 1]) && queue.queued_bytes() == 0);
        assert!(divert(&tunnel, 1, &[1; MTU]) && queue.queued_bytes() > MTU);
    }

    #[tokio::test]
    async fn each_new_relay_gets_the_latest_packets_once() {
        let tunnel = RelayTunnel::default();
        route_via(&tunnel, None);
        for number in 0..REPLAY_CAPACITY as u8 + 5 {
            assert!(!divert(&tunnel, 1, &[number]));
        }
        for queue in [(); 2].map(|()| Arc::new(SendQueue::new(1000))) {
            route_via(&tunnel, Some(&queue));
            route_via(&tunnel, Some(&queue));
            queue.close();
            let frames = queue.next().await.unwrap();
            let frames = frames.chunks(frames.len() / REPLAY_CAPACITY);
            let numbers = frames.filter_map(|frame| frame.last().copied());
            assert!(numbers.eq(5..REPLAY_CAPACITY as u8 + 5));
        }
    }

    #[test]
    fn the_inbox_is_bounded_and_long_packets_are_truncated() {
        let tunnel = RelayTunnel::default();
        let packet = || Packet {
            source: address(1),
            local_ip: None,
            payload: Bytes::from_static(b"too long"),
        };
        tunnel.inject(std::iter::repeat_with(packet).take(INBOX_CAPACITY + 5));
        let (mut bytes, mut meta) = ([[0; 3]; 7], [RecvMeta::default(); 7]);
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let counts = std::iter::from_fn(|| tunnel.receive(&mut buffers, &mut meta));
        assert_eq!(counts.sum::<usize>(), INBOX_CAPACITY);
        assert_eq!(
            (&bytes[0], meta[0].len, meta[0].addr),
            (b"too", 3, address(1))
        );
    }

    #[test]
    fn expected_replies_are_found_among_coalesced_packets() {
        let tunnel = RelayTunnel::default();
        tunnel.expect_replies([7, 8].into_iter());
        let mut bytes = [reply(9), reply(7)].concat();
        let meta = RecvMeta {
            len: bytes.len(),
            stride: bytes.len() / 2,
            ..RecvMeta::default()
        };
        tunnel.inspect(&[IoSliceMut::new(&mut bytes)], &[meta]);
        assert_eq!(
            [7, 8, 9].map(|it| tunnel.has_reply(it)),
            [true, false, false]
        );
    }
}

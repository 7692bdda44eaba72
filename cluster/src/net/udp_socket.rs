//! The UDP socket under the QUIC endpoint: quinn's own, extended to send packets through relays.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use quinn::{
    AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller,
    udp::{RecvMeta, Transmit},
};

use super::{link_monitor::LinkMonitor, tunnel::RelayTunnel};

/// A UDP socket whose packets may travel through a relay.
#[derive(Debug)]
pub(crate) struct QuicSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    /// A duplicate of `socket` for `send_direct`, which does not wait for writability.
    direct_socket: UdpSocket,
    is_ipv6: bool,
    /// Diverts outgoing packets to relays, and holds the packets that arrived through them.
    pub(super) relay_tunnel: RelayTunnel,
    /// Counts the replies to its probes.
    pub(super) link_monitor: LinkMonitor,
}

impl QuicSocket {
    /// Wraps `socket`. Must be called within the runtime that will read from it.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            is_ipv6: socket.local_addr()?.is_ipv6(),
            direct_socket: socket.try_clone()?,
            socket: TokioRuntime.wrap_udp_socket(socket)?,
            relay_tunnel: RelayTunnel::default(),
            link_monitor: LinkMonitor::default(),
        }))
    }

    /// Converts an address to this socket's family, or returns `None` if the socket cannot reach
    /// it.
    pub(super) fn map_to_own_address_family(&self, address: SocketAddr) -> Option<SocketAddr> {
        match (address, self.is_ipv6) {
            (SocketAddr::V4(v4), true) => Some((v4.ip().to_ipv6_mapped(), v4.port()).into()),
            (SocketAddr::V6(_), false) => None,
            _ => Some(address),
        }
    }

    /// Sends one packet directly, bypassing any relay. A failure counts as packet loss.
    pub(super) fn send_direct(&self, destination: SocketAddr, contents: &[u8]) {
        let _ = self.direct_socket.send_to(contents, destination);
    }
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.relay_tunnel.divert_to_relay(transmit) {
            true => Ok(()),
            false => self.socket.try_send(transmit),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(count) = self.relay_tunnel.poll_receive(cx, buffers, meta) {
            return Poll::Ready(Ok(count));
        }
        self.socket.poll_recv(cx, buffers, meta).map_ok(|count| {
            self.relay_tunnel
                .record_probe_replies(buffers, &meta[..count]);
            self.link_monitor
                .record_probe_replies(buffers, &meta[..count]);
            count
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

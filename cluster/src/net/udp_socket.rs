//! The UDP socket under the QUIC endpoint.
//!
//! The kernel signals writability whenever a datagram leaves the send buffer. quinn's own socket
//! always subscribes to that, which costs one useless wakeup per datagram sent. This socket
//! subscribes only while the buffer is full. Each waiting connection then uses its own file
//! descriptor, which is acceptable because a node has few links.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    os::fd::{AsRawFd, OwnedFd},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::tunnel::RelayTunnel;

/// A UDP socket that is registered with the runtime for reads only.
#[derive(Debug)]
pub(crate) struct QuicSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether a send has failed because the kernel's buffer is full.
    is_send_buffer_full: AtomicBool,
    is_ipv6: bool,
    /// Diverts outgoing packets to relays, and holds the packets that arrived through them.
    pub(super) relay_tunnel: RelayTunnel,
}

impl QuicSocket {
    /// Wraps `socket`. Must be called within the runtime that will read from it.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Arc::new(Self {
            is_ipv6: socket.local_addr()?.is_ipv6(),
            socket: register_fd(socket, Interest::READABLE)?,
            state,
            is_send_buffer_full: AtomicBool::new(false),
            relay_tunnel: RelayTunnel::default(),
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
        let transmit = Transmit {
            destination,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        };
        let _ = self.state.try_send(self.socket.get_ref().into(), &transmit);
    }
}

/// Registers an owned file descriptor with the runtime.
#[expect(
    deprecated,
    reason = "its replacement is unsafe to support types whose descriptor can change, which an owned \
         file's cannot"
)]
pub(super) fn register_fd<F>(file: F, interest: Interest) -> io::Result<AsyncFd<F>>
where
    F: AsRawFd + Into<OwnedFd>,
{
    AsyncFd::with_interest(file, interest)
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller {
            socket: self,
            writable_fd: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.relay_tunnel.divert_to_relay(transmit) {
            return Ok(());
        }
        let sent = self.state.send(self.socket.get_ref().into(), transmit);
        if let Err(error) = &sent
            && error.kind() == io::ErrorKind::WouldBlock
        {
            self.is_send_buffer_full.store(true, Relaxed);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if let Some(count) = self.relay_tunnel.try_receive_packets(buffers, meta) {
            return Poll::Ready(Ok(count));
        }
        loop {
            let Poll::Ready(ready) = self.socket.poll_read_ready(cx) else {
                return self.relay_tunnel.poll_receive(cx, buffers, meta).map(Ok);
            };
            let mut ready = ready?;
            let socket = self.socket.get_ref().into();
            match self.state.recv(socket, buffers, meta) {
                Ok(count) => {
                    // Linux fills all buffers if it can, so the socket is drained. The next
                    // datagram wakes the task again.
                    if cfg!(target_os = "linux") && count < buffers.len() {
                        ready.clear_ready();
                    }
                    self.relay_tunnel
                        .record_probe_replies(buffers, &meta[..count]);
                    return Poll::Ready(Ok(count));
                }
                Err(error) => {
                    // Returning the error would close all connections, although the next read may
                    // succeed.
                    if error.kind() != io::ErrorKind::WouldBlock {
                        tracing::warn!(%error, "failed to read from the cluster's UDP socket");
                    }
                    ready.clear_ready();
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Tells one connection when the socket is writable.
#[derive(Debug)]
struct WritablePoller {
    socket: Arc<QuicSocket>,
    /// A duplicate of the socket's descriptor, registered for writability while the buffer is full.
    writable_fd: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for WritablePoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.socket.is_send_buffer_full.load(Relaxed) {
            if self.writable_fd.is_none() {
                let socket = self.socket.socket.get_ref().try_clone();
                self.writable_fd = socket
                    .and_then(|it| register_fd(it, Interest::WRITABLE))
                    .ok();
            }
            match &self.writable_fd {
                Some(writable_fd) => drop(ready!(writable_fd.poll_write_ready(cx))?),
                // Out of file descriptors. An error would close the connection, so retry soon
                // instead.
                None => {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            self.socket.is_send_buffer_full.store(false, Relaxed);
        }
        self.writable_fd = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use tokio::time::timeout;

    use super::*;

    fn bind_test_socket() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").expect("a loopback port is free")
    }

    /// Returns whether any descriptor of `socket` is registered for `EPOLLOUT`. See `epoll_ctl(2)`
    /// and `proc_pid_fdinfo(5)`.
    fn is_registered_for_writable(socket: &UdpSocket) -> bool {
        const EPOLLOUT: u32 = 4;
        let inode = |fd: i32| std::fs::read_link(format!("/proc/self/fd/{fd}")).ok();
        let ours = inode(socket.as_raw_fd());
        let files = std::fs::read_dir("/proc/self/fdinfo").expect("/proc is mounted");
        let fdinfo = files.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
        let fdinfo = fdinfo.collect::<String>();
        // tfd:  9 events: 80002019 data: …
        let registered = fdinfo.lines().filter_map(|line| {
            let mut words = line.strip_prefix("tfd:")?.split_whitespace();
            let fd = words.next()?.parse().ok()?;
            let events = u32::from_str_radix(words.nth(1)?, 16).ok()?;
            (inode(fd) == ours).then_some(events)
        });
        let registered: Vec<_> = registered.collect();
        assert!(
            !registered.is_empty(),
            "the socket is not registered with epoll: {fdinfo}"
        );
        registered.iter().any(|events| events & EPOLLOUT != 0)
    }

    #[tokio::test]
    async fn every_datagram_wakes_reader() {
        let (ours, peer) = (
            QuicSocket::new(bind_test_socket()).expect("the socket can be wrapped"),
            bind_test_socket(),
        );
        let address = ours.local_addr().expect("the socket is bound");
        for round in [1_usize, 3, 1] {
            let read = async {
                let mut count = 0;
                while count < round {
                    let mut bytes = [[0; 16]; 2];
                    let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
                    let mut meta = [RecvMeta::default(); 2];
                    let read = poll_fn(|cx| ours.poll_recv(cx, &mut buffers, &mut meta));
                    count += read.await.expect("the read succeeds");
                }
                count
            };
            let send = async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                for _ in 0..round {
                    peer.send_to(b"one", address).expect("the send succeeds");
                }
            };
            let both = async { tokio::join!(read, send).0 };
            let read = timeout(Duration::from_secs(5), both).await;
            assert_eq!(read.expect("the reader is woken"), round);
        }
    }

    /// Checks the socket's epoll registration. Loopback never fills the send buffer, so the test
    /// sets `is_send_buffer_full` itself.
    #[tokio::test]
    async fn registers_for_writable_only_while_buffer_is_full() {
        let ours = QuicSocket::new(bind_test_socket()).expect("the socket can be wrapped");
        let mut poller = ours.clone().create_io_poller();
        assert!(!is_registered_for_writable(ours.socket.get_ref()));
        ours.is_send_buffer_full.store(true, Relaxed);
        let first = poll_fn(|cx| Poll::Ready(poller.as_mut().poll_writable(cx)));
        assert!(first.await.is_pending());
        assert!(is_registered_for_writable(ours.socket.get_ref()));
        let wait = poll_fn(|cx| poller.as_mut().poll_writable(cx));
        let woken = timeout(Duration::from_secs(5), wait).await;
        woken
            .expect("the poller is woken")
            .expect("polling succeeds");
        assert!(!is_registered_for_writable(ours.socket.get_ref()));
        assert!(!ours.is_send_buffer_full.load(Relaxed));
    }
}

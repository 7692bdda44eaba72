//! A UDP relay in front of a node, for simulating partitions.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::net::UdpSocket;

const MAX_PACKET_BYTES: usize = 64 << 10;
const LOOPBACK: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Forwards packets to and from a node, except those of blocked peers.
pub(super) struct UdpRelay {
    socket: UdpSocket,
    node_address: SocketAddr,
    blocked_peers: Mutex<HashSet<SocketAddr>>,
}

impl UdpRelay {
    pub(super) async fn start(node_address: SocketAddr) -> Arc<Self> {
        let socket = UdpSocket::bind(LOOPBACK).await.unwrap();
        let blocked_peers = Mutex::default();
        let relay = Arc::new(Self {
            socket,
            node_address,
            blocked_peers,
        });
        tokio::spawn(relay.clone().run());
        relay
    }

    /// Returns the address at which peers reach the node.
    pub(super) fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// Drops all packets between the node and the peer that listens at `other`.
    pub(super) fn block_peer(&self, other: SocketAddr) {
        self.blocked_peers.lock().insert(other);
    }

    /// Unblocks all peers.
    pub(super) fn unblock_all_peers(&self) {
        self.blocked_peers.lock().clear();
    }

    fn is_peer_allowed(&self, other: SocketAddr) -> bool {
        !self.blocked_peers.lock().contains(&other)
    }

    async fn run(self: Arc<Self>) {
        let mut upstreams = HashMap::<SocketAddr, Arc<UdpSocket>>::new();
        let mut packet = vec![0; MAX_PACKET_BYTES];
        while let Ok((len, from)) = self.socket.recv_from(&mut packet).await {
            let upstream = match upstreams.get(&from) {
                Some(upstream) => upstream.clone(),
                None => {
                    let upstream = UdpSocket::bind(LOOPBACK).await.unwrap();
                    upstream.connect(self.node_address).await.unwrap();
                    let upstream = Arc::new(upstream);
                    tokio::spawn(self.clone().forward_replies(upstream.clone(), from));
                    upstreams.insert(from, upstream.clone());
                    upstream
                }
            };
            if self.is_peer_allowed(from) {
                let _ = upstream.send(&packet[..len]).await;
            }
        }
    }

    async fn forward_replies(self: Arc<Self>, upstream: Arc<UdpSocket>, to: SocketAddr) {
        let mut packet = vec![0; MAX_PACKET_BYTES];
        loop {
            // An error means that the node is down for now.
            let Ok(len) = upstream.recv(&mut packet).await else {
                continue;
            };
            if self.is_peer_allowed(to) {
                let _ = self.socket.send_to(&packet[..len], to).await;
            }
        }
    }
}

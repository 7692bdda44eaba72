//! An emulated UDP network between real nodes, with delay, loss, limited bandwidth and outages.
//! It runs on loopback and needs no privileges.
//!
//! Each node advertises a port of the emulator. One thread receives on these ports, and forwards
//! each packet from its sender's advertised port, so that replies are emulated too. Packets keep
//! their order. Clients and backends reach the nodes directly.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_harness::{ClusterBuilder, LinkProfile};
//!
//! let builder = ClusterBuilder::with_nodes(["a", "b", "c"]);
//! let (cluster, network) = builder.start_on_emulated_network().await;
//! network.set_all_links(LinkProfile::default().with_rtt_ms(30).with_mbit(20));
//! network.set_links_of("b", LinkProfile::default().with_loss(0.3));
//! network.disconnect("c");
//! network.reconnect("c");
//! # }
//! ```

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::set_socket_recv_buffer_size;

/// Size of a packet's IPv4 and UDP headers, which count towards bandwidth and traffic.
const HEADER_BYTES: usize = 28;
/// Larger packets are dropped.
const MTU: usize = 1500;
/// Kernel buffer of each port, for packets that arrive while the thread is not scheduled.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Maximum number of packets in flight on one link. Further ones are dropped.
const MAX_IN_FLIGHT: usize = 65_536;
/// Maximum number of packets read from one port before the others get their turn.
const READ_BATCH: usize = 64;
/// Shortest timer, so that a busy link delivers several packets per wakeup.
const MIN_WAIT: Duration = Duration::from_millis(1);
/// Longest timer, which bounds the time to stop and to notice a new node.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// Properties of one direction between two nodes. The default is a perfect link.
#[derive(Debug, Clone, Copy)]
pub struct LinkProfile {
    /// One-way delay.
    pub delay: Duration,
    /// Probability of losing a packet, from 0 to 1.
    pub loss: f64,
    /// Bandwidth in Mbit/s, or `None` if it is unlimited.
    pub mbit: Option<u32>,
    /// Packets that would wait longer than this for bandwidth are dropped.
    pub buffer: Duration,
}

/// Traffic counters since the start of the network.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// Bytes that nodes have sent, including headers and dropped packets.
    pub bytes: u64,
    /// Packets that nodes have sent.
    pub packets: u64,
    /// Packets that the emulator has dropped, for any reason.
    pub dropped_packets: u64,
}

/// A running network, perfect at first. It stops when dropped. Methods panic on an unknown name.
pub struct EmulatedNetwork {
    /// Shared with the forwarding thread.
    state: Arc<Mutex<State>>,
    /// The forwarding thread, taken on drop.
    thread: Option<JoinHandle<()>>,
}

struct Host {
    name: String,
    /// The node's `cluster.listen`, which identifies the sender of a packet.
    listen: SocketAddr,
    /// Indexes of the ports at which the node is reached now, one per path.
    paths: Vec<usize>,
    /// Whether the node has an outage.
    is_disconnected: bool,
}

struct State {
    hosts: Vec<Host>,
    /// Every port that a host has had, with the index of that host.
    ports: Vec<(usize, Arc<UdpSocket>)>,
    /// Indexed by sender, then by receiver.
    links: Vec<Vec<Link>>,
    /// Profile for the links of nodes that are added later.
    profile: LinkProfile,
    /// Seeds the generators of the links.
    rng: fastrand::Rng,
    is_stopped: bool,
}

/// One direction between two hosts.
struct Link {
    profile: LinkProfile,
    /// One generator per link, so that its losses do not depend on the traffic of the others.
    rng: fastrand::Rng,
    /// Time at which the last accepted packet has left the buffer.
    busy_until: Instant,
    /// Packets with their arrival times and source ports, oldest first.
    in_flight: VecDeque<(Instant, usize, Vec<u8>)>,
    traffic: Traffic,
}

impl Default for LinkProfile {
    fn default() -> LinkProfile {
        LinkProfile {
            delay: Duration::ZERO,
            loss: 0.0,
            mbit: None,
            buffer: Duration::from_millis(50),
        }
    }
}

impl LinkProfile {
    /// Sets the delay to half of this round-trip time.
    pub fn with_rtt_ms(mut self, rtt_ms: u64) -> LinkProfile {
        self.delay = Duration::from_millis(rtt_ms) / 2;
        self
    }

    /// Sets the probability of losing a packet. With 1, the link is cut.
    pub fn with_loss(mut self, loss: f64) -> LinkProfile {
        self.loss = loss;
        self
    }

    /// Sets the bandwidth in Mbit/s. With 0, it is unlimited.
    pub fn with_mbit(mut self, mbit: u32) -> LinkProfile {
        self.mbit = (mbit > 0).then_some(mbit);
        self
    }
}

impl EmulatedNetwork {
    /// Starts a network for nodes with these names and `cluster.listen` addresses on loopback.
    /// `seed` determines which packets are lost.
    pub fn start(nodes: &[(&str, SocketAddr)], seed: u64) -> EmulatedNetwork {
        let state = Arc::new(Mutex::new(State {
            hosts: Vec::new(),
            ports: Vec::new(),
            links: Vec::new(),
            profile: LinkProfile::default(),
            rng: fastrand::Rng::with_seed(seed),
            is_stopped: false,
        }));
        for &(name, listen) in nodes {
            let advertise = SocketAddr::new(listen.ip(), 0);
            state.lock().add_host(name, listen, advertise);
        }
        let shared = Arc::clone(&state);
        let thread = Some(std::thread::spawn(move || forward_until_stopped(&shared)));
        EmulatedNetwork { state, thread }
    }

    /// Adds a node, whose links get the last profile of [`Self::set_all_links`].
    pub fn add_node(&self, name: &str, listen: SocketAddr, advertise: SocketAddr) {
        self.state.lock().add_host(name, listen, advertise);
    }

    /// Replaces the addresses at which a node is reached, and from which its packets seem to come. The
    /// node does not notice. A packet to a node's second address comes from its sender's second one, as
    /// with IPv4 and IPv6.
    pub fn set_addresses(&self, name: &str, addresses: &[SocketAddr]) {
        let index = self.index_of(name);
        self.state.lock().set_addresses(index, addresses);
    }

    /// Returns the address for a node's `cluster.advertise`, and for the seeds of the others.
    pub fn advertised_address(&self, name: &str) -> SocketAddr {
        let index = self.index_of(name);
        let state = self.state.lock();
        let (_, socket) = &state.ports[state.hosts[index].paths[0]];
        socket.local_addr().expect("the socket is bound")
    }

    /// Sets both directions between all nodes. Each direction has its own bandwidth.
    pub fn set_all_links(&self, profile: LinkProfile) {
        let mut state = self.state.lock();
        state.profile = profile;
        for link in state.links.iter_mut().flatten() {
            link.profile = profile;
        }
    }

    /// Sets both directions between one node and all others.
    pub fn set_links_of(&self, name: &str, profile: LinkProfile) {
        let index = self.index_of(name);
        let mut state = self.state.lock();
        for other in 0..state.hosts.len() {
            state.links[index][other].profile = profile;
            state.links[other][index].profile = profile;
        }
    }

    /// Sets one direction between two nodes.
    pub fn set_link(&self, from: &str, to: &str, profile: LinkProfile) {
        let (from, to) = (self.index_of(from), self.index_of(to));
        self.state.lock().links[from][to].profile = profile;
    }

    /// Drops all new packets from and to a node, until [`Self::reconnect`].
    pub fn disconnect(&self, name: &str) {
        let index = self.index_of(name);
        self.state.lock().hosts[index].is_disconnected = true;
    }

    /// Ends a node's outage. Its links keep their profiles.
    pub fn reconnect(&self, name: &str) {
        let index = self.index_of(name);
        self.state.lock().hosts[index].is_disconnected = false;
    }

    /// Returns the traffic of one direction.
    pub fn traffic(&self, from: &str, to: &str) -> Traffic {
        let (from, to) = (self.index_of(from), self.index_of(to));
        self.state.lock().links[from][to].traffic
    }

    /// Returns the traffic of all links.
    pub fn total_traffic(&self) -> Traffic {
        let mut total = Traffic::default();
        for link in self.state.lock().links.iter().flatten() {
            total.bytes += link.traffic.bytes;
            total.packets += link.traffic.packets;
            total.dropped_packets += link.traffic.dropped_packets;
        }
        total
    }

    fn index_of(&self, name: &str) -> usize {
        let state = self.state.lock();
        let index = state.hosts.iter().position(|it| it.name == name);
        index.unwrap_or_else(|| panic!("no node {name}"))
    }
}

impl Drop for EmulatedNetwork {
    fn drop(&mut self) {
        self.state.lock().is_stopped = true;
        let has_failed = self.thread.take().is_some_and(|it| it.join().is_err());
        assert!(
            !has_failed || std::thread::panicking(),
            "the network emulator panicked"
        );
    }
}

impl State {
    fn add_host(&mut self, name: &str, listen: SocketAddr, advertise: SocketAddr) {
        self.hosts.push(Host {
            name: name.to_owned(),
            listen,
            paths: Vec::new(),
            is_disconnected: false,
        });
        self.set_addresses(self.hosts.len() - 1, &[advertise]);
        self.links.push(Vec::new());
        for links in &mut self.links {
            let new_link = || Link::new(self.profile, self.rng.fork(), Instant::now());
            links.resize_with(self.hosts.len(), new_link);
        }
    }

    fn set_addresses(&mut self, host: usize, addresses: &[SocketAddr]) {
        let port_of = |address: &SocketAddr| {
            let known = self
                .ports
                .iter()
                .position(|(_, it)| it.local_addr().ok() == Some(*address));
            known.unwrap_or_else(|| {
                self.ports.push((host, Arc::new(bind(*address))));
                self.ports.len() - 1
            })
        };
        self.hosts[host].paths = addresses.iter().map(port_of).collect();
    }

    /// Moves the packets that have arrived at a port onto their links. Ignores unknown senders.
    fn receive(&mut self, port: usize) {
        let (to, ref socket) = self.ports[port];
        let path = self.hosts[to].paths.iter().position(|it| *it == port);
        // A truncated packet exceeds the MTU with its headers, and is dropped.
        let mut buffer = [0; MTU];
        for _ in 0..READ_BATCH {
            let Ok((length, sender)) = socket.recv_from(&mut buffer) else {
                return;
            };
            if let Some(from) = self.hosts.iter().position(|it| it.listen == sender) {
                let is_down = self.hosts[from].is_disconnected || self.hosts[to].is_disconnected;
                let source = path.and_then(|it| self.hosts[from].paths.get(it).copied());
                self.links[from][to].push(
                    &buffer[..length],
                    source.filter(|_| !is_down),
                    Instant::now(),
                );
            }
        }
    }

    /// Sends the packets that are due, and returns the time until the next one is.
    fn deliver(&mut self) -> Duration {
        let now = Instant::now();
        let mut next = now + MAX_WAIT;
        for links in &mut self.links {
            for (to, link) in self.hosts.iter().zip(links) {
                while let Some((source, packet)) = link.pop_due(now) {
                    if self.ports[source].1.send_to(&packet, to.listen).is_err() {
                        link.traffic.dropped_packets += 1;
                    }
                }
                if let Some((arrival, ..)) = link.in_flight.front() {
                    next = next.min(*arrival);
                }
            }
        }
        next.saturating_duration_since(Instant::now())
    }
}

fn bind(address: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(address).expect("failed to bind a UDP port");
    socket.set_nonblocking(true).expect("the socket is open");
    // Linux caps the size, while macOS rejects one over its limit and keeps the default.
    let _ = set_socket_recv_buffer_size(&socket, SOCKET_BUFFER_BYTES);
    socket
}

impl Link {
    fn new(profile: LinkProfile, rng: fastrand::Rng, now: Instant) -> Link {
        Link {
            profile,
            rng,
            busy_until: now,
            in_flight: VecDeque::new(),
            traffic: Traffic::default(),
        }
    }

    /// Counts a packet, and either schedules its arrival or drops it. `source` is the port that
    /// sends it on, if there is a path.
    fn push(&mut self, packet: &[u8], source: Option<usize>, now: Instant) {
        let size = packet.len() + HEADER_BYTES;
        self.traffic.bytes += size as u64;
        self.traffic.packets += 1;
        let is_full =
            self.busy_until > now + self.profile.buffer || self.in_flight.len() >= MAX_IN_FLIGHT;
        let Some(source) =
            source.filter(|_| !is_full && size <= MTU && self.rng.f64() >= self.profile.loss)
        else {
            self.traffic.dropped_packets += 1;
            return;
        };
        self.busy_until = self.busy_until.max(now);
        if let Some(mbit) = self.profile.mbit {
            self.busy_until += Duration::from_micros(size as u64 * 8) / mbit;
        }
        let arrival = self.busy_until + self.profile.delay;
        self.in_flight.push_back((arrival, source, packet.to_vec()));
    }

    fn pop_due(&mut self, now: Instant) -> Option<(usize, Vec<u8>)> {
        self.in_flight.front().filter(|(at, ..)| *at <= now)?;
        self.in_flight
            .pop_front()
            .map(|(_, source, packet)| (source, packet))
    }
}

fn forward_until_stopped(state: &Mutex<State>) {
    let mut sockets: Vec<Arc<UdpSocket>> = Vec::new();
    let mut wait = Duration::ZERO;
    loop {
        let readable = |socket| PollFd::new(socket, PollFlags::IN);
        let mut ports: Vec<_> = sockets.iter().map(readable).collect();
        let timeout = Timespec::try_from(wait).expect("at most MAX_WAIT");
        rustix::io::retry_on_intr(|| poll(&mut ports, Some(&timeout))).expect("poll failed");
        let mut state = state.lock();
        if state.is_stopped {
            return;
        }
        for (index, port) in ports.iter().enumerate() {
            if !port.revents().is_empty() {
                state.receive(index);
            }
        }
        wait = state.deliver().max(MIN_WAIT);
        let added = &state.ports[sockets.len()..];
        sockets.extend(added.iter().map(|(_, socket)| Arc::clone(socket)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a link that was given `count` numbered packets of 10,000 bits at `now`.
    fn loaded_link(profile: LinkProfile, seed: u64, count: u16, now: Instant) -> Link {
        let mut link = Link::new(profile, fastrand::Rng::with_seed(seed), now);
        for number in 0..count {
            let mut packet = number.to_be_bytes().to_vec();
            packet.resize(1250 - HEADER_BYTES, 0);
            link.push(&packet, Some(0), now);
        }
        link
    }

    #[test]
    fn burst_is_delayed_paced_and_limited_by_the_buffer() {
        let now = Instant::now();
        let profile = LinkProfile::default().with_rtt_ms(30).with_mbit(10);
        let mut link = loaded_link(profile, 0, 100, now);
        let count_due =
            |ms| std::iter::from_fn(|| link.pop_due(now + Duration::from_millis(ms))).count();
        assert_eq!([15, 16, 26, 1000].map(count_due), [0, 1, 10, 40]);
        assert_eq!(link.traffic.bytes, 125_000);
        assert_eq!(link.traffic.dropped_packets, 49);
    }

    #[test]
    fn seed_determines_the_lost_packets() {
        let now = Instant::now();
        let profile = LinkProfile::default().with_loss(0.1);
        let survivors = |seed| loaded_link(profile, seed, 1000, now).in_flight;
        assert!((870..930).contains(&survivors(1).len()));
        assert!(survivors(1) == survivors(1) && survivors(1) != survivors(2));
    }

    #[test]
    fn forwards_from_the_advertised_address_except_during_an_outage() {
        let timeout = Duration::from_secs(15);
        let [a, b] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let nodes = [("a", &a), ("b", &b)].map(|(name, it)| (name, it.local_addr().unwrap()));
        let network = EmulatedNetwork::start(&nodes, 0);

        network.disconnect("b");
        a.send_to(b"lost", network.advertised_address("b")).unwrap();
        let started_at = Instant::now();
        while network.traffic("a", "b").dropped_packets == 0 {
            assert!(started_at.elapsed() < timeout, "no packet was dropped");
            std::thread::sleep(MIN_WAIT);
        }
        network.reconnect("b");
        a.send_to(b"kept", network.advertised_address("b")).unwrap();

        let mut packet = [0; 4];
        b.set_read_timeout(Some(timeout)).unwrap();
        let (_, sender) = b.recv_from(&mut packet).unwrap();
        assert_eq!(
            (&packet, sender),
            (b"kept", network.advertised_address("a"))
        );
        assert_eq!(network.total_traffic().packets, 2);
    }
}

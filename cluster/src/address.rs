//! Addresses in the settings, and the choice of the address that a node advertises.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use futures_util::future::join_all;

/// Default UDP port of the cluster.
pub const DEFAULT_PORT: u16 = 7946;

/// Timeout of one name lookup.
const DNS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Attempts to resolve an advertised name, which an orchestrator may publish after the start.
const ADVERTISE_LOOKUP_ATTEMPTS: u32 = 10;
/// Delay between attempts to resolve the advertised host name.
const ADVERTISE_LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An IP address or a host name, with or without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The IP address without brackets, or the host name.
    pub host: String,
    /// The port, if one was written.
    pub port: Option<u16>,
}

/// Error choosing an address to advertise.
#[derive(Debug, thiserror::Error)]
pub enum AdvertisedAddressError {
    /// The configured name has no address that the node listens on.
    #[error("cluster.advertise = {name:?} does not resolve: {source}")]
    UnresolvedName {
        /// The configured host name.
        name: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// The seeds are on other hosts, and this host has only a loopback address.
    #[error("no route to the seeds, and no network interface with an address")]
    OnlyLoopbackAvailable,
    /// The interfaces cannot be listed, as in a sandbox without netlink.
    #[error("no route to a seed, and interfaces cannot be listed ({0}): set cluster.advertise")]
    ListInterfacesFailed(io::Error),
}

impl HostPort {
    /// Parses `host`, `host:port`, `[v6]` or `[v6]:port`.
    ///
    /// IPv6 without brackets is ambiguous: in `fd00::5:7946` the last group may be a port. It is
    /// taken for one if the rest is an address and `is_port` accepts it.
    pub fn parse(text: &str, is_port: impl Fn(u16) -> bool) -> Option<Self> {
        let is_v6 = |host: &str| {
            let address = host.split_once('%').map_or(host, |(address, _)| address);
            address.parse::<Ipv6Addr>().is_ok()
        };
        let is_name = |host: &str| {
            let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            let is_number = host.bytes().all(|byte| byte.is_ascii_digit());
            !is_number && host.bytes().all(is_legal)
        };
        let with_port = text.rsplit_once(':');
        let with_port = with_port.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = match with_port {
            Some((host, port)) if !is_v6(text) || (is_v6(host) && is_port(port)) => {
                (host, Some(port))
            }
            _ => (text, None),
        };
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').filter(|host| is_v6(host))?,
            None => Some(host).filter(|host| is_v6(host) || is_name(host))?,
        };
        let host = host.to_owned();
        Some(Self { host, port })
    }

    /// Parses a seed address. In IPv6 without brackets, a last group that is a valid port number is
    /// taken as the port.
    pub fn parse_seed(text: &str) -> Option<Self> {
        Self::parse(text, |_| true)
    }

    /// Returns the host as an IP address, or `None` if it is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    /// Resolves the host to its addresses, IPv4 first. `default_port` applies if none was given.
    pub async fn resolve(&self, default_port: u16) -> io::Result<Vec<SocketAddr>> {
        let target = (self.host.as_str(), self.port.unwrap_or(default_port));
        let lookup = tokio::time::timeout(DNS_LOOKUP_TIMEOUT, tokio::net::lookup_host(target));
        let timeout = |_| io::Error::new(io::ErrorKind::TimedOut, "the name server timed out");
        let mut addresses: Vec<_> = lookup
            .await
            .map_err(timeout)??
            .map(unmap_ipv4_address)
            .collect();
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }
}

/// Resolves a seed to socket addresses. A seed without a port gets the port of `listen`, as
/// replicas share their settings.
pub async fn resolve_seed(seed: &str, listen: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    let seed = HostPort::parse_seed(seed).ok_or(io::ErrorKind::InvalidInput)?;
    let port = Some(listen.port()).filter(|port| *port != 0);
    seed.resolve(port.unwrap_or(DEFAULT_PORT)).await
}

/// Returns the address at which other nodes reach this one: the configured one, else that of
/// `listen`, else the source address of the route to a seed, else that of an interface.
pub async fn advertised_address(
    configured: Option<&HostPort>,
    listen: SocketAddr,
    seeds: &[String],
) -> Result<SocketAddr, AdvertisedAddressError> {
    if let Some(configured) = configured {
        return resolve_advertised_address(configured, listen).await;
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    let resolved = join_all(seeds.iter().map(|seed| resolve_seed(seed, listen))).await;
    let targets: Vec<SocketAddr> = resolved.into_iter().flatten().flatten().collect();
    let sources = targets
        .iter()
        .filter_map(|target| source_ip_for(*target).ok());
    // A host's own name often resolves to loopback, which says nothing about its peers.
    let is_loopback = |seed: HostPort| match seed.ip() {
        Some(ip) => ip.is_loopback(),
        None => seed.host == "localhost",
    };
    let is_local = !seeds.is_empty()
        && seeds
            .iter()
            .all(|seed| HostPort::parse_seed(seed).is_some_and(is_loopback));
    // IPv4 is preferred, since a peer that listens on 0.0.0.0 cannot dial IPv6.
    let routed = sources.min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()));
    let ip = match routed {
        Some(ip) if is_local || !ip.is_loopback() => ip,
        _ => {
            match preferred_interface_ip().map_err(AdvertisedAddressError::ListInterfacesFailed)? {
                Some(ip) => ip,
                None if targets.iter().any(|it| !it.ip().is_loopback()) => {
                    return Err(AdvertisedAddressError::OnlyLoopbackAvailable);
                }
                None => routed.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            }
        }
    };
    Ok(SocketAddr::new(ip, listen.port()))
}

async fn resolve_advertised_address(
    name: &HostPort,
    listen: SocketAddr,
) -> Result<SocketAddr, AdvertisedAddressError> {
    let mut attempt = 1;
    loop {
        let best = name.resolve(listen.port()).await.and_then(|addresses| {
            let usable = addresses.into_iter().filter(|it| {
                listen.ip().is_unspecified() || listen.ip().to_canonical().is_ipv4() == it.is_ipv4()
            });
            let best = usable.min_by_key(|it| it.ip().is_loopback());
            best.ok_or_else(|| io::Error::other("no address of the family of cluster.listen"))
        });
        match best {
            Ok(address) => return Ok(address),
            Err(source) if attempt == ADVERTISE_LOOKUP_ATTEMPTS => {
                let name = name.host.clone();
                return Err(AdvertisedAddressError::UnresolvedName { name, source });
            }
            Err(_) => tokio::time::sleep(ADVERTISE_LOOKUP_RETRY_DELAY).await,
        }
        attempt += 1;
    }
}

/// Returns the address to bind: a node that advertises IPv6 must accept it, also with `0.0.0.0`.
pub(crate) fn choose_bind_address(listen: SocketAddr, advertise: SocketAddr) -> SocketAddr {
    match listen.ip().is_unspecified() && advertise.is_ipv6() {
        true => (Ipv6Addr::UNSPECIFIED, listen.port()).into(),
        false => listen,
    }
}

/// Returns whether a node with these addresses can send to the address family of `target`.
pub fn can_reach_address_family(
    listen: SocketAddr,
    advertise: SocketAddr,
    target: SocketAddr,
) -> bool {
    let bound = choose_bind_address(listen, advertise).ip();
    bound == Ipv6Addr::UNSPECIFIED || bound.to_canonical().is_ipv4() == target.is_ipv4()
}

/// Returns a socket connected to `target`. This consults the routing table and sends nothing.
pub(crate) fn connect_udp_socket(target: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(wildcard_address_for(target))?;
    socket.connect(target)?;
    Ok(socket)
}

/// Returns the unspecified address of the family of `target`, with port 0.
pub(crate) fn wildcard_address_for(target: SocketAddr) -> SocketAddr {
    match target {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Converts an IPv4-mapped IPv6 address, as a dual-stack socket reports it, to plain IPv4.
pub(crate) fn unmap_ipv4_address(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn source_ip_for(target: SocketAddr) -> io::Result<IpAddr> {
    Ok(connect_udp_socket(target)?.local_addr()?.ip())
}

/// Returns an address of a running interface, preferring the default route's and then IPv4.
fn preferred_interface_ip() -> io::Result<Option<IpAddr>> {
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.retain(|it| !it.is_loopback() && !it.is_link_local());
    let best = interfaces.iter().min_by_key(|it| {
        let is_default = tidings_util::os::has_default_route(&it.name, it.ip());
        (!is_default, !it.is_oper_up(), it.ip().is_ipv6())
    });
    Ok(best.map(if_addrs::Interface::ip))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    fn parse_address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn hosts_are_parsed_with_and_without_ports() {
        let parse = |text| HostPort::parse(text, |port| port == 7946);
        for (text, host, port) in [
            ("10.0.0.1", "10.0.0.1", None),
            ("10.0.0.1:1", "10.0.0.1", Some(1)),
            ("gw_1.svc.", "gw_1.svc.", None),
            ("gw:7000", "gw", Some(7000)),
            ("::1", "::1", None),
            ("[::1]", "::1", None),
            ("[fe80::1%eth0]:2", "fe80::1%eth0", Some(2)),
            ("fd00::5:1234", "fd00::5:1234", None),
            ("fd00::5:7946", "fd00::5", Some(7946)),
            ("fd00::5:17946", "fd00::5", Some(17946)),
            ("fd00::7946", "fd00::7946", None),
        ] {
            let host = host.to_owned();
            assert_eq!(parse(text), Some(HostPort { host, port }), "{text}");
        }
        for text in [
            "",
            ":1",
            "7946",
            "a:",
            "a:65536",
            "a b",
            "[a]:1",
            "[::1",
            "udp://a:1",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[tokio::test]
    async fn advertised_address_prefers_settings_over_route() {
        for (configured, listen, seed, expected) in [
            ("10.1.2.3", "[::]:7", "127.0.0.1:9", "10.1.2.3:7"),
            ("[fd00::1]:8", "0.0.0.0:7", "127.0.0.1:9", "[fd00::1]:8"),
            ("localhost", "127.0.0.1:7", "127.0.0.1:9", "127.0.0.1:7"),
            ("", "127.0.0.9:7", "127.0.0.1:9", "127.0.0.9:7"),
            ("", "[::]:7", "127.0.0.1:9", "127.0.0.1:7"),
            ("", "0.0.0.0:7", "localhost", "127.0.0.1:7"),
        ] {
            let configured = HostPort::parse(configured, |_| false);
            let seeds = [seed.to_owned()];
            let found =
                advertised_address(configured.as_ref(), parse_address(listen), &seeds).await;
            assert_eq!(found.unwrap(), parse_address(expected));
        }
    }

    #[test]
    fn only_wildcard_socket_is_dual_stack() {
        let (v4, v6) = (parse_address("10.0.0.1:1"), parse_address("[fd00::1]:1"));
        assert!(can_reach_address_family(parse_address("[::]:1"), v4, v6));
        assert!(can_reach_address_family(parse_address("0.0.0.0:1"), v6, v6));
        assert!(!can_reach_address_family(
            parse_address("0.0.0.0:1"),
            v4,
            v6
        ));
        assert!(!can_reach_address_family(v6, v6, v4));
    }

    proptest! {
        #[test]
        fn socket_addresses_round_trip(ip in any::<IpAddr>(), port in any::<u16>()) {
            let parsed = HostPort::parse_seed(&SocketAddr::new(ip, port).to_string()).unwrap();
            prop_assert_eq!((parsed.ip(), parsed.port), (Some(ip.to_canonical()), Some(port)));
        }

        #[test]
        fn arbitrary_seed_is_parsed_or_rejected(text in "[\\[\\]:%.a-f0-9é ]{0,16}") {
            let host = HostPort::parse_seed(&text).map(|it| it.host);
            prop_assert_eq!(host.is_none_or(|host| !host.is_empty() && text.contains(&host)), true);
        }
    }
}

//! Outgoing TCP connections using Happy Eyeballs (RFC 8305).
//!
//! If a host has several addresses, the next one is tried while earlier attempts are still pending.
//! A dead address only adds a short delay, and a slow one is not abandoned.

use std::{io, net::SocketAddr, time::Duration};

use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::sleep,
};

use crate::open_files::FileUse;

/// Delay between connection attempts (RFC 8305, section 5).
const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to whichever address of `host` accepts first. Only the operating system's timeouts
/// apply.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    // URLs put IPv6 addresses in brackets.
    let host = host.trim_matches(['[', ']']);
    let stream =
        connect_to_first_reachable(interleave_ip_families(lookup_host((host, port)).await?))
            .await?;
    // Callers write complete requests, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Alternates IPv4 and IPv6 addresses, starting with the family that the resolver prefers (RFC
/// 8305, section 4).
fn interleave_ip_families(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = addresses.peekable();
    let is_ipv6 = addresses.peek().is_some_and(SocketAddr::is_ipv6);
    let (one, other): (Vec<_>, Vec<_>) = addresses.partition(|it| it.is_ipv6() == is_ipv6);
    let (mut one, mut other) = (one.into_iter(), other.into_iter());
    let mut interleaved = Vec::with_capacity(one.len() + other.len());
    while one.len() + other.len() > 0 {
        interleaved.extend([one.next(), other.next()].into_iter().flatten());
    }
    interleaved
}

/// Connects to `addresses` with staggered attempts and returns the first connection that succeeds,
/// or the earliest error if all attempts fail.
async fn connect_to_first_reachable(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut remaining = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut first_error = None;
    loop {
        if let Some(address) = remaining.next() {
            attempts.spawn(async move {
                let with_address =
                    |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
                let stream = TcpStream::connect(address).await;
                stream
                    .and_then(|it| FileUse::Outgoing.admit(it))
                    .map_err(with_address)
            });
        }
        let joined = if remaining.len() == 0 {
            attempts.join_next().await
        } else {
            // Both branches are cancel-safe.
            tokio::select! {
                joined = attempts.join_next() => joined,
                () = sleep(CONNECT_ATTEMPT_DELAY) => continue,
            }
        };
        match joined {
            Some(Ok(Ok(stream))) => return Ok(stream),
            Some(Ok(Err(error))) => first_error = first_error.or(Some(error)),
            Some(Err(joined)) => first_error = first_error.or(Some(io::Error::other(joined))),
            None => {
                let none = || io::Error::new(io::ErrorKind::NotFound, "the host has no addresses");
                return Err(first_error.unwrap_or_else(none));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::{
        net::{TcpListener, TcpSocket},
        time::timeout,
    };

    use super::*;

    fn parse_addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Returns an address that never accepts because its backlog is full, and a guard that keeps it
    /// full.
    async fn bind_unresponsive_listener() -> (SocketAddr, impl Sized) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let mut queue = Vec::new();
        loop {
            match timeout(CONNECT_ATTEMPT_DELAY, TcpStream::connect(address)).await {
                Ok(waiting) => queue.push(waiting.unwrap()),
                Err(_) => return (address, (listener, queue)),
            }
        }
    }

    #[test]
    fn interleaves_families_starting_with_preferred() {
        let found = ["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1", "1.1.1.2:1"];
        let interleaved = ["[::1]:1", "1.1.1.1:1", "[::2]:1", "1.1.1.2:1", "[::3]:1"];
        let found = parse_addresses(&found).into_iter();
        assert_eq!(interleave_ip_families(found), parse_addresses(&interleaved));
        let same = parse_addresses(&["1.1.1.1:1", "1.1.1.2:1"]);
        assert_eq!(interleave_ip_families(same.clone().into_iter()), same);
        assert!(interleave_ip_families(Vec::new().into_iter()).is_empty());
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's full backlog")]
    async fn unresponsive_addresses_only_delay_the_connect() {
        let alive = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let alive = alive.local_addr().unwrap();
        let ((one, _one), (other, _other)) = (
            bind_unresponsive_listener().await,
            bind_unresponsive_listener().await,
        );
        let started_at = Instant::now();
        let stream = connect_to_first_reachable(vec![one, other, alive]).await;
        assert_eq!(stream.unwrap().peer_addr().unwrap(), alive);
        assert!(started_at.elapsed() >= 2 * CONNECT_ATTEMPT_DELAY);
    }

    #[tokio::test]
    async fn returns_first_error_when_all_addresses_refuse() {
        // A client's port refuses connections, and unlike a released port cannot be reassigned.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = async || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let server = listener.local_addr().unwrap();
            socket.connect(server).await.unwrap()
        };
        let clients = [client().await, client().await];
        let [one, other] = clients.each_ref().map(|it| it.local_addr().unwrap());
        let error = connect_to_first_reachable(vec![one, other])
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        assert!(error.to_string().starts_with(&one.to_string()), "{error}");
        let none = connect_to_first_reachable(Vec::new()).await.unwrap_err();
        assert_eq!(none.to_string(), "the host has no addresses");
    }
}

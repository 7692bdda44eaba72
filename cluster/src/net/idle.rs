//! Closes links that have outlived the idle timeout.
//!
//! QUIC extends that timeout to three probe timeouts (RFC 9000, 10.1). A process that reads an
//! acknowledgement after a pause takes the pause for a round trip, and its probe timeout grows to
//! minutes. It then neither retransmits nor notices that the peer has closed its end.

use std::time::Duration;

use quinn::Connection;
use tokio::time::Instant;

use super::endpoint::IDLE_TIMEOUT;
use crate::aligned_timer::aligned_interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Closes `connection` if it receives nothing for the idle timeout, or if this process was paused for
/// that long. Returns once it is closed, for whatever reason.
pub(super) async fn close_when_idle(connection: Connection) {
    let received_count = || connection.stats().udp_rx.datagrams;
    let mut checks = aligned_interval(CHECK_INTERVAL);
    let (mut count, mut checked_at) = (received_count(), Instant::now());
    let mut active_at = checked_at;
    while checked_at - active_at <= IDLE_TIMEOUT + CHECK_INTERVAL {
        // Both are cancel-safe.
        tokio::select! {
            _ = checks.tick() => {}
            _ = connection.closed() => return,
        }
        let new_count = received_count();
        if new_count != count {
            // The packets may have waited in the socket since the previous check.
            active_at = checked_at;
        }
        (count, checked_at) = (new_count, Instant::now());
    }
    connection.close(0_u32.into(), b"idle");
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use quinn::{ConnectionError, Endpoint};
    use tokio::{net::UdpSocket, sync::watch, time::sleep};

    use super::*;
    use crate::{
        identity::{CLUSTER_SERVER_NAME, TlsIdentity},
        key::ClusterKey,
        net::endpoint::open_quic_endpoint,
    };

    /// A connection through a proxy that can hold back the server's packets, as the socket of a
    /// paused client does.
    struct ProxiedConnection {
        client: Connection,
        server: Connection,
        is_forwarding: watch::Sender<bool>,
    }

    fn open_endpoint(key: &str) -> Endpoint {
        let identity = TlsIdentity::new(ClusterKey::parse(key).unwrap(), "a").unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        open_quic_endpoint(address, &identity).unwrap().0
    }

    async fn forward(
        socket: UdpSocket,
        [client, server]: [SocketAddr; 2],
        mut is_forwarding: watch::Receiver<bool>,
    ) {
        let (mut buffer, mut held) = ([0; 2000], Vec::new());
        loop {
            tokio::select! {
                received = socket.recv_from(&mut buffer) => match received.unwrap() {
                    (len, from) if from == server => held.push(buffer[..len].to_vec()),
                    (len, _) => _ = socket.send_to(&buffer[..len], server).await.unwrap(),
                },
                Ok(()) = is_forwarding.changed() => {}
            }
            if *is_forwarding.borrow() {
                for packet in held.drain(..) {
                    socket.send_to(&packet, client).await.unwrap();
                }
            }
        }
    }

    async fn connect() -> ProxiedConnection {
        let key = ClusterKey::generate().unwrap();
        let (client, server) = (open_endpoint(&key), open_endpoint(&key));
        let ends = [&client, &server].map(|it| it.local_addr().unwrap());
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let connecting = client.connect(socket.local_addr().unwrap(), CLUSTER_SERVER_NAME);
        let (is_forwarding, receiver) = watch::channel(true);
        tokio::spawn(forward(socket, ends, receiver));
        let accepting = async { server.accept().await.unwrap().await };
        let (client, server) = tokio::join!(connecting.unwrap(), accepting);
        let (client, server) = (client.unwrap(), server.unwrap());
        tokio::spawn(close_when_idle(client.clone()));
        ProxiedConnection {
            client,
            server,
            is_forwarding,
        }
    }

    /// Sends a byte, and waits for its acknowledgement.
    async fn exchange(connection: &Connection) {
        let mut stream = connection.open_uni().await.unwrap();
        stream.write_all(&[0]).await.unwrap();
        stream.finish().unwrap();
        assert_eq!(stream.stopped().await, Ok(None));
    }

    #[tokio::test]
    async fn silent_link_is_closed_despite_long_round_trip() {
        let link = connect().await;
        exchange(&link.client).await;
        link.is_forwarding.send_replace(false);
        let delay = async {
            sleep(IDLE_TIMEOUT * 7 / 10).await;
            link.is_forwarding.send_replace(true);
        };
        tokio::join!(exchange(&link.client), delay);
        link.is_forwarding.send_replace(false);
        assert!(link.client.rtt() > IDLE_TIMEOUT / 20);

        // QUIC's own timeout would end it with `TimedOut`.
        assert_eq!(link.client.closed().await, ConnectionError::LocallyClosed);
    }

    #[tokio::test]
    async fn keep_alive_packets_keep_link_open() {
        let link = connect().await;
        let closed = tokio::time::timeout(IDLE_TIMEOUT * 3 / 2, link.server.closed()).await;
        assert!(closed.is_err(), "{closed:?}");
        exchange(&link.client).await;
    }
}

//! A UDP relay that delays datagrams in both directions. It exists because the test machine's
//! kernel can drop packets but cannot delay them.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

/// Buffer size, larger than any UDP datagram.
const MAX_DATAGRAM_BYTES: usize = 65_536;
/// Queue capacity per direction. Further datagrams are dropped.
const MAX_DATAGRAMS_IN_FLIGHT: usize = 65_536;

/// A running UDP relay, stopped on drop.
pub struct DelayingUdpRelay {
    address: SocketAddr,
    forwarding_task: JoinHandle<()>,
}

impl DelayingUdpRelay {
    /// Starts a relay on `local_ip` that forwards to `to`, adding `delay` in each direction.
    pub async fn new(local_ip: IpAddr, to: SocketAddr, delay: Duration) -> DelayingUdpRelay {
        let socket = UdpSocket::bind((local_ip, 0))
            .await
            .expect("failed to bind the relay");
        let address = socket.local_addr().expect("socket has a local address");
        DelayingUdpRelay {
            address,
            forwarding_task: tokio::spawn(forward_datagrams(Arc::new(socket), local_ip, to, delay)),
        }
    }

    /// Returns the relay's listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DelayingUdpRelay {
    fn drop(&mut self) {
        self.forwarding_task.abort();
    }
}

/// A datagram and the time at which to send it.
type DelayedDatagram = (Instant, Vec<u8>);

async fn forward_datagrams(
    front: Arc<UdpSocket>,
    local_ip: IpAddr,
    to: SocketAddr,
    delay: Duration,
) {
    let mut routes: HashMap<SocketAddr, mpsc::Sender<DelayedDatagram>> = HashMap::new();
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let Ok((len, from)) = front.recv_from(&mut buffer).await else {
            // The error concerns one unreachable peer; keep serving the others.
            continue;
        };
        let route = match routes.get(&from) {
            Some(route) => route,
            None => {
                let back = UdpSocket::bind((local_ip, 0))
                    .await
                    .expect("failed to bind the upstream socket");
                back.connect(to)
                    .await
                    .expect("failed to connect the upstream socket");
                let back = Arc::new(back);
                let (route, queue) = mpsc::channel(MAX_DATAGRAMS_IN_FLIGHT);
                tasks.spawn(send_datagrams_when_due(queue, back.clone(), None));
                let (replies, queue) = mpsc::channel(MAX_DATAGRAMS_IN_FLIGHT);
                tasks.spawn(send_datagrams_when_due(queue, front.clone(), Some(from)));
                tasks.spawn(receive_replies(back, replies, delay));
                routes.entry(from).or_insert(route)
            }
        };
        let _ = route.try_send((Instant::now() + delay, buffer[..len].to_vec()));
    }
}

async fn receive_replies(
    socket: Arc<UdpSocket>,
    replies: mpsc::Sender<DelayedDatagram>,
    delay: Duration,
) {
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        // An error only means that the peer was unreachable a moment ago.
        if let Ok(len) = socket.recv(&mut buffer).await {
            let _ = replies.try_send((Instant::now() + delay, buffer[..len].to_vec()));
        }
    }
}

async fn send_datagrams_when_due(
    mut queue: mpsc::Receiver<DelayedDatagram>,
    socket: Arc<UdpSocket>,
    to: Option<SocketAddr>,
) {
    while let Some((due, datagram)) = queue.recv().await {
        sleep_until(due).await;
        let _ = match to {
            Some(to) => socket.send_to(&datagram, to).await,
            None => socket.send(&datagram).await,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn delays_datagrams_in_order_in_both_directions() {
        let local_ip = IpAddr::from([127, 0, 0, 1]);
        let far = UdpSocket::bind((local_ip, 0)).await.unwrap();
        let delay = Duration::from_millis(30);
        let relay = DelayingUdpRelay::new(local_ip, far.local_addr().unwrap(), delay).await;
        let near = UdpSocket::bind((local_ip, 0)).await.unwrap();
        let started_at = Instant::now();
        for n in 0..3 {
            near.send_to(&[n], relay.address()).await.unwrap();
        }
        let mut byte = [0];
        for n in 0..3 {
            let (_, from) = far.recv_from(&mut byte).await.unwrap();
            assert_eq!(byte, [n]);
            assert!(started_at.elapsed() >= delay);
            far.send_to(&[n + 10], from).await.unwrap();
        }
        for n in 0..3 {
            let (_, from) = near.recv_from(&mut byte).await.unwrap();
            assert_eq!((byte, from), ([n + 10], relay.address()));
        }
        assert!(started_at.elapsed() >= 2 * delay);
    }
}

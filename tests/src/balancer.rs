//! A round-robin TCP load balancer without sticky sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// A running load balancer, stopped on drop.
pub struct LoadBalancer {
    address: String,
    accept_task: JoinHandle<()>,
}

impl LoadBalancer {
    /// Starts a balancer for `servers` on a free loopback port.
    pub async fn start_round_robin(servers: &[&str]) -> LoadBalancer {
        LoadBalancer::listen("127.0.0.1:0", servers).await
    }

    /// Starts a balancer for `servers` on `address`.
    pub async fn listen(address: &str, servers: &[&str]) -> LoadBalancer {
        let listener = TcpListener::bind(address)
            .await
            .unwrap_or_else(|e| panic!("cannot listen on {address}: {e}"));
        let address = listener
            .local_addr()
            .expect("listener has a local address")
            .to_string();
        let servers = servers.iter().map(|server| (*server).to_owned()).collect();
        LoadBalancer {
            address,
            accept_task: tokio::spawn(accept_connections(listener, servers)),
        }
    }

    /// Returns the listen address, `127.0.0.1:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the base URL, `http://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for LoadBalancer {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

async fn accept_connections(listener: TcpListener, servers: Vec<String>) {
    let (servers, counter) = (Arc::new(servers), Arc::new(AtomicUsize::new(0)));
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let (servers, counter) = (servers.clone(), counter.clone());
        connections.spawn(async move {
            for _ in 0..servers.len() {
                let next = counter.fetch_add(1, Ordering::Relaxed) % servers.len();
                // A server that is down refuses the connection at once; try the next.
                if let Ok(server) = TcpStream::connect(&servers[next]).await {
                    return proxy_connection(client, server).await;
                }
            }
        });
        while connections.try_join_next().is_some() {}
    }
}

async fn proxy_connection(client: TcpStream, server: TcpStream) {
    for stream in [&client, &server] {
        let _ = stream.set_nodelay(true);
    }
    let (from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = server.into_split();
    let downstream = async {
        // The client sees a server error as a normal close.
        let _ = copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    };
    tokio::join!(copy_client_to_server(from_client, to_server), downstream);
}

/// Copies client data to the server. A server may respond and close before it has read the whole
/// request; the rest is then discarded, so that the client still gets the response.
async fn copy_client_to_server(mut client: OwnedReadHalf, mut server: OwnedWriteHalf) {
    let mut chunk = vec![0; 64 << 10];
    let mut is_open = true;
    while let Ok(count @ 1..) = client.read(&mut chunk).await {
        is_open = is_open && server.write_all(&chunk[..count]).await.is_ok();
    }
    let _ = server.shutdown().await;
}

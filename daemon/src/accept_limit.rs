//! Accept loop for the private ports, with a connection limit. At the limit, connections that have
//! not sent anything yet are evicted in favor of new ones.

mod eviction;

use std::{
    future::Future,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use eviction::{IdleConnectionGuard, IdleConnections};

/// Maximum number of concurrent connections. At the limit, idle connections are evicted; if there
/// are none, new ones wait in the backlog.
const MAX_CONNECTIONS: usize = 4096;

/// Time that a peer has to send its first byte.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(15);

/// Backoff when the connection limit is reached or `accept` fails.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Counts one connection towards the limit until it is dropped.
pub(crate) struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    idle_guard: Option<IdleConnectionGuard>,
}

impl ConnectionPermit {
    /// Exempts the connection from eviction.
    pub(crate) fn exempt_from_eviction(self) -> Self {
        let idle_guard = None;
        Self { idle_guard, ..self }
    }

    /// Completes when the connection is evicted. Cancel-safe.
    pub(crate) async fn wait_for_eviction(&mut self) {
        match &mut self.idle_guard {
            Some(idle) => idle.wait_for_eviction().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for the first byte, which exempts the connection from eviction. Returns `false` if the
    /// connection was closed, evicted or timed out first.
    pub(crate) async fn wait_for_first_byte(&mut self, stream: &TcpStream) -> bool {
        let mut first = [0];
        let received_first_byte = tokio::select! {
            read = stream.peek(&mut first) => read.is_ok_and(|len| len > 0),
            () = self.wait_for_eviction() => false,
            () = tokio::time::sleep(FIRST_BYTE_TIMEOUT) => false,
        };
        self.idle_guard = None;
        received_first_byte
    }
}

/// Accepts and serves connections until `shutdown`, then waits for them to end. `port` names the
/// listener in the log.
pub(crate) async fn accept_loop<S, A, F, W>(
    port: &'static str,
    mut accept: A,
    serve: impl Fn(S, ConnectionPermit) -> W,
    shutdown: &CancellationToken,
) where
    A: FnMut() -> F,
    F: Future<Output = io::Result<S>>,
    W: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let idle_connections = IdleConnections::default();
    let connections = TaskTracker::new();
    loop {
        // Both branches are cancel-safe.
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = async {
                while permits.available_permits() == 0 && !idle_connections.evict_oldest(Instant::now()) {
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
                let permit = permits.clone().acquire_owned().await;
                let permit = permit.expect("the semaphore is never closed");
                (accept().await, permit)
            } => accepted,
        };
        match accepted {
            (Ok(stream), permit) => {
                let connection_permit = ConnectionPermit {
                    _permit: permit,
                    idle_guard: Some(idle_connections.register(Instant::now())),
                };
                connections.spawn(serve(stream, connection_permit));
            }
            (Err(error), _) => {
                tidings_common::warn_throttled!(
                    error = format_args!("{port}: {error}"),
                    "failed to accept a connection"
                );
                // The process may be out of file descriptors, so free one.
                idle_connections.evict_oldest(Instant::now());
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    connections.close();
    connections.wait().await;
}

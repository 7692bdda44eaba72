//! Connections to ports that are not for clients: as many as there is room for, and those that have not said
//! anything yet give way to new ones.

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

use eviction::{IdleConnections, IdleGuard};

/// Connections at once. When there are so many, those that have said nothing give way to further
/// ones; if all have, these wait to be accepted.
const MAX_CONNECTIONS: usize = 4096;

/// How long a peer may take for its first byte.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the acceptor rests when there is no place, or the process has no file left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A place among the connections, until it is dropped.
pub(crate) struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    idle: Option<IdleGuard>,
}

impl ConnectionPermit {
    /// The same place, which does not give way.
    pub(crate) fn into_permanent(self) -> Self {
        let idle = None;
        Self { idle, ..self }
    }

    /// Returns when the connection has to give way. Cancel-safe.
    pub(crate) async fn evicted(&mut self) {
        match &mut self.idle {
            Some(idle) => idle.evicted().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for the first byte, with which the place is for good; false if the connection has to go without
    /// one.
    pub(crate) async fn received_first_byte(&mut self, stream: &TcpStream) -> bool {
        let mut first = [0];
        let received_first_byte = tokio::select! {
            read = stream.peek(&mut first) => read.is_ok_and(|len| len > 0),
            () = self.evicted() => false,
            () = tokio::time::sleep(FIRST_BYTE_TIMEOUT) => false,
        };
        self.idle = None;
        received_first_byte
    }
}

/// Accepts until `shutdown`, then waits for the connections to end. `port` names it in the log.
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
        // Both are cancel-safe.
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
                    idle: Some(idle_connections.register(Instant::now())),
                };
                connections.spawn(serve(stream, connection_permit));
            }
            (Err(error), _) => {
                tracing::warn!(port, %error, "connections cannot be accepted");
                // It may be that no file is left.
                idle_connections.evict_oldest(Instant::now());
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    connections.close();
    connections.wait().await;
}

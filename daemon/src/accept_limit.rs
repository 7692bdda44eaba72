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

use eviction::{AllSilent, Silent};

/// Connections at once. When there are so many, those that have said nothing give way to further
/// ones; if all have, these wait to be accepted.
const MAX_CONNECTIONS: usize = 4096;

/// How long a peer may take for its first byte.
const SILENCE: Duration = Duration::from_secs(15);

/// How long the acceptor rests when there is no place, or the process has no file left.
const REST: Duration = Duration::from_millis(100);

/// A place among the connections, until it is dropped.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
    silent: Option<Silent>,
}

impl Place {
    /// The same place, which does not give way.
    pub(crate) fn for_good(self) -> Self {
        let silent = None;
        Self { silent, ..self }
    }

    /// Returns when the connection has to give way. Cancel-safe.
    pub(crate) async fn must_go(&mut self) {
        match &mut self.silent {
            Some(silent) => silent.must_go().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for the first byte, with which the place is for good; false if the connection has to go without
    /// one.
    pub(crate) async fn has_spoken(&mut self, stream: &TcpStream) -> bool {
        let mut first = [0];
        let has_spoken = tokio::select! {
            read = stream.peek(&mut first) => read.is_ok_and(|len| len > 0),
            () = self.must_go() => false,
            () = tokio::time::sleep(SILENCE) => false,
        };
        self.silent = None;
        has_spoken
    }
}

/// Accepts until `shutdown`, then waits for the connections to end. `port` names it in the log.
pub(crate) async fn accept_all<S, A, F, W>(
    port: &'static str,
    mut accept: A,
    serve: impl Fn(S, Place) -> W,
    shutdown: &CancellationToken,
) where
    A: FnMut() -> F,
    F: Future<Output = io::Result<S>>,
    W: Future<Output = ()> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let all = AllSilent::default();
    let connections = TaskTracker::new();
    loop {
        // Both are cancel-safe.
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = async {
                while places.available_permits() == 0 && !all.make_way(Instant::now()) {
                    tokio::time::sleep(REST).await;
                }
                let permit = places.clone().acquire_owned().await;
                let permit = permit.expect("the semaphore is never closed");
                (accept().await, permit)
            } => accepted,
        };
        match accepted {
            (Ok(stream), permit) => {
                let place = Place {
                    _permit: permit,
                    silent: Some(all.enter(Instant::now())),
                };
                connections.spawn(serve(stream, place));
            }
            (Err(error), _) => {
                tracing::warn!(port, %error, "connections cannot be accepted");
                // It may be that no file is left.
                all.make_way(Instant::now());
                tokio::time::sleep(REST).await;
            }
        }
    }
    connections.close();
    connections.wait().await;
}

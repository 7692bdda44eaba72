//! Redis' protocol, for programs that emit through Redis: `REDIS_URL` leads here, and what they publish goes
//! to this node's clients. `docs/emitters.md` says who is understood.
//!
//! | module | what it is |
//! |---|---|
//! | `client` | one connection |
//! | `resp` | PURE: commands and answers as bytes |
//! | `commands` | PURE: what clients say when they connect |
//! | `pack` | PURE: MessagePack, and the JSON that it stands for |
//! | `published` | PURE: what emitters publish, and what is to be done |

mod client;
mod commands;
mod emitter_message;
mod message_pack;
mod resp;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    accept_limit::{ConnectionPermit, accept_loop},
    app::keys::ApiKeys,
    hub::LocalNode,
    locks::lock,
    protocol::frame::truncate_utf8,
    relay::Relay,
};
use client::{Client, MAX_CONCURRENT_LARGE_COMMANDS};
use resp::Reply;

/// How often a silent client is asked for a sign of life, by TCP.
const TCP_KEEPALIVE: Duration = Duration::from_secs(60);

/// What could not be done, as the log is told: emitters do not look at answers, and some let their program
/// end with one that is an error. Whoever floods the port shall not flood the log.
#[derive(Default)]
struct PublishErrorLog(Mutex<(Option<Instant>, u64)>);

impl PublishErrorLog {
    /// Says why, at most once a second; the answer to the emitter.
    fn report(&self, reason: &str) -> Reply {
        const LOG_INTERVAL: Duration = Duration::from_secs(1);
        /// It may name what was sent.
        const MAX_REASON_BYTES: usize = 300;
        let mut state = lock(&self.0);
        let (last, others) = &mut *state;
        if last.is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
            *others += 1;
        } else {
            let others = std::mem::take(others);
            tracing::warn!(
                why = truncate_utf8(reason, MAX_REASON_BYTES),
                others,
                "what came by Redis' protocol was not sent, or may be lost"
            );
            *last = Some(Instant::now());
        }
        Reply::Integer(0)
    }
}

/// What emitters work on.
pub(crate) struct RedisServer {
    keys: ApiKeys,
    local: Arc<LocalNode>,
    relay: Arc<Relay>,
    /// Bytes in one event.
    max_event_bytes: usize,
    /// For commands that are large.
    large_command_permits: Semaphore,
    error_log: PublishErrorLog,
}

impl RedisServer {
    /// Those who may send events of so many bytes.
    pub(crate) fn new(
        keys: ApiKeys,
        local: Arc<LocalNode>,
        relay: Arc<Relay>,
        max_event_bytes: usize,
    ) -> Self {
        Self {
            keys,
            local,
            relay,
            max_event_bytes,
            large_command_permits: Semaphore::new(MAX_CONCURRENT_LARGE_COMMANDS),
            error_log: PublishErrorLog::default(),
        }
    }

    /// Serves emitters until `shutdown`.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, shutdown: CancellationToken) {
        let accept = async || {
            let (stream, _) = listener.accept().await?;
            let _ = stream.set_nodelay(true);
            // One whose machine has vanished would keep its place.
            let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE);
            let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
            Ok(stream)
        };
        let serve = |stream: TcpStream, permit: ConnectionPermit| {
            let client = Client::new(self.clone()).serve(stream, permit);
            let shutdown = shutdown.clone();
            async move {
                shutdown.run_until_cancelled(client).await;
            }
        };
        accept_loop("redis", accept, serve, &shutdown).await;
    }
}

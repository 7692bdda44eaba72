//! The Redis-compatible ports. On `listen.redis`, what Socket.IO emitters publish is delivered to
//! clients; `docs/emitters.md` lists the supported emitters. `listen.pubsub` has plain publish and
//! subscribe.
//!
//! | module | purpose |
//! |---|---|
//! | `client` | serves one connection of an emitter |
//! | `replies` | keeps an emitter's replies in order |
//! | `pubsub` | serves `listen.pubsub` |
//! | `session` | authentication and protocol version of a connection |
//! | `transaction` | the commands between `MULTI` and `EXEC` |
//! | `refusals` | counts and logs refused commands |
//! | `resp` | PURE: the RESP wire format |
//! | `commands` | PURE: parsing of the commands that both ports support |
//! | `message_pack` | PURE: conversion of MessagePack to JSON |
//! | `emitter_message` | PURE: parsing of the messages that emitters publish |

mod client;
mod commands;
mod emitter_message;
mod message_pack;
mod pubsub;
mod refusals;
mod replies;
mod resp;
mod session;
mod transaction;

use std::{sync::Arc, time::Duration};

use client::{ClientConnection, MAX_CONCURRENT_LARGE_COMMANDS};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tidings_common::{open_files::FileUse, utf8::truncate_utf8};
use tidings_dataplane::hub::LocalNode;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    accept_limit::{ConnectionPermit, accept_loop},
    auth::keys::ApiKeys,
};
pub(crate) use pubsub::PubSubServer;
pub(crate) use refusals::{RefusedCommandBody, RefusedCommands};
use resp::Reply;

/// Idle time before TCP keepalive probes are sent.
const TCP_KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(60);

/// Throttled log of failed publishes. They are logged rather than returned as errors, because
/// emitters ignore replies, and some crash on an error reply.
#[derive(Default)]
struct PublishErrorLog(Mutex<(Option<Instant>, u64)>);

impl PublishErrorLog {
    /// Logs a failure, at most once a second, and returns the reply for the emitter.
    fn log_and_build_reply(&self, reason: &str) -> Reply {
        const LOG_INTERVAL: Duration = Duration::from_secs(1);
        /// Maximum logged length of a failure's reason, which may quote client input.
        const MAX_REASON_BYTES: usize = 300;
        let mut state = self.0.lock();
        let (last, others) = &mut *state;
        if last.is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
            *others += 1;
        } else {
            let others = std::mem::take(others);
            tracing::warn!(
                why = truncate_utf8(reason, MAX_REASON_BYTES),
                others,
                "a message published over the Redis protocol was not sent, or may be lost"
            );
            *last = Some(Instant::now());
        }
        Reply::Integer(0)
    }
}

/// State shared by all connections to the Redis port.
pub(crate) struct RedisServer {
    api_keys: ApiKeys,
    local_node: Arc<LocalNode>,
    /// Maximum size of one event.
    max_event_bytes: usize,
    /// Limits the number of large commands being read at once.
    large_command_permits: Semaphore,
    publish_error_log: PublishErrorLog,
    refused_commands: Arc<RefusedCommands>,
}

impl RedisServer {
    /// Creates a server that accepts events of up to `max_event_bytes`.
    pub(crate) fn new(
        api_keys: ApiKeys,
        local_node: Arc<LocalNode>,
        max_event_bytes: usize,
        refused_commands: Arc<RefusedCommands>,
    ) -> Self {
        Self {
            api_keys,
            local_node,
            max_event_bytes,
            large_command_permits: Semaphore::new(MAX_CONCURRENT_LARGE_COMMANDS),
            publish_error_log: PublishErrorLog::default(),
            refused_commands,
        }
    }

    /// Serves emitters until `shutdown`.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, shutdown: CancellationToken) {
        let serve = |stream: TcpStream, permit: ConnectionPermit| {
            let client = ClientConnection::new(self.clone()).serve(stream, permit);
            let shutdown = shutdown.clone();
            async move {
                shutdown.run_until_cancelled(client).await;
            }
        };
        accept_loop("redis", || accept(&listener), serve, &shutdown).await;
    }
}

async fn accept(listener: &TcpListener) -> std::io::Result<TcpStream> {
    let stream = loop {
        let (stream, _) = listener.accept().await?;
        if FileUse::RedisBackend.admits(&stream) {
            break stream;
        }
    };
    let _ = stream.set_nodelay(true);
    // Without keepalive, a peer whose machine vanished would hold its connection permit forever.
    let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE_IDLE_TIME);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    Ok(stream)
}

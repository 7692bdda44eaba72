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
    accept_limit::{Place, accept_all},
    app::keys::Keys,
    hub::Local,
    locks::lock,
    protocol::frame::cut,
    relay::Relay,
};
use client::{Client, LARGE_AT_ONCE};
use resp::Reply;

/// How often a silent client is asked for a sign of life, by TCP.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// What could not be done, as the log is told: emitters do not look at answers, and some let their program
/// end with one that is an error. Whoever floods the port shall not flood the log.
#[derive(Default)]
struct Complaints(Mutex<(Option<Instant>, u64)>);

impl Complaints {
    /// Says why, at most once a second; the answer to the emitter.
    fn add(&self, why: &str) -> Reply {
        const PAUSE: Duration = Duration::from_secs(1);
        /// It may name what was sent.
        const LONGEST: usize = 300;
        let mut state = lock(&self.0);
        let (last, others) = &mut *state;
        if last.is_some_and(|last| last.elapsed() < PAUSE) {
            *others += 1;
        } else {
            let others = std::mem::take(others);
            tracing::warn!(
                why = cut(why, LONGEST),
                others,
                "what came by Redis' protocol was not sent, or may be lost"
            );
            *last = Some(Instant::now());
        }
        Reply::Number(0)
    }
}

/// What emitters work on.
pub(crate) struct Emitters {
    keys: Keys,
    local: Arc<Local>,
    relay: Arc<Relay>,
    /// Bytes in one event.
    longest: usize,
    /// For commands that are large.
    room: Semaphore,
    complaints: Complaints,
}

impl Emitters {
    /// Those who may send events of so many bytes.
    pub(crate) fn new(keys: Keys, local: Arc<Local>, relay: Arc<Relay>, longest: usize) -> Self {
        Self {
            keys,
            local,
            relay,
            longest,
            room: Semaphore::new(LARGE_AT_ONCE),
            complaints: Complaints::default(),
        }
    }

    /// Serves emitters until `shutdown`.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, shutdown: CancellationToken) {
        let accept = async || {
            let (stream, _) = listener.accept().await?;
            let _ = stream.set_nodelay(true);
            // One whose machine has vanished would keep its place.
            let alive = TcpKeepalive::new().with_time(KEEPALIVE);
            let _ = SockRef::from(&stream).set_tcp_keepalive(&alive);
            Ok(stream)
        };
        let serve = |stream: TcpStream, place: Place| {
            let client = Client::new(self.clone()).serve(stream, place);
            let shutdown = shutdown.clone();
            async move {
                shutdown.run_until_cancelled(client).await;
            }
        };
        accept_all("redis", accept, serve, &shutdown).await;
    }
}

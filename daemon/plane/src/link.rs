//! The link: an application's own process that is linked to this node over a WebSocket. What clients say
//! goes to it, and what it asks for is done. `docs/link.md` describes the protocol.
//!
//! | module | what it is |
//! |---|---|
//! | `wire` | PURE: what is said as MessagePack |
//! | `wishes` | what a backend asks for, in order |

mod commands;
mod wire;

use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    SinkExt, StreamExt,
    future::Either,
    stream::{FuturesUnordered, SplitStream},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{MissedTickBehavior, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    handler::BoxFuture,
    hub::{
        Local,
        linked_servers::{Apart, Here},
    },
    linked_servers::{About, Backend},
    locks::lock,
    protocol::frame::{MAX_REASON, cut},
    relay::{Relay, linked_servers::Word},
    shard::{command::Command, state::State},
};
use commands::Wishes;
use wire::{BackendRequest, PROTOCOL, Ready};
pub use wire::{Hello, Public};

/// Bytes in one message from a backend.
const MAX_MESSAGE: usize = 256 << 20;

/// Bytes read at once. All of them are cleared before each read, so many would cost every answer time.
const READ: usize = 16 << 10;

/// How long a backend may take to say who it is.
const GREETING: Duration = Duration::from_secs(10);

/// How often a backend is asked for a sign of life.
const PING: Duration = Duration::from_millis(2500);

/// How long one may be silent: its event loop hangs, or it is gone.
const SILENCE: Duration = Duration::from_secs(10);

/// Bytes after which words are sent rather than gathered.
const GATHERED: usize = 256 << 10;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum Over {
    #[error("the backend left")]
    Left,
    #[error("the connection ended")]
    Closed,
    #[error("the backend was silent for {} s", SILENCE.as_secs())]
    Silent,
    #[error("{0}")]
    Refused(String),
    #[error("the key does not allow it any more")]
    Revoked,
    #[error("this node is shutting down")]
    Draining,
}

impl Over {
    /// What the backend is told: the code, and why.
    fn close(&self) -> Option<CloseFrame> {
        let code = match self {
            Self::Closed => return None,
            Self::Left => CloseCode::Normal,
            Self::Silent | Self::Draining => CloseCode::Again,
            Self::Refused(_) => CloseCode::Protocol,
            Self::Revoked => CloseCode::Policy,
        };
        Some(CloseFrame {
            code,
            reason: cut(&self.to_string(), MAX_REASON).into(),
        })
    }
}

/// A link that is about to be served.
pub struct Link {
    /// What the backend is told first.
    pub hello: Hello,
    /// The clients that it gets.
    pub local: Arc<Local>,
    /// The way to other nodes.
    pub relay: Arc<Relay>,
    /// What has come by it already.
    pub ahead: Bytes,
    /// Canceled once the node leaves.
    pub draining: CancellationToken,
    /// Ends once the key of the backend holds no more.
    pub revoked: AbortOnDropHandle<()>,
}

impl Link {
    /// Has a shard's thread serve it to its end: what it says to that shard's clients, and they to it, wakes no
    /// other.
    pub fn serve_on_shard(self, stream: std::net::TcpStream) -> BoxFuture<()> {
        let shards = self.local.shards.clone();
        let nth = self.local.backends.linked().len() % shards.len();
        let load = shards[nth].load.clone();
        let serve = move |state: &mut State| {
            let Some(shard) = state.shared() else {
                return;
            };
            tokio::task::spawn_local(async move {
                if let Ok(stream) = TcpStream::from_std(stream) {
                    load.links.fetch_add(1, Relaxed);
                    self.serve_by(stream, shard).await;
                    load.links.fetch_sub(1, Relaxed);
                }
            });
        };
        Box::pin(async move {
            let _ = shards[nth].mailbox.send(Command::run(serve)).await;
        })
    }

    /// Serves it to its end.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) {
        self.serve_by(stream, Apart).await;
    }

    async fn serve_by<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S, here: impl Here) {
        let Self {
            hello,
            local,
            relay,
            ahead,
            draining,
            revoked,
        } = self;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ)
            .max_message_size(Some(MAX_MESSAGE))
            .max_frame_size(Some(MAX_MESSAGE));
        let (ahead, role) = (ahead.into(), Role::Server);
        let socket = WebSocketStream::from_partially_read(stream, ahead, role, Some(config)).await;
        let (mut out, mut incoming) = socket.split();
        // Clients may come as soon as the backend knows that it is linked.
        local.hub.make_way(&local).await;
        let greeted = async {
            out.send(Message::Binary(wire::hello(&hello)))
                .await
                .map_err(|_| Over::Closed)?;
            greeting(&mut incoming).await
        };
        let greeted = timeout(GREETING, greeted)
            .await
            .unwrap_or(Err(Over::Silent));
        let (ready, rest) = match greeted {
            Ok(greeted) => greeted,
            Err(over) => {
                tracing::warn!(why = %over, "a backend was not linked");
                let _ = timeout(GREETING, out.send(Message::Close(over.close()))).await;
                return;
            }
        };
        tracing::info!(
            backend = &*ready.name,
            id = &*ready.id,
            "a backend is linked"
        );
        let takes = ready.takes;
        let backend = local.backends.join(about(ready));
        if takes {
            local.backends.take(&backend);
        }
        let heard = Arc::new(Mutex::new(Instant::now()));
        // A task of its own: what ends a link is not looked at with each word.
        let ended = AbortOnDropHandle::new(tokio::spawn(ended(heard.clone(), revoked, draining)));
        let writing = async {
            let mut pings = tokio::time::interval(PING);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // Both are cancel-safe.
                let sent = tokio::select! {
                    words = backend.next() => {
                        let mut sent = Ok(());
                        for message in wire::words(&words, GATHERED) {
                            sent = sent.and(out.send(Message::Binary(message)).await);
                        }
                        sent
                    }
                    _ = pings.tick() => out.send(Message::Ping(Default::default())).await,
                };
                if sent.is_err() {
                    return Over::Closed;
                }
            }
        };
        let reading = async {
            let mut wishes = Wishes::new(local.clone(), relay.clone(), backend.clone(), here);
            if wishes.carry_out(rest).await.is_break() {
                return Over::Left;
            }
            loop {
                let Some(Ok(message)) = incoming.next().await else {
                    return Over::Closed;
                };
                *lock(&heard) = Instant::now();
                let Message::Binary(bytes) = message else {
                    continue;
                };
                match wire::read(&bytes) {
                    Ok(asked) => {
                        if wishes.carry_out(asked).await.is_break() {
                            return Over::Left;
                        }
                    }
                    Err(error) => return Over::Refused(format!("not understood: {error}")),
                }
            }
        };
        // Each is looked at only when it was woken: to look for a message is to clear a buffer for it.
        let mut both = FuturesUnordered::from_iter([Either::Left(writing), Either::Right(reading)]);
        let over = tokio::select! {
            Some(over) = both.next() => over,
            over = ended => over.unwrap_or(Over::Closed),
        };
        drop(both);
        end(&local, &relay, &backend, &over);
        if let Some(close) = over.close() {
            let _ = timeout(GREETING, out.send(Message::Close(Some(close)))).await;
        }
    }
}

/// Waits until a link is over for another reason than the backend's word: it has been silent since it was heard
/// last, its key is revoked, or the node leaves.
async fn ended(
    heard: Arc<Mutex<Instant>>,
    revoked: AbortOnDropHandle<()>,
    draining: CancellationToken,
) -> Over {
    let silent = async {
        loop {
            let since = *lock(&heard);
            match SILENCE.checked_sub(since.elapsed()) {
                Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                _ => return,
            }
        }
    };
    tokio::select! {
        () = silent => Over::Silent,
        _ = revoked => Over::Revoked,
        () = draining.cancelled() => Over::Draining,
    }
}

/// Who a backend says it is, and what it said with that.
async fn greeting<S: AsyncRead + AsyncWrite + Unpin>(
    incoming: &mut SplitStream<WebSocketStream<S>>,
) -> Result<(Ready, Vec<BackendRequest>), Over> {
    loop {
        let message = incoming.next().await.ok_or(Over::Closed)?;
        let bytes = match message {
            Ok(Message::Binary(bytes)) => bytes,
            Ok(_) => continue,
            Err(tungstenite::Error::Capacity(error)) => {
                return Err(Over::Refused(error.to_string()));
            }
            Err(_) => return Err(Over::Closed),
        };
        let asked = wire::read(&bytes).map_err(|error| Over::Refused(error.to_string()))?;
        let mut asked = asked.into_iter();
        return match asked.next() {
            Some(BackendRequest::Ready(ready)) if !(1..=PROTOCOL).contains(&ready.protocol) => {
                let protocol = ready.protocol;
                let why = format!("protocol {protocol} is not spoken here, only 1 to {PROTOCOL}");
                Err(Over::Refused(why))
            }
            Some(BackendRequest::Ready(ready)) if !ready.id.is_empty() && ready.id.len() <= 64 => {
                let name = ready.name.chars().take(80).collect();
                Ok((Ready { name, ..ready }, asked.collect()))
            }
            _ => Err(Over::Refused(
                "the first word must be ready, with an id".into(),
            )),
        };
    }
}

/// What the shards go by.
fn about(ready: Ready) -> About {
    let path = ready.path.map(|path| path.trim_end_matches('/').into());
    About {
        id: ready.id.into(),
        name: ready.name,
        application: ready.application.into(),
        path,
        survive: ready.survive,
    }
}

/// Others get its clients, and are told that it is gone.
fn end(local: &Local, relay: &Relay, backend: &Arc<Backend>, over: &Over) {
    let about = &backend.about;
    let clients = backend.clients();
    match over {
        Over::Left | Over::Draining => {
            tracing::info!(
                backend = &*about.name,
                id = &*about.id,
                clients,
                "a backend has left"
            );
        }
        _ => {
            tracing::warn!(backend = &*about.name, id = &*about.id, clients, why = %over, "a backend is lost");
        }
    }
    local.backends.lose(backend);
    let word = Word {
        from: about.id.to_string(),
        to: None,
        body: None,
    };
    relay.say_to_backends(local, &word);
}

/// Gives clients of backends that are gone to others, for as long as the node lives.
pub async fn tend(local: Arc<Local>) {
    const AGAIN: Duration = Duration::from_secs(1);
    loop {
        let _ = timeout(AGAIN, local.backends.changed.notified()).await;
        local.hub.hand_over(&local).await;
    }
}

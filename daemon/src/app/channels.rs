//! The default handler: what clients may subscribe to is what the configuration lists.
//!
//! `subscribe:<channel>` joins the channel's rooms, `unsubscribe:<channel>` leaves them. A room's
//! template names the session's user as `{user}`; any other variable `{x}` is a parameter that the
//! client gives as `x`, or as a list `xs`.
//!
//! | module | what it does |
//! |---|---|
//! | `params` | PURE: from an event's argument to the rooms that it names |
//! | `subscribe` | joins and leaves them |
//! | `ledger` | which subscriptions were counted |
//! | `snapshot` | what a subscription is answered with, from MongoDB |
//! | `stored` | subscribes to what MongoDB has of a user's own list |
//! | `linked` | namespaces whose clients belong to linked backends |
//! | `hooked` | what an application decides by its hooks |
//! | `pending` | subscriptions that a hook is being asked about |
//! | `answer` | PURE: what clients are answered with |

mod counted;
mod hook_calls;
mod linked;
mod params;
mod pending;
mod reply;
mod snapshot;
mod stored;
mod subscribe;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
};

use serde_json::{json, value::RawValue};

use counted::Ledger;
pub use linked::Linked;
use params::Failure;
use pending::Pending;
use reply::{error_event, raw, refused};
pub use snapshot::Snapshots;
use subscribe::Outcome;

use super::auth::{AuthRefusal, Authenticator, Login};
use crate::{
    clock::now_ms,
    config::{Channel, Class},
    event::RoomClass,
    handler::{
        Admission, BoxFuture, ClientEvent, ConnectRequest, Effect, Handler, Handshake,
        NamespaceRules, Refusal, SocketContext, SocketView,
    },
    hooks::Hooks,
    ids::{ANONYMOUS, stranger},
    limits::Limits,
    protocol::reason::Reason,
    rejection_log::{self, Cause},
    reloadable::Live,
};

/// The default handler; a cheap handle.
#[derive(Clone)]
pub struct Channels {
    /// A reload may change them, but not what an existing room promises.
    channels: Live<BTreeMap<String, Channel>>,
    namespaces: Arc<BTreeSet<String>>,
    /// Whether recoverable rooms are recovered.
    recovery: bool,
    authenticator: Authenticator,
    limits: Limits,
    ledger: Ledger,
    snapshots: Option<Snapshots>,
    linked: Linked,
    hooks: Hooks,
    pending: Pending,
    /// Requests that were answered later.
    claims: Arc<AtomicU64>,
}

impl Channels {
    /// A handler for these channels. `recovery` says whether recoverable rooms are recovered;
    /// `snapshots` is where those come from.
    pub fn new(
        namespaces: impl IntoIterator<Item = String>,
        channels: Live<BTreeMap<String, Channel>>,
        authenticator: Authenticator,
        limits: Limits,
        recovery: bool,
        snapshots: Option<Snapshots>,
    ) -> Self {
        Self {
            channels,
            namespaces: Arc::new(namespaces.into_iter().collect()),
            recovery,
            authenticator,
            limits,
            ledger: Ledger::default(),
            snapshots,
            linked: Linked::default(),
            hooks: Hooks::default(),
            pending: Pending::default(),
            claims: Arc::default(),
        }
    }

    /// The same, with namespaces whose clients belong to linked backends.
    pub fn with_linked(self, linked: Linked) -> Self {
        Self { linked, ..self }
    }

    /// The same, with an application's hooks.
    pub fn with_hooks(self, hooks: Hooks) -> Self {
        Self { hooks, ..self }
    }

    /// Whether a channel is offered in a namespace. The built-in ones go when a backend gets theirs.
    fn is_in(&self, channel: &Channel, namespace: &str) -> bool {
        channel.namespace == namespace && !self.linked.has_unnamed(namespace)
    }

    /// Whether a room is one that a channel leads to, and so counts as a subscription.
    fn is_subscription(&self, namespace: &str, room: &str) -> bool {
        self.channels
            .now()
            .values()
            .filter(|channel| self.is_in(channel, namespace))
            .any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    /// Counts an event of a user; refused events are told, and abuse ends the socket.
    fn count(&self, context: &mut SocketContext<'_>) -> Result<(), Failure> {
        let user = context.socket.user.map_or(ANONYMOUS, |user| user);
        let Err(refused) = self.limits.event(user, now_ms()) else {
            return Ok(());
        };
        let seconds = refused.retry_after.seconds();
        if refused.abuse {
            let message = "disconnected: events went on long after the limit was reached";
            let failure = Failure {
                retry_after: Some(seconds),
                ..Failure::new("rate_limited", message)
            };
            context.emit(error_event(&failure));
            context.ask(Effect::Disconnect { close: false });
        }
        let message = format!("too many events, try again in {seconds} s");
        Err(Failure {
            retry_after: Some(seconds),
            ..Failure::new("rate_limited", message)
        })
    }
}

impl Handler for Channels {
    fn namespace(&self, name: &str) -> Option<NamespaceRules> {
        let is_recoverable =
            |channel: &Channel| self.is_in(channel, name) && channel.class == Class::Recoverable;
        let lasts = self.namespaces.contains(name);
        let is_known = lasts || self.linked.has(name);
        is_known.then(|| NamespaceRules {
            recoverable: self.recovery && self.channels.now().values().any(is_recoverable),
            lasts,
        })
    }

    fn class(&self, namespace: &str, room: &str) -> RoomClass {
        let channels = self.channels.now();
        for channel in channels.values().filter(|it| self.is_in(it, namespace)) {
            if channel.rooms.iter().any(|template| template.matches(room)) {
                return match channel.class {
                    Class::Live => RoomClass::Live,
                    Class::Conflated => RoomClass::Conflated(channel.interval),
                    Class::Recoverable => RoomClass::Recoverable,
                };
            }
        }
        RoomClass::Live
    }

    fn has_presence(&self, namespace: &str, room: &str) -> bool {
        let channels = self.channels.now();
        let mut told = channels
            .values()
            .filter(|channel| channel.presence && self.is_in(channel, namespace));
        told.any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    fn connect(&self, request: ConnectRequest) -> BoxFuture<Result<Admission, Refusal>> {
        if let Some(admission) = self.linked.admission(&request.namespace) {
            return Box::pin(std::future::ready(Ok(admission)));
        }
        let authenticator = self.authenticator.clone();
        Box::pin(async move {
            let auth = request.auth.as_deref().map(RawValue::get);
            let cookie = request.handshake.cookie.clone();
            let login = authenticator
                .connect(auth, cookie, now_ms())
                .await
                .map_err(|it| refusal(it, &request.handshake))?;
            Ok(admission(login))
        })
    }

    fn connect_now(&self, request: &ConnectRequest) -> Option<Result<Admission, Refusal>> {
        if let Some(admission) = self.linked.admission(&request.namespace) {
            return Some(Ok(admission));
        }
        let auth = request.auth.as_deref().map(RawValue::get);
        let cookie = request.handshake.cookie.as_deref();
        let decided = self.authenticator.connect_now(auth, cookie, now_ms())?;
        let refused = |it| refusal(it, &request.handshake);
        Some(decided.map(admission).map_err(refused))
    }

    fn asks_first(&self, namespace: &str) -> bool {
        self.hooks.decide(namespace)
    }

    fn arrives(&self, context: &mut SocketContext<'_>) {
        self.hooks.arrives(context, Self::turn_away);
    }

    fn connected(&self, context: &mut SocketContext<'_>) {
        self.hooks.came(&context.socket);
        // A recovered socket is in rooms that were counted on its earlier connection.
        let Some(user) = context.socket.user else {
            return;
        };
        for room in context.rooms {
            if self.is_subscription(context.socket.namespace, room)
                && self.ledger.add(context.socket.id, room)
                && self.limits.subscribe(user, room, now_ms()).is_err()
            {
                // The limit was lowered: the room stays, uncounted.
                self.ledger.remove(context.socket.id, room);
            }
        }
        if !context.socket.recovered {
            self.join_at_connect(context);
        }
    }

    fn event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        let decided = match self.count(context) {
            Ok(()) => match self.is_of_channel(context.socket.namespace, &event.event.name) {
                true => self.decide(context, &event),
                false => match self.pass_on(context, &event) {
                    Ok(true) => Ok(Outcome::Later),
                    Ok(false) => self.decide(context, &event),
                    Err(failure) => Err(failure),
                },
            },
            Err(failure) => Err(failure),
        };
        match (decided, event.ack) {
            (Ok(Outcome::Done(answer)), Some(id)) => context.ack(id, answer),
            (Ok(_), _) => {}
            (Err(failure), Some(id)) => {
                context.ack(id, refused(&failure));
            }
            (Err(failure), None) => context.emit(error_event(&failure)),
        }
    }

    fn is_linked(&self, namespace: &str) -> bool {
        self.linked.has(namespace)
    }

    fn answers(&self, namespace: &str, event: &str) -> bool {
        self.is_of_channel(namespace, event)
    }

    fn expects_backends(&self) -> bool {
        self.linked.is_any()
    }

    fn gives_way(&self) -> BoxFuture<bool> {
        self.linked.meet(&self.channels.now())
    }

    fn keeps_handshake(&self) -> bool {
        self.linked.is_any()
    }

    fn server_event(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        self.hooks.answer_peer(event, args)
    }

    fn disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        self.hooks.went(socket, reason);
        let rooms = self.ledger.clear(socket.id);
        if let Some(user) = socket.user {
            rooms
                .iter()
                .for_each(|room| self.limits.unsubscribe(user, room));
        }
    }
}

/// The room of all sockets of a user.
pub fn user_room(user: &str) -> Arc<str> {
    format!("user:{user}").into()
}

/// Whom a client is let in as, and into which rooms.
fn admission(login: Login) -> Admission {
    let has_session = !login.session.is_empty();
    let user: Arc<str> = match &*login.user {
        // Strangers must not share limits.
        ANONYMOUS if !has_session => stranger(),
        _ => login.user,
    };
    Admission {
        rooms: vec![user_room(&user)],
        user: Some(user),
        session: has_session.then_some(login.session),
        expires_ms: has_session.then_some(login.expires_ms),
    }
}

/// A refusal at CONNECT as the protocol reports it. The log hears why: a page often shows nothing.
fn refusal(refusal: AuthRefusal, client: &Handshake) -> Refusal {
    match refusal {
        AuthRefusal::Final { code, message } => {
            let code = code.as_str();
            let example = || format!("{code}: {message}, from {}", client.ip);
            rejection_log::refused(Cause::Session, example);
            let data = json!({ "code": code });
            Refusal::Final {
                message,
                data: Some(raw(&data)),
            }
        }
        AuthRefusal::Unavailable(error) => {
            tracing::warn!(%error, "a session could not be checked");
            Refusal::Passing(Reason::Unavailable)
        }
    }
}

//! The default handler, which lets clients subscribe to the configured channels.
//!
//! `subscribe:<channel>` joins the channel's rooms and `unsubscribe:<channel>` leaves them. In a room
//! template, `{user}` is the session's user. Any other variable `{x}` is a parameter that the client
//! supplies as `x`, or as a list `xs`.
//!
//! | module | contents |
//! |---|---|
//! | `params` | PURE: maps an event's argument to rooms |
//! | `subscribe` | joins and leaves rooms |
//! | `counted` | subscriptions counted against the per-user limit |
//! | `snapshot` | reads a subscription's initial data from MongoDB |
//! | `stored` | subscribes to a user's list stored in MongoDB |
//! | `linked` | namespaces handled by linked servers |
//! | `hook_calls` | forwards events and authorization to hooks |
//! | `pending` | subscriptions awaiting a hook's authorization |
//! | `reply` | PURE: replies to clients |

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

use counted::CountedSubscriptions;
pub use linked::LinkedNamespaces;
use params::EventError;
use pending::PendingSubscriptions;
use reply::{error_event, error_reply, to_raw_json};
pub use snapshot::SnapshotReader;
use subscribe::Outcome;

use super::auth::{AuthError, Authenticator, Identity};
use crate::{
    clock::now_ms,
    config::{Channel, Class},
    event::RoomClass,
    handler::{
        Admission, BoxFuture, ClientEvent, ConnectError, ConnectRequest, Effect, Handler,
        Handshake, NamespaceRules, SocketContext, SocketView,
    },
    hooks::Hooks,
    ids::{ANONYMOUS, anonymous_user},
    limits::Limits,
    protocol::reason::Reason,
    rejection_log::{self, Cause},
    reloadable::Reloadable,
};

/// The default `Handler`, driven by the configured channels. Cheap to clone.
#[derive(Clone)]
pub struct Channels {
    /// Replaced on reload, which never changes the guarantees of an existing room.
    channels: Reloadable<BTreeMap<String, Channel>>,
    namespaces: Arc<BTreeSet<String>>,
    /// Whether recoverable rooms keep a history.
    recovery_enabled: bool,
    authenticator: Authenticator,
    limits: Limits,
    counted: CountedSubscriptions,
    snapshots: Option<SnapshotReader>,
    linked: LinkedNamespaces,
    hooks: Hooks,
    pending: PendingSubscriptions,
    /// Source of ids for subscriptions that wait for a snapshot.
    next_claim_id: Arc<AtomicU64>,
}

impl Channels {
    /// Creates a handler for `channels`. `recovery` enables the history of recoverable rooms, and
    /// `snapshots` reads initial data from MongoDB.
    pub fn new(
        namespaces: impl IntoIterator<Item = String>,
        channels: Reloadable<BTreeMap<String, Channel>>,
        authenticator: Authenticator,
        limits: Limits,
        recovery_enabled: bool,
        snapshots: Option<SnapshotReader>,
    ) -> Self {
        Self {
            channels,
            namespaces: Arc::new(namespaces.into_iter().collect()),
            recovery_enabled,
            authenticator,
            limits,
            counted: CountedSubscriptions::default(),
            snapshots,
            linked: LinkedNamespaces::default(),
            hooks: Hooks::default(),
            pending: PendingSubscriptions::default(),
            next_claim_id: Arc::default(),
        }
    }

    /// Sets the namespaces that linked servers handle.
    pub fn with_linked(self, linked: LinkedNamespaces) -> Self {
        Self { linked, ..self }
    }

    /// Sets the application's hooks.
    pub fn with_hooks(self, hooks: Hooks) -> Self {
        Self { hooks, ..self }
    }

    /// Returns whether `channel` is available in `namespace`. The built-in channels are withdrawn
    /// when a linked server takes over their namespace.
    fn is_offered_in(&self, channel: &Channel, namespace: &str) -> bool {
        channel.namespace == namespace && !self.linked.is_implicitly_linked(namespace)
    }

    /// Returns whether `room` belongs to a channel, and so counts against the subscription limit.
    fn is_subscription(&self, namespace: &str, room: &str) -> bool {
        self.channels
            .load()
            .values()
            .filter(|channel| self.is_offered_in(channel, namespace))
            .any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    /// Counts an event against its user's rate limit. Disconnects the socket on sustained abuse.
    fn check_rate_limit(&self, context: &mut SocketContext<'_>) -> Result<(), EventError> {
        let user = context.socket.user.map_or(ANONYMOUS, |user| user);
        let Err(refused) = self.limits.check_event(user, now_ms()) else {
            return Ok(());
        };
        let seconds = refused.retry_after.seconds();
        if refused.is_abuse {
            let message = "disconnected for repeatedly exceeding the event rate limit";
            let failure = EventError {
                retry_after: Some(seconds),
                ..EventError::new("rate_limited", message)
            };
            context.emit(error_event(&failure));
            context.push_effect(Effect::Disconnect { close: false });
        }
        let message = format!("too many events, try again in {seconds} s");
        Err(EventError {
            retry_after: Some(seconds),
            ..EventError::new("rate_limited", message)
        })
    }
}

impl Handler for Channels {
    fn namespace(&self, name: &str) -> Option<NamespaceRules> {
        let is_recoverable = |channel: &Channel| {
            self.is_offered_in(channel, name) && channel.class == Class::Recoverable
        };
        let is_static = self.namespaces.contains(name);
        let is_known = is_static || self.linked.contains(name);
        is_known.then(|| NamespaceRules {
            recoverable: self.recovery_enabled && self.channels.load().values().any(is_recoverable),
            is_static,
        })
    }

    fn class(&self, namespace: &str, room: &str) -> RoomClass {
        let channels = self.channels.load();
        for channel in channels
            .values()
            .filter(|it| self.is_offered_in(it, namespace))
        {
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
        let channels = self.channels.load();
        let mut with_presence = channels
            .values()
            .filter(|channel| channel.presence && self.is_offered_in(channel, namespace));
        with_presence.any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    fn connect(&self, request: ConnectRequest) -> BoxFuture<Result<Admission, ConnectError>> {
        if let Some(admission) = self.linked.admission(&request.namespace) {
            return Box::pin(std::future::ready(Ok(admission)));
        }
        let authenticator = self.authenticator.clone();
        Box::pin(async move {
            let auth = request.auth.as_deref().map(RawValue::get);
            let cookie = request.handshake.cookie.clone();
            let login = authenticator
                .authenticate(auth, cookie, now_ms())
                .await
                .map_err(|it| connect_error(it, &request.handshake))?;
            Ok(admission(login))
        })
    }

    fn connect_now(&self, request: &ConnectRequest) -> Option<Result<Admission, ConnectError>> {
        if let Some(admission) = self.linked.admission(&request.namespace) {
            return Some(Ok(admission));
        }
        let auth = request.auth.as_deref().map(RawValue::get);
        let cookie = request.handshake.cookie.as_deref();
        let result = self
            .authenticator
            .try_authenticate(auth, cookie, now_ms())?;
        let refused = |it| connect_error(it, &request.handshake);
        Some(result.map(admission).map_err(refused))
    }

    fn requires_approval(&self, namespace: &str) -> bool {
        self.hooks.has_connect_hook(namespace)
    }

    fn approval_requested(&self, context: &mut SocketContext<'_>) {
        self.hooks
            .request_admission(context, Self::reject_connection);
    }

    fn connected(&self, context: &mut SocketContext<'_>) {
        self.hooks.on_connect(&context.socket);
        // A recovered socket is already in rooms, which must be counted again for this connection.
        let Some(user) = context.socket.user else {
            return;
        };
        for room in context.rooms {
            if self.is_subscription(context.socket.namespace, room)
                && self.counted.add(context.socket.id, room)
                && self.limits.subscribe(user, room, now_ms()).is_err()
            {
                // The limit was lowered: stay in the room without counting it.
                self.counted.remove(context.socket.id, room);
            }
        }
        if !context.socket.recovered {
            self.join_at_connect(context);
        }
    }

    fn event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        let result = match self.check_rate_limit(context) {
            Ok(()) => match self.is_channel_event(context.socket.namespace, &event.event.name) {
                true => self.handle_channel_event(context, &event),
                false => match self.forward_to_hook(context, &event) {
                    Ok(true) => Ok(Outcome::Deferred),
                    Ok(false) => self.handle_channel_event(context, &event),
                    Err(failure) => Err(failure),
                },
            },
            Err(failure) => Err(failure),
        };
        match (result, event.ack) {
            (Ok(Outcome::Reply(reply)), Some(id)) => context.ack(id, reply),
            (Ok(_), _) => {}
            (Err(failure), Some(id)) => {
                context.ack(id, error_reply(&failure));
            }
            (Err(failure), None) => context.emit(error_event(&failure)),
        }
    }

    fn is_linked(&self, namespace: &str) -> bool {
        self.linked.contains(namespace)
    }

    fn handles_event(&self, namespace: &str, event: &str) -> bool {
        self.is_channel_event(namespace, event)
    }

    fn has_linked_namespaces(&self) -> bool {
        self.linked.any_linked()
    }

    fn yield_to_linked_server(&self) -> BoxFuture<bool> {
        self.linked.yield_to_server(&self.channels.load())
    }

    fn keeps_handshake(&self) -> bool {
        self.linked.any_linked()
    }

    fn server_event(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        self.hooks.handle_peer_query(event, args)
    }

    fn disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        self.hooks.on_disconnect(socket, reason);
        let rooms = self.counted.clear(socket.id);
        if let Some(user) = socket.user {
            rooms
                .iter()
                .for_each(|room| self.limits.unsubscribe(user, room));
        }
    }
}

/// Returns the room that all of a user's sockets join.
pub fn user_room(user: &str) -> Arc<str> {
    format!("user:{user}").into()
}

/// Builds the admission for an authenticated client.
fn admission(login: Identity) -> Admission {
    let has_session = !login.session.is_empty();
    let user: Arc<str> = match &*login.user {
        // Give each anonymous client its own id, so that they do not share limits.
        ANONYMOUS if !has_session => anonymous_user(),
        _ => login.user,
    };
    Admission {
        rooms: vec![user_room(&user)],
        user: Some(user),
        session: has_session.then_some(login.session),
        expires_ms: has_session.then_some(login.expires_ms),
    }
}

/// Converts an authentication error for the protocol. Also logs it, since pages often hide it.
fn connect_error(error: AuthError, client: &Handshake) -> ConnectError {
    match error {
        AuthError::Rejected { code, message } => {
            let code = code.as_str();
            let example = || format!("{code}: {message}, from {}", client.ip);
            rejection_log::log_rejection(Cause::InvalidSession, example);
            let data = json!({ "code": code });
            ConnectError::Permanent {
                message,
                data: Some(to_raw_json(&data)),
            }
        }
        AuthError::Unavailable(error) => {
            tracing::warn!(%error, "failed to look up a session");
            ConnectError::Transient(Reason::Unavailable)
        }
    }
}

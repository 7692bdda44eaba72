//! The default handler, which lets clients subscribe to the configured channels.
//!
//! `subscribe:<channel>` joins the channel's rooms and `unsubscribe:<channel>` leaves them. In a room
//! template, `{user}` is the session's user. Any other variable `{x}` is a parameter that the client
//! supplies as `x`, or as a list `xs`, unless it comes from a claim.
//!
//! | module | contents |
//! |---|---|
//! | `summary` | PURE: finds channels that differ between nodes |
//! | `access` | admits users and guests, and checks their rights to rooms |
//! | `renewal` | renews the login of a connected socket |
//! | `client_events` | relays events between the members of a room |
//! | `params` | PURE: maps an event's argument to rooms |
//! | `subscribe` | joins and leaves rooms |
//! | `requests` | numbered requests, as `@tidings/client` sends them |
//! | `batches` | counts those against the rate limit |
//! | `counted` | subscriptions counted against the per-user limit |
//! | `history` | PURE: the earlier events that a subscription asks for |
//! | `snapshot` | reads a subscription's initial data from MongoDB |
//! | `stored` | subscribes to a user's list stored in MongoDB |
//! | `linked` | namespaces handled by linked servers |
//! | `hook_calls` | forwards events and authorization to hooks |
//! | `pending` | subscriptions awaiting a hook's authorization |
//! | `removed` | applies a backend's removals to pending subscriptions |
//! | `reply` | PURE: replies to clients |
//! | `tail` | reports refusals to `tidings tail` |

mod access;
mod batches;
mod client_events;
mod counted;
mod history;
mod hook_calls;
mod linked;
mod params;
mod pending;
mod removed;
mod renewal;
mod reply;
mod requests;
mod snapshot;
mod stored;
mod subscribe;
pub(crate) mod summary;
mod tail;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use serde_json::value::RawValue;

use batches::Batches;
use counted::QuotaSubscriptions;
pub use linked::LinkedNamespaces;
use params::EventError;
use pending::PendingSubscriptions;
use reply::{error_event, error_reply};
use requests::RequestOptions;
pub use snapshot::SnapshotReader;
use subscribe::EventOutcome;
use tidings_common::{claims::Claims, clock::now_ms, reloadable::Reloadable};
use tidings_config::{Channel, DeliveryClass};
use tidings_dataplane::{
    event::{Conflation, RoomClass},
    handler::{
        AdmittedClient, ApplicationHandler, BoxFuture, ClientEvent, ConnectError, ConnectRequest,
        Effect, NamespaceRules, SocketContext, SocketView,
    },
    ids::ANONYMOUS_USER_NAME,
    limits::{RateLimiter, ReservedEvent},
    login::Login,
};
use tidings_protocol::reason::Reason;

use crate::{auth::logins::Logins, hooks::Hooks};

/// The default `ApplicationHandler`, driven by the configured channels. Cheap to clone.
#[derive(Clone)]
pub struct ChannelHandler {
    /// Configured channels by name. Replaced on reload, which never changes the guarantees of an
    /// existing room.
    channels: Reloadable<BTreeMap<String, Channel>>,
    configured_namespaces: Arc<BTreeSet<String>>,
    /// Whether recoverable rooms keep a history.
    recovery_enabled: bool,
    logins: Logins,
    /// Names of the handshake headers that logins and connect hooks need.
    auth_header_names: Arc<[String]>,
    limits: RateLimiter,
    quota_subscriptions: QuotaSubscriptions,
    batches: Batches,
    snapshot_reader: Option<SnapshotReader>,
    linked_namespaces: LinkedNamespaces,
    hooks: Hooks,
    pending_subscriptions: PendingSubscriptions,
    /// Counter that assigns ids to subscription requests that wait for a snapshot.
    next_snapshot_request_id: Arc<AtomicU64>,
}

impl ChannelHandler {
    /// Creates a handler for `channels`. `recovery` enables the history of recoverable rooms, and
    /// `snapshot_reader` reads initial data from MongoDB.
    pub fn new(
        namespaces: impl IntoIterator<Item = String>,
        channels: Reloadable<BTreeMap<String, Channel>>,
        logins: Logins,
        limits: RateLimiter,
        recovery_enabled: bool,
        snapshot_reader: Option<SnapshotReader>,
    ) -> Self {
        Self {
            channels,
            configured_namespaces: Arc::new(namespaces.into_iter().collect()),
            recovery_enabled,
            auth_header_names: logins.header_names().into(),
            logins,
            limits,
            quota_subscriptions: QuotaSubscriptions::default(),
            batches: Batches::default(),
            snapshot_reader,
            linked_namespaces: LinkedNamespaces::default(),
            hooks: Hooks::default(),
            pending_subscriptions: PendingSubscriptions::default(),
            next_snapshot_request_id: Arc::default(),
        }
    }

    /// Sets the namespaces that linked servers handle.
    pub fn with_linked_namespaces(self, linked_namespaces: LinkedNamespaces) -> Self {
        Self {
            linked_namespaces,
            ..self
        }
    }

    /// Sets the application's hooks.
    pub fn with_hooks(self, hooks: Hooks) -> Self {
        let names = self.auth_header_names.iter().cloned();
        let names: BTreeSet<_> = names.chain(hooks.included_header_names()).collect();
        Self {
            hooks,
            auth_header_names: names.into_iter().collect(),
            ..self
        }
    }

    /// Returns whether `channel` is available in `namespace`. The built-in channels are withdrawn
    /// when a linked server takes over their namespace.
    fn is_channel_in_namespace(&self, channel: &Channel, namespace: &str) -> bool {
        channel.namespace == namespace && !self.linked_namespaces.is_implicitly_linked(namespace)
    }

    /// Returns whether `room` belongs to a channel, and so counts against the subscription limit.
    fn is_channel_room(&self, namespace: &str, room: &str) -> bool {
        self.channels
            .load()
            .values()
            .filter(|channel| self.is_channel_in_namespace(channel, namespace))
            .any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    /// Counts an event against its user's rate limit. Disconnects the socket on sustained abuse.
    fn check_rate_limit(
        &self,
        context: &mut SocketContext<'_>,
        event: &str,
    ) -> Result<(), EventError> {
        let user = context.socket.user.map_or(ANONYMOUS_USER_NAME, |user| user);
        let counted = match self.reserve_for_event(context.socket.namespace, event) {
            Some(kind) => self.limits.try_count_reserved_event(kind, user, now_ms()),
            None => self.limits.try_count_event(user, now_ms()),
        };
        let Err(refused) = counted else {
            return Ok(());
        };
        let seconds = refused.retry_after.seconds();
        if refused.is_abuse {
            let message = "disconnected for repeatedly exceeding the event rate limit";
            let failure = EventError {
                retry_after_secs: Some(seconds),
                ..EventError::new("rate_limited", message)
            };
            context.emit(error_event(&failure));
            context.push_effect(Effect::Disconnect {
                close_connection: false,
            });
        }
        Err(EventError::rate_limited(seconds))
    }

    /// Returns the reserve that `event` may use beyond the rate limit.
    fn reserve_for_event(&self, namespace: &str, event: &str) -> Option<ReservedEvent> {
        if event.starts_with("unsubscribe:") && self.is_channel_event(namespace, event) {
            return Some(ReservedEvent::Unsubscribe);
        }
        self.is_refresh_event(namespace, event)
            .then_some(ReservedEvent::Refresh)
    }

    /// Passes a client's event to whatever handles it.
    fn dispatch_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<EventOutcome, EventError> {
        let (namespace, name) = (context.socket.namespace, &*event.event.name);
        if self.is_client_event(namespace, name) {
            return self.relay_client_event(context, event);
        }
        if Self::is_request(&context.socket, name) {
            return self.handle_request(context, event);
        }
        self.check_rate_limit(context, name)?;
        self.route_event(context, event, RequestOptions::default())
    }

    /// Handles an event that has passed the rate limit.
    fn route_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
        request: RequestOptions,
    ) -> Result<EventOutcome, EventError> {
        let (namespace, name) = (context.socket.namespace, &*event.event.name);
        // An event stream is read-only, so an unknown channel must not reach a hook as an event.
        if self.is_channel_event(namespace, name) || context.socket.handshake.is_sse {
            self.handle_channel_event(context, event, request)
        } else if context.socket.login.is_some_and(Login::is_guest) {
            // A hook may rely on its events being from users.
            Err(access::login_required_error())
        } else if self.is_refresh_event(namespace, name) {
            self.refresh_token(context, event)
        } else if self.forward_to_hook(context, event)? {
            Ok(EventOutcome::Deferred)
        } else {
            self.handle_channel_event(context, event, request)
        }
    }
}

impl ApplicationHandler for ChannelHandler {
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules> {
        let is_recoverable = |channel: &Channel| {
            self.is_channel_in_namespace(channel, name)
                && channel.class == DeliveryClass::Recoverable
        };
        let is_configured_by_name = self.configured_namespaces.contains(name);
        let is_known = is_configured_by_name || self.linked_namespaces.contains(name);
        is_known.then(|| NamespaceRules {
            has_recoverable_rooms: self.recovery_enabled
                && self.channels.load().values().any(is_recoverable),
            is_configured_by_name,
        })
    }

    fn room_class(&self, namespace: &str, room: &str) -> RoomClass {
        let channels = self.channels.load();
        for channel in channels
            .values()
            .filter(|it| self.is_channel_in_namespace(it, namespace))
        {
            if channel.rooms.iter().any(|template| template.matches(room)) {
                return match channel.class {
                    DeliveryClass::Live => RoomClass::Live,
                    DeliveryClass::Conflated => RoomClass::Conflated(Conflation {
                        interval: channel.interval,
                        is_per_event: channel.per_event,
                    }),
                    DeliveryClass::Recoverable => RoomClass::Recoverable,
                };
            }
        }
        RoomClass::Live
    }

    fn recoverable_room_templates(&self) -> Option<Vec<(String, String)>> {
        let mut templates = Vec::new();
        for channel in self.channels.load().values() {
            let namespace = &channel.namespace;
            if channel.class == DeliveryClass::Recoverable
                && self.is_channel_in_namespace(channel, namespace)
            {
                let rooms = channel.rooms.iter();
                templates.extend(rooms.map(|room| (namespace.clone(), room.to_string())));
            }
        }
        Some(templates)
    }

    fn fits_channel(&self, namespace: &str, room: &str) -> bool {
        self.is_channel_room(namespace, room)
    }

    fn is_presence_enabled(&self, namespace: &str, room: &str) -> bool {
        let channels = self.channels.load();
        let mut with_presence = channels
            .values()
            .filter(|channel| channel.presence && self.is_channel_in_namespace(channel, namespace));
        with_presence.any(|channel| channel.rooms.iter().any(|template| template.matches(room)))
    }

    fn presence_interval(&self, namespace: &str, room: &str) -> Option<Duration> {
        let channels = self.channels.load();
        let batched = channels.values().filter(|channel| {
            !channel.presence_interval.is_zero()
                && self.is_channel_in_namespace(channel, namespace)
                && channel.rooms.iter().any(|template| template.matches(room))
        });
        batched.map(|channel| channel.presence_interval).min()
    }

    fn presence_claims(&self, namespace: &str, room: &str, claims: &Claims) -> Claims {
        self.select_presence_claims(namespace, room, claims)
    }

    fn is_room_permitted(
        &self,
        namespace: &str,
        user: Option<&str>,
        login: Option<&Login>,
        room: &str,
    ) -> bool {
        self.permits(namespace, user, login, room)
    }

    fn authorize_connect(
        &self,
        request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>> {
        if let Some(admission) = self
            .linked_namespaces
            .anonymous_admission(&request.namespace)
        {
            return Box::pin(std::future::ready(Ok(admission)));
        }
        let this = self.clone();
        Box::pin(async move { this.admit(&request, this.logins.authenticate(&request).await) })
    }

    fn try_authorize_connect(
        &self,
        request: &ConnectRequest,
    ) -> Option<Result<AdmittedClient, ConnectError>> {
        if let Some(admission) = self
            .linked_namespaces
            .anonymous_admission(&request.namespace)
        {
            return Some(Ok(admission));
        }
        Some(self.admit(request, self.logins.try_authenticate(request)?))
    }

    fn requires_connect_approval(&self, namespace: &str) -> bool {
        self.hooks.has_connect_hook(namespace)
    }

    fn on_connect_approval_requested(&self, context: &mut SocketContext<'_>) {
        self.hooks
            .request_connect_approval(context, Self::reject_connection_effect);
    }

    fn on_connected(&self, context: &mut SocketContext<'_>) {
        self.hooks.on_connect(&context.socket);
        // A recovered socket is already in rooms, which must be counted again for this connection.
        let Some(user) = context.socket.user else {
            return;
        };
        for room in context.rooms {
            if self.is_channel_room(context.socket.namespace, room)
                && self
                    .quota_subscriptions
                    .add_confirmed(context.socket.id, room)
                && self
                    .limits
                    .try_add_subscription(user, room, now_ms())
                    .is_err()
            {
                // The limit was lowered: stay in the room without counting it.
                self.quota_subscriptions.remove(context.socket.id, room);
            }
        }
        if !context.socket.was_recovered {
            self.restore_subscriptions_on_connect(context);
        }
    }

    fn on_client_event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        let outcome = self.dispatch_event(context, &event);
        if let Err(EventError { code, message, .. }) = &outcome {
            tail::report_refusal(&context.socket, &event.event.name, code, message);
        }
        match (outcome, event.ack_id) {
            (Ok(EventOutcome::Reply(reply)), Some(id)) => context.ack(id, reply),
            (Ok(_), _) => {}
            (Err(failure), Some(id)) => {
                context.ack(id, error_reply(&failure));
            }
            (Err(failure), None) => context.emit(error_event(&failure)),
        }
    }

    fn is_namespace_linked(&self, namespace: &str) -> bool {
        self.linked_namespaces.contains(namespace)
    }

    fn intercepts_linked_event(&self, namespace: &str, event: &str) -> bool {
        self.is_channel_event(namespace, event)
            || self.is_client_event(namespace, event)
            || self.is_refresh_event(namespace, event)
    }

    fn has_linked_namespaces(&self) -> bool {
        self.linked_namespaces.has_linked_namespace()
    }

    fn can_cede_namespaces(&self) -> bool {
        self.linked_namespaces.can_hand_over(&self.channels.load())
    }

    fn cede_namespaces_to_linked_server(&self) -> BoxFuture<bool> {
        self.linked_namespaces
            .hand_over_to_linked_server(&self.channels.load())
    }

    fn keeps_handshake(&self) -> bool {
        self.linked_namespaces.has_linked_namespace()
    }

    fn keeps_auth_payload(&self) -> bool {
        self.keeps_handshake() || self.hooks.includes_auth()
    }

    fn auth_header_names(&self) -> &[String] {
        &self.auth_header_names
    }

    fn reports_room_loss(&self, namespace: &str, room: &str) -> bool {
        // A linked server's clients get only the events that Socket.IO would send.
        !self.is_namespace_linked(namespace) && self.is_channel_room(namespace, room)
    }

    fn on_rooms_lost(&self, context: &mut SocketContext<'_>, rooms: &[Arc<str>]) {
        for room in rooms {
            self.release_subscription_quota(
                context.socket.id,
                &subscribe::socket_user_id(context),
                room,
            );
        }
    }

    fn on_claims_changed(&self, context: &mut SocketContext<'_>) {
        self.leave_forbidden_rooms(context);
    }

    fn on_login_recheck_due(&self, context: &mut SocketContext<'_>) {
        self.recheck_login(context);
    }

    fn on_event_from_peer(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        self.hooks.handle_peer_query(event, args)
    }

    fn on_disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        self.hooks.on_disconnect(socket, reason);
        if socket.sends_requests {
            self.batches.remove_socket(socket.id);
        }
        let rooms = self.quota_subscriptions.remove_socket(socket.id);
        if let Some(user) = socket.user {
            rooms
                .iter()
                .for_each(|room| self.limits.remove_subscription(user, room));
        }
    }
}

/// Returns the room that all of a user's sockets join.
pub fn user_room_name(user: &str) -> Arc<str> {
    format!("user:{user}").into()
}

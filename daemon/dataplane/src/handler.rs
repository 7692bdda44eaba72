//! The [`ApplicationHandler`] trait, through which the application authorizes clients and handles
//! their events.
//!
//! [`ApplicationHandler::authorize_connect`] runs on the control plane and may wait. The other
//! methods run on a shard's thread between two packets: they must return at once and leave slow
//! work to `Effect::SpawnTask`. Their effects are applied after they return. If they panic, no
//! effect is applied and the connection is closed.

mod load;
mod log_ends;

use std::{any::Any, future::Future, net::IpAddr, pin::Pin, sync::Arc};

use bytes::Bytes;
pub use load::{LoadCallback, LoadOutcome, LoadRequest, ReplayPermit, RoomState};
pub use log_ends::LogEnds;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidings_common::claims::Claims;
use tidings_history::History;
use tidings_protocol as protocol;
use tidings_protocol::{
    client_library::ClientLibrary,
    engine::RawMessage,
    reason::{Reason, Transport},
};

use crate::{
    event::{Emit, Event, RoomClass},
    login::{Grantor, JoinLog, Login, LossReason, RemovalLog, RequestTicket},
    memory_budget::MemoryBudget,
};

/// A boxed future that can run on the control plane.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Holds rooms within a subscription limit until it is dropped.
pub type RoomReservation = Box<dyn Any + Send + Sync>;

/// Properties of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceRules {
    /// Whether the namespace has recoverable rooms, so that its clients get a private session id
    /// (`pid`) to recover with.
    pub has_recoverable_rooms: bool,
    /// Whether the namespace is configured by name. Dynamic namespaces are removed with their last
    /// socket.
    pub is_configured_by_name: bool,
}

/// Application logic for clients: admission, room classes and events.
pub trait ApplicationHandler: Send + Sync + 'static {
    /// Returns the properties of a namespace, or `None` if it does not exist.
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules>;

    /// Returns the delivery guarantee of a room.
    fn room_class(&self, namespace: &str, room: &str) -> RoomClass;

    /// Returns all recoverable rooms, as namespaces and texts of `RoomSet`s, for peers whose settings
    /// may differ. `None` means that classes are the same on all nodes.
    fn recoverable_room_templates(&self) -> Option<Vec<(String, String)>> {
        None
    }

    /// Returns whether a room's name fits a channel.
    fn fits_channel(&self, _namespace: &str, _room: &str) -> bool {
        true
    }

    /// Returns whether a namespace serves operators, so that diagnostics leave out its emits.
    fn is_namespace_internal(&self, _namespace: &str) -> bool {
        false
    }

    /// Returns whether a room's members are notified when users join and leave.
    fn is_presence_enabled(&self, _namespace: &str, _room: &str) -> bool {
        false
    }

    /// Returns whether a hook is told when a room becomes occupied or empty. Must not change.
    fn is_occupancy_reported(&self, _namespace: &str, _room: &str) -> bool {
        false
    }

    /// Returns the minimum time between two batches of a room's presence events, if they are
    /// batched.
    fn presence_interval(&self, _namespace: &str, _room: &str) -> Option<std::time::Duration> {
        None
    }

    /// Returns the part of a user's claims that a room's presence events include.
    fn presence_claims(&self, _namespace: &str, _room: &str, _claims: &Claims) -> Claims {
        Claims::default()
    }

    /// Returns whether a client's own login entitles it to a room that `channels`, or else a backend,
    /// have granted. A socket that was entitled does not recover the room once it no longer is.
    fn is_room_permitted(
        &self,
        _namespace: &str,
        _user: Option<&str>,
        _login: Option<&Login>,
        _room: &str,
        _channels: Option<&[String]>,
    ) -> bool {
        true
    }

    /// Returns the events with which hooks can refuse a subscription to a channel.
    fn guarding_hook_events(&self, _namespace: &str, _channel: &str) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether the application has ended a session without telling the node.
    fn has_session_ended(&self, _session: &str) -> BoxFuture<Result<bool, ConnectError>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Authenticates a client and decides whether it may join a namespace.
    fn authorize_connect(
        &self,
        request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>>;

    /// Synchronous fast path for [`ApplicationHandler::authorize_connect`], run on the shard's
    /// thread. Returns `None` if the decision needs to wait, in which case `connect` is called.
    fn try_authorize_connect(
        &self,
        _request: &ConnectRequest,
    ) -> Option<Result<AdmittedClient, ConnectError>> {
        None
    }

    /// Returns whether each client of a namespace needs external approval before it is admitted.
    fn requires_connect_approval(&self, _namespace: &str) -> bool {
        false
    }

    /// Called when a new or recovering client needs approval. The client waits for
    /// `Effect::AdmitClient`, `Effect::RejectClient` or `Effect::CloseForRetry`.
    fn on_connect_approval_requested(&self, _socket: &mut SocketContext<'_>) {}

    /// Called when a client has joined a namespace. The CONNECT reply precedes any effects
    /// requested here.
    fn on_connected(&self, _socket: &mut SocketContext<'_>) {}

    /// Returns whether a client is told when it loses this room.
    fn reports_room_loss(&self, _namespace: &str, _room: &str) -> bool {
        false
    }

    /// Called when a socket has been evicted from rooms, or its pending joins have failed.
    fn on_rooms_lost(&self, _socket: &mut SocketContext<'_>, _rooms: &[Arc<str>]) {}

    /// Called when a backend has joined a socket to a room that it had subscribed to.
    fn on_room_assigned(&self, _socket: &mut SocketContext<'_>, _room: &str) {}

    /// Counts the rooms that a recovering client has subscribed to against its user's limit, until
    /// after [`ApplicationHandler::on_connected`]. Returns `None` if they do not fit, which fails the
    /// recovery.
    fn reserve_recovered_rooms(
        &self,
        _user: Arc<str>,
        _rooms: Vec<Arc<str>>,
    ) -> BoxFuture<Option<RoomReservation>> {
        Box::pin(std::future::ready(Some(Box::new(()) as RoomReservation)))
    }

    /// Called when the session of a socket has got other claims.
    fn on_claims_changed(&self, _socket: &mut SocketContext<'_>) {}

    /// Called for each socket after a reload, even before its CONNECT is answered. Returns the number
    /// of memberships that its effects end.
    fn on_settings_changed(&self, _socket: &mut SocketContext<'_>) -> usize {
        0
    }

    /// Called when a socket's login is due to be checked again.
    fn on_login_recheck_due(&self, _socket: &mut SocketContext<'_>) {}

    /// Called every second while a shared session is past its last known expiry. The handler
    /// responds with `Hub::resolve_expired_sessions`.
    fn on_shared_session_expired(&self, _session: &str) {}

    /// Called when a client emits an event.
    fn on_client_event(&self, socket: &mut SocketContext<'_>, event: ClientEvent<'_>);

    /// Called when a socket disconnects, if `on_connect_approval_requested` or `connected` was
    /// called for it.
    fn on_disconnected(&self, _socket: &SocketView<'_>, _reason: Reason) {}

    /// Called for an event that a handler on another node sent to all handlers. Returns an optional
    /// JSON reply.
    fn on_event_from_peer(&self, _event: &str, _args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        None
    }

    /// Called for a message on the raw Engine.IO endpoint. Returns an optional reply.
    fn on_raw_engine_io_message(&self, _message: RawMessage) -> Option<RawMessage> {
        None
    }

    /// Returns whether a linked server admits the clients of a namespace and handles their events.
    fn is_namespace_linked(&self, _namespace: &str) -> bool {
        false
    }

    /// Returns whether any namespace is linked.
    fn has_linked_namespaces(&self) -> bool {
        false
    }

    /// Returns whether `cede_namespaces_to_linked_server` would hand the namespaces over.
    fn can_cede_namespaces(&self) -> bool {
        false
    }

    /// Returns whether a linked server would then admit clients without the handler's logins.
    fn would_cede_authentication(&self) -> bool {
        false
    }

    /// Called when a server links. Returns `true` if the handler hands its own namespaces over to
    /// linked servers as a result.
    fn cede_namespaces_to_linked_server(&self) -> BoxFuture<bool> {
        Box::pin(std::future::ready(false))
    }

    /// Returns whether [`ApplicationHandler::on_client_event`] handles an event in a linked
    /// namespace. All other events go to the linked server.
    fn intercepts_linked_event(&self, _namespace: &str, _event: &str) -> bool {
        false
    }

    /// Called before the node removes sockets from rooms or disconnects them, even if it holds none of
    /// them. It selects the sockets of `users`, and the members of `rooms`.
    fn on_removal(&self, _users: &[&str], _rooms: &[&str]) {}

    /// Called before a backend, a hook or a linked server takes rooms from one of this node's sockets,
    /// or disconnects it.
    fn on_socket_removed(&self, _user: &str) {}

    /// Returns whether `on_removal` must also be called for a hook's removal at another node.
    fn tracks_removals(&self) -> bool {
        false
    }

    /// Returns whether to retain the query and headers for [`SocketView::handshake`].
    fn keeps_handshake(&self) -> bool {
        false
    }

    /// Returns the lower-case names of the headers to retain in [`Handshake::auth_headers`].
    fn auth_header_names(&self) -> &[String] {
        &[]
    }

    /// Returns whether to retain CONNECT payloads for [`SocketView::auth_payload`].
    fn keeps_auth_payload(&self) -> bool {
        self.keeps_handshake()
    }
}

/// Details of the HTTP request that opened a connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Handshake {
    /// Client address, as reported by trusted proxies.
    pub ip: IpAddr,
    /// Whether the client used TLS, as reported by trusted proxies.
    #[serde(default)]
    pub secure: bool,
    /// The client's library. Known only on the node that holds the connection.
    #[serde(skip, default = "ClientLibrary::other")]
    pub library: &'static ClientLibrary,
    /// The request's `Cookie` headers, unless its origin may not use them.
    pub cookie: Option<String>,
    /// The headers that the handler authenticates with.
    #[serde(skip)]
    pub auth_headers: Box<[(String, String)]>,
    /// Whether the client's origin is unchecked, so that only a linked server may admit it.
    #[serde(skip)]
    pub is_limited_to_linked_namespaces: bool,
    /// Whether the request is for Server-Sent Events.
    #[serde(default, rename = "sse", skip_serializing_if = "std::ops::Not::not")]
    pub is_sse: bool,
    /// Whether the client accepts recovery; `?recovery=0` opts out.
    #[serde(rename = "recovery")]
    pub accepts_recovery: bool,
    /// Path and query of the request, retained only if the handler needs them.
    pub url: Option<String>,
    /// Request headers, retained only if the handler needs them.
    pub headers: Option<Vec<(String, String)>>,
}

impl Handshake {
    /// Returns the texts that were kept from the request.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &String> {
        let headers = self.headers.iter().flatten().chain(&self.auth_headers);
        let texts = headers.flat_map(|(name, value)| [name, value]);
        texts.chain(&self.cookie).chain(&self.url)
    }
}

/// A client's request to join a namespace.
#[derive(Clone, Debug)]
pub struct ConnectRequest {
    /// Namespace name.
    pub namespace: Arc<str>,
    /// The CONNECT payload: a JSON object.
    pub auth_payload: Option<Box<RawValue>>,
    /// The connection's handshake.
    pub handshake: Arc<Handshake>,
}

/// The identity and initial rooms of an accepted client.
#[derive(Clone, Debug, Default)]
pub struct AdmittedClient {
    /// The user, or `None` for an anonymous client.
    pub user: Option<Arc<str>>,
    /// The login session. The socket is disconnected when it ends.
    pub session_id: Option<Arc<str>>,
    /// Expiry of the session, in Unix milliseconds.
    pub session_expires_at_ms: Option<u64>,
    /// Whether the application stores the session, so that only it can extend or destroy it.
    pub is_session_shared: bool,
    /// The claims and lifetime of the login. A guest has no `user`.
    pub login: Option<Box<Login>>,
    /// Rooms to join immediately.
    pub initial_rooms: Vec<Arc<str>>,
}

/// The reason why a client was not admitted.
#[derive(Clone, Debug)]
pub enum ConnectError {
    /// Sent as CONNECT_ERROR, after which the client does not reconnect by itself.
    Permanent {
        /// Human-readable message.
        message: String,
        /// The packet's `data` field, as JSON.
        data: Option<Box<RawValue>>,
    },
    /// Closes the transport, so that the client retries.
    Transient(Reason),
}

/// An event received from a client.
#[derive(Debug)]
pub struct ClientEvent<'a> {
    /// Name and raw arguments.
    pub event: protocol::socket::Event<'a>,
    /// Binary attachments.
    pub attachments: &'a [Bytes],
    /// Packet id, if the client requests an acknowledgement.
    pub ack_id: Option<u64>,
}

/// Read-only view of a socket.
#[derive(Clone, Copy, Debug)]
pub struct SocketView<'a> {
    /// Socket id.
    pub id: &'a Arc<str>,
    /// Namespace name.
    pub namespace: &'a Arc<str>,
    /// The authenticated user, if any.
    pub user: Option<&'a Arc<str>>,
    /// The name under which rate limits count the socket's events.
    pub limit_key: &'a str,
    /// The login session, if any.
    pub session_id: Option<&'a Arc<str>>,
    /// The claims and lifetime of the login.
    pub login: Option<&'a Login>,
    /// When and how the socket joined its rooms.
    pub join_log: &'a JoinLog,
    /// Whether the client has asked for the rooms of each event.
    pub wants_room_names: bool,
    /// Whether the client has opted in to numbered requests.
    pub sends_requests: bool,
    /// Whether the socket was recovered and gets the events that it missed.
    pub was_recovered: bool,
    /// The secret `pid` with which the client can recover the socket, if any.
    pub private_session_id: Option<&'a str>,
    /// The CONNECT payload, if the handler retains it.
    pub auth_payload: Option<&'a RawValue>,
    /// The connection's handshake.
    pub handshake: &'a Arc<Handshake>,
    /// Engine.IO session id.
    pub connection_id: &'a Arc<str>,
    /// The connection's current transport.
    pub transport: Transport,
}

/// A callback that runs on the socket's shard.
pub type SocketCallback = Box<dyn FnOnce(&mut SocketContext<'_>) + Send>;

/// Builds the reply to a broadcast, given whether the node has published it.
pub type BroadcastReply = Box<dyn FnOnce(bool) -> Effect + Send>;

/// A handle for sending effects to a socket later, from any thread.
///
/// It serves one request. Its joins are skipped for rooms that the socket was removed from after
/// that request began, unless the removal came through this handle or an older one.
#[derive(Clone)]
pub struct EffectSender(Arc<dyn Fn(Vec<Effect>) -> BoxFuture<()> + Send + Sync>);

impl EffectSender {
    /// Wraps a function that delivers effects to the socket's shard.
    pub(crate) fn new(
        send_effects: impl Fn(Vec<Effect>) -> BoxFuture<()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(send_effects))
    }

    /// Sends effects, to be applied after all those sent earlier. They are ignored if the socket is
    /// gone.
    pub async fn send(&self, effects: Vec<Effect>) {
        (self.0)(effects).await;
    }
}

/// An action that a handler asks the shard to perform.
pub enum Effect {
    /// Sends an event to this socket.
    EmitToSocket(Event),
    /// Acknowledges an event. Delayed until preceding room changes are committed.
    Ack {
        /// Packet id.
        id: u64,
        /// Arguments, each as raw JSON.
        args: Vec<Box<RawValue>>,
        /// Binary attachments.
        attachments: Vec<Bytes>,
    },
    /// Adds the socket to a room on behalf of a backend.
    JoinRoom(Arc<str>),
    /// Adds the socket to a room, or a grantor to its membership.
    GrantRoom(Arc<str>, Grantor),
    /// Sends a subscriber what precedes its rooms' new events. Must come before their joins.
    Load(LoadRequest),
    /// Removes the socket from a room.
    LeaveRoom(Arc<str>),
    /// Removes the socket from rooms that its client did not ask to leave, and tells the client.
    EvictFromRooms(Vec<Arc<str>>, LossReason),
    /// Sets the socket's presence state in one of its rooms to this JSON, or clears it.
    SetPresenceState(Arc<str>, Option<Arc<str>>),
    /// Disconnects the socket from its namespace.
    Disconnect {
        /// Whether to close the whole connection too.
        close_connection: bool,
    },
    /// Replaces the socket's login with a newer one of the same user.
    RenewLogin(Box<Login>),
    /// Admits a client that awaits approval.
    AdmitClient,
    /// Permanently rejects a client that awaits approval.
    RejectClient {
        /// Human-readable message.
        message: String,
        /// The packet's `data` field, as JSON.
        data: Box<RawValue>,
    },
    /// Closes the connection of a client that awaits approval, so that it retries.
    CloseForRetry,
    /// Closes the transport, so that the client returns with its current credentials.
    ExpireLogin,
    /// Disconnects the socket as a logout does.
    EndLogin,
    /// Calls the function with an `EffectSender` for this socket.
    ProvideEffectSender(Box<dyn FnOnce(EffectSender) + Send>),
    /// Emits to rooms through the hub. The reply waits until later emits can no longer overtake this
    /// one, or until it has been dropped.
    Broadcast(Box<Emit>, Option<BroadcastReply>),
    /// Runs a future on the control plane, then applies the effects that it returns.
    SpawnTask(BoxFuture<Vec<Effect>>),
    /// Holds back the connection's later packets until `ResumeReading`, but no longer than this.
    PauseReading(std::time::Duration),
    /// Ends that pause.
    ResumeReading,
    /// Runs a callback on the shard with the socket's current state, as for an event.
    RunCallback(SocketCallback),
    /// Runs a future that reads a snapshot for the socket, once its joins are committed and
    /// known to peers, and applies the effects that it returns. Emits to `buffered_rooms` are held
    /// back from now until then, so the client sees the snapshot first. The socket then leaves those
    /// rooms that are still [`Grantor::Pending`].
    ReadAndSendSnapshot {
        /// Rooms whose emits are buffered.
        buffered_rooms: Vec<Arc<str>>,
        /// The future that reads the snapshot.
        read_snapshot: BoxFuture<Vec<Effect>>,
    },
}

/// A handler's view of a socket, and the effects that it has requested.
pub struct SocketContext<'a> {
    /// The socket.
    pub socket: SocketView<'a>,
    /// Rooms that the socket is in.
    pub rooms: &'a [Arc<str>],
    /// Decides whether there is room for more subscriptions.
    pub memory_budget: &'a MemoryBudget,
    /// Effects requested so far.
    pub requested_effects: &'a mut Vec<Effect>,
    /// The handler's own state, which ends with the socket.
    pub state: &'a mut Option<Box<dyn Any>>,
    pub(crate) removal_log: &'a RemovalLog,
    pub(crate) event_log: &'a History,
}

impl SocketContext<'_> {
    /// Sends an event to this socket.
    pub fn emit(&mut self, event: Event) {
        self.requested_effects.push(Effect::EmitToSocket(event));
    }

    /// Acknowledges an event with one argument.
    pub fn ack(&mut self, id: u64, arg: Box<RawValue>) {
        self.requested_effects.push(Effect::Ack {
            id,
            args: vec![arg],
            attachments: Vec::new(),
        });
    }

    /// Returns a ticket with which a request that completes later can look up removals since now.
    pub fn request_ticket(&self) -> RequestTicket {
        self.removal_log.ticket()
    }

    /// Returns whether a removal keeps the request of `ticket` from joining `room`.
    pub fn is_join_cancelled(&self, ticket: &RequestTicket, room: &Arc<str>) -> bool {
        let is_member = |room: &str| self.rooms.iter().any(|it| **it == *room);
        self.removal_log.cancels_join(
            ticket,
            (self.socket.namespace, self.socket.id),
            room,
            is_member,
        )
    }

    /// Returns whether the socket was removed from `room` after the request of `ticket` began.
    pub fn was_removed_since(&self, ticket: &RequestTicket, room: &Arc<str>) -> bool {
        self.removal_log
            .was_removed_since(ticket, self.socket.id, room)
    }

    /// Requests an arbitrary effect.
    pub fn push_effect(&mut self, effect: Effect) {
        self.requested_effects.push(effect);
    }
}

//! `ApplicationHandler` wrapper that adds the Admin UI namespace.

use std::sync::Arc;

use serde_json::{json, value::RawValue};
use tidings_common::{claims::Claims, clock::now_ms, reloadable::Reloadable};
use tidings_config::Config;
use tidings_dataplane::{
    admin_events::build_event,
    event::RoomClass,
    handler::{
        AdmittedClient, ApplicationHandler, BoxFuture, ClientEvent, ConnectError, ConnectRequest,
        Effect, NamespaceRules, RoomReservation, SocketContext, SocketView,
    },
    ingress::relay::ClusterQueries,
    limits::RateLimiter,
    login::Login,
};
use tidings_protocol::{engine::RawMessage, reason::Reason};
use tokio::sync::mpsc;

use super::{
    command::AdminCommand,
    executor,
    login::{OperatorAccount, OperatorAuth},
    monitor::AdminUiMonitor,
};
use crate::auth::cookie::CookieKeyring;

/// Serves the Admin UI namespace and delegates all others to an inner handler.
pub struct AdminUiHandler {
    /// Handler for all other namespaces.
    inner_handler: Arc<dyn ApplicationHandler>,
    monitor: Arc<AdminUiMonitor>,
    operator_auth: Arc<OperatorAuth>,
    command_tx: mpsc::Sender<AdminCommand>,
    is_read_only: bool,
}

impl AdminUiHandler {
    /// Wraps `inner_handler`. Session tokens are signed with `keyring`, and login attempts count
    /// against `limits`.
    pub fn new(
        config: &Config,
        inner_handler: Arc<dyn ApplicationHandler>,
        operator: OperatorAccount,
        keyring: Reloadable<CookieKeyring>,
        limits: RateLimiter,
        cluster_queries: ClusterQueries,
    ) -> Self {
        let monitor = AdminUiMonitor::new(config, cluster_queries.clone());
        Self {
            inner_handler,
            monitor: Arc::new(monitor),
            operator_auth: Arc::new(OperatorAuth::new(operator, keyring, limits)),
            command_tx: executor::spawn(cluster_queries.local_node),
            is_read_only: config.admin_ui.read_only,
        }
    }

    /// Returns the monitor, which the node's shards and the monitor task share.
    pub fn monitor(&self) -> Arc<AdminUiMonitor> {
        self.monitor.clone()
    }

    fn is_admin_namespace(&self, namespace: &str) -> bool {
        namespace == self.monitor.event_queue.admin_namespace
    }

    /// Returns the features that the UI may use.
    fn supported_features(&self) -> Vec<&'static str> {
        let mut supported_features = vec!["AGGREGATED_EVENTS"];
        if self.monitor.reports_clients_and_events {
            supported_features.push("ALL_EVENTS");
        }
        if !self.is_read_only {
            supported_features.extend([
                "EMIT",
                "JOIN",
                "LEAVE",
                "DISCONNECT",
                "MJOIN",
                "MLEAVE",
                "MDISCONNECT",
            ]);
        }
        supported_features
    }

    /// Parses a command from the UI and executes it on all nodes.
    fn handle_command(&self, context: &mut SocketContext<'_>, event: &ClientEvent<'_>) {
        let (ip, session) = (context.socket.handshake.ip, context.socket.session_id);
        let Some(admin_command) = AdminCommand::parse(event) else {
            return tracing::debug!(%ip, "ignoring an unknown or malformed admin UI command");
        };
        let operator = self
            .operator_auth
            .operator_name_from_token(session.map(|session| &**session));
        if self.is_read_only {
            let refused = admin_command.describe();
            return tracing::warn!(%ip, %operator, refused, "rejected a command because the admin UI is read-only");
        }
        tracing::info!(%ip, %operator, act = admin_command.describe(), "executing an admin UI command");
        if self.command_tx.try_send(admin_command).is_err() {
            tracing::warn!(%ip, %operator, "dropped an admin UI command because too many are waiting");
        }
    }
}

// A default method would hide that of the inner handler.
#[deny(clippy::missing_trait_methods)]
impl ApplicationHandler for AdminUiHandler {
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules> {
        match self.is_admin_namespace(name) {
            true => Some(NamespaceRules {
                has_recoverable_rooms: false,
                is_configured_by_name: true,
            }),
            false => self.inner_handler.namespace_rules(name),
        }
    }

    fn recoverable_room_templates(&self) -> Option<Vec<(String, String)>> {
        self.inner_handler.recoverable_room_templates()
    }

    fn room_class(&self, namespace: &str, room: &str) -> RoomClass {
        match self.is_admin_namespace(namespace) {
            true => RoomClass::Live,
            false => self.inner_handler.room_class(namespace, room),
        }
    }

    fn fits_channel(&self, namespace: &str, room: &str) -> bool {
        self.inner_handler.fits_channel(namespace, room)
    }

    fn is_namespace_internal(&self, namespace: &str) -> bool {
        self.is_admin_namespace(namespace)
    }

    fn is_presence_enabled(&self, namespace: &str, room: &str) -> bool {
        !self.is_admin_namespace(namespace)
            && self.inner_handler.is_presence_enabled(namespace, room)
    }

    fn authorize_connect(
        &self,
        request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>> {
        if !self.is_admin_namespace(&request.namespace) {
            return self.inner_handler.authorize_connect(request);
        }
        let login = self.operator_auth.clone();
        Box::pin(async move {
            let ip = request.handshake.ip;
            login
                .authenticate(request.auth_payload.as_deref(), ip, now_ms())
                .await
        })
    }

    fn try_authorize_connect(
        &self,
        request: &ConnectRequest,
    ) -> Option<Result<AdmittedClient, ConnectError>> {
        match self.is_admin_namespace(&request.namespace) {
            true => None,
            false => self.inner_handler.try_authorize_connect(request),
        }
    }

    fn is_occupancy_reported(&self, namespace: &str, room: &str) -> bool {
        self.inner_handler.is_occupancy_reported(namespace, room)
    }

    fn presence_interval(&self, namespace: &str, room: &str) -> Option<std::time::Duration> {
        self.inner_handler.presence_interval(namespace, room)
    }

    fn presence_claims(&self, namespace: &str, room: &str, claims: &Claims) -> Claims {
        self.inner_handler.presence_claims(namespace, room, claims)
    }

    fn guarding_hook_events(&self, namespace: &str, channel: &str) -> Vec<String> {
        self.inner_handler.guarding_hook_events(namespace, channel)
    }

    fn is_room_permitted(
        &self,
        namespace: &str,
        user: Option<&str>,
        login: Option<&Login>,
        room: &str,
        channels: Option<&[String]>,
    ) -> bool {
        self.inner_handler
            .is_room_permitted(namespace, user, login, room, channels)
    }

    fn has_session_ended(&self, session: &str) -> BoxFuture<Result<bool, ConnectError>> {
        self.inner_handler.has_session_ended(session)
    }

    fn reports_room_loss(&self, namespace: &str, room: &str) -> bool {
        !self.is_admin_namespace(namespace) && self.inner_handler.reports_room_loss(namespace, room)
    }

    fn on_rooms_lost(&self, context: &mut SocketContext<'_>, rooms: &[Arc<str>]) {
        if !self.is_admin_namespace(context.socket.namespace) {
            self.inner_handler.on_rooms_lost(context, rooms);
        }
    }

    fn on_room_assigned(&self, context: &mut SocketContext<'_>, room: &str) {
        if !self.is_admin_namespace(context.socket.namespace) {
            self.inner_handler.on_room_assigned(context, room);
        }
    }

    fn reserve_recovered_rooms(
        &self,
        user: Arc<str>,
        rooms: Vec<Arc<str>>,
    ) -> BoxFuture<Option<RoomReservation>> {
        self.inner_handler.reserve_recovered_rooms(user, rooms)
    }

    fn on_claims_changed(&self, context: &mut SocketContext<'_>) {
        self.inner_handler.on_claims_changed(context);
    }

    fn on_settings_changed(&self, context: &mut SocketContext<'_>) -> usize {
        match self.is_admin_namespace(context.socket.namespace) {
            true => 0,
            false => self.inner_handler.on_settings_changed(context),
        }
    }

    fn on_login_recheck_due(&self, context: &mut SocketContext<'_>) {
        self.inner_handler.on_login_recheck_due(context);
    }

    fn on_shared_session_expired(&self, session: &str) {
        self.inner_handler.on_shared_session_expired(session);
    }

    fn auth_header_names(&self) -> &[String] {
        self.inner_handler.auth_header_names()
    }

    fn requires_connect_approval(&self, namespace: &str) -> bool {
        !self.is_admin_namespace(namespace)
            && self.inner_handler.requires_connect_approval(namespace)
    }

    fn on_connect_approval_requested(&self, context: &mut SocketContext<'_>) {
        self.inner_handler.on_connect_approval_requested(context);
    }

    fn on_connected(&self, context: &mut SocketContext<'_>) {
        if !self.is_admin_namespace(context.socket.namespace) {
            return self.inner_handler.on_connected(context);
        }
        // Sent after the CONNECT reply, when the UI is listening. The reference server sends it
        // before.
        if let Some(session) = context.socket.session_id {
            context.emit(build_event("session", &(session,)));
        }
        let config = json!({ "supportedFeatures": self.supported_features() });
        context.emit(build_event("config", &(config,)));
        context.push_effect(Effect::JoinRoom(super::OPERATORS_ROOM.into()));
        context.push_effect(self.monitor.socket_snapshot_effect());
    }

    fn on_client_event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        match self.is_admin_namespace(context.socket.namespace) {
            true => self.handle_command(context, &event),
            false => self.inner_handler.on_client_event(context, event),
        }
    }

    fn is_namespace_linked(&self, namespace: &str) -> bool {
        !self.is_admin_namespace(namespace) && self.inner_handler.is_namespace_linked(namespace)
    }

    fn has_linked_namespaces(&self) -> bool {
        self.inner_handler.has_linked_namespaces()
    }

    fn can_cede_namespaces(&self) -> bool {
        self.inner_handler.can_cede_namespaces()
    }

    fn would_cede_authentication(&self) -> bool {
        self.inner_handler.would_cede_authentication()
    }

    fn cede_namespaces_to_linked_server(&self) -> BoxFuture<bool> {
        self.inner_handler.cede_namespaces_to_linked_server()
    }

    fn intercepts_linked_event(&self, namespace: &str, event: &str) -> bool {
        self.inner_handler.intercepts_linked_event(namespace, event)
    }

    fn on_disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        if !self.is_admin_namespace(socket.namespace) {
            self.inner_handler.on_disconnected(socket, reason);
        }
    }

    fn on_event_from_peer(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        self.inner_handler.on_event_from_peer(event, args)
    }

    fn on_raw_engine_io_message(&self, message: RawMessage) -> Option<RawMessage> {
        self.inner_handler.on_raw_engine_io_message(message)
    }

    fn on_removal(&self, users: &[&str], rooms: &[&str]) {
        self.inner_handler.on_removal(users, rooms);
    }

    fn on_socket_removed(&self, user: &str) {
        self.inner_handler.on_socket_removed(user);
    }

    fn tracks_removals(&self) -> bool {
        self.inner_handler.tracks_removals()
    }

    fn keeps_handshake(&self) -> bool {
        self.monitor.reports_clients_and_events || self.inner_handler.keeps_handshake()
    }

    fn keeps_auth_payload(&self) -> bool {
        self.inner_handler.keeps_auth_payload()
    }
}

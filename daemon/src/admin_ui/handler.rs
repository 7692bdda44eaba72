//! `Handler` wrapper that adds the Admin UI namespace.

use std::sync::Arc;

use serde_json::{json, value::RawValue};

use super::{
    command::AdminCommand,
    login::{Operator, OperatorAuth},
    monitor::Monitor,
};
use crate::{
    admin_events::event,
    app::cookie::Keyring,
    clock::now_ms,
    config::Config,
    event::RoomClass,
    handler::{
        Admission, BoxFuture, ClientEvent, ConnectError, ConnectRequest, Effect, Handler,
        NamespaceRules, SocketContext, SocketView,
    },
    limits::Limits,
    protocol::{engine::RawMessage, reason::Reason},
    relay::Relay,
    reloadable::Reloadable,
};

/// Serves the Admin UI namespace and delegates all others to an inner handler.
pub struct AdminUiHandler {
    /// Handler for all other namespaces.
    inner: Arc<dyn Handler>,
    monitor: Arc<Monitor>,
    login: Arc<OperatorAuth>,
    /// Executes commands across the cluster.
    relay: Arc<Relay>,
    read_only: bool,
}

impl AdminUiHandler {
    /// Wraps `inner`. Session tokens are signed with `keyring`, and login attempts count against
    /// `limits`.
    pub fn new(
        config: &Config,
        inner: Arc<dyn Handler>,
        operator: Operator,
        keyring: Reloadable<Keyring>,
        limits: Limits,
        relay: Arc<Relay>,
    ) -> Self {
        let monitor = Monitor::new(config, relay.clone());
        Self {
            inner,
            monitor: Arc::new(monitor),
            login: Arc::new(OperatorAuth::new(operator, keyring, limits)),
            relay,
            read_only: config.admin_ui.read_only,
        }
    }

    /// Returns the monitor, which the node's shards and the monitor task share.
    pub fn monitor(&self) -> Arc<Monitor> {
        self.monitor.clone()
    }

    fn is_admin_namespace(&self, namespace: &str) -> bool {
        namespace == self.monitor.events.namespace
    }

    /// Returns the features that the UI may use.
    fn supported_features(&self) -> Vec<&'static str> {
        let mut supported_features = vec!["AGGREGATED_EVENTS"];
        if self.monitor.detailed {
            supported_features.push("ALL_EVENTS");
        }
        if !self.read_only {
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
        let (ip, session) = (context.socket.handshake.ip, context.socket.session);
        let Some(admin_command) = AdminCommand::parse(event) else {
            return tracing::debug!(%ip, "ignoring an unknown or malformed admin UI command");
        };
        let operator = self.login.operator_name(session.map(|session| &**session));
        if self.read_only {
            let refused = admin_command.describe();
            return tracing::warn!(%ip, %operator, refused, "rejected a command because the admin UI is read-only");
        }
        tracing::info!(%ip, %operator, act = admin_command.describe(), "executing an admin UI command");
        match admin_command {
            AdminCommand::Emit(request) => context.push_effect(Effect::Broadcast(request)),
            AdminCommand::SocketAction(target, act) => {
                let relay = self.relay.clone();
                context.push_effect(Effect::Spawn(Box::pin(async move {
                    relay.apply_action_and_log(target, act).await;
                    Vec::new()
                })));
            }
        }
    }
}

impl Handler for AdminUiHandler {
    fn namespace(&self, name: &str) -> Option<NamespaceRules> {
        match self.is_admin_namespace(name) {
            true => Some(NamespaceRules {
                recoverable: false,
                is_static: true,
            }),
            false => self.inner.namespace(name),
        }
    }

    fn class(&self, namespace: &str, room: &str) -> RoomClass {
        match self.is_admin_namespace(namespace) {
            true => RoomClass::Live,
            false => self.inner.class(namespace, room),
        }
    }

    fn has_presence(&self, namespace: &str, room: &str) -> bool {
        !self.is_admin_namespace(namespace) && self.inner.has_presence(namespace, room)
    }

    fn connect(&self, request: ConnectRequest) -> BoxFuture<Result<Admission, ConnectError>> {
        if !self.is_admin_namespace(&request.namespace) {
            return self.inner.connect(request);
        }
        let login = self.login.clone();
        Box::pin(async move {
            let ip = request.handshake.ip;
            login.admit(request.auth.as_deref(), ip, now_ms()).await
        })
    }

    fn connect_now(&self, request: &ConnectRequest) -> Option<Result<Admission, ConnectError>> {
        match self.is_admin_namespace(&request.namespace) {
            true => None,
            false => self.inner.connect_now(request),
        }
    }

    fn requires_approval(&self, namespace: &str) -> bool {
        !self.is_admin_namespace(namespace) && self.inner.requires_approval(namespace)
    }

    fn approval_requested(&self, context: &mut SocketContext<'_>) {
        self.inner.approval_requested(context);
    }

    fn connected(&self, context: &mut SocketContext<'_>) {
        if !self.is_admin_namespace(context.socket.namespace) {
            return self.inner.connected(context);
        }
        // Sent after the CONNECT reply, when the UI is listening. The reference server sends it
        // before.
        if let Some(session) = context.socket.session {
            context.emit(event("session", &(session,)));
        }
        let config = json!({ "supportedFeatures": self.supported_features() });
        context.emit(event("config", &(config,)));
        context.push_effect(Effect::Join(super::OPERATORS_ROOM.into()));
        context.push_effect(self.monitor.snapshot_effect());
    }

    fn event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        match self.is_admin_namespace(context.socket.namespace) {
            true => self.handle_command(context, &event),
            false => self.inner.event(context, event),
        }
    }

    fn is_linked(&self, namespace: &str) -> bool {
        !self.is_admin_namespace(namespace) && self.inner.is_linked(namespace)
    }

    fn has_linked_namespaces(&self) -> bool {
        self.inner.has_linked_namespaces()
    }

    fn yield_to_linked_server(&self) -> BoxFuture<bool> {
        self.inner.yield_to_linked_server()
    }

    fn handles_event(&self, namespace: &str, event: &str) -> bool {
        self.inner.handles_event(namespace, event)
    }

    fn disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        if !self.is_admin_namespace(socket.namespace) {
            self.inner.disconnected(socket, reason);
        }
    }

    fn server_event(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        self.inner.server_event(event, args)
    }

    fn raw(&self, message: RawMessage) -> Option<RawMessage> {
        self.inner.raw(message)
    }

    fn keeps_handshake(&self) -> bool {
        self.monitor.detailed || self.inner.keeps_handshake()
    }

    fn keeps_auth(&self) -> bool {
        self.inner.keeps_auth()
    }
}

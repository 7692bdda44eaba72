//! Executes a linked server's requests in order.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::{clock::now_ms, log_throttle::LogThrottle};
use tidings_protocol::socket;

use super::{
    joins::JoinAnnouncer,
    leaves::PendingLeaves,
    roster::DirectoryEntry,
    subscriptions::LinkSubscriptions,
    wire::{ActionMessage, DisconnectScope, EmitMessage, LinkedServerRequest},
};
use crate::{
    event::{AckReport, EmitRequest, Event, RoomName},
    hub::{
        LocalNode,
        linked_servers::{EmitNodeScope, LinkThread},
        order::EmitOrderTracker,
        publish::{AckProgress, PendingEmit},
    },
    ingress::relay::{ClusterRelay, linked_servers::InterServerMessage},
    linked_servers::{
        LinkedServer,
        message::{ClientCommand, ClientNumber, DEFAULT_ACK_TIMEOUT, MessageToServer, Packet},
        reserved_rooms,
        verdict::ConnectVerdict,
    },
    peers::ROOM_ANNOUNCEMENT_ACK_TIMEOUT,
    shard::target::{SocketAction, SocketSelector},
};

/// Executes the requests of one linked server.
pub(super) struct RequestHandler<H> {
    local_node: Arc<LocalNode>,
    relay: Arc<ClusterRelay>,
    linked_server: Arc<LinkedServer>,
    subscriptions: LinkSubscriptions,
    directory_entry: DirectoryEntry,
    /// The thread that serves the link.
    link_thread: H,
    /// Time of the last warning, for throttling the log.
    last_warned_at: Option<Instant>,
    /// Commands batched until the next emit.
    batched_client_commands: Vec<(ClientNumber, ClientCommand)>,
    /// Preserves the order of the server's emits.
    emit_order_tracker: EmitOrderTracker,
    joins: JoinAnnouncer,
    leaves: PendingLeaves,
}

impl<H: LinkThread> RequestHandler<H> {
    pub(super) fn new(
        local_node: Arc<LocalNode>,
        relay: Arc<ClusterRelay>,
        linked_server: Arc<LinkedServer>,
        link_thread: H,
    ) -> Self {
        Self {
            subscriptions: LinkSubscriptions::new(local_node.clone(), linked_server.clone()),
            directory_entry: DirectoryEntry::new(local_node.clone(), linked_server.clone()),
            local_node,
            relay,
            linked_server,
            link_thread,
            last_warned_at: None,
            batched_client_commands: Vec::new(),
            emit_order_tracker: EmitOrderTracker::with_node_retries(),
            joins: JoinAnnouncer::default(),
            leaves: PendingLeaves::default(),
        }
    }

    /// Executes one batch, waiting while shards are overloaded. Returns `Break` if the server sent
    /// `bye`.
    pub(super) async fn execute_batch(
        &mut self,
        requests: Vec<LinkedServerRequest>,
    ) -> ControlFlow<()> {
        let _feeds = self.joins.announce(&self.local_node, &requests).await;
        for requests in requests {
            match requests {
                LinkedServerRequest::SendPacket {
                    client,
                    packet,
                    volatile,
                } => {
                    let packet = ClientCommand::SendPacket { packet, volatile };
                    self.batched_client_commands.push((client, packet));
                }
                LinkedServerRequest::CloseClient { client } => self
                    .batched_client_commands
                    .push((client, ClientCommand::CloseConnection)),
                LinkedServerRequest::JoinRooms { client, nsp, rooms } => {
                    for room in &rooms {
                        if let Err(error) = RoomName::validate(room) {
                            self.warn_request_rejected(&error);
                        }
                    }
                    self.batched_client_commands
                        .push((client, ClientCommand::JoinRooms(nsp, rooms)));
                }
                LinkedServerRequest::LeaveRooms { client, nsp, rooms } => {
                    if self.leaves.is_full() {
                        self.flush_room_changes().await;
                    }
                    self.leaves.add(&self.local_node, &nsp, &rooms);
                    self.batched_client_commands
                        .push((client, ClientCommand::LeaveRooms(nsp, rooms)));
                }
                LinkedServerRequest::SetSocketData { client, nsp, data } => {
                    self.batched_client_commands
                        .push((client, ClientCommand::SetSocketData(nsp, data)));
                }
                LinkedServerRequest::Emit(emit) => {
                    self.prepare_emit(&emit).await;
                    self.emit(emit).await;
                }
                LinkedServerRequest::EmitWithAck {
                    request_id,
                    timeout_ms,
                    emit,
                } => {
                    self.prepare_emit(&emit).await;
                    let ack_timeout = timeout_ms.map_or(DEFAULT_ACK_TIMEOUT, Duration::from_millis);
                    self.emit_with_ack(request_id, emit, ack_timeout).await;
                }
                LinkedServerRequest::RelayToServers {
                    to: recipient_id,
                    body,
                } => {
                    // The recipient may respond with an emit to a room that was just joined or left.
                    self.flush_room_changes().await;
                    self.relay.peers.wait_for_forward_capacity(body.len()).await;
                    let message = InterServerMessage {
                        sender_id: self.linked_server.info.id.to_string(),
                        recipient_id,
                        body: Some(body),
                    };
                    self.relay
                        .send_to_linked_servers(&self.local_node, &message);
                }
                LinkedServerRequest::Subscribe { nsp, rooms } => {
                    // Other servers can reach this one only on a link with subscriptions.
                    if self.linked_server.info.wants_roster
                        || rooms
                            .iter()
                            .any(|room| reserved_rooms::is_roll_call_room(room))
                    {
                        self.directory_entry.list();
                    }
                    self.subscriptions.subscribe(&nsp, rooms)
                }
                LinkedServerRequest::Unsubscribe { nsp, rooms } => {
                    self.subscriptions.unsubscribe(&nsp, rooms)
                }
                LinkedServerRequest::Recipients {
                    request_id,
                    socket_ids,
                } => {
                    let sockets = socket_ids.into_iter().map(Arc::from).collect();
                    self.linked_server
                        .deliver_report(request_id, AckReport::SentToSockets(sockets));
                }
                LinkedServerRequest::RecipientAck {
                    request_id,
                    socket_id,
                    packet,
                } => self.report_ack(request_id, socket_id, packet),
                LinkedServerRequest::Action(action) => {
                    self.flush_room_changes().await;
                    self.apply_socket_action(action).await;
                }
                LinkedServerRequest::Sync { request_id } => {
                    self.wait_until_applied().await;
                    self.directory_entry.send_roster_if_changed();
                    self.linked_server.send(MessageToServer::Synced(request_id));
                }
                LinkedServerRequest::Barrier { request_id } => {
                    self.wait_until_applied().await;
                    self.relay
                        .order_after_emits(&self.local_node, &mut self.emit_order_tracker)
                        .await;
                    self.start_barrier(request_id);
                }
                LinkedServerRequest::Drained {} => self.directory_entry.end_handover(),
                LinkedServerRequest::AckMessages { count } => {
                    // Apply the server's replies before releasing the messages that caused them.
                    self.flush_client_commands().await;
                    let limit = self.local_node.linked_servers.settings.max_queue_bytes;
                    let clients = self.linked_server.acknowledge_messages(count, limit);
                    self.local_node.hub.resume_paused_clients(clients).await;
                }
                LinkedServerRequest::StartVettingClients {} => {
                    self.linked_server.require_connect_verdicts()
                }
                LinkedServerRequest::ConnectVerdict {
                    request_id,
                    token: client_token,
                    status,
                    headers: response_headers,
                    body,
                } => {
                    let verdict = ConnectVerdict {
                        http_rejection: status.map(|status| (status, body)),
                        response_headers,
                        client_token,
                    };
                    self.linked_server
                        .deliver_connect_verdict(request_id, verdict);
                }
                LinkedServerRequest::StartAcceptingClients {} => {
                    start_accepting_clients(&self.local_node, &self.linked_server)
                }
                LinkedServerRequest::Configure { options } => self
                    .local_node
                    .linked_servers
                    .configure(&self.linked_server, &options),
                LinkedServerRequest::Ready(_) => {}
                LinkedServerRequest::Bye {} => {
                    self.flush_client_commands().await;
                    return ControlFlow::Break(());
                }
            }
        }
        self.flush_client_commands().await;
        ControlFlow::Continue(())
    }

    /// Waits until peers know of the server, so that a request elsewhere finds its first client.
    pub(super) async fn wait_until_announced(&mut self) {
        if self.linked_server.info.wants_roster {
            let known = self.relay.wait_until_peers_know_servers();
            let _ = tokio::time::timeout(ROOM_ANNOUNCEMENT_ACK_TIMEOUT, known).await;
        }
    }

    async fn wait_until_applied(&mut self) {
        self.flush_room_changes().await;
        let hub = &self.local_node.hub;
        hub.wait_for_local_delivery(&mut self.emit_order_tracker)
            .await;
        hub.query_shards(|_| ()).await;
    }

    /// Responds in the background, so that a failing peer delays no later request.
    fn start_barrier(&self, request_id: u64) {
        let (relay, server) = (self.relay.clone(), self.linked_server.clone());
        tokio::spawn(async move {
            if !relay.wait_for_barrier().await {
                tracing::warn!(
                    backend = &*server.info.name,
                    "a node has not confirmed a barrier in time; the linked server may miss its events"
                );
            }
            server.send(MessageToServer::Synced(request_id));
        });
    }

    async fn flush_client_commands(&mut self) {
        if !self.batched_client_commands.is_empty() {
            let commands = std::mem::take(&mut self.batched_client_commands);
            let hub = &self.local_node.hub;
            hub.apply_client_commands(
                &mut self.emit_order_tracker,
                self.linked_server.local_id,
                commands,
                &self.link_thread,
            )
            .await;
        }
    }

    /// Like `flush_client_commands`, but also waits until leaves have taken effect.
    async fn flush_room_changes(&mut self) {
        self.flush_client_commands().await;
        self.leaves.wait_for_all(&self.local_node).await;
    }

    /// Applies the earlier requests that decide who receives an emit, and waits for capacity.
    async fn prepare_emit(&mut self, emit: &EmitMessage) {
        self.flush_client_commands().await;
        let rooms = emit.rooms.iter().chain(&emit.except);
        self.leaves
            .wait_for_rooms(&self.local_node, &emit.nsp, rooms)
            .await;
        let bytes = emit.packet.byte_len();
        self.relay.peers.wait_for_forward_capacity(bytes).await;
    }

    /// Applies an action on all nodes, in order with the server's emits.
    async fn apply_socket_action(&mut self, mut message: ActionMessage) {
        if self.linked_server.info.is_adapter {
            message
                .except
                .push(reserved_rooms::ADAPTER_MARKER.to_owned());
        }
        let scope = EmitNodeScope {
            local_only: message.local_only,
            excluded_nodes: message.skip_nodes,
        };
        let action = match message.disconnect {
            Some(scope) => SocketAction::Disconnect {
                close: scope == DisconnectScope::Connection,
            },
            None if message.join.is_empty() => SocketAction::Leave(message.leave),
            None => SocketAction::Join(message.join),
        };
        let target = SocketSelector {
            namespace: Some(message.nsp),
            everybody: message.rooms.is_empty(),
            rooms: message.rooms,
            except: message.except,
            users: Vec::new(),
        };
        let node = &self.local_node;
        let order = &mut self.emit_order_tracker;
        match action {
            SocketAction::Join(_) => node.hub.wait_for_local_delivery(order).await,
            _ => self.relay.order_after_emits(node, order).await,
        }
        self.relay
            .apply_server_action(node, target, action, &scope)
            .await;
    }

    /// Passes on the acknowledgement of a socket that the server holds itself.
    fn report_ack(&mut self, request_id: u64, socket_id: String, packet: Packet) {
        let args = socket::decode_envelope(&packet.text).map(|envelope| envelope.raw_payload);
        match args.and_then(|args| socket::parse_ack_args(args).map(|_| args)) {
            Ok(args) => {
                let ack = (socket_id.into(), args.to_owned(), packet.attachments);
                self.linked_server
                    .deliver_report(request_id, AckReport::SocketAcked(ack));
            }
            Err(error) => self.warn_request_rejected(&error),
        }
    }

    async fn emit(&mut self, emit: EmitMessage) {
        let Some((request, scope)) = self.build_emit_request(emit) else {
            return;
        };
        let hub = &self.local_node.hub;
        let pending = hub.publish_from_linked_server(
            &self.local_node,
            &mut self.emit_order_tracker,
            request,
            &scope,
        );
        match pending.await {
            Ok(Some(pending)) if pending.needs_log_commit() => {
                // The server does not await the commit. If the append waited, an emit that the
                // server's next message causes on another node could overtake it.
                self.local_node.recovery_service.event_log().flush_appends();
                tokio::spawn(log_commit_failure(pending));
            }
            Ok(_) => {}
            Err(error) => self.warn_request_rejected(&error),
        }
    }

    async fn emit_with_ack(&mut self, request_id: u64, emit: EmitMessage, ack_timeout: Duration) {
        let Some((mut request, scope)) = self.build_emit_request(emit) else {
            return;
        };
        request.local_only = scope.local_only;
        let pending = self.relay.emit_with_ack_skipping_nodes(
            &self.local_node,
            &mut self.emit_order_tracker,
            request,
            ack_timeout,
            &scope.excluded_nodes,
        );
        let pending = match pending.await {
            Ok(pending) => pending,
            Err(error) => return self.warn_request_rejected(&error),
        };
        let server = self.linked_server.clone();
        self.local_node
            .linked_servers
            .handover_blockers
            .spawn(async move {
                let on_progress = |progress| match progress {
                    AckProgress::RecipientCount(clients) => {
                        server.send(MessageToServer::EmitRecipientCount(request_id, clients))
                    }
                    AckProgress::ClientAcked((_, data, attachments)) => {
                        let text =
                            socket::encode_ack_text("/", request_id, attachments.len(), &data);
                        let packet = Packet { text, attachments };
                        server.send(MessageToServer::ClientAck(request_id, packet));
                    }
                };
                // Servers without the roster find each other by such emits, which must always end.
                pending
                    .for_each_ack(!server.info.wants_roster, on_progress)
                    .await;
            });
    }

    /// Converts a server's emit for the hub. Returns `None` if its packet is not an event.
    fn build_emit_request(&mut self, emit: EmitMessage) -> Option<(EmitRequest, EmitNodeScope)> {
        let EmitMessage {
            nsp,
            rooms,
            except: mut excluded_rooms,
            volatile,
            packet: Packet { text, attachments },
            local_only,
            skip_nodes: excluded_nodes,
        } = emit;
        let data = socket::decode_envelope(&text)
            .ok()
            .map(|envelope| envelope.raw_payload);
        let Some(Ok(event)) = data.map(socket::parse_event) else {
            self.warn_request_rejected(&"the emit's packet is not an event");
            return None;
        };
        let name_json = data.map(|data| data.trim_start_matches(['[', ' ', '\t', '\r', '\n']));
        if name_json.is_some_and(|name| !name.starts_with('"')) {
            excluded_rooms.push(reserved_rooms::NUMERIC_NAME_MARKER.to_owned());
        }
        excluded_rooms.push(reserved_rooms::sender_marker(&self.linked_server.info.id));
        if self.linked_server.info.is_adapter {
            excluded_rooms.push(reserved_rooms::ADAPTER_MARKER.to_owned());
        }
        let request = EmitRequest {
            namespace: nsp,
            rooms,
            excluded_rooms,
            event: Event {
                name: event.name.clone().into_owned(),
                args: event.args.iter().map(|arg| (*arg).to_owned()).collect(),
                attachments,
            },
            volatile,
            idempotency_key: None,
            local_only: false,
        };
        let scope = EmitNodeScope {
            local_only,
            excluded_nodes,
        };
        Some((request, scope))
    }

    fn warn_request_rejected(&mut self, error: &dyn std::fmt::Display) {
        const WARN_INTERVAL: Duration = Duration::from_secs(10);
        if self
            .last_warned_at
            .is_none_or(|at| at.elapsed() > WARN_INTERVAL)
        {
            self.last_warned_at = Some(Instant::now());
            tracing::warn!(backend = &*self.linked_server.info.name, %error, "rejected a request from a linked server");
        }
    }
}

/// Starts assigning clients to a server, and warns if the configuration gives it none.
fn start_accepting_clients(node: &LocalNode, server: &LinkedServer) {
    node.linked_servers.mark_accepting_clients(server);
    if !node.client_handler.has_linked_namespaces() {
        tracing::warn!(
            setting = "[[namespaces]]",
            "a server has linked but will get no clients; set linked = true in its namespaces"
        );
    }
}

/// Waits for an emit's commit, and logs a failure.
async fn log_commit_failure(pending: PendingEmit) {
    static FAILURE_LOG: LogThrottle = LogThrottle::new();
    if let Err(error) = pending.wait_for_commit().await
        && let Some(summary) = FAILURE_LOG.record_occurrence(now_ms(), String::new)
    {
        tracing::warn!(%error, count = summary.occurrence_count, "failed to commit a linked server's emit");
    }
}

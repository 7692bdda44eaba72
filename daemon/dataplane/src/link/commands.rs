//! Executes a linked server's requests in order.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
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
    linked_servers::{
        LinkedServer,
        message::{ClientCommand, ClientNumber, DEFAULT_ACK_TIMEOUT, MessageToServer, Packet},
        reserved_rooms,
        verdict::ConnectVerdict,
    },
    protocol::socket,
    relay::{ClusterRelay, linked_servers::InterServerMessage},
    shard::target::{SocketAction, SocketSelector},
};

/// Time reserved for acknowledgements to travel from a peer to the server.
const PEER_ACK_TRANSIT_MARGIN: Duration = Duration::from_millis(200);

/// Executes the requests of one linked server.
pub(super) struct RequestHandler<H> {
    local_node: Arc<LocalNode>,
    relay: Arc<ClusterRelay>,
    linked_server: Arc<LinkedServer>,
    subscriptions: LinkSubscriptions,
    /// The thread that serves the link.
    link_thread: H,
    /// Time of the last warning, for throttling the log.
    last_warned_at: Option<Instant>,
    /// Commands batched until the next emit.
    batched_client_commands: Vec<(ClientNumber, ClientCommand)>,
    /// Preserves the order of the server's emits.
    emit_order_tracker: EmitOrderTracker,
    /// Sequence number of the last announcement of joined rooms that some peer did not acknowledge
    /// in time.
    unacked_room_announcement_seq: Option<u64>,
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
            local_node,
            relay,
            linked_server,
            link_thread,
            last_warned_at: None,
            batched_client_commands: Vec::new(),
            emit_order_tracker: EmitOrderTracker::default(),
            unacked_room_announcement_seq: None,
        }
    }

    /// Executes one batch, waiting while shards are overloaded. Returns `Break` if the server sent
    /// `bye`.
    pub(super) async fn execute_batch(
        &mut self,
        requests: Vec<LinkedServerRequest>,
    ) -> ControlFlow<()> {
        self.announce_joins_to_peers(&requests).await;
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
                    self.batched_client_commands
                        .push((client, ClientCommand::LeaveRooms(nsp, rooms)));
                }
                LinkedServerRequest::SetSocketData { client, nsp, data } => {
                    self.batched_client_commands
                        .push((client, ClientCommand::SetSocketData(nsp, data)));
                }
                LinkedServerRequest::Emit(emit) => {
                    self.flush_client_commands().await;
                    self.emit(emit).await;
                }
                LinkedServerRequest::EmitWithAck {
                    request_id,
                    timeout_ms,
                    emit,
                } => {
                    self.flush_client_commands().await;
                    let ack_timeout = timeout_ms.map_or(DEFAULT_ACK_TIMEOUT, Duration::from_millis);
                    self.emit_with_ack(request_id, emit, ack_timeout).await;
                }
                LinkedServerRequest::RelayToServers {
                    to: recipient_id,
                    body,
                } => {
                    // The recipient may respond with an emit to a room that was just joined.
                    self.flush_client_commands().await;
                    let message = InterServerMessage {
                        sender_id: self.linked_server.info.id.to_string(),
                        recipient_id,
                        body: Some(body),
                    };
                    self.relay
                        .send_to_linked_servers(&self.local_node, &message);
                }
                LinkedServerRequest::Subscribe { nsp, rooms } => {
                    self.subscriptions.subscribe(&nsp, rooms)
                }
                LinkedServerRequest::Unsubscribe { nsp, rooms } => {
                    self.subscriptions.unsubscribe(&nsp, &rooms)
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
                    self.flush_client_commands().await;
                    self.apply_socket_action(action).await;
                }
                LinkedServerRequest::Sync { request_id } => {
                    self.flush_client_commands().await;
                    let hub = &self.local_node.hub;
                    hub.wait_for_local_delivery(&mut self.emit_order_tracker)
                        .await;
                    hub.query_shards(|_| ()).await;
                    self.linked_server.send(MessageToServer::Synced(request_id));
                }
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

    /// Applies an action on all nodes, in order with the server's emits.
    async fn apply_socket_action(&mut self, message: ActionMessage) {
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
        node.hub.wait_for_local_delivery(order).await;
        self.relay.apply_server_action(node, target, action).await;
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

    /// Announces the rooms that a batch joins or subscribes to, and waits for peers to acknowledge them. A recipient
    /// of a later request may react by emitting to those rooms on another node. An unresponsive
    /// peer delays a server only once.
    async fn announce_joins_to_peers(&mut self, requests: &[LinkedServerRequest]) {
        /// Maximum wait for peers to acknowledge the announced rooms. Healthy peers take under a
        /// millisecond.
        const PEER_ACK_TIMEOUT: Duration = Duration::from_millis(100);
        let peers = &self.relay.peers;
        let joins = requests.iter().filter_map(|requests| match requests {
            LinkedServerRequest::JoinRooms { nsp, rooms, .. }
            | LinkedServerRequest::Subscribe { nsp, rooms } => Some((nsp, rooms)),
            _ => None,
        });
        let rooms = joins.flat_map(|(nsp, rooms)| rooms.iter().map(move |room| (nsp, room)));
        let interest_seq = rooms
            .map(|(nsp, room)| peers.announce_upcoming_room_join(nsp, room))
            .max();
        if let Some(interest_seq) = interest_seq
            && self
                .unacked_room_announcement_seq
                .is_none_or(|unacked_interest_seq| {
                    peers.is_room_announcement_acked(unacked_interest_seq)
                })
        {
            let is_known = peers
                .wait_for_room_announcement_ack(interest_seq, PEER_ACK_TIMEOUT)
                .await;
            self.unacked_room_announcement_seq = (!is_known).then_some(interest_seq);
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
                drop(tokio::spawn(log_commit_failure(pending)))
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
        // The server enforces the timeout itself, so peers must finish early enough to report back.
        let peer_timeout = ack_timeout - (ack_timeout / 10).min(PEER_ACK_TRANSIT_MARGIN);
        let pending = self.relay.emit_with_ack_skipping_nodes(
            &self.local_node,
            &mut self.emit_order_tracker,
            request,
            ack_timeout,
            peer_timeout,
            &scope.excluded_nodes,
        );
        let pending = match pending.await {
            Ok(pending) => pending,
            Err(error) => return self.warn_request_rejected(&error),
        };
        let server = self.linked_server.clone();
        tokio::spawn(async move {
            let on_progress = |progress| match progress {
                AckProgress::RecipientCount(clients) => {
                    server.send(MessageToServer::EmitRecipientCount(request_id, clients))
                }
                AckProgress::ClientAcked((_, data, attachments)) => {
                    let text = socket::encode_ack_text("/", request_id, attachments.len(), &data);
                    let packet = Packet { text, attachments };
                    server.send(MessageToServer::ClientAck(request_id, packet));
                }
            };
            pending.for_each_ack(on_progress).await;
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
    if let Err(error) = pending.wait_for_commit().await {
        tracing::warn!(%error, "failed to commit a linked server's emit");
    }
}

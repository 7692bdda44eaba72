//! Turns a linked server's requests into commands for its sender.

use std::{
    collections::VecDeque,
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use tidings_protocol::socket;

use super::{
    receipt::Receipt,
    roster::DirectoryEntry,
    subscriptions::LinkSubscriptions,
    wire::{ActionMessage, DisconnectScope, EmitMessage, LinkedServerRequest},
};
use crate::{
    event::{AckReport, Emit, EmitRequest, Event, RoomName},
    handler::BoxFuture,
    hub::{
        LocalNode, disputed_rooms::exclude_logged_rooms, linked_servers::LinkThread,
        publish::AckProgress,
    },
    ingress::{
        relay::{ClusterRelay, actions::NodeScope, linked_servers::InterServerMessage},
        sender::{OrderedSender, UpcomingRooms},
    },
    linked_servers::{
        LinkedServer,
        message::{ClientCommand, ClientNumber, DEFAULT_ACK_TIMEOUT, MessageToServer, Packet},
        verdict::ConnectVerdict,
    },
    peers::ROOM_ANNOUNCEMENT_ACK_TIMEOUT,
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};

const MAX_EMIT_ID_BYTES: usize = 128;

/// Number of deferred requests at which the link is no longer read.
const MAX_DEFERRED_REQUESTS: usize = 4096;

/// A request that is completed after the server's earlier commands.
pub(super) enum DeferredRequest {
    Sync(u64),
    Barrier(u64),
    AckMessages(u64),
}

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
    sender: OrderedSender,
    /// In order, each with a future for when it is due.
    deferred: VecDeque<(DeferredRequest, BoxFuture<()>)>,
}

impl<H: LinkThread> RequestHandler<H> {
    pub(super) fn new(
        local_node: Arc<LocalNode>,
        relay: Arc<ClusterRelay>,
        linked_server: Arc<LinkedServer>,
        link_thread: H,
    ) -> Self {
        Self {
            sender: OrderedSender::for_link(local_node.clone()),
            subscriptions: LinkSubscriptions::new(local_node.clone(), linked_server.clone()),
            directory_entry: DirectoryEntry::new(local_node.clone(), linked_server.clone()),
            local_node,
            relay,
            linked_server,
            link_thread,
            last_warned_at: None,
            batched_client_commands: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    /// Executes one batch, waiting while shards are overloaded. Returns `Break` if the server sent
    /// `bye`.
    pub(super) async fn execute_batch(
        &mut self,
        requests: Vec<LinkedServerRequest>,
    ) -> ControlFlow<()> {
        self.sender
            .announce(requests.iter().filter_map(upcoming_rooms))
            .await;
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
                    self.flush_client_commands().await;
                    let message = InterServerMessage {
                        sender_id: self.linked_server.info.id.to_string(),
                        recipient_id,
                        body: Some(body),
                    };
                    self.sender.send_to_servers(message).await;
                }
                LinkedServerRequest::Subscribe {
                    nsp,
                    rooms,
                    unlinked_ms,
                } => {
                    // Other servers can reach this one only on a link with subscriptions.
                    if self.linked_server.info.wants_roster {
                        self.directory_entry.list();
                    }
                    match unlinked_ms {
                        Some(ms) => self.subscriptions.resubscribe(&nsp, rooms, ms).await,
                        None => self.subscriptions.subscribe(&nsp, rooms),
                    }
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
                    self.flush_client_commands().await;
                    self.apply_socket_action(action).await;
                }
                LinkedServerRequest::Sync { request_id } => {
                    self.defer(DeferredRequest::Sync(request_id)).await
                }
                LinkedServerRequest::Barrier { request_id } => {
                    self.defer(DeferredRequest::Barrier(request_id)).await
                }
                LinkedServerRequest::Drained {} => self.directory_entry.end_handover(),
                LinkedServerRequest::AckMessages { count } => {
                    self.defer(DeferredRequest::AckMessages(count)).await;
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
                    self.complete_deferred_beyond(0).await;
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

    async fn defer(&mut self, request: DeferredRequest) {
        self.flush_client_commands().await;
        let due = match request {
            // The server's replies are applied before the messages that caused them are released.
            DeferredRequest::AckMessages(_) => match self.sender.watch_start().await {
                Some(started) => started.map(drop).boxed(),
                None => return self.complete(request).await,
            },
            // A task, because a future that waits for a mailbox must not stop being polled.
            _ => tokio::spawn(self.sender.sync().await).map(drop).boxed(),
        };
        self.deferred.push_back((request, due));
        self.complete_deferred_beyond(MAX_DEFERRED_REQUESTS).await;
    }

    /// Waits until the oldest deferred request is due, if there is one. Cancel-safe.
    pub(super) async fn next_due(&mut self) -> Option<DeferredRequest> {
        self.deferred.front_mut()?.1.as_mut().await;
        self.deferred.pop_front().map(|(request, _)| request)
    }

    pub(super) async fn complete(&mut self, request: DeferredRequest) {
        match request {
            DeferredRequest::Sync(request_id) => {
                self.directory_entry.send_roster_if_changed();
                self.linked_server.send(MessageToServer::Synced(request_id));
            }
            DeferredRequest::Barrier(request_id) => self.start_barrier(request_id),
            DeferredRequest::AckMessages(count) => {
                let limit = self.local_node.linked_servers.settings.max_queue_bytes;
                let clients = self.linked_server.acknowledge_messages(count, limit);
                self.local_node.hub.resume_paused_clients(clients).await;
            }
        }
    }

    /// Completes the requests so far, which must happen before the server's clients fail over.
    pub(super) async fn finish(&mut self) {
        self.local_node
            .linked_servers
            .mark_leaving(&self.linked_server);
        self.deferred
            .retain(|(request, _)| matches!(request, DeferredRequest::AckMessages(_)));
        if let Some(started) = self.sender.watch_start().await {
            let _ = started.await;
        }
        self.complete_deferred_beyond(0).await;
    }

    async fn complete_deferred_beyond(&mut self, count: usize) {
        while self.deferred.len() > count
            && let Some(request) = self.next_due().await
        {
            self.complete(request).await;
        }
    }

    /// Responds in the background, so that a failing peer delays no later request.
    fn start_barrier(&self, request_id: u64) {
        let (relay, server) = (self.relay.clone(), self.linked_server.clone());
        let node = self.local_node.clone();
        tokio::spawn(async move {
            if !relay.wait_for_barrier(&node).await {
                tidings_common::warn_throttled!(
                    backend = server.info.name,
                    "a node has not confirmed a barrier in time; the linked server may miss its events"
                );
            }
            server.send(MessageToServer::Synced(request_id));
        });
    }

    async fn flush_client_commands(&mut self) {
        if !self.batched_client_commands.is_empty() {
            let commands = std::mem::take(&mut self.batched_client_commands);
            self.sender
                .apply_client_commands(self.linked_server.local_id, commands, &self.link_thread)
                .await;
        }
    }

    /// Applies an action on all nodes, in order with the server's emits.
    async fn apply_socket_action(&mut self, message: ActionMessage) {
        let source = match self.linked_server.info.is_adapter {
            true => ActionSource::Adapter,
            false => ActionSource::Server,
        };
        let scope = NodeScope {
            local_only: message.local_only,
            skip_nodes: message.skip_nodes,
            is_retried_by_caller: false,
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
        drop(
            self.sender
                .submit_action(
                    ActionCommand {
                        target,
                        action,
                        source,
                    },
                    scope,
                )
                .await,
        );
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

    async fn emit(&mut self, message: EmitMessage) {
        let receipt = Receipt::new(&self.linked_server, message.id.clone());
        let mut emit = match self.decode_emit(message) {
            Ok(emit) => emit,
            Err(cause) => return receipt.send(Some(cause.into())),
        };
        if emit.request.local_only && !emit.request.volatile {
            // The forwarding node appends to the recoverable rooms.
            emit.options.logged_rooms = emit
                .request
                .rooms
                .iter()
                .map(|it| it.as_str().into())
                .collect();
        }
        let Some(emit) = exclude_logged_rooms(emit, &*self.local_node.client_handler) else {
            return receipt.send(None);
        };
        match self.sender.emit(emit).await {
            Ok(submitted) if submitted.is_complete() => receipt.send(None),
            Ok(submitted) => drop(tokio::spawn(receipt.send_after_commit(submitted))),
            Err(error) => {
                self.warn_request_rejected(&error);
                receipt.fail(&error);
            }
        }
    }

    async fn emit_with_ack(
        &mut self,
        request_id: u64,
        message: EmitMessage,
        ack_timeout: Duration,
    ) {
        let Ok(emit) = self.decode_emit(message) else {
            return;
        };
        let pending = match self.sender.emit_with_ack(emit, ack_timeout).await {
            Ok(pending) => pending,
            Err(error) => return self.warn_request_rejected(&error),
        };
        let server = self.linked_server.clone();
        self.local_node
            .linked_servers
            .handover_blockers
            .spawn(async move {
                let pending = match pending.wait_for_start().await {
                    Ok(pending) => pending,
                    Err(error) => {
                        return tidings_common::warn_throttled!(
                            error = error,
                            "failed to send a linked server's emit"
                        );
                    }
                };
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

    /// Converts a server's emit for the hub, or logs and returns why it is malformed.
    fn decode_emit(&mut self, emit: EmitMessage) -> Result<Emit, &'static str> {
        let EmitMessage {
            id,
            is_resent,
            nsp,
            rooms,
            except: excluded_rooms,
            volatile,
            packet: Packet { text, attachments },
            local_only,
            skip_nodes,
        } = emit;
        let data = socket::decode_envelope(&text)
            .ok()
            .map(|envelope| envelope.raw_payload);
        let Some(Ok(event)) = data.map(socket::parse_event) else {
            return Err(self.report_malformed("the emit's packet is not an event"));
        };
        if id.as_ref().is_some_and(|id| {
            !(1..=MAX_EMIT_ID_BYTES).contains(&id.len())
                || !id.bytes().all(|it| it.is_ascii_graphic())
        }) {
            return Err(
                self.report_malformed("the emit's id is not 1 to 128 visible ASCII characters")
            );
        }
        let name_json = data.map(|data| data.trim_start_matches(['[', ' ', '\t', '\r', '\n']));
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
            idempotency_key: id,
            local_only,
        };
        let mut emit = Emit {
            skip_nodes,
            ..request.into()
        };
        emit.options.server_id = Some(self.linked_server.info.id.clone());
        emit.options.is_from_adapter = self.linked_server.info.is_adapter;
        emit.options.encoding.has_numeric_name =
            name_json.is_some_and(|name| !name.starts_with('"'));
        emit.options.is_resent = is_resent;
        Ok(emit)
    }

    fn report_malformed(&mut self, cause: &'static str) -> &'static str {
        crate::hub::tail::report_malformed("emit of a linked server", cause);
        self.warn_request_rejected(&cause);
        cause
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

fn upcoming_rooms(request: &LinkedServerRequest) -> Option<UpcomingRooms<'_>> {
    let (namespace, rooms, is_join) = match request {
        LinkedServerRequest::JoinRooms { nsp, rooms, .. } => (nsp, rooms, true),
        LinkedServerRequest::Subscribe { nsp, rooms, .. } => (nsp, rooms, false),
        _ => return None,
    };
    Some(UpcomingRooms {
        namespace,
        rooms,
        is_join,
    })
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

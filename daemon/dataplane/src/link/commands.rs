//! Executes a linked server's requests in order.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use super::wire::{Emit, ServerRequest};
use crate::{
    event::{EmitRequest, Event, RoomName},
    hub::{
        LocalNode,
        linked_servers::{EmitScope, LinkThread},
        order::EmitOrder,
        publish::{AckProgress, PendingEmit},
    },
    linked_servers::{
        LinkedServer,
        message::{ClientCommand, ClientNumber, DEFAULT_ACK_TIMEOUT, Packet, ToServer},
        verdict::Verdict,
    },
    protocol::socket,
    relay::{Relay, linked_servers::ServerMessage},
};

/// Time reserved for acknowledgements to travel from a peer to the server.
const PEER_ACK_TRANSIT_MARGIN: Duration = Duration::from_millis(200);

/// Executes the requests of one linked server.
pub(super) struct RequestHandler<H> {
    local: Arc<LocalNode>,
    relay: Arc<Relay>,
    server: Arc<LinkedServer>,
    /// The thread that serves the link.
    link_thread: H,
    /// Time of the last warning, for throttling the log.
    last_warned_at: Option<Instant>,
    /// Commands batched until the next emit.
    client_commands: Vec<(ClientNumber, ClientCommand)>,
    /// Preserves the order of the server's emits.
    order: EmitOrder,
    /// An interest announcement that some peer did not acknowledge in time.
    unacked_interest_seq: Option<u64>,
}

impl<H: LinkThread> RequestHandler<H> {
    pub(super) fn new(
        local: Arc<LocalNode>,
        relay: Arc<Relay>,
        server: Arc<LinkedServer>,
        link_thread: H,
    ) -> Self {
        Self {
            local,
            relay,
            server,
            link_thread,
            last_warned_at: None,
            client_commands: Vec::new(),
            order: EmitOrder::default(),
            unacked_interest_seq: None,
        }
    }

    /// Executes one batch, waiting while shards are overloaded. Returns `Break` if the server sent
    /// `bye`.
    pub(super) async fn execute(&mut self, requests: Vec<ServerRequest>) -> ControlFlow<()> {
        self.announce_joins(&requests).await;
        for requests in requests {
            match requests {
                ServerRequest::Packet {
                    client,
                    packet,
                    volatile,
                } => {
                    let packet = ClientCommand::Packet { packet, volatile };
                    self.client_commands.push((client, packet));
                }
                ServerRequest::Close { client } => {
                    self.client_commands.push((client, ClientCommand::Close))
                }
                ServerRequest::Join { client, nsp, rooms } => {
                    for room in &rooms {
                        if let Err(error) = RoomName::check(room) {
                            self.warn_rejected(&error);
                        }
                    }
                    self.client_commands
                        .push((client, ClientCommand::Join(nsp, rooms)));
                }
                ServerRequest::Leave { client, nsp, rooms } => {
                    self.client_commands
                        .push((client, ClientCommand::Leave(nsp, rooms)));
                }
                ServerRequest::Data { client, nsp, data } => {
                    self.client_commands
                        .push((client, ClientCommand::SetData(nsp, data)));
                }
                ServerRequest::Emit(emit) => {
                    self.flush_client_commands().await;
                    self.emit(emit).await;
                }
                ServerRequest::Ask {
                    request_id,
                    timeout,
                    emit,
                } => {
                    self.flush_client_commands().await;
                    let ack_timeout = timeout.map_or(DEFAULT_ACK_TIMEOUT, Duration::from_millis);
                    self.emit_with_ack(request_id, emit, ack_timeout).await;
                }
                ServerRequest::Relay { to, body } => {
                    let message = ServerMessage {
                        from: self.server.info.id.to_string(),
                        to,
                        body: Some(body),
                    };
                    self.relay.send_to_servers(&self.local, &message);
                }
                ServerRequest::Done { count } => {
                    // Apply the server's replies before releasing the messages that caused them.
                    self.flush_client_commands().await;
                    let limit = self.local.linked_servers.settings.max_queue_bytes;
                    let clients = self.server.acknowledge(count, limit);
                    self.local.hub.resume_clients(clients).await;
                }
                ServerRequest::Judge {} => self.server.enable_vetting(),
                ServerRequest::Verdict {
                    request_id,
                    token,
                    status,
                    headers,
                    body,
                } => {
                    let verdict = Verdict {
                        rejection: status.map(|status| (status, body)),
                        headers,
                        token,
                    };
                    self.server.resolve_verdict(request_id, verdict);
                }
                ServerRequest::Take {} => self.local.linked_servers.mark_accepting(&self.server),
                ServerRequest::Ready(_) => {}
                ServerRequest::Bye {} => {
                    self.flush_client_commands().await;
                    return ControlFlow::Break(());
                }
            }
        }
        self.flush_client_commands().await;
        ControlFlow::Continue(())
    }

    async fn flush_client_commands(&mut self) {
        if !self.client_commands.is_empty() {
            let commands = std::mem::take(&mut self.client_commands);
            let hub = &self.local.hub;
            hub.apply_client_commands(
                &mut self.order,
                self.server.number,
                commands,
                &self.link_thread,
            )
            .await;
        }
    }

    /// Announces the rooms that a batch joins and waits for peers to acknowledge them. A recipient
    /// of a later request may react by emitting to those rooms on another node. An unresponsive
    /// peer delays a server only once.
    async fn announce_joins(&mut self, requests: &[ServerRequest]) {
        /// Healthy peers acknowledge within a millisecond.
        const PEER_ACK_TIMEOUT: Duration = Duration::from_millis(100);
        let peers = &self.relay.peers;
        let joins = requests.iter().filter_map(|requests| match requests {
            ServerRequest::Join { nsp, rooms, .. } => Some((nsp, rooms)),
            _ => None,
        });
        let rooms = joins.flat_map(|(nsp, rooms)| rooms.iter().map(move |room| (nsp, room)));
        let interest_seq = rooms
            .map(|(nsp, room)| peers.preannounce_interest(nsp, room))
            .max();
        if let Some(interest_seq) = interest_seq
            && self
                .unacked_interest_seq
                .is_none_or(|unacked_interest_seq| peers.is_interest_acked(unacked_interest_seq))
        {
            let is_known = peers
                .wait_for_interest_ack(interest_seq, PEER_ACK_TIMEOUT)
                .await;
            self.unacked_interest_seq = (!is_known).then_some(interest_seq);
        }
    }

    async fn emit(&mut self, emit: Emit) {
        let Some((request, scope)) = self.emit_request(emit) else {
            return;
        };
        let hub = &self.local.hub;
        let pending = hub.publish_from_server(&self.local, &mut self.order, request, &scope);
        match pending.await {
            Ok(Some(pending)) if pending.awaits_commit() => {
                drop(tokio::spawn(log_commit_failure(pending)))
            }
            Ok(_) => {}
            Err(error) => self.warn_rejected(&error),
        }
    }

    async fn emit_with_ack(&mut self, request_id: u64, emit: Emit, ack_timeout: Duration) {
        let Some((mut request, scope)) = self.emit_request(emit) else {
            return;
        };
        request.local = scope.local_only;
        // The server enforces the timeout itself, so peers must finish early enough to report back.
        let peer_timeout = ack_timeout - (ack_timeout / 10).min(PEER_ACK_TRANSIT_MARGIN);
        let pending = self.relay.emit_with_ack_skipping_nodes(
            &self.local,
            &mut self.order,
            request,
            ack_timeout,
            peer_timeout,
            &scope.skip_nodes,
        );
        let pending = match pending.await {
            Ok(pending) => pending,
            Err(error) => return self.warn_rejected(&error),
        };
        let server = self.server.clone();
        tokio::spawn(async move {
            let on_progress = |progress| match progress {
                AckProgress::Sent(clients) => server.send(ToServer::AckCount(request_id, clients)),
                AckProgress::Ack((_, data, attachments)) => {
                    let text = socket::ack_text("/", request_id, attachments.len(), &data);
                    let packet = Packet { text, attachments };
                    server.send(ToServer::Ack(request_id, packet));
                }
            };
            pending.for_each_ack(on_progress).await;
        });
    }

    /// Converts a server's emit for the hub. Returns `None` if its packet is not an event.
    fn emit_request(&mut self, emit: Emit) -> Option<(EmitRequest, EmitScope)> {
        let Emit {
            nsp,
            rooms,
            except,
            volatile,
            packet: Packet { text, attachments },
            local_only,
            skip_nodes,
        } = emit;
        let data = socket::envelope(&text).ok().map(|envelope| envelope.data);
        let Some(Ok(event)) = data.map(socket::event) else {
            self.warn_rejected(&"the emit's packet is not an event");
            return None;
        };
        let request = EmitRequest {
            namespace: nsp,
            rooms,
            except,
            event: Event {
                name: event.name.clone().into_owned(),
                args: event.args.iter().map(|arg| (*arg).to_owned()).collect(),
                attachments,
            },
            volatile,
            id: None,
            local: false,
        };
        let scope = EmitScope {
            local_only,
            skip_nodes,
        };
        Some((request, scope))
    }

    fn warn_rejected(&mut self, error: &dyn std::fmt::Display) {
        const WARN_INTERVAL: Duration = Duration::from_secs(10);
        if self
            .last_warned_at
            .is_none_or(|at| at.elapsed() > WARN_INTERVAL)
        {
            self.last_warned_at = Some(Instant::now());
            tracing::warn!(backend = &*self.server.info.name, %error, "rejected a request from a linked server");
        }
    }
}

/// Waits for an emit's commit, and logs a failure.
async fn log_commit_failure(pending: PendingEmit) {
    if let Err(error) = pending.committed().await {
        tracing::warn!(%error, "failed to commit a linked server's emit");
    }
}

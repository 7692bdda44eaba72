//! What a backend asks for, carried out in its order.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use super::wire::{BackendRequest, Emit};
use crate::{
    event::{EmitRequest, Event, RoomName},
    hub::{
        Local,
        linked_servers::{Here, Reach},
        order::Order,
        publish::{Answered, Begun},
    },
    linked_servers::{
        Backend,
        message::{ANSWERS, ClientNumber, FromBackend, Packet, ToBackend},
        verdict::Verdict,
    },
    protocol::socket,
    relay::{Relay, linked_servers::Word},
};

/// How long answers of clients may take from a peer to the backend.
const ON_THE_WAY: Duration = Duration::from_millis(200);

/// Carries out what one backend asks for.
pub(super) struct Wishes<H> {
    local: Arc<Local>,
    relay: Arc<Relay>,
    backend: Arc<Backend>,
    /// The shard whose thread serves the link.
    here: H,
    /// When it was last complained of, so that one that goes on and on does not fill the log.
    complained: Option<Instant>,
    /// What it asks of clients, up to the next emit.
    of_clients: Vec<(ClientNumber, FromBackend)>,
    /// What it says has one order.
    order: Order,
    /// The number of a room of which not all peers have heard in time.
    unheard: Option<u64>,
}

impl<H: Here> Wishes<H> {
    pub(super) fn new(
        local: Arc<Local>,
        relay: Arc<Relay>,
        backend: Arc<Backend>,
        here: H,
    ) -> Self {
        Self {
            local,
            relay,
            backend,
            here,
            complained: None,
            of_clients: Vec::new(),
            order: Order::default(),
            unheard: None,
        }
    }

    /// Carries out one message; a break is the backend's goodbye. Waits while there is more than the
    /// clients' shards can take.
    pub(super) async fn carry_out(&mut self, asked: Vec<BackendRequest>) -> ControlFlow<()> {
        self.announce(&asked).await;
        for asked in asked {
            match asked {
                BackendRequest::Packet {
                    c,
                    p: packet,
                    volatile,
                } => {
                    let packet = FromBackend::Packet { packet, volatile };
                    self.of_clients.push((c, packet));
                }
                BackendRequest::Close { c } => self.of_clients.push((c, FromBackend::Close)),
                BackendRequest::Join { c, nsp, rooms } => {
                    for room in &rooms {
                        if let Err(error) = RoomName::check(room) {
                            self.refused(&error);
                        }
                    }
                    self.of_clients.push((c, FromBackend::Join(nsp, rooms)));
                }
                BackendRequest::Leave { c, nsp, rooms } => {
                    self.of_clients.push((c, FromBackend::Leave(nsp, rooms)));
                }
                BackendRequest::Data { c, nsp, data } => {
                    self.of_clients.push((c, FromBackend::Keep(nsp, data)));
                }
                BackendRequest::Emit(emit) => {
                    self.ask_clients().await;
                    self.emit(emit).await;
                }
                BackendRequest::Ask { q, timeout, emit } => {
                    self.ask_clients().await;
                    let patience = timeout.map_or(ANSWERS, Duration::from_millis);
                    self.ask(q, emit, patience).await;
                }
                BackendRequest::Relay { to, body } => {
                    let word = Word {
                        from: self.backend.about.id.to_string(),
                        to,
                        body: Some(body),
                    };
                    self.relay.say_to_backends(&self.local, &word);
                }
                BackendRequest::Done { n } => {
                    // What it said to that belongs to it.
                    self.ask_clients().await;
                    let limit = self.local.backends.rules.queue;
                    let clients = self.backend.dealt_with(n, limit);
                    self.local.hub.read_on(clients).await;
                }
                BackendRequest::Judge {} => self.backend.judge(),
                BackendRequest::Verdict {
                    q,
                    token,
                    status,
                    headers,
                    body,
                } => {
                    let verdict = Verdict {
                        refusal: status.map(|status| (status, body)),
                        headers,
                        token,
                    };
                    self.backend.decide(q, verdict);
                }
                BackendRequest::Take {} => self.local.backends.take(&self.backend),
                BackendRequest::Ready(_) => {}
                BackendRequest::Bye {} => {
                    self.ask_clients().await;
                    return ControlFlow::Break(());
                }
            }
        }
        self.ask_clients().await;
        ControlFlow::Continue(())
    }

    async fn ask_clients(&mut self) {
        if !self.of_clients.is_empty() {
            let wishes = std::mem::take(&mut self.of_clients);
            let hub = &self.local.hub;
            hub.ask_clients(&mut self.order, self.backend.number, wishes, &self.here)
                .await;
        }
    }

    /// Tells the peers of the rooms that clients are to join. Whoever hears what follows may answer it at
    /// another node, and is to reach them. A peer that does not listen holds a backend up only once.
    async fn announce(&mut self, asked: &[BackendRequest]) {
        /// Between live nodes it takes a millisecond.
        const PATIENCE: Duration = Duration::from_millis(100);
        let peers = &self.relay.peers;
        let joins = asked.iter().filter_map(|asked| match asked {
            BackendRequest::Join { nsp, rooms, .. } => Some((nsp, rooms)),
            _ => None,
        });
        let rooms = joins.flat_map(|(nsp, rooms)| rooms.iter().map(move |room| (nsp, room)));
        let announced = rooms.map(|(nsp, room)| peers.expect(nsp, room)).max();
        if let Some(announced) = announced
            && self.unheard.is_none_or(|unheard| peers.is_known(unheard))
        {
            let is_known = peers.know(announced, PATIENCE).await;
            self.unheard = (!is_known).then_some(announced);
        }
    }

    async fn emit(&mut self, emit: Emit) {
        let Some((request, reach)) = self.request(emit) else {
            return;
        };
        let hub = &self.local.hub;
        let begun = hub.begin_of_backend(&self.local, &mut self.order, request, &reach);
        match begun.await {
            Ok(Some(begun)) if begun.is_kept_later() => drop(tokio::spawn(kept(begun))),
            Ok(_) => {}
            Err(error) => self.refused(&error),
        }
    }

    async fn ask(&mut self, question: u64, emit: Emit, patience: Duration) {
        let Some((mut request, reach)) = self.request(emit) else {
            return;
        };
        request.local = reach.near;
        // The backend itself looks at the clock: by then the answers of peers must be there.
        let of_peers = patience - (patience / 10).min(ON_THE_WAY);
        let asked = self.relay.ask_beyond(
            &self.local,
            &mut self.order,
            request,
            patience,
            of_peers,
            &reach.except,
        );
        let asked = match asked.await {
            Ok(asked) => asked,
            Err(error) => return self.refused(&error),
        };
        let backend = self.backend.clone();
        tokio::spawn(async move {
            let tell = |answer| match answer {
                Answered::Sent(clients) => backend.say(ToBackend::Asked(question, clients)),
                Answered::By((_, data, attachments)) => {
                    let text = socket::text_of_ack("/", question, attachments.len(), &data);
                    let packet = Packet { text, attachments };
                    backend.say(ToBackend::Answered(question, packet));
                }
            };
            asked.each(tell).await;
        });
    }

    /// An emit as the switchboard takes it.
    fn request(&mut self, emit: Emit) -> Option<(EmitRequest, Reach)> {
        let Emit {
            nsp,
            rooms,
            except,
            volatile,
            p: Packet { text, attachments },
            near,
            skip,
        } = emit;
        let data = socket::envelope(&text).ok().map(|envelope| envelope.data);
        let Some(Ok(event)) = data.map(socket::event) else {
            self.refused(&"it is no event");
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
        let reach = Reach { near, except: skip };
        Some((request, reach))
    }

    fn refused(&mut self, error: &dyn std::fmt::Display) {
        const QUIET: Duration = Duration::from_secs(10);
        if self.complained.is_none_or(|at| at.elapsed() > QUIET) {
            self.complained = Some(Instant::now());
            tracing::warn!(backend = &*self.backend.about.name, %error, "what it asks for is refused");
        }
    }
}

/// Waits until the histories of recoverable rooms have an emit.
async fn kept(begun: Begun) {
    if let Err(error) = begun.kept().await {
        tracing::warn!(%error, "an emit of a backend was not kept");
    }
}

//! What backends ask of this node's clients, and clients whose backend is gone.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    EmitError, Hub,
    order::{Listeners, Order},
    publish::Begun,
};
use crate::{
    event::{EmitRequest, RoomClass},
    linked_servers::message::{ClientNumber, FromBackend, shard_of},
    shard::{command::Command, context::Plane, state_cell::Shared},
};

/// Between two portions of clients whose backend is gone.
const BREATH: Duration = Duration::from_millis(20);

/// How long the next portion waits for backends that have much to do.
const PATIENCE: Duration = Duration::from_secs(1);

/// Whom an emit of a backend is for. One that is linked with several nodes says it to each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// This node's clients only: another node passes it on.
    pub near: bool,
    /// Nodes that hear it from the backend itself.
    pub except: Vec<String>,
}

/// What a backend asks of clients of one shard, in order.
pub(crate) type ShardWishes = Vec<(ClientNumber, FromBackend)>;

/// The thread that serves a backend's link. If that is a shard's, what the backend asks of this shard's clients is
/// done without a way through its mailbox.
pub(crate) trait Here {
    /// Does it at once, if this is that shard, and nothing waits for it that came before; else gives it back.
    fn ask(&self, shard: usize, backend: u64, wishes: ShardWishes) -> Result<(), ShardWishes>;
}

/// A thread that is no shard's.
pub(crate) struct Apart;

impl Here for Apart {
    fn ask(&self, _shard: usize, _backend: u64, wishes: ShardWishes) -> Result<(), ShardWishes> {
        Err(wishes)
    }
}

impl Here for Shared {
    fn ask(&self, shard: usize, backend: u64, wishes: ShardWishes) -> Result<(), ShardWishes> {
        let mut state = self.borrow_mut();
        if state.index != shard || state.has_commands() {
            return Err(wishes);
        }
        state.step(|state| state.asked_by_backend(backend, wishes));
        Ok(())
    }
}

impl Hub {
    /// Does what a backend asks of clients, in order. Waits while their shards have more than they can
    /// take, and for events that the backend has said to them before.
    pub(crate) async fn ask_clients(
        &self,
        order: &mut Order,
        backend: u64,
        wishes: ShardWishes,
        here: &impl Here,
    ) {
        if !order.is_empty() {
            let follows = wishes.iter().filter(|(_, wish)| wish.follows_events());
            let shards = follows.fold(0, |all, (client, _)| all | 1_u64 << shard_of(*client));
            let listeners = Listeners { shards, peers: 0 };
            order.wait(&self.late, listeners).await;
        }
        let mut by_shard: Vec<Vec<_>> = self.shards.iter().map(|_| Vec::new()).collect();
        for (client, wish) in wishes {
            if let Some(wishes) = by_shard.get_mut(shard_of(client)) {
                wishes.push((client, wish));
            }
        }
        for (number, wishes) in by_shard.into_iter().enumerate() {
            if wishes.is_empty() {
                continue;
            }
            let Err(wishes) = here.ask(number, backend, wishes) else {
                // Others on this thread have their turn, too.
                tokio::task::coop::consume_budget().await;
                continue;
            };
            let shard = &self.shards[number];
            let Ok(place) = shard.mailbox.reserve().await else {
                continue;
            };
            if wishes.iter().any(|(_, wish)| wish.joins()) {
                shard.load.begin_joining();
            }
            // Clients wait for answers.
            shard.load.hurry();
            place.send(Command::Linked { backend, wishes });
            // It does not look into its mailbox while it rests.
            shard.wake.notify_one();
        }
    }

    /// Has clients read on that had to wait until their backend has room for them.
    pub async fn read_on(&self, clients: Vec<ClientNumber>) {
        for (number, shard) in self.shards.iter().enumerate() {
            let here = clients.iter().copied();
            let here: Vec<_> = here.filter(|it| shard_of(*it) == number).collect();
            if !here.is_empty() {
                let read_on = Command::run(move |state| state.have_room(&here));
                let _ = shard.mailbox.send(read_on).await;
            }
        }
    }

    /// Takes in an emit of a backend.
    pub async fn begin_of_backend(
        &self,
        plane: &Plane,
        order: &mut Order,
        mut request: EmitRequest,
        reach: &Reach,
    ) -> Result<Option<Begun>, EmitError> {
        let class = |room: &String| plane.handler.class(&request.namespace, room);
        let volatile = request.volatile;
        let is_kept = |room: &String| !volatile && class(room) == RoomClass::Recoverable;
        if !reach.near && request.rooms.iter().any(is_kept) {
            self.catch_up_on_joins().await;
        }
        if reach.near {
            request.local = true;
            // Their history has it from the node that passes it on.
            let (kept, others): (Vec<_>, Vec<_>) = request.rooms.into_iter().partition(is_kept);
            if others.is_empty() && !kept.is_empty() {
                return Ok(None);
            }
            request.rooms = others;
            request.except.extend(kept);
        }
        let begun = self.begin_beyond(plane, Some(order), request, &reach.except);
        begun.await.map(Some)
    }

    /// Waits until shards have put sockets into the rooms that backends have named before: a history is
    /// read from where one joined.
    async fn catch_up_on_joins(&self) {
        if self.shards.iter().any(|shard| shard.load.is_joining()) {
            self.ask_all(|_| ()).await;
        }
    }

    /// A backend has come. It may get namespaces by that, whose clients come again.
    pub async fn make_way(&self, plane: &Plane) {
        if plane.handler.gives_way().await {
            tracing::info!("all namespaces are those of linked servers from now on");
            self.ask_all(|state| state.make_way()).await;
        }
        if !plane.handler.expects_backends() {
            tracing::warn!(
                setting = "[[namespaces]]",
                "a backend is linked and gets no clients: say linked = true in the namespaces that it has"
            );
        }
    }

    /// Gives the clients of backends that are gone to those that are there, or closes them.
    pub async fn hand_over(&self, plane: &Plane) {
        loop {
            let mut clients = 0;
            for from in plane.backends.left_behind() {
                let counts = self.ask_all(move |state| state.succeed(&from)).await;
                clients += counts.into_iter().sum::<usize>();
            }
            if clients == 0 {
                return;
            }
            let began = Instant::now();
            sleep(BREATH).await;
            while plane.backends.are_busy() && began.elapsed() < PATIENCE {
                sleep(BREATH).await;
            }
        }
    }
}

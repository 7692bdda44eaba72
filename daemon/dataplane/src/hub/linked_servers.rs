//! The hub's side of linked servers: their commands, their emits, and failover of their clients.

use std::time::Duration;

use tidings_config::is_implicit_room;
use tokio::time::{Instant, sleep};

use super::Hub;
use crate::{
    event::{Emit, RoomClass},
    linked_servers::{
        message::{ClientCommand, ClientNumber, shard_of_client},
        reserved_rooms,
    },
    shard::{command::Command, context::DataPlane, state::ShardStateCell},
};

/// Delay between two batches of clients during failover.
const FAILOVER_BATCH_DELAY: Duration = Duration::from_millis(20);

/// Maximum time that the next failover batch waits for busy servers.
const BUSY_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// A linked server's commands for the clients of one shard, in order.
pub(crate) type ShardCommands = Vec<(ClientNumber, ClientCommand)>;

/// The thread that serves a link. On a shard's thread, commands for that shard take a fast path
/// that bypasses its mailbox.
pub(crate) trait LinkThread {
    /// Applies `commands` immediately if this is the thread of `shard` and no earlier commands are
    /// waiting. Otherwise returns them.
    fn try_apply_commands_inline(
        &self,
        shard: usize,
        server: u64,
        commands: ShardCommands,
    ) -> Result<(), ShardCommands>;
}

/// A `LinkThread` that belongs to no shard.
pub(crate) struct NonShardThread;

impl LinkThread for NonShardThread {
    fn try_apply_commands_inline(
        &self,
        _shard: usize,
        _backend: u64,
        commands: ShardCommands,
    ) -> Result<(), ShardCommands> {
        Err(commands)
    }
}

impl LinkThread for ShardStateCell {
    fn try_apply_commands_inline(
        &self,
        shard: usize,
        server: u64,
        commands: ShardCommands,
    ) -> Result<(), ShardCommands> {
        let mut state = self.borrow_mut();
        if state.index != shard || state.has_pending_commands() {
            return Err(commands);
        }
        state.run_step_and_flush(|state| state.apply_linked_server_commands(server, commands));
        Ok(())
    }
}

impl Hub {
    /// Applies a linked server's commands in order. Waits for mailbox space.
    pub(crate) async fn apply_client_commands(
        &self,
        linked_server_id: u64,
        commands: ShardCommands,
        link_thread: &impl LinkThread,
    ) {
        let mut by_shard: Vec<Vec<_>> = self.shards.iter().map(|_| Vec::new()).collect();
        for (client, command) in commands {
            if let Some(commands) = by_shard.get_mut(shard_of_client(client)) {
                commands.push((client, command));
            }
        }
        for (number, commands) in by_shard.into_iter().enumerate() {
            if commands.is_empty() {
                continue;
            }
            let Err(commands) =
                link_thread.try_apply_commands_inline(number, linked_server_id, commands)
            else {
                // Yield to other tasks on this thread.
                tokio::task::coop::consume_budget().await;
                continue;
            };
            let shard = &self.shards[number];
            let Ok(permit) = shard.mailbox.reserve().await else {
                continue;
            };
            if commands
                .iter()
                .any(|(_, command)| command.may_change_rooms())
            {
                shard.metrics.increment_pending_join_batches();
            }
            // Clients are waiting for replies, so skip the cooldown.
            shard.metrics.request_flush_cooldown_skip();
            permit.send(Command::ApplyClientCommands {
                linked_server_id,
                commands,
            });
            // A shard does not poll its mailbox during the cooldown.
            shard.loop_waker.notify_one();
        }
    }

    /// Resumes reading from clients that were paused until their server's queue had space.
    pub async fn resume_paused_clients(&self, clients: Vec<ClientNumber>) {
        for (number, shard) in self.shards.iter().enumerate() {
            let on_shard = clients.iter().copied();
            let on_shard: Vec<_> = on_shard
                .filter(|it| shard_of_client(*it) == number)
                .collect();
            if !on_shard.is_empty() {
                let resume = Command::from_closure(move |state| {
                    state.resume_backpressured_clients(&on_shard)
                });
                let _ = shard.mailbox.send(resume).await;
            }
        }
    }

    /// Called when a server links. If the handler hands its namespaces over, disconnects their
    /// clients so that they reconnect to the server, and returns `true`.
    pub async fn cede_namespaces_to_linked_servers(&self, plane: &DataPlane) -> bool {
        let handler = &plane.client_handler;
        let has_ceded = handler.cede_namespaces_to_linked_server().await;
        if has_ceded {
            tracing::info!("a server has linked; all namespaces are now handled by linked servers");
            self.query_shards(|state| state.close_clients_of_newly_linked_namespaces())
                .await;
        }
        has_ceded
    }

    /// Fails the clients of lost servers over to live ones, or closes them, in batches.
    pub async fn fail_over_lost_servers(&self, plane: &DataPlane) {
        loop {
            let mut clients = 0;
            for from in plane.linked_servers.servers_awaiting_failover() {
                let counts = self
                    .query_shards(move |state| state.fail_over_clients(&from))
                    .await;
                clients += counts.into_iter().sum::<usize>();
            }
            if clients == 0 {
                return;
            }
            let began = Instant::now();
            sleep(FAILOVER_BATCH_DELAY).await;
            while plane.linked_servers.is_any_server_busy() && began.elapsed() < BUSY_SERVER_TIMEOUT
            {
                sleep(FAILOVER_BATCH_DELAY).await;
            }
        }
    }
}

/// Returns whether an emit or action is an adapter's, and this node's clients belong to another
/// application: that of the default settings, which no linked server has replaced.
pub(crate) fn skips_own_clients(plane: &DataPlane, is_from_adapter: bool) -> bool {
    is_from_adapter && plane.client_handler.can_cede_namespaces()
}

/// Returns whether an emit to `room` is live whatever the room's class on any node, because it
/// belongs to a Socket.IO server's application, and to no channel.
#[inline]
pub(super) fn is_live_for_servers(plane: &DataPlane, emit: &Emit, room: &str) -> bool {
    let (handler, namespace) = (&plane.client_handler, &emit.request.namespace);
    skips_own_clients(plane, emit.options.is_from_adapter)
        || is_implicit_room(room)
            && (emit.options.server_id.is_some() || handler.is_namespace_linked(namespace))
            && !handler.fits_channel(namespace, room)
}

/// Returns whether a linked server may hold sockets in a namespace that this node does not serve.
pub(super) fn may_use_namespace(plane: &DataPlane, namespace: &str) -> bool {
    let peers = &plane.peers;
    plane.linked_servers.subscriptions.has_namespace(namespace)
        || peers.server_directory.knows_any_application()
            && (plane.client_handler.can_cede_namespaces()
                || peers.room_has_remote_members(namespace, reserved_rooms::ALL_EVENTS_ROOM))
}

/// Returns whether linked servers may have joined sockets to an emit's live rooms. They do not wait
/// until peers know of a join, so the emit must reach every node with sockets in the namespace.
pub(crate) fn is_namespace_wide(plane: &DataPlane, emit: &Emit) -> bool {
    let (handler, directory) = (&plane.client_handler, &plane.peers.server_directory);
    directory.may_have_servers()
        && (handler.is_namespace_linked(&emit.request.namespace)
            || emit.options.server_id.is_some()
            || handler.can_cede_namespaces() && directory.read().has_servers())
}

/// Adds to a backend's room names the rooms that linked servers name by the same numbers.
pub(crate) fn add_numeric_aliases(plane: &DataPlane, namespace: &str, rooms: &mut Vec<String>) {
    let handler = &plane.client_handler;
    let alias_of = |room: &String| {
        reserved_rooms::numeric_alias(room).filter(|_| {
            (handler.has_linked_namespaces() || plane.peers.server_directory.read().has_servers())
                && handler.room_class(namespace, room) == RoomClass::Live
        })
    };
    let aliases: Vec<String> = rooms.iter().filter_map(alias_of).collect();
    rooms.extend(aliases);
}

/// Applies `add_numeric_aliases` to an emit, unless a linked server sent it or a peer has already
/// done so.
pub(crate) fn add_numeric_aliases_to_emit(plane: &DataPlane, emit: &mut Emit) {
    let request = &mut emit.request;
    if !request.local_only && emit.options.server_id.is_none() {
        add_numeric_aliases(plane, &request.namespace, &mut request.rooms);
        add_numeric_aliases(plane, &request.namespace, &mut request.excluded_rooms);
    }
}

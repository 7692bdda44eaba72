//! The one entry point for emits, joins, removals and logouts.
//!
//! Recoverable events reach clients from their slots' owners, and everything else from this node, so
//! the two could overtake each other. A sender *parks* a command until the earlier ones that share a
//! client or a room with it have got far enough. Other commands pass it.
//!
//! | module | contents |
//! |---|---|
//! | `footprint` | PURE: which command must follow which |
//! | `schedule` | PURE: when parked commands start |
//! | `lag` | PURE: whether parked commands stay late |
//! | `client_action` | applies a hook's action to its client |
//! | `announce` | prepares the cluster for a linked server's joins |
//! | `appends` | the appends in flight that started without the queue |
//! | `command` | the commands, with their footprints and effects |
//! | `queue` | the task that runs a schedule |

mod announce;
mod appends;
mod client_action;
mod command;
mod footprint;
mod lag;
mod queue;
mod schedule;

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use tidings_history::AppendBatch;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::relay::{
    ClusterQueryResult, PendingClusterAcks, acks::emit_with_ack, actions::NodeScope,
    barrier::wait_for_delivery, linked_servers::InterServerMessage,
};
use crate::{
    event::Emit,
    handler::EffectSender,
    hub::{
        EmitError, EmitReceipt, LocalNode, availability,
        linked_servers::{LinkThread, ShardCommands, add_numeric_aliases_to_emit},
        publish::PendingEmit,
    },
    linked_servers::message::{ClientCommand, ClientNumber},
    recovery::service::AppendPolicy,
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};
pub(super) use announce::UpcomingRooms;
use appends::{Append, Appends};
use command::{
    Command, action_bytes, describe_action, describe_client_command, describe_emit,
    describe_emit_to,
};
use footprint::{Footprint, Kind};
use queue::Queue;

/// Time for which a node may be suspended, and still append what it had been sent before.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Number of leaves of a linked server's clients that are remembered.
const MAX_RECENT_LEAVERS: usize = 1024;

/// Time after which an action, or the rest of a batch, no longer waits for an overloaded cluster.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the commands of one request, connection or hook response in order.
///
/// Submitting a command waits only for backpressure. The command then takes effect even if the sender
/// and the future for its result are dropped.
pub struct OrderedSender {
    node: Arc<LocalNode>,
    append_policy: AppendPolicy,
    /// Whether recoverable events of different slots keep their order too, at a round trip each.
    orders_slots: bool,
    /// An error if this is a batch that began before the node had joined. Its later emits must fail too.
    batch_availability: Result<(), EmitError>,
    /// The appends in flight that started without the queue.
    appends: Appends,
    /// The clients that a linked server has recently taken out of a room.
    recent_leavers: VecDeque<ClientNumber>,
    /// Created for the first command that may have to wait, or be waited for.
    queue: Option<Queue>,
}

/// An emit that a sender has accepted.
#[must_use = "the emit may still fail"]
pub enum Submitted<T> {
    /// The command has started.
    Started(T),
    /// The command is in the sender's queue.
    Queued(oneshot::Receiver<Result<T, EmitError>>),
}

impl OrderedSender {
    /// Creates the sender of a backend that retries failed emits itself.
    pub fn new(node: Arc<LocalNode>) -> Self {
        Self {
            node,
            append_policy: AppendPolicy::SenderRetries,
            orders_slots: false,
            batch_availability: Ok(()),
            appends: Appends::default(),
            recent_leavers: VecDeque::new(),
            queue: None,
        }
    }

    /// Creates the sender of a backend that cannot retry, so that the node retries its appends.
    pub fn with_node_retries(node: Arc<LocalNode>) -> Self {
        Self {
            append_policy: AppendPolicy::NodeRetries,
            ..Self::new(node)
        }
    }

    /// Creates the sender of a linked server, which is told whether the node's retries succeed.
    pub(super) fn for_link(node: Arc<LocalNode>) -> Self {
        Self {
            append_policy: AppendPolicy::NodeRetriesAndReports,
            ..Self::new(node)
        }
    }

    /// Creates the sender of a hook's response.
    pub fn for_hook(node: Arc<LocalNode>) -> Self {
        Self {
            orders_slots: true,
            ..Self::with_node_retries(node)
        }
    }

    /// Creates the sender of a request whose emits share one wait for an overloaded cluster.
    pub fn for_batch(node: Arc<LocalNode>) -> Self {
        let mut batch = AppendBatch::default();
        batch.deadline = Some(Instant::now() + ADMISSION_TIMEOUT);
        Self {
            append_policy: AppendPolicy::SenderRetriesBatch(batch, Arc::default()),
            batch_availability: availability::check(&node),
            ..Self::new(node)
        }
    }

    /// Returns whether an overloaded cluster has refused the batch's first emit.
    pub fn is_batch_refused(&self) -> bool {
        matches!(&self.append_policy, AppendPolicy::SenderRetriesBatch(batch, is_queue_full)
            if batch.is_refused() || is_queue_full.load(Ordering::Relaxed))
    }

    /// Submits an emit.
    pub async fn emit(
        &mut self,
        emit: impl Into<Emit>,
    ) -> Result<Submitted<PendingEmit>, EmitError> {
        let mut planned = self.node.hub.plan_emit(&self.node, emit.into())?;
        self.batch_availability.clone()?;
        let is_logged = planned.plan.is_logged();
        let follows_appends = planned.plan.has_live_room() || self.orders_slots;
        let kind = Kind::Emit {
            is_logged,
            follows_appends,
        };
        if !self.can_start_now(follows_appends) {
            let (footprint, (reply, result)) = (
                describe_emit(&self.node, kind, &planned.emit),
                oneshot::channel(),
            );
            self.enqueue(footprint, Command::Emit(Box::new(planned), reply))
                .await;
            return Ok(Submitted::Queued(result));
        }
        let pending = self
            .node
            .hub
            .execute_emit(&self.node, &mut planned, &mut self.append_policy)
            .await?;
        if let Some(commit) = pending.commit.clone() {
            self.appends.push(Append {
                kind,
                namespace: planned.emit.request.namespace,
                rooms: planned.emit.request.rooms,
                excluded_rooms: planned.emit.request.excluded_rooms,
                commit,
            });
        }
        Ok(Submitted::Started(pending))
    }

    /// Submits an emit that requests acknowledgements.
    pub async fn emit_with_ack(
        &mut self,
        emit: impl Into<Emit>,
        timeout: Duration,
    ) -> Result<Submitted<PendingClusterAcks>, EmitError> {
        let mut emit = emit.into();
        add_numeric_aliases_to_emit(&self.node, &mut emit);
        if self.can_start_now(true) {
            return emit_with_ack(&self.node, emit, timeout, self.append_policy.patience())
                .await
                .map(Submitted::Started);
        }
        self.node.hub.validate_emit(&self.node, &emit)?;
        let kind = Kind::Emit {
            is_logged: false,
            follows_appends: true,
        };
        let (footprint, (reply, result)) =
            (describe_emit(&self.node, kind, &emit), oneshot::channel());
        self.enqueue(
            footprint,
            Command::EmitWithAck(Box::new(emit), timeout, reply),
        )
        .await;
        Ok(Submitted::Queued(result))
    }

    /// Submits a join, leave or disconnect for the sockets of all nodes. The returned future yields
    /// their number, and the nodes that did not confirm. After an error, nothing has changed.
    pub async fn apply_action(
        &mut self,
        target: SocketSelector,
        action: SocketAction,
    ) -> Result<impl Future<Output = ClusterQueryResult<usize>> + use<>, EmitError> {
        let command = ActionCommand {
            target,
            action,
            source: ActionSource::Backend,
        };
        let scope = NodeScope {
            is_retried_by_caller: matches!(self.append_policy, AppendPolicy::SenderRetries),
            ..NodeScope::default()
        };
        let (result, node) = (self.submit_action(command, scope).await?, self.node.clone());
        Ok(result.map(move |result| {
            result.unwrap_or_else(|_| ClusterQueryResult {
                merged_value: 0,
                unresponsive_peers: vec![node.node_name().into()],
            })
        }))
    }

    /// Submits a hook's action for the client that has caused the request. `socket` selects that
    /// client in case `connection` has ended. The returned future yields whether it took effect.
    pub async fn apply_client_action(
        &mut self,
        connection: Option<EffectSender>,
        socket: SocketSelector,
        action: SocketAction,
    ) -> impl Future<Output = bool> + use<> {
        let command = ActionCommand {
            target: socket,
            action,
            source: ActionSource::Backend,
        };
        let (footprint, (reply, result)) =
            (describe_action(&self.node, &command), oneshot::channel());
        self.enqueue(
            footprint,
            Command::ClientAction(Box::new(command), connection, reply),
        )
        .await;
        result.map(|it| it == Ok(true))
    }

    /// Runs `revoke`, which ends or restricts logins, once all nodes have delivered the events that
    /// this one has acknowledged. Not before, because peers may pull whatever is in the store.
    pub async fn end_logins<T>(&mut self, revoke: impl Future<Output = T>) -> T {
        self.sync().await.await;
        wait_for_delivery(&self.node, &self.node.peers.live_peer_names()).await;
        revoke.await
    }

    /// Submits a message for linked servers.
    pub async fn send_to_servers(&mut self, message: InterServerMessage) {
        match self.can_start_now(false) {
            true => message.send_in_turn(&self.node).await,
            false => {
                self.enqueue(Footprint::of_message(), Command::Message(message))
                    .await
            }
        }
    }

    pub(super) async fn submit_action(
        &mut self,
        command: ActionCommand,
        scope: NodeScope,
    ) -> Result<oneshot::Receiver<ClusterQueryResult<usize>>, EmitError> {
        let large_actions = &self.node.hub.sender_queues.large_actions;
        let admission = large_actions.admit(action_bytes(&command));
        let permit = match self.append_policy.is_retried_by_node() {
            true => admission.await,
            false => timeout(ADMISSION_TIMEOUT, admission)
                .await
                .or(Err(EmitError::Overloaded))?,
        };
        let (footprint, (reply, result)) =
            (describe_action(&self.node, &command), oneshot::channel());
        self.enqueue(
            footprint,
            Command::Action(Box::new(command), scope, permit, reply),
        )
        .await;
        Ok(result)
    }

    /// Submits a linked server's commands for its own clients.
    pub(super) async fn apply_client_commands(
        &mut self,
        server: u64,
        commands: ShardCommands,
        thread: &impl LinkThread,
    ) {
        for (client, _) in commands
            .iter()
            .filter(|(_, it)| matches!(it, ClientCommand::LeaveRooms(..)))
        {
            self.recent_leavers.truncate(MAX_RECENT_LEAVERS - 1);
            self.recent_leavers.push_front(*client);
        }
        if self.can_start_now(
            commands
                .iter()
                .any(|(_, it)| it.must_wait_for_earlier_emits() || it.may_change_rooms()),
        ) {
            return self
                .node
                .hub
                .apply_client_commands(server, commands, thread)
                .await;
        }
        for (client, command) in commands {
            let mut footprint = describe_client_command(client, &command);
            // A client that returns must not get what was emitted after its leave.
            footprint.may_get_earlier_events =
                footprint.kind == Kind::Join && !self.recent_leavers.contains(&client);
            self.enqueue(
                footprint,
                Command::Client {
                    server,
                    client,
                    command,
                },
            )
            .await;
        }
    }

    /// Parks all later commands until the events of some rooms reach this node.
    pub(super) async fn announce<'a>(&mut self, rooms: impl Iterator<Item = UpcomingRooms<'a>>) {
        if let Some(announced) = announce::start(&self.node, rooms) {
            self.enqueue(
                Footprint::new(Kind::Announcement),
                Command::Announcement(announced),
            )
            .await;
        }
    }

    /// Returns a receiver that resolves once the commands so far have started, or `None` if they have.
    pub(super) async fn watch_start(&mut self) -> Option<oneshot::Receiver<()>> {
        self.submit_marker(false).await
    }

    /// Returns a future that resolves once the commands so far have reached this node's shards, and
    /// their changes of recoverable rooms are confirmed.
    pub(super) async fn sync(&mut self) -> impl Future<Output = ()> + use<> {
        let (reached, hub) = (self.submit_marker(true).await, self.node.hub.clone());
        async move {
            if let Some(reached) = reached {
                let _ = reached.await;
            }
            hub.query_shards(|_| ()).await;
        }
    }

    async fn submit_marker(&mut self, is_sync: bool) -> Option<oneshot::Receiver<()>> {
        if self.can_start_now(is_sync) {
            return None;
        }
        let (reply, reached) = oneshot::channel();
        self.enqueue(
            Footprint::new(Kind::Marker { is_sync }),
            Command::Marker(reply),
        )
        .await;
        Some(reached)
    }

    /// Returns whether there is certainly nothing to wait for, as when all emits are of one class.
    fn can_start_now(&mut self, follows_appends: bool) -> bool {
        self.appends.allow_start(follows_appends) && self.queue.as_ref().is_none_or(Queue::is_idle)
    }

    async fn enqueue(&mut self, footprint: Footprint, command: Command) {
        let queue = self.queue.get_or_insert_with(|| {
            Queue::spawn(
                self.node.clone(),
                self.append_policy.clone(),
                !self.orders_slots,
            )
        });
        while let Some(it) = self.appends.pop() {
            let footprint = describe_emit_to(
                &self.node,
                it.kind,
                &it.namespace,
                &it.rooms,
                &it.excluded_rooms,
            );
            queue.track(footprint, it.commit.map(drop).boxed());
        }
        queue.push(footprint, command).await;
    }
}

impl<T> Submitted<T> {
    /// Waits until the emit has started.
    pub async fn wait_for_start(self) -> Result<T, EmitError> {
        match self {
            Self::Started(started) => Ok(started),
            Self::Queued(result) => result.await.unwrap_or(Err(EmitError::NodeDraining)),
        }
    }
}

impl Submitted<PendingEmit> {
    /// Returns whether the emit has succeeded already.
    pub fn is_complete(&self) -> bool {
        matches!(self, Self::Started(it) if !it.needs_log_commit())
    }

    /// Waits until the emit is delivered, and committed in all its recoverable rooms.
    pub async fn wait_for_commit(self) -> Result<EmitReceipt, EmitError> {
        self.wait_for_start().await?.wait_for_commit().await
    }
}

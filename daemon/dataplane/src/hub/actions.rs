//! Applies joins, leaves and disconnects to this node's sockets.

use std::{iter::Sum, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    Hub,
    linked_servers::{add_numeric_aliases, skips_own_clients},
    subscribers,
};
use crate::{
    recovery::commands::{SocketChange, SocketCommand, Subject},
    shard::{
        command::Command,
        context::DataPlane,
        target::{ActionCommand, ActionSource, ActionTime, SocketAction},
    },
};

/// Time after which a join whose records are not committed counts as unconfirmed.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of sockets on a shard, and the commits that their joins wait for.
type ShardOutcome = (usize, Vec<oneshot::Receiver<()>>);

/// The result of an action on one node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ActionOutcome {
    pub(crate) sockets: usize,
    /// Whether the action is in full effect. If not, a disk, a peer or a linked server has not responded.
    pub(crate) is_confirmed: bool,
}

impl Sum for ActionOutcome {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(
            Self {
                sockets: 0,
                is_confirmed: true,
            },
            |all, part| Self {
                sockets: all.sockets + part.sockets,
                is_confirmed: all.is_confirmed && part.is_confirmed,
            },
        )
    }
}

impl Hub {
    /// Queues an action for the shards and subscribed servers, so that later events follow it.
    /// Returns a future for its outcome.
    pub(crate) async fn start_action(
        &self,
        plane: &DataPlane,
        mut command: ActionCommand,
        time: ActionTime,
    ) -> impl Future<Output = ActionOutcome> + use<> {
        let mut in_servers = None;
        if command.source == ActionSource::Backend {
            add_numeric_aliases_to_action(plane, &mut command);
            in_servers = subscribers::start_socket_action(
                plane,
                &command.target,
                &command.action,
                time.issued_ms,
            );
        }
        command.report_removal(&*plane.client_handler);
        let (is_join, peers) = (command.action.is_join(), plane.peers.clone());
        let must_wait = must_report_before_next_command(plane, &command);
        let mut in_shards = match skips_own_clients(plane, command.source == ActionSource::Adapter)
        {
            true => Vec::new(),
            false => self.send_action_to_shards(Arc::new(command), time).await,
        };
        let mut applied = Vec::new();
        if must_wait && !in_shards.is_empty() {
            for shard in self.shards.iter() {
                shard.metrics.request_flush_cooldown_skip();
                shard.loop_waker.notify_one();
            }
            for shard in std::mem::take(&mut in_shards) {
                applied.extend(shard.await);
            }
        }
        async move {
            for shard in in_shards {
                applied.extend(shard.await);
            }
            let has_new_members = is_join && applied.iter().any(|(sockets, _)| *sockets > 0);
            let (mut in_shards, in_servers, is_announced) = tokio::join!(
                wait_for_commits(applied),
                OptionFuture::from(in_servers),
                OptionFuture::from(has_new_members.then(|| peers.wait_for_all_announcement_acks())),
            );
            in_shards.is_confirmed &= is_announced != Some(false);
            in_servers.into_iter().chain([in_shards]).sum()
        }
    }

    async fn send_action_to_shards(
        &self,
        command: Arc<ActionCommand>,
        time: ActionTime,
    ) -> Vec<oneshot::Receiver<ShardOutcome>> {
        let mut outcomes = Vec::with_capacity(self.shards.len());
        for shard in self.shards.iter() {
            let Ok(permit) = shard.mailbox.reserve().await else {
                continue;
            };
            // Until a shard has applied a join, it gets the emits to all rooms.
            let joining = command.action.is_join().then(|| shard.metrics.clone());
            if let Some(metrics) = &joining {
                metrics.increment_pending_join_batches();
            }
            let (command, (outcome_tx, outcome_rx)) = (command.clone(), oneshot::channel());
            permit.send(Command::from_closure(move |state| {
                let _ = outcome_tx.send(state.apply_socket_action(&command, time));
                if let Some(metrics) = joining {
                    metrics.decrement_pending_join_batches();
                }
            }));
            outcomes.push(outcome_rx);
        }
        outcomes
    }
}

/// Returns whether a server's action may change the sockets of another server on this node. Shards
/// report such changes, whereas the sender's next message or event goes directly to that server.
fn must_report_before_next_command(plane: &DataPlane, command: &ActionCommand) -> bool {
    if command.source == ActionSource::Backend {
        return false;
    }
    let servers = plane.linked_servers.connected_servers();
    servers.iter().any(|it| !it.info.is_adapter)
        && (servers.len() > 1 || plane.peers.cluster().is_some())
}

async fn wait_for_commits(shards: Vec<ShardOutcome>) -> ActionOutcome {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut outcome = ActionOutcome {
        sockets: 0,
        is_confirmed: true,
    };
    for (sockets, commits) in shards {
        outcome.sockets += sockets;
        for commit in commits {
            match timeout_at(deadline, commit).await {
                Ok(Ok(())) => {}
                // The socket has gone, and may return without the room.
                Ok(Err(_)) => outcome.sockets -= 1,
                Err(_) => outcome.is_confirmed = false,
            }
        }
    }
    outcome
}

/// Makes a backend's action apply to the rooms that linked servers name by numbers.
pub(crate) fn add_numeric_aliases_to_action(plane: &DataPlane, command: &mut ActionCommand) {
    let target = &mut command.target;
    if let Some(namespace) = &target.namespace {
        add_numeric_aliases(plane, namespace, &mut target.rooms);
        add_numeric_aliases(plane, namespace, &mut target.except);
        if let SocketAction::Leave(rooms) = &mut command.action {
            add_numeric_aliases(plane, namespace, rooms);
        }
    }
}

/// Adds the numeric aliases of its rooms to a stored command that this node has missed.
pub(crate) fn add_numeric_aliases_to_stored_command(
    plane: &DataPlane,
    command: &mut SocketCommand,
) {
    let Some(namespace) = &command.namespace else {
        return;
    };
    let selected = command.subjects.iter().filter_map(|subject| match subject {
        Subject::Member(room) => Some(room.clone()),
        Subject::User(_) | Subject::Login(_) => None,
    });
    let mut rooms = Vec::from_iter(selected);
    let count = rooms.len();
    add_numeric_aliases(plane, namespace, &mut rooms);
    command
        .subjects
        .extend(rooms.drain(count..).map(Subject::Member));
    add_numeric_aliases(plane, namespace, &mut command.except);
    if let SocketChange::Join(rooms) | SocketChange::Leave(rooms) = &mut command.change {
        add_numeric_aliases(plane, namespace, rooms);
    }
}

//! Applies a hook's action to the client that has caused the request.

use std::{sync::Arc, time::Duration};

use tidings_common::clock::now_ms;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    handler::{Effect, EffectSender, SocketContext},
    hub::{LocalNode, order::OrderTimeout},
    ingress::relay::{
        actions::{NodeScope, start_action},
        offline_clients::affects_offline_clients,
    },
    login::LossReason,
    recovery::{commands::SocketChange, unrecorded::UnrecordedChanges},
    shard::target::{ActionCommand, SocketAction},
};

/// Maximum wait for a client's joins to take effect.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends an action to the client's shard. The returned future must be run, and yields whether the
/// action has taken effect.
pub(super) async fn start(
    node: Arc<LocalNode>,
    connection: Option<EffectSender>,
    command: ActionCommand,
) -> impl Future<Output = bool> {
    let (applied_tx, applied) = oneshot::channel();
    if let Some(connection) = connection {
        connection
            .send(to_effects(&command.action, applied_tx))
            .await;
    }
    async move {
        if command.action.is_join() {
            match timeout(JOIN_TIMEOUT, applied).await {
                Ok(Ok(())) => {}
                // No client is left to be told.
                Ok(Err(_)) => store_missed_join(&node, command).await,
                Err(_) => {
                    node.hub.order_timeouts.report(OrderTimeout::Confirmation);
                    return false;
                }
            }
            return true;
        }
        let is_applied = applied.await.is_ok();
        if !is_applied || !matches!(command.action, SocketAction::Leave(_)) {
            // The socket is offline or on another connection, or could return before its record is gone.
            let result = start_action(node, command, NodeScope::default())
                .await
                .await;
            return is_applied || result.unresponsive_peers.is_empty();
        }
        if node.client_handler.tracks_removals() && node.peers.cluster().is_some() {
            // The socket has left already. Leaving no rooms only tells the peers of a removal.
            let notice = ActionCommand {
                action: SocketAction::Leave(Vec::new()),
                ..command
            };
            start_action(node, notice, NodeScope::default()).await.await;
        }
        true
    }
}

/// Keeps a socket whose connection has ended from recovering without its new rooms. It is not added to
/// them on another connection, where no removal could cancel the join.
async fn store_missed_join(node: &LocalNode, command: ActionCommand) {
    if affects_offline_clients(node, &command)
        && let [socket_id] = &command.target.rooms[..]
    {
        let changes = UnrecordedChanges {
            namespace: command.target.namespace,
            socket_id: socket_id.as_str().into(),
            changes: vec![(
                SocketChange::Join(command.action.rooms().to_vec()),
                now_ms(),
            )],
            may_be_replaced: true,
        };
        let _ = node
            .recovery_service
            .store_unrecorded_changes(changes)
            .await;
    }
}

/// Returns an action's effects. If the socket is gone, `applied_tx` is dropped.
fn to_effects(action: &SocketAction, applied_tx: oneshot::Sender<()>) -> Vec<Effect> {
    let rooms = action.rooms().iter().map(|room| room.as_str().into());
    let removal = match action {
        SocketAction::Join(_) => {
            // A snapshot is read once the client receives the rooms' events.
            let confirm = Effect::ReadAndSendSnapshot {
                buffered_rooms: Vec::new(),
                read_snapshot: Box::pin(async move {
                    let _ = applied_tx.send(());
                    Vec::new()
                }),
            };
            return rooms.map(Effect::JoinRoom).chain([confirm]).collect();
        }
        SocketAction::Leave(_) => Effect::EvictFromRooms(rooms.collect(), LossReason::Removed),
        SocketAction::Disconnect { close } => Effect::Disconnect {
            close_connection: *close,
        },
        SocketAction::CloseTransport => Effect::CloseForRetry,
    };
    let confirm = move |_: &mut SocketContext<'_>| {
        let _ = applied_tx.send(());
    };
    vec![Effect::RunCallback(Box::new(confirm)), removal]
}

//! Runs the actions in a hook's response, in order.

use std::{sync::Arc, time::Duration};

use tidings_dataplane::{
    event::{EmitRequest, Event},
    handler::{Effect, EffectSender, SocketContext},
    hub::{LocalNode, order::EmitOrderTracker},
    login::LossReason,
    shard::target::{SocketAction, SocketSelector},
};
use tokio::{sync::oneshot, time::timeout};

use super::{
    Hook,
    response::{EmitAction, HookAction},
    wire::HookPayload,
};

/// Maximum time to wait for a client's room joins to take effect.
const ROOM_JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs hook actions on the local node.
#[derive(Clone)]
pub(super) struct ActionRunner(pub(super) Arc<LocalNode>);

impl ActionRunner {
    /// Runs `actions` one after another for the client that sent `payload`.
    pub(super) async fn run(
        &self,
        hook: &Hook,
        payload: &HookPayload,
        sender: Option<&EffectSender>,
        actions: Vec<HookAction>,
    ) {
        let mut order = EmitOrderTracker::with_node_retries();
        for (nth, action) in actions.into_iter().enumerate() {
            match (action, sender) {
                (HookAction::Emit(emit), _) => {
                    let id = format!("{}:{nth}", payload.id);
                    let emitted = self.emit(&mut order, &payload.namespace, *emit, id).await;
                    let error = emitted.err();
                    hook.metrics.record_emit_action_result(hook.name(), error);
                }
                (HookAction::JoinRooms(rooms), Some(sender)) => {
                    join_rooms_and_wait(sender, rooms).await
                }
                // The client has disconnected.
                (HookAction::JoinRooms(_), None) => {}
                (HookAction::LeaveRooms(rooms), _) => {
                    let names = rooms.iter().map(|room| room.as_str().into());
                    let evict = Effect::EvictFromRooms(names.collect(), LossReason::Removed);
                    if !apply_if_connected(sender, vec![evict]).await {
                        self.apply_to_absent_socket(hook, payload, SocketAction::Leave(rooms))
                            .await;
                    }
                }
                (HookAction::Disconnect(close), _) => {
                    let effect = Effect::Disconnect {
                        close_connection: close,
                    };
                    if !apply_if_connected(sender, vec![effect]).await {
                        self.apply_to_absent_socket(
                            hook,
                            payload,
                            SocketAction::Disconnect { close },
                        )
                        .await;
                    }
                }
            }
        }
    }

    /// Applies an action to a socket that is offline, or has recovered on another connection.
    async fn apply_to_absent_socket(
        &self,
        hook: &Hook,
        payload: &HookPayload,
        action: SocketAction,
    ) {
        let target = SocketSelector {
            namespace: Some(payload.namespace.to_string()),
            ..SocketSelector::for_socket(&payload.socket_id)
        };
        if let Some(relay) = hook.cluster_relay.get() {
            relay
                .queries
                .apply_socket_action(&self.0, target, action)
                .await;
        }
    }

    async fn emit(
        &self,
        order: &mut EmitOrderTracker,
        namespace: &str,
        emit: EmitAction,
        id: String,
    ) -> Result<(), String> {
        if emit.rooms.is_empty() != emit.is_broadcast {
            return Err(
                "an emit must target either rooms and users, or everyone with broadcast".into(),
            );
        }
        let request = EmitRequest {
            namespace: emit.namespace.unwrap_or_else(|| namespace.to_owned()),
            rooms: emit.rooms,
            excluded_rooms: emit.excluded_rooms,
            event: Event {
                name: emit.event_name,
                args: emit.args,
                attachments: Vec::new(),
            },
            volatile: emit.volatile,
            idempotency_key: Some(id),
            local_only: false,
        };
        let pending = self.0.hub.publish_ordered(&self.0, order, request).await;
        let sent = match pending {
            Ok(pending) => pending.wait_for_commit().await,
            Err(error) => Err(error),
        };
        sent.map(drop).map_err(|error| error.to_string())
    }
}

/// Applies effects to a socket. Returns `false` if it is gone.
async fn apply_if_connected(sender: Option<&EffectSender>, mut effects: Vec<Effect>) -> bool {
    let Some(sender) = sender else {
        return false;
    };
    let (reached_tx, reached_rx) = oneshot::channel();
    let confirm = move |_: &mut SocketContext<'_>| {
        let _ = reached_tx.send(());
    };
    effects.insert(0, Effect::RunCallback(Box::new(confirm)));
    sender.send(effects).await;
    reached_rx.await.is_ok()
}

/// Joins `rooms`, and waits until the client receives their events.
async fn join_rooms_and_wait(sender: &EffectSender, rooms: Vec<String>) {
    let (done_tx, done_rx) = oneshot::channel();
    let rooms = rooms.into_iter();
    let mut effects: Vec<_> = rooms.map(|room| Effect::JoinRoom(room.into())).collect();
    effects.push(Effect::ReadAndSendSnapshot {
        buffered_rooms: Vec::new(),
        read_snapshot: Box::pin(async move {
            let _ = done_tx.send(());
            Vec::new()
        }),
    });
    sender.send(effects).await;
    let _ = timeout(ROOM_JOIN_TIMEOUT, done_rx).await;
}

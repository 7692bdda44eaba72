//! Runs the actions in a hook's response, in order.

use std::sync::Arc;

use futures_util::future::join_all;
use tidings_config::HookEvent;
use tidings_dataplane::{
    event::{EmitRequest, Event, RoomName},
    handler::EffectSender,
    hub::tail,
    hub::{EmitReceipt, LocalNode, publish::PendingEmit},
    ingress::sender::{OrderedSender, Submitted},
    shard::target::{SocketAction, SocketSelector},
};

use super::{
    Hook,
    response::{EmitAction, HookAction},
    wire::HookPayload,
};

/// Runs hook actions on the local node.
#[derive(Clone)]
pub(super) struct ActionRunner(pub(super) Arc<LocalNode>);

impl ActionRunner {
    /// Runs `actions` for the client that sent `payload`. Returns whether all have taken effect.
    /// One that fails does not stop the others.
    pub(super) async fn run(
        &self,
        hook: &Hook,
        payload: &HookPayload,
        connection: Option<&EffectSender>,
        actions: Vec<HookAction>,
    ) -> bool {
        let mut sender = OrderedSender::for_hook(self.0.clone());
        let (mut emits, mut changes, mut outcomes) = (Vec::new(), Vec::new(), Vec::new());
        for (nth, action) in actions.into_iter().enumerate() {
            let action = match action {
                HookAction::Emit(emit) => {
                    let id = format!("{}:{nth}", payload.id);
                    emits.push(submit_emit(&mut sender, &payload.namespace, *emit, id).await);
                    continue;
                }
                _ if payload.socket_id.is_empty() => {
                    outcomes.push(Err(
                        "a report on a room has no socket; only emit applies".into()
                    ));
                    continue;
                }
                HookAction::JoinRooms(rooms) => {
                    let invalid = rooms.iter().find_map(|it| RoomName::validate(it).err());
                    outcomes.extend(invalid.map(|error| Err(format!("join: {error}"))));
                    SocketAction::Join(rooms)
                }
                HookAction::LeaveRooms(rooms) => SocketAction::Leave(rooms),
                HookAction::Disconnect(close) => SocketAction::Disconnect { close },
            };
            let socket = SocketSelector {
                namespace: Some(payload.namespace.to_string()),
                ..SocketSelector::for_socket(&payload.socket_id)
            };
            // Like a backend's removal, one in a snapshot's result also ends the subscription.
            let is_snapshot = matches!(payload.kind(), HookEvent::Snapshot(_));
            let connection =
                connection.filter(|_| !is_snapshot || matches!(action, SocketAction::Join(_)));
            changes.push(
                sender
                    .apply_client_action(connection.cloned(), socket, action)
                    .await,
            );
        }
        for emit in emits {
            let outcome = match emit {
                Ok(submitted) => submitted
                    .wait_for_commit()
                    .await
                    .map_err(|it| it.to_string()),
                Err(error) => Err(error),
            };
            let outcome = outcome.and_then(|receipt| check_receipt(&receipt, payload));
            outcomes.push(outcome.map_err(|error| format!("emit: {error}")));
        }
        for is_confirmed in join_all(changes).await {
            let unconfirmed = || "a join, leave or disconnect was not confirmed in time".to_owned();
            outcomes.push(is_confirmed.then_some(()).ok_or_else(unconfirmed));
        }
        let has_succeeded = outcomes.iter().all(Result::is_ok);
        for outcome in outcomes {
            hook.metrics
                .record_action_result(hook.name(), outcome.err());
        }
        has_succeeded
    }
}

/// Fails an emit that may still be lost, if a client's event has caused it: its `ack` cannot say so.
/// Connects and subscriptions go on, as they do without a hook.
fn check_receipt(receipt: &EmitReceipt, payload: &HookPayload) -> Result<(), String> {
    let commit = receipt.commit_info.as_ref();
    match payload.kind() {
        HookEvent::Client(_) if commit.is_some_and(|it| !it.quorum_committed) => {
            Err("delivered without a quorum, so it may be lost".to_owned())
        }
        _ => Ok(()),
    }
}

async fn submit_emit(
    sender: &mut OrderedSender,
    namespace: &str,
    emit: EmitAction,
    id: String,
) -> Result<Submitted<PendingEmit>, String> {
    if emit.rooms.is_empty() != emit.is_broadcast {
        let cause = "an emit must target either rooms and users, or everyone with broadcast";
        tail::report_malformed("hook response", cause);
        return Err(cause.into());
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
    sender
        .emit(request)
        .await
        .map_err(|error| error.to_string())
}

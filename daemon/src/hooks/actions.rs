//! Runs the actions in a hook's response, in order.

use std::sync::Arc;

use futures_util::future::join_all;
use tidings_dataplane::{
    event::{EmitRequest, Event},
    handler::EffectSender,
    hub::tail,
    hub::{LocalNode, publish::PendingEmit},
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
    /// Runs `actions` for the client that sent `payload`, and waits for their results.
    pub(super) async fn run(
        &self,
        hook: &Hook,
        payload: &HookPayload,
        connection: Option<&EffectSender>,
        actions: Vec<HookAction>,
    ) {
        let mut sender = OrderedSender::for_hook(self.0.clone());
        let (mut emits, mut changes) = (Vec::new(), Vec::new());
        for (nth, action) in actions.into_iter().enumerate() {
            let action = match action {
                HookAction::Emit(emit) => {
                    let id = format!("{}:{nth}", payload.id);
                    emits.push(submit_emit(&mut sender, &payload.namespace, *emit, id).await);
                    continue;
                }
                HookAction::JoinRooms(rooms) => SocketAction::Join(rooms),
                HookAction::LeaveRooms(rooms) => SocketAction::Leave(rooms),
                HookAction::Disconnect(close) => SocketAction::Disconnect { close },
            };
            let socket = SocketSelector {
                namespace: Some(payload.namespace.to_string()),
                ..SocketSelector::for_socket(&payload.socket_id)
            };
            changes.push(
                sender
                    .apply_client_action(connection.cloned(), socket, action)
                    .await,
            );
        }
        for emit in emits {
            let error = match emit {
                Ok(submitted) => submitted
                    .wait_for_commit()
                    .await
                    .err()
                    .map(|it| it.to_string()),
                Err(error) => Some(error),
            };
            hook.metrics.record_emit_action_result(hook.name(), error);
        }
        join_all(changes).await;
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

//! Actions to and from peers without `Capability::OrderedActions`. For them, a backend's action is a
//! request, and a linked server's is a forwarded message without a response.

use std::sync::Arc;

use futures_util::future::join_all;
use tidings_storage::{ReplicatedRecord, Revocation};

use crate::{
    event::{EmitOptions, RoomClass, markers},
    hub::{LocalNode, actions::ActionOutcome},
    ingress::relay::{
        actions::PeerAction,
        barrier::wait_for_delivery,
        linked_servers::{NODE_RECIPIENT_ID, encode_node_message},
        rpc::{PeerRequest, encode_json, request_peer},
    },
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};

/// Forwards an action to the peers in a bitmask, if it is a linked server's.
pub(in crate::ingress::relay) fn forward_server_action(
    local: &LocalNode,
    peer_mask: u64,
    command: &ActionCommand,
) {
    if command.source == ActionSource::Backend {
        return;
    }
    local.peers.forward_frame(peer_mask, || {
        let options = EmitOptions {
            is_from_adapter: command.source == ActionSource::Adapter,
            ..EmitOptions::default()
        };
        let mut target = command.target.clone();
        target.except.extend(markers::encode_options(&options));
        encode_node_message(
            local,
            NODE_RECIPIENT_ID,
            encode_json(&(target, &command.action)),
        )
    });
}

/// Completes an action at the peers that did not get its frame, and returns the outcome of each.
pub(in crate::ingress::relay) async fn request_action(
    local: &LocalNode,
    peers: &[Arc<str>],
    action: &PeerAction,
) -> Vec<Option<ActionOutcome>> {
    let Some(cluster) = local.peers.cluster().filter(|_| !peers.is_empty()) else {
        return Vec::new();
    };
    wait_for_delivery(local, peers).await;
    let ActionCommand { target, source, .. } = &action.command;
    let request = PeerRequest::ApplySocketAction {
        // The peers have a server's action already, and only store it.
        target: match source {
            ActionSource::Backend => target.clone(),
            ActionSource::Server | ActionSource::Adapter => SocketSelector {
                namespace: target.namespace.clone(),
                ..SocketSelector::default()
            },
        },
        action: action.command.action.clone(),
        removals: action
            .to_stored_command()
            .map(|it| it.to_rows())
            .unwrap_or_default(),
    };
    let counts = join_all(
        peers
            .iter()
            .map(|peer| request_peer(cluster, peer, &request)),
    )
    .await;
    let to_outcome = |sockets| ActionOutcome {
        sockets,
        is_confirmed: true,
    };
    counts.into_iter().map(|it| it.map(to_outcome)).collect()
}

/// Applies a backend's action. Returns the number of sockets, or `None` if it is unconfirmed.
pub(in crate::ingress::relay) async fn respond_to_action(
    local: &LocalNode,
    target: SocketSelector,
    action: SocketAction,
    rows: Vec<Revocation>,
) -> Option<usize> {
    let records = rows.into_iter().map(ReplicatedRecord::Revocation).collect();
    let stored = local.recovery_service.store_encoded_commands(records).await;
    let command = ActionCommand {
        target,
        action,
        source: ActionSource::Backend,
    };
    let outcome = local.hub.start_action(local, command, None).await.await;
    (stored.is_ok() && outcome.is_confirmed).then_some(outcome.sockets)
}

/// Applies a linked server's action.
pub(in crate::ingress::relay) async fn receive_server_action(
    local: &LocalNode,
    mut target: SocketSelector,
    action: SocketAction,
) {
    let source = match markers::take_options(&mut target.except).is_from_adapter {
        true => ActionSource::Adapter,
        false => ActionSource::Server,
    };
    let namespace = target.namespace.as_deref().unwrap_or_default();
    let is_recoverable =
        |room: &String| local.client_handler.room_class(namespace, room) == RoomClass::Recoverable;
    let needs_feed = action.is_join() && action.rooms().iter().any(is_recoverable);
    let outcome = local
        .hub
        .start_action(
            local,
            ActionCommand {
                target,
                action,
                source,
            },
            None,
        )
        .await;
    if needs_feed {
        // The peer takes the response to its next flush for the confirmation.
        outcome.await;
    }
}

//! What only peers of version 0.4 need. It is deleted with `tidings_cluster::previous_version`.
//!
//! Until such a peer has this node's summary, it takes this node for an older one. It then sends a
//! backend's action as the request `Act`, and a linked server's as a message to the node. It also
//! uses `Act` to have a linked server's action stored.

use serde::{Deserialize, Serialize};
use tidings_cluster::previous_version::SUMMARY_CAPABILITIES;
use tidings_storage::{ReplicatedRecord, Revocation};

use crate::{
    event::{RoomClass, markers},
    hub::LocalNode,
    peers::frame::FrameDecodeError,
    shard::target::{ActionCommand, ActionSource, SocketAction, SocketSelector},
};

/// Recipient of a message whose body is a linked server's action. No server has this id.
pub(super) const ACTION_RECIPIENT_ID: &str = "\u{1}node";

/// The part of a summary that announces capabilities. This version does not read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CapabilityList {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    capabilities: Vec<String>,
}

/// The request `Act`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ActionRequest {
    target: SocketSelector,
    #[serde(rename = "act")]
    action: SocketAction,
    /// Commands to store first, for clients that are offline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removals: Vec<Revocation>,
}

impl CapabilityList {
    pub(super) fn own() -> Self {
        Self {
            capabilities: SUMMARY_CAPABILITIES.map(String::from).into(),
        }
    }
}

impl ActionRequest {
    /// Applies the action. Returns the number of sockets, or `None` if it is unconfirmed.
    pub(super) async fn apply(self, local: &LocalNode) -> Option<usize> {
        let records = self.removals.into_iter().map(ReplicatedRecord::Revocation);
        let recovery = &local.recovery_service;
        let stored = recovery.store_encoded_commands(records.collect()).await;
        let command = ActionCommand {
            target: self.target,
            action: self.action,
            source: ActionSource::Backend,
        };
        let outcome = local.hub.start_action(local, command, None).await.await;
        (stored.is_ok() && outcome.is_confirmed).then_some(outcome.sockets)
    }
}

/// Applies the body of a message to `ACTION_RECIPIENT_ID`.
pub(super) async fn receive_server_action(
    local: &LocalNode,
    body: &[u8],
) -> Result<(), FrameDecodeError> {
    let (mut target, action): (SocketSelector, SocketAction) =
        serde_json::from_slice(body).or(Err(FrameDecodeError))?;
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
    Ok(())
}

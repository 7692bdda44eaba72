//! Applies a join, leave or disconnect on all nodes.
//!
//! An action travels among the forwarded frames, and so keeps its place among the emits. A separate
//! request fetches each peer's outcome, and enforces a removal whose frame is late or lost.

mod inbox;

use std::{sync::Arc, time::Duration};

use futures_util::future::{OptionFuture, join_all};
use serde::{Deserialize, Serialize};
use tidings_common::clock::now_ms;

use super::{
    ClusterQueryResult,
    barrier::wait_for_delivery,
    confirmation::CallScope,
    linked_servers::send_fence,
    offline_clients::{can_be_stored, must_be_stored, to_stored_command},
    replication::push_records,
    rpc::{PeerRequest, encode_json, request_peer},
};
use crate::{
    hub::{LocalNode, actions::ActionOutcome, order::OrderTimeout},
    peers::frame::tag,
    recovery::commands::{CommandPeriod, StoredCommand},
    shard::target::{ActionCommand, ActionSource, ActionTime, SocketAction},
};
pub(super) use inbox::ActionInbox;

/// The nodes to which an action is passed on. A server that is linked to several nodes sends a copy
/// to each.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeScope {
    /// Whether another node passes the action on.
    pub(crate) local_only: bool,
    /// Nodes that get the action directly from the server.
    pub(crate) skip_nodes: Vec<String>,
    /// Whether the caller learns that an action is unconfirmed, and repeats it at another node.
    pub(crate) is_retried_by_caller: bool,
}

/// An action between nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PeerAction {
    /// Pairs the frame with the request for its outcome.
    id: u64,
    command: ActionCommand,
    /// Present if the action is stored, for clients and nodes that are offline.
    #[serde(rename = "removal")]
    period: Option<CommandPeriod>,
    /// The time of an action that has no `period`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issued_ms: Option<u64>,
    /// In the request for a removal's outcome: the voters that its sender does not ask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dead_voters: Vec<Arc<str>>,
    /// In a frame: whether the caller was told that no quorum has confirmed the action.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unconfirmed: bool,
}

/// A peer's response to the request for an action's outcome.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Confirmation {
    #[serde(flatten)]
    outcome: ActionOutcome,
    /// The voters in `PeerAction::dead_voters` that are alive for the peer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    disputed_voters: Vec<Arc<str>>,
}

impl PeerAction {
    fn to_stored_command(&self) -> Option<StoredCommand> {
        to_stored_command(&self.command, self.period?)
    }

    fn to_frame(&self) -> Vec<u8> {
        [&[tag::ACTION], &encode_json(self)[..]].concat()
    }
}

/// Starts an action, so that whatever this node delivers or forwards next follows it. The returned
/// future must be run. It yields the number of sockets, and the nodes that did not confirm.
pub(crate) async fn start_action(
    local: Arc<LocalNode>,
    command: ActionCommand,
    scope: NodeScope,
) -> impl Future<Output = ClusterQueryResult<usize>> {
    let is_stored = !scope.local_only && must_be_stored(&local, &command);
    let mut issued_ms = now_ms();
    let must_wait = local
        .hub
        .latest_leaves
        .lock()
        .record(&command.action, issued_ms);
    if must_wait {
        tokio::time::sleep(Duration::from_millis(1)).await;
        issued_ms = now_ms();
    }
    let action = PeerAction {
        id: u64::from_ne_bytes(tidings_common::random::bytes()),
        period: is_stored.then(|| local.recovery_service.command_period(issued_ms)),
        issued_ms: (!is_stored).then_some(issued_ms),
        command,
        dead_voters: Vec::new(),
        is_unconfirmed: false,
    };
    let own = start_locally(&local, action.clone()).await;
    let (recipients, skipped_peers) = match scope.local_only {
        true => Default::default(),
        false => forward(&local, &action, &scope.skip_nodes),
    };
    async move {
        let call = match is_awaited_by_backend(&action.command) && !scope.local_only {
            true => Some(CallScope::new(&local, [&recipients[..], &skipped_peers].concat()).await),
            false => None,
        };
        let removal = call.as_ref().filter(|_| action.command.action.is_removal());
        let request = PeerRequest::ConfirmAction(PeerAction {
            dead_voters: removal.map(|it| it.missing_voters(&[])).unwrap_or_default(),
            ..action.clone()
        });
        let confirm = async |peer: &str| -> Option<Confirmation> {
            request_peer(local.peers.cluster()?, peer, &request).await
        };
        let own = async {
            let mut outcome = own.await;
            if is_stored && scope.is_retried_by_caller && action.command.action.is_removal() {
                outcome.is_confirmed &= local.recovery_service.sync_commands().await.is_ok();
            }
            outcome
        };
        let (own, of_recipients, of_skipped) = tokio::join!(
            own,
            join_all(recipients.iter().map(|peer| confirm(peer))),
            store_at_skipped_peers(&local, &skipped_peers, &action),
        );
        let nodes = recipients
            .iter()
            .chain(&skipped_peers)
            .map(|it| &**it)
            .chain([local.node_name()]);
        let outcomes = of_recipients
            .iter()
            .map(|it| Some(it.as_ref()?.outcome))
            .chain(of_skipped)
            .chain([Some(own)]);
        let mut result = ClusterQueryResult::default();
        for (node, outcome) in nodes.zip(outcomes.map(Option::unwrap_or_default)) {
            result.merged_value += outcome.sockets;
            result
                .unresponsive_peers
                .extend((!outcome.is_confirmed).then(|| node.into()));
        }
        let unconfirmed = &mut result.unresponsive_peers;
        unconfirmed.extend(
            of_recipients
                .into_iter()
                .flatten()
                .flat_map(|it| it.disputed_voters),
        );
        if scope.is_retried_by_caller && call.as_ref().is_some_and(|it| it.is_cut_off(unconfirmed))
        {
            withdraw(&local, &action);
        }
        match call {
            Some(call) => *unconfirmed = call.unreachable_nodes(std::mem::take(unconfirmed)),
            None => unconfirmed.sort(),
        }
        if !result.unresponsive_peers.is_empty() {
            if !scope.local_only {
                store_for_silent_peers(&local, &action);
            }
            local.hub.order_timeouts.report_with_nodes(
                OrderTimeout::Confirmation,
                Some(result.unresponsive_peers.join(",")),
            );
        }
        result
    }
}

/// Stores an action at the peers that get it directly from its linked server, and returns the outcome
/// of each.
async fn store_at_skipped_peers(
    local: &LocalNode,
    peers: &[Arc<str>],
    action: &PeerAction,
) -> Vec<Option<ActionOutcome>> {
    let Some(cluster) = local.peers.cluster().filter(|_| !peers.is_empty()) else {
        return Vec::new();
    };
    wait_for_delivery(local, peers).await;
    let command = action.to_stored_command();
    let records: Arc<[_]> = command.iter().flat_map(StoredCommand::to_records).collect();
    let store = async |peer: &str| {
        let is_confirmed = push_records(cluster, peer, records.clone()).await;
        Some(ActionOutcome {
            sockets: 0,
            is_confirmed,
        })
    };
    join_all(peers.iter().map(|peer| store(peer))).await
}

/// Stores an action that began before its node noticed an outage. The peers fetch it from here.
fn store_for_silent_peers(local: &LocalNode, action: &PeerAction) {
    let recovery = &local.recovery_service;
    if let Some(issued_ms) = action.issued_ms
        && local.peers.cluster().is_some()
        && can_be_stored(local, &action.command)
        && let Some(command) =
            to_stored_command(&action.command, recovery.command_period(issued_ms))
    {
        // A failure is logged.
        drop(recovery.store_commands(vec![command]));
    }
}

fn is_awaited_by_backend(command: &ActionCommand) -> bool {
    command.source == ActionSource::Backend
        && !matches!(command.action, SocketAction::CloseTransport)
}

/// Forwards an action. Returns the live peers that get its frame, and those in `skip_nodes`.
fn forward(
    local: &LocalNode,
    action: &PeerAction,
    skip_nodes: &[String],
) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
    let peers = &local.peers;
    send_fence(local);
    // This includes silent peers, whose frames are held for the grace period.
    peers.forward_frame(!peers.mask_of(skip_nodes), || action.to_frame());
    let gets_frame = |name: &Arc<str>| !skip_nodes.iter().any(|it| **it == **name);
    peers.live_peer_names().into_iter().partition(gets_frame)
}

/// Keeps the held frame of an unconfirmed action from undoing what its caller does at other nodes
/// meanwhile. A removal stays, so that this node's later events do not pass it.
fn withdraw(local: &LocalNode, action: &PeerAction) {
    let replacement = match action.command.action.is_removal() {
        true => PeerAction {
            is_unconfirmed: true,
            ..action.clone()
        }
        .to_frame(),
        // A frame with an empty list of commits, which changes nothing at the peer.
        false => vec![tag::COMMITS],
    };
    if let Some(cluster) = local.peers.cluster() {
        cluster.replace_frame(&action.to_frame(), &replacement);
    }
}

/// Starts an action on this node. It takes effect even if the returned future is dropped.
async fn start_locally(
    local: &LocalNode,
    action: PeerAction,
) -> impl Future<Output = ActionOutcome> + use<> {
    let stored = action
        .to_stored_command()
        .map(|it| local.recovery_service.store_commands(vec![it]));
    let issued_ms = action.period.map(|it| it.issued_ms).or(action.issued_ms);
    let time = ActionTime {
        issued_ms: issued_ms.unwrap_or_else(now_ms),
        is_unconfirmed: action.is_unconfirmed,
    };
    let applied = local.hub.start_action(local, action.command, time).await;
    async move {
        let mut outcome = applied.await;
        outcome.is_confirmed &= matches!(OptionFuture::from(stored).await, None | Some(Ok(())));
        outcome
    }
}

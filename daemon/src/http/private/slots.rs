//! Status and Prometheus metrics of recoverable rooms: slot ownership, the roster, and memory use.

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_history::{HistoryStats, RosterMember, SlotStatus, slots::NodeId};

use super::{
    Api,
    emit::ApiResult,
    error::ApiError,
    metrics::{self, MetricDef, metric_defs},
    response::JsonResponse,
};
use crate::{node::Node, prometheus::MetricsPage};

/// Responds with the status of every slot, as known to this node.
pub(super) async fn get(api: &Api) -> ApiResult {
    Ok(JsonResponse::ok(&to_json(&api.node).await))
}

/// Returns the roster and the status of all slots as JSON.
pub(in crate::http) async fn to_json(node: &Node) -> Value {
    let history = node.recovery.history();
    let slots = history.status().await;
    let counts = history.stats();
    let metrics = HISTORY_METRICS.iter().map(|(name, _, value)| {
        let name = name.trim_start_matches("history_");
        let name = name.trim_end_matches("_total");
        (super::status::camel_case(name), json!(value(&counts)))
    });
    let failing = history.storage_failure().map(
        |failing| json!({ "why": failing.error, "seconds": failing.since.elapsed().as_secs() }),
    );
    let roster = history.roster().await;
    let counted: Vec<Value> = roster.nodes.iter().map(roster_node_json).collect();
    json!({
        "node": hex(node.recovery.node()),
        "counted": counted,
        "size": roster.cluster_size,
        "quorum": roster.quorum,
        "rosterVersion": roster.version,
        "failing": failing,
        "figures": Value::Object(metrics.collect()),
        "slots": slots.iter().map(slot_json).collect::<Vec<_>>(),
    })
}

fn roster_node_json(node: &RosterMember) -> Value {
    json!({
        "id": hex(node.id),
        "name": node.name,
        "alive": node.alive,
        "ready": node.ready,
    })
}

fn slot_json(slot: &SlotStatus) -> Value {
    let owner = slot.owner.as_ref();
    let owned = slot.owned.as_ref();
    json!({
        "slot": slot.slot,
        "owner": owner.map(|(id, _)| hex(*id)),
        "ownerName": owner.and_then(|(_, name)| name.clone()),
        "epoch": slot.epoch.map(|eid| eid.counter),
        "owned": owned.map(|owned| json!({
            "copies": owned.replica_set.iter().copied().map(hex).collect::<Vec<_>>(),
            "kept": owned.quorum_committed,
            "committed": owned.commit.seq,
            "entries": owned.entries,
            "bytes": slot.memory_bytes,
            "records": owned.records,
            "listeners": owned.subscriber_nodes,
        })),
    })
}

/// Formats a node id for display.
fn hex(NodeId(id): NodeId) -> String {
    format!("{id:016x}")
}

/// Permanently removes a node from the roster. It no longer counts towards the quorum, and its
/// messages are ignored.
pub(in crate::http) async fn forget_node(api: &Api, id: &str) -> ApiResult {
    let parsed = (id.len() == 16).then(|| u64::from_str_radix(id, 16));
    let Some(Ok(id)) = parsed else {
        let message = "a node id has 16 hexadecimal digits, as shown by `tidings cluster slots`";
        return Err(ApiError::invalid_params(message.to_owned()));
    };
    let node = &api.node;
    if NodeId(id) == node.recovery.node() {
        let message = "a node cannot forget itself; stop it and send the request to another node";
        return Err(ApiError::invalid_params(message.to_owned()));
    }
    let roster = node.recovery.history().roster().await;
    let was_counted = roster.nodes.iter().any(|it| it.id == NodeId(id));
    let result = node.recovery.history().forget_node(NodeId(id)).await;
    result.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(JsonResponse::with_status(
        StatusCode::OK,
        &json!({ "forgotten": hex(NodeId(id)), "wasCounted": was_counted }),
    ))
}

const HISTORY_METRICS: [MetricDef<HistoryStats>; 15] = metric_defs! {
    "history_opens_total" = |it| it.slots_opened as f64, "Slots that this node took ownership of.";
    "history_aborted_total" = |it| it.opens_aborted as f64, "Failed attempts to take ownership of a slot.";
    "history_cuts_total" = |it| it.history_resets as f64,
        "Slots whose history was reset, losing earlier events; clients were notified.";
    "history_rooms_cut_total" = |it| it.rooms_interrupted as f64,
        "Rooms whose clients on this node had to resynchronize.";
    "history_gaps_total" = |it| it.gaps as f64,
        "Rooms whose clients were notified of events lost in a partition.";
    "history_unconfirmed_rooms" = |it| it.unconfirmed_rooms as f64,
        "Rooms with events that this node accepted without a majority and that have not reached \
         one yet.";
    "history_refused_total" = |it| it.requests_rejected as f64, "Emits and records that could not be stored in time.";
    "history_kept_total" = |it| it.emits_with_quorum as f64,
        "Recoverable emits of this node that were accepted with kept: true.";
    "history_not_kept_total" = |it| it.emits_without_quorum as f64,
        "Recoverable emits of this node that were accepted with kept: false.";
    "history_owned_slots" = |it| it.owned_slots as f64,
        "History slots that this node owns, out of 256.";
    "history_under_copied_slots" = |it| it.under_replicated_slots as f64,
        "Slots of this node that have too few replicas or are unknown to a majority.";
    "history_opening_slots" = |it| it.opening_slots as f64, "Slots that this node is taking ownership of.";
    "history_time_to_own_seconds" = |it| it.last_open_duration_ms as f64 / 1000.0,
        "Time that the latest slot takeover took.";
    "history_worst_time_to_own_seconds" = |it| it.max_open_duration_ms as f64 / 1000.0,
        "Longest time that a slot takeover took.";
    "history_undelivered_bytes" = |it| it.undelivered_bytes as f64,
        "Bytes of events not yet delivered to the shards.";
};

/// Adds the history metrics to `page`, using the result of [`history_usage`].
pub(super) fn write_metrics(node: &Node, (entries, bytes): (usize, u64), page: &mut MetricsPage) {
    let counts = node.recovery.history().stats();
    metrics::write_metrics(&counts, &HISTORY_METRICS, page);
    let help = "Replayable events in the slots that this node owns.";
    page.metric("recovery_entries", help, entries as f64);
    let help = "Memory used by the history, including replicas for other owners.";
    page.metric("recovery_bytes", help, bytes as f64);
    let help = "Memory limit of the history: [recovery] memory. At this limit events are dropped before \
         their window has passed.";
    page.metric(
        "recovery_limit_bytes",
        help,
        node.recovery.memory_limit() as f64,
    );
}

/// Returns the number of replayable events in the slots that this node owns, and the memory used by
/// its replicas of all slots, which `recovery.memory` limits.
pub(super) async fn history_usage(node: &Node) -> (usize, u64) {
    let slots = node.recovery.history().status().await;
    let owned = slots.iter().filter_map(|slot| slot.owned.as_ref());
    let entries = owned.map(|owned| owned.entries).sum();
    (entries, slots.iter().map(|slot| slot.memory_bytes).sum())
}

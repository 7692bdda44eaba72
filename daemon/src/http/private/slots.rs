//! Status and Prometheus metrics of recoverable rooms: slot ownership, the roster, and memory use.

use hyper::StatusCode;
use serde_json::{Map, Value};
use tidings_common::prometheus::MetricsPage;
use tidings_history::{HistoryStats, RosterMember, SlotStatus, slots::NodeId};

use super::{
    PrivateApi,
    emit::ApiResult,
    error::ApiError,
    metrics::{self, MetricDef, metric_defs},
    response::JsonResponse,
};
use crate::{
    http::bodies::slots::{
        OwnedSlotBody, RemovedMemberBody, RosterMemberBody, SlotBody, SlotsBody, StorageFailureBody,
    },
    node::Node,
};

/// Responds with the status of every history slot (a partition of the recoverable rooms), as known
/// to this node.
pub(super) async fn get_history_slot_status(api: &PrivateApi) -> ApiResult {
    Ok(JsonResponse::ok(&status_body(&api.node).await))
}

/// Returns the cluster's member list and the status of all history slots.
pub(in crate::http) async fn status_body(node: &Node) -> SlotsBody {
    let history = node.recovery_service.event_log();
    let slots = history.slot_statuses().await;
    let counts = history.stats();
    let failing = history.storage_failure().map(|failing| StorageFailureBody {
        error: failing.error,
        seconds: failing.failing_since.elapsed().as_secs(),
    });
    let roster = history.roster_status().await;
    SlotsBody {
        node_id: format_node_id(node.recovery_service.node_id()),
        roster: roster.voters.iter().map(roster_member_body).collect(),
        cluster_size: roster.cluster_size,
        quorum: roster.quorum_size,
        roster_version: roster.version,
        storage_failure: failing,
        metrics: metrics_by_json_name(&counts),
        slots: slots.iter().map(slot_body).collect(),
    }
}

fn metrics_by_json_name(counts: &HistoryStats) -> Map<String, Value> {
    let metrics = HISTORY_METRICS.iter().map(|(name, _, value)| {
        let name = name.trim_start_matches("history_");
        let name = name.trim_end_matches("_total");
        (super::status::to_camel_case(name), value(counts).into())
    });
    metrics.collect()
}

fn roster_member_body(node: &RosterMember) -> RosterMemberBody {
    RosterMemberBody {
        id: format_node_id(node.id),
        name: node.name.clone(),
        is_alive: node.is_alive,
        is_ready: node.is_ready,
    }
}

fn slot_body(slot: &SlotStatus) -> SlotBody {
    let owner = slot.owner.as_ref();
    let owned = slot.owner_status.as_ref();
    SlotBody {
        slot: slot.slot.into(),
        owner: owner.map(|(id, _)| format_node_id(*id)),
        owner_name: owner.and_then(|(_, name)| name.clone()),
        epoch: slot.epoch.map(|eid| eid.counter),
        owned: owned.map(|owned| OwnedSlotBody {
            replicas: owned
                .replica_set
                .iter()
                .copied()
                .map(format_node_id)
                .collect(),
            is_epoch_quorum_committed: owned.is_epoch_quorum_committed,
            committed: owned.commit_position.seq,
            entries: owned.readable_entry_count,
            bytes: slot.memory_bytes,
            records: owned.recovery_record_count,
            subscriber_node_count: owned.subscriber_node_count,
        }),
    }
}

/// Formats a node id for display.
pub(super) fn format_node_id(NodeId(id): NodeId) -> String {
    format!("{id:016x}")
}

/// Permanently removes a node from the roster. It no longer counts towards the quorum, and its
/// messages are ignored.
pub(in crate::http) async fn remove_cluster_member(api: &PrivateApi, id: &str) -> ApiResult {
    let parsed = (id.len() == 16).then(|| u64::from_str_radix(id, 16));
    let Some(Ok(id)) = parsed else {
        let message = "a node id has 16 hexadecimal digits, as shown by `tidings cluster slots`";
        return Err(ApiError::invalid_params(message.to_owned()));
    };
    let node = &api.node;
    if NodeId(id) == node.recovery_service.node_id() {
        let message = "a node cannot forget itself; stop it and send the request to another node";
        return Err(ApiError::invalid_params(message.to_owned()));
    }
    let roster = node.recovery_service.event_log().roster_status().await;
    let was_counted = roster.voters.iter().any(|it| it.id == NodeId(id));
    let result = node
        .recovery_service
        .event_log()
        .remove_node_permanently(NodeId(id))
        .await;
    result.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(JsonResponse::with_status(
        StatusCode::OK,
        &RemovedMemberBody {
            node_id: format_node_id(NodeId(id)),
            was_in_roster: was_counted,
        },
    ))
}

const HISTORY_METRICS: [MetricDef<HistoryStats>; 22] = metric_defs! {
    "history_opens_total" = |it| it.slots_opened as f64, "Slots that this node took ownership of.";
    "history_aborted_total" = |it| it.slot_opens_aborted as f64, "Failed attempts to take ownership of a slot.";
    "history_cuts_total" = |it| it.committed_resets as f64,
        "Slots whose history was reset for good, losing earlier events; clients were notified.";
    "history_resets_total" = |it| it.history_resets as f64,
        "Slots opened without their history. Unlike a cut, this is undone if a replica returns.";
    "history_rooms_cut_total" = |it| it.room_feeds_interrupted as f64,
        "Rooms whose clients on this node had to resynchronize.";
    "history_gaps_total" = |it| it.gaps_appended as f64,
        "Rooms whose clients were notified of events lost in a partition.";
    "history_unconfirmed_rooms" = |it| it.unconfirmed_rooms as f64,
        "Rooms with events that this node accepted without a majority and that have not reached \
         one yet.";
    "history_refused_total" = |it| it.requests_rejected as f64, "Emits and records that could not be stored in time.";
    "history_overloaded_total" = |it| it.emits_overloaded as f64,
        "Emits refused because the links between the nodes were too busy.";
    "history_retrying_emits" = |it| it.retries.queued_count as f64,
        "Emits that this node is retrying because their senders cannot.";
    "history_abandoned_emits_total" = |it| it.retries.abandoned_count as f64,
        "Emits that this node has given up retrying.";
    "history_dropped_batches_total" = |it| it.dropped_batches as f64,
        "Batches of replication messages dropped because a peer did not keep up; they are retried.";
    "history_kept_total" = |it| it.emits_with_quorum as f64,
        "Recoverable emits of this node that were accepted with kept: true.";
    "history_not_kept_total" = |it| it.emits_without_quorum as f64,
        "Recoverable emits of this node that were accepted with kept: false.";
    "history_owned_slots" = |it| it.owned_slots as f64,
        "History slots that this node owns, out of 256.";
    "history_under_copied_slots" = |it| (it.under_replicated_slots + it.backfilling_slots) as f64,
        "Slots of this node that have too few replicas, are still being copied, or are unknown to \
         a majority.";
    "history_opening_slots" = |it| it.opening_slots as f64, "Slots that this node is taking ownership of.";
    "history_unowned_slots" = |it| it.unsettled_slots.without_owner as f64,
        "Slots for which this node has known no owner for 20 s, although it has a quorum.";
    "history_disputed_slots" = |it| it.unsettled_slots.with_several_owners as f64,
        "Slots that several live nodes have claimed for 20 s.";
    "history_time_to_own_seconds" = |it| it.last_open_duration_ms as f64 / 1000.0,
        "Time that the latest slot takeover took.";
    "history_worst_time_to_own_seconds" = |it| it.max_open_duration_ms as f64 / 1000.0,
        "Longest time that a slot takeover took.";
    "history_undelivered_bytes" = |it| it.undelivered_bytes as f64,
        "Bytes of events not yet delivered to the shards.";
};

/// Adds the history metrics to `page`, using the result of [`history_event_count_and_bytes`].
pub(super) fn write_metrics(node: &Node, (entries, bytes): (usize, u64), page: &mut MetricsPage) {
    let counts = node.recovery_service.event_log().stats();
    metrics::write_metrics(&counts, &HISTORY_METRICS, page);
    let help =
        "Attempts of clients to recover. With outcome deferred, the client was told to retry.";
    let recoveries = node.recovery_service.metrics.samples();
    page.add_family("recoveries_total", help, ["outcome", "reason"], recoveries);
    let help = "Replayable events in the slots that this node owns.";
    page.add_metric("recovery_entries", help, entries as f64);
    let help = "Memory used by the history, including replicas for other owners.";
    page.add_metric("recovery_bytes", help, bytes as f64);
    let help = "Memory limit of the history: [recovery] memory. At this limit events are dropped before \
         their window has passed.";
    page.add_metric(
        "recovery_limit_bytes",
        help,
        node.recovery_service.history_memory_limit_bytes() as f64,
    );
}

/// Returns the number of replayable events in the slots that this node owns, and the memory used by
/// its replicas of all slots, which `recovery.memory` limits.
pub(super) async fn history_event_count_and_bytes(node: &Node) -> (usize, u64) {
    let slots = node.recovery_service.event_log().slot_statuses().await;
    let owned = slots.iter().filter_map(|slot| slot.owner_status.as_ref());
    let entries = owned.map(|owned| owned.readable_entry_count).sum();
    let bytes: u64 = slots.iter().map(|slot| slot.memory_bytes).sum();
    let stats = node.recovery_service.event_log().stats();
    (entries, bytes.saturating_sub(stats.exempt_record_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_finds_under_replicated_slots_among_metrics() {
        let counts = HistoryStats {
            under_replicated_slots: 3,
            ..HistoryStats::default()
        };
        let body = SlotsBody {
            metrics: metrics_by_json_name(&counts),
            ..SlotsBody::default()
        };
        assert_eq!(body.under_replicated_slots(), Some(3.0));
    }
}

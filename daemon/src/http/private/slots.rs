//! Recoverable rooms: who holds which slot, and how much is kept.

use hyper::StatusCode;
use serde_json::{Value, json};
use tidings_history::{CountedNode, Counts, SlotStatus, slots::NodeId};

use super::{
    Api,
    emit::Outcome,
    error::ApiRefusal,
    metrics::{self, Figure, figures},
    response::JsonAnswer,
};
use crate::{node::Node, prometheus::Page};

/// Every slot as this node knows it.
pub(super) async fn show(api: &Api) -> Outcome {
    Ok(JsonAnswer::ok(&view(&api.node).await))
}

/// The slots in JSON.
pub(in crate::http) async fn view(node: &Node) -> Value {
    let history = node.recovery.history();
    let slots = history.status().await;
    let counts = history.counts();
    let figures = FIGURES.iter().map(|(name, _, value)| {
        let name = name.trim_start_matches("history_");
        let name = name.trim_end_matches("_total");
        (super::status::camel(name), json!(value(&counts)))
    });
    let failing = history
        .is_failing()
        .map(|failing| json!({ "why": failing.why, "seconds": failing.since.elapsed().as_secs() }));
    let roster = history.roster().await;
    let counted: Vec<Value> = roster.nodes.iter().map(of_known).collect();
    json!({
        "node": hex(node.recovery.node()),
        "counted": counted,
        "size": roster.size,
        "quorum": roster.quorum,
        "rosterVersion": roster.version,
        "failing": failing,
        "figures": Value::Object(figures.collect()),
        "slots": slots.iter().map(of_slot).collect::<Vec<_>>(),
    })
}

fn of_known(known: &CountedNode) -> Value {
    json!({
        "id": hex(known.id),
        "name": known.name,
        "alive": known.alive,
        "ready": known.ready,
    })
}

fn of_slot(slot: &SlotStatus) -> Value {
    let owner = slot.owner.as_ref();
    let owned = slot.owned.as_ref();
    json!({
        "slot": slot.slot,
        "owner": owner.map(|(id, _)| hex(*id)),
        "ownerName": owner.and_then(|(_, name)| name.clone()),
        "epoch": slot.eid.map(|eid| eid.counter),
        "owned": owned.map(|owned| json!({
            "copies": owned.copies.iter().copied().map(hex).collect::<Vec<_>>(),
            "kept": owned.kept,
            "committed": owned.commit.seq,
            "entries": owned.entries,
            "bytes": slot.bytes,
            "records": owned.records,
            "listeners": owned.listeners,
        })),
    })
}

/// A node's id as people see it.
fn hex(NodeId(id): NodeId) -> String {
    format!("{id:016x}")
}

/// A node will not come back: it is not counted any more, and never heard again.
pub(in crate::http) async fn forget(api: &Api, id: &str) -> Outcome {
    let parsed = (id.len() == 16).then(|| u64::from_str_radix(id, 16));
    let Some(Ok(id)) = parsed else {
        let what = "a node's id has 16 hexadecimal digits, as in `tidings cluster slots`";
        return Err(ApiRefusal::params(what.to_owned()));
    };
    let node = &api.node;
    if NodeId(id) == node.recovery.node() {
        let what = "a node cannot forget itself; stop it, and ask another";
        return Err(ApiRefusal::params(what.to_owned()));
    }
    let roster = node.recovery.history().roster().await;
    let was_counted = roster.nodes.iter().any(|it| it.id == NodeId(id));
    let done = node.recovery.history().forget(NodeId(id)).await;
    done.map_err(|error| ApiRefusal::unavailable(error.to_string()))?;
    Ok(JsonAnswer::of(
        StatusCode::OK,
        &json!({ "forgotten": hex(NodeId(id)), "wasCounted": was_counted }),
    ))
}

const FIGURES: [Figure<Counts>; 15] = figures! {
    "history_opens_total" = |it| it.opens as f64, "Slots that this node came to own.";
    "history_aborted_total" = |it| it.aborted as f64, "Failed attempts to own a slot.";
    "history_cuts_total" = |it| it.cuts as f64,
        "Slots opened without their earlier events; clients were told.";
    "history_rooms_cut_total" = |it| it.rooms_cut as f64,
        "Rooms whose clients here had to start again.";
    "history_gaps_total" = |it| it.gaps as f64,
        "Rooms whose clients were told of events that a partition has lost.";
    "history_unconfirmed_rooms" = |it| it.unconfirmed_rooms as f64,
        "Rooms with events that this node accepted without a majority, and no majority has seen.";
    "history_refused_total" = |it| it.refused as f64, "Emits and records that nobody kept in time.";
    "history_kept_total" = |it| it.kept as f64,
        "Recoverable emits of this node that were answered as kept.";
    "history_not_kept_total" = |it| it.not_kept as f64,
        "Recoverable emits of this node that were answered as not kept.";
    "history_owned_slots" = |it| it.owned as f64,
        "Slots of the history that this node owns, of 256.";
    "history_under_copied_slots" = |it| it.under_copied as f64,
        "Slots of this node with too few copies, or unknown to a majority.";
    "history_opening_slots" = |it| it.opening as f64, "Slots that this node is about to own.";
    "history_time_to_own_seconds" = |it| it.own_ms as f64 / 1000.0,
        "How long it took to own the latest slot.";
    "history_worst_time_to_own_seconds" = |it| it.own_worst_ms as f64 / 1000.0,
        "The longest that it took to own a slot.";
    "history_undelivered_bytes" = |it| it.undelivered_bytes as f64,
        "Bytes of events that the shards have not taken yet.";
};

/// The figures of recoverable rooms, with what [`held`] gives.
pub(super) fn expose(node: &Node, (entries, bytes): (usize, u64), page: &mut Page) {
    let counts = node.recovery.history().counts();
    metrics::expose(&counts, &FIGURES, page);
    let help = "Events that can be replayed, of the slots that this node owns.";
    page.one("recovery_entries", help, entries as f64);
    let help = "Memory of the history, with copies for other owners.";
    page.one("recovery_bytes", help, bytes as f64);
    let help = "How much the history may take: [recovery] memory. At this limit events are dropped \
                before their window has passed.";
    page.one("recovery_limit_bytes", help, node.recovery.memory() as f64);
}

/// Events that can be replayed of the slots that this node owns, and the memory that its copies of
/// all slots take: what `Desk::memory` bounds.
pub(super) async fn held(node: &Node) -> (usize, u64) {
    let slots = node.recovery.history().status().await;
    let owned = slots.iter().filter_map(|slot| slot.owned.as_ref());
    let entries = owned.map(|owned| owned.entries).sum();
    (entries, slots.iter().map(|slot| slot.bytes).sum())
}

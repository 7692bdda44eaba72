//! Status and metrics of the memory budget.

use std::collections::BTreeMap;

use tidings_common::{memory::MemoryUse, prometheus::MetricsPage};
use tidings_dataplane::memory_budget::ShedAction;

use crate::{http::bodies::health::MemoryBody, node::Node};

pub(super) fn status(node: &Node) -> MemoryBody {
    let uses = BTreeMap::from(MemoryUse::ALL.map(|it| (it.name(), it.bytes())));
    MemoryBody {
        bytes: uses.values().sum(),
        limit: node.memory_budget.limit_bytes(),
        shedding: node.memory_budget.is_shedding(),
        uses,
    }
}

pub(super) fn write_metrics(node: &Node, page: &mut MetricsPage) {
    let budget = &node.memory_budget;
    let uses = MemoryUse::ALL.map(|it| ([it.name()], it.bytes() as f64));
    let help = "Memory that counts against limits.memory, by use.";
    page.add_family("memory_bytes", help, ["use"], uses);
    let help = "The memory budget, limits.memory. Shedding starts at 80 % of it.";
    page.add_metric("memory_limit_bytes", help, budget.limit_bytes() as f64);
    let actions = ShedAction::ALL.map(|it| ([it.name()], budget.shed_count(it) as f64));
    let help = "Times that load was shed to stay within limits.memory, by action.";
    page.add_family("memory_shed_total", help, ["action"], actions);
    let history = node.recovery_service.event_log().stats().evictions;
    let evictions = [
        ("event", history.events),
        ("recovery_record", history.records),
        ("emit_id", history.emit_ids),
        ("last_value", node.room_index.evicted_last_value_count()),
    ];
    let help = "Items that were evicted from the history or the last values to save memory.";
    page.add_family(
        "evictions_total",
        help,
        ["item"],
        evictions.map(|(item, count)| ([item], count as f64)),
    );
}

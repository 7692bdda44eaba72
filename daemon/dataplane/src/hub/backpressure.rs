//! Delays emitters while their clients or the node's memory do not keep up.

use std::time::{Duration, Instant};

use crate::{
    event::EncodedEmit,
    memory_budget::{MemoryBudget, ShedAction},
    shard::metrics::ShardMetrics,
};

/// Maximum delay of one emit, since the condition may never end.
const MAX_WAIT: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Delays an emitter that outpaces most of a shard's clients, rather than have them closed.
pub(super) async fn wait_for_lagging_rooms(metrics: &ShardMetrics, emit: &EncodedEmit) {
    wait_while(|| metrics.lagging_rooms.contains_room_of(emit)).await;
}

/// Delays the next emit of a stream while memory is full. Rejecting it would break the order.
pub async fn wait_for_memory(budget: &MemoryBudget) {
    wait_while(|| budget.requires(ShedAction::RejectEmit)).await;
}

async fn wait_while(is_overloaded: impl Fn() -> bool) {
    let mut started_at = None;
    while is_overloaded() && started_at.get_or_insert_with(Instant::now).elapsed() < MAX_WAIT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

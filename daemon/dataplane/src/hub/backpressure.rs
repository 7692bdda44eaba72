//! Delays emitters while their clients or the node's memory do not keep up.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::{
    event::EncodedEmit,
    memory_budget::{MemoryBudget, ShedAction},
    shard::metrics::ShardMetrics,
};

/// Maximum delay of one emit, since the condition may never end.
const MAX_WAIT: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The time that one emit has waited, for all its rooms and shards together.
#[derive(Default)]
pub(super) struct EmitDelay {
    started_at: Option<Instant>,
    /// Present if the emit's sender is on another node. Collects the rooms for which it must wait there.
    deferred_rooms: Option<Vec<Arc<str>>>,
}

impl EmitDelay {
    /// Creates the delay of a forwarded emit, which must not hold up those of other rooms.
    pub(super) fn deferred() -> Self {
        Self {
            started_at: None,
            deferred_rooms: Some(Vec::new()),
        }
    }

    pub(super) fn deferred_rooms(&self) -> impl Iterator<Item = &Arc<str>> {
        self.deferred_rooms.iter().flatten()
    }

    /// Delays an emitter that outpaces most of a shard's clients, rather than have them closed.
    pub(super) async fn wait_for_lagging_rooms(
        &mut self,
        metrics: &ShardMetrics,
        emit: &EncodedEmit,
    ) {
        let is_lagging = || metrics.lagging_rooms.contains_room_of(emit);
        match &mut self.deferred_rooms {
            Some(rooms) if is_lagging() => rooms.extend(emit.rooms.iter().cloned()),
            Some(_) => {}
            None => self.wait_while(is_lagging).await,
        }
    }

    pub(super) async fn wait_while(&mut self, is_overloaded: impl Fn() -> bool) {
        while is_overloaded()
            && self.started_at.get_or_insert_with(Instant::now).elapsed() < MAX_WAIT
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Delays the next emit of a stream while memory is full. Rejecting it would break the order.
pub async fn wait_for_memory(budget: &MemoryBudget) {
    let is_full = || budget.requires(ShedAction::RejectEmit);
    EmitDelay::default().wait_while(is_full).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lagging_shards_share_one_wait() {
        let (mut delay, started_at) = (EmitDelay::default(), Instant::now());
        for _shard in 0..16 {
            delay.wait_while(|| true).await;
        }
        assert!((MAX_WAIT..2 * MAX_WAIT).contains(&started_at.elapsed()));
    }
}

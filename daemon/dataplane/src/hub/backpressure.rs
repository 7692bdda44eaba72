//! Delays emitters while their clients, the peers or the node's memory do not keep up.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{linked_servers::is_namespace_wide, namespace_events};
use crate::{
    event::{Emit, EncodedEmit},
    memory_budget::{MemoryBudget, ShedAction},
    peers::{Patience, QueueFull, Reservation},
    shard::{context::DataPlane, metrics::ShardMetrics},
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

/// Waits for room in the queues to the peers that get an emit. `is_forwarded` tells whether they get it
/// for their clients, and not only for linked servers.
pub(crate) async fn reserve_for_emit<'a>(
    plane: &'a DataPlane,
    emit: &Emit,
    is_forwarded: bool,
    patience: Patience<'_>,
) -> Result<Reservation<'a>, QueueFull> {
    let (peers, request) = (&plane.peers, &emit.request);
    let has_servers = peers.server_directory.may_have_servers();
    let mask = || {
        let mut mask = 0;
        if let Some(cluster) = peers.cluster().filter(|_| is_forwarded) {
            mask |= peers.interested_peer_mask(cluster, emit, is_namespace_wide(plane, emit));
        }
        if has_servers {
            let rooms = namespace_events::subscribed_rooms(emit);
            let masks = rooms
                .iter()
                .map(|it| peers.recipient_mask_for_room(&request.namespace, it));
            mask = masks.fold(mask, |all, it| all | it);
        }
        mask
    };
    let names = request.rooms.iter().chain(&request.excluded_rooms);
    let bytes = request.event.serialized_len() + names.map(String::len).sum::<usize>();
    peers.reserve_forwarding(bytes, mask, patience).await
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

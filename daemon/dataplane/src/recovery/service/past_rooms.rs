//! Finds the multi-room emits that a returning client got through rooms that it has left (rule *once*).

use std::{collections::HashSet, sync::Arc};

use futures_util::future::try_join_all;
use tidings_common::clock::now_ms;
use tidings_history::{RecoveredState, slots::Entry};

use super::RecoveryService;
use crate::{
    cursor::room::room_log_key,
    event::IDEMPOTENCY_WINDOW,
    recovery::{
        reader::{ReplayError, ReplayReader},
        returning::ReturningClient,
    },
};

impl RecoveryService {
    /// Counts those emits as received, and removes their other copies from the missed entries.
    pub(super) async fn drop_copies_of_past_rooms(
        &self,
        reader: &ReplayReader<'_>,
        returning: &ReturningClient,
        recovered: &mut RecoveredState,
    ) -> Result<(), ReplayError> {
        if returning.wants_room_names || recovered.room_positions.is_empty() {
            return Ok(());
        }
        let id_of = |entry: &Arc<Entry>| entry.as_multi_room_event().map(|(_, id)| id.clone());
        // An emit's copies are appended within the time for which it may be retried.
        let missed = recovered
            .missed_entries
            .iter()
            .filter(|it| id_of(it).is_some());
        let oldest_ms = missed.map(|it| it.appended_at_ms).fold(now_ms(), u64::min);
        let ranges = returning
            .join_log
            .received_ranges_since(oldest_ms.saturating_sub(IDEMPOTENCY_WINDOW.as_millis() as u64));
        let mut reads = Vec::new();
        for (mut log, (room, range)) in self.event_log.readers(ranges.len()).zip(ranges) {
            let (room, bounds) = (room_log_key(&returning.namespace, room), range.bounds());
            reads.push(async move {
                let copies = log.read_copies(room, bounds).await?;
                for copy in &copies {
                    reader.charge_received_copy(copy)?;
                }
                Ok::<_, ReplayError>(copies)
            });
        }
        let received = try_join_all(reads).await?.concat();
        let ids: HashSet<_> = received.iter().filter_map(id_of).collect();
        recovered
            .missed_entries
            .retain(|it| id_of(it).is_none_or(|id| !ids.contains(&id)));
        recovered.received_multi_room_events.extend(received);
        Ok(())
    }
}

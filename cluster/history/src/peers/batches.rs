//! Sends the outbox's batches, and compresses those of a failover on slow links (rule *compress*).

use std::time::Duration;

use tidings_cluster::extension::Priority;

use super::Peers;
use crate::{
    links,
    outbox::Batch,
    slots::{NodeId, SlotMessage, SlotNo},
};

/// Round trip from which a link counts as slow. Within a data centre, the driver's CPU time limits a
/// failover, and compression would add to it.
const MIN_SLOW_ROUND_TRIP: Duration = Duration::from_millis(10);

impl Peers {
    /// Adds a message to a peer's batch, or drops it if the peer is not alive.
    pub(crate) fn send(&mut self, to: NodeId, slot: SlotNo, message: &SlotMessage) {
        if self.table.recipient_name(to).is_some()
            && let Some(batch) = self.outbox.push(to, slot, message)
        {
            self.send_batch(to, message.priority(), batch);
        }
    }

    /// Sends each peer its batch.
    pub(crate) fn flush_messages(&mut self) {
        let mut outbox = std::mem::take(&mut self.outbox);
        for (to, batch) in outbox.drain() {
            self.send_batch(to, Priority::Normal, batch);
        }
        self.outbox = outbox;
    }

    fn send_batch(&self, to: NodeId, priority: Priority, batch: Batch) {
        let (Some((cluster, _)), Some(name)) = (&self.cluster, self.table.recipient_name(to))
        else {
            return;
        };
        let mut frames = batch.frames;
        if batch.has_failover_state
            && cluster.round_trip_time(name) >= Some(MIN_SLOW_ROUND_TRIP)
            && let Some(compressed) = links::compress_batch(&frames)
        {
            let (bytes, compressed_bytes) = (frames.len(), compressed.len());
            tracing::trace!(peer = %name, bytes, compressed_bytes, "compressed a batch");
            frames = compressed;
        }
        cluster.send_extension_frame(name, priority, frames);
    }
}

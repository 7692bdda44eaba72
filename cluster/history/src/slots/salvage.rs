//! Rule *salvage*: keeps the events of a single voter whose last writes may be missing.
//!
//! No event is moved or rewritten, so ids, times, watermarks and tombstones keep their meaning. One
//! atomic write per slot ends its chain with a loss marker, which is a gap in all of its rooms.

use super::SlotProtocol;
use super::context::NodeContext;
use super::replica::SlotReplica;

impl SlotProtocol {
    /// Marks the end of each loaded log as lost, or discards the log if another node may have
    /// continued it. Call it after `load_membership`, before any input.
    pub(crate) fn salvage_logs(&mut self, wall_ms: u64) {
        for replica in &mut self.replicas {
            if replica.is_only_replica(&self.node_context) {
                replica.salvage_log(wall_ms, &mut self.node_context);
            } else {
                replica.discard_log(&mut self.node_context);
            }
        }
    }

    /// Returns the number of events in this node's logs that still have their payload.
    pub(crate) fn retained_event_count(&self) -> usize {
        self.replicas
            .iter()
            .map(|it| it.log.readable_event_count())
            .sum()
    }
}

impl SlotReplica {
    fn is_only_replica(&self, context: &NodeContext) -> bool {
        let replicas = self
            .replica_assignment
            .iter()
            .flat_map(|it| &it.replica_set);
        replicas
            .chain(&context.membership.voters)
            .all(|node| *node == context.node_id)
    }

    fn salvage_log(&mut self, wall_ms: u64, context: &mut NodeContext) {
        let (assigned, lost_seq) = (self.assignment_epoch(), self.log.end_seq + 1);
        let chain = &mut self.log.epoch_chain;
        // An assignment is fsynced at once, so it can outlast the start of its epoch in the log.
        if let Some(assigned) = assigned.filter(|it| Some(*it) > chain.last_epoch()) {
            chain.push_epoch(assigned, lost_seq);
        }
        if chain.ends_with_loss() {
            // An earlier start salvaged the log, and ended before it had opened the slot.
            return;
        }
        let mut writes = Vec::new();
        self.log.mark_loss(wall_ms, &mut writes);
        context.store_log_writes(self.slot, writes, None);
    }
}

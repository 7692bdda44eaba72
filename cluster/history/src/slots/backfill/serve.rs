//! The source's side of a backfill.

use super::super::chunk::ChunkBudget;
use super::super::context::NodeContext;
use super::super::log::EventInventory;
use super::super::replica::SlotReplica;
use super::super::{EpochChain, NodeId, SlotMessage};

impl SlotReplica {
    pub(in super::super) fn on_backfill_request(
        &mut self,
        from: NodeId,
        chain: &EpochChain,
        end: u64,
        after_seq: u64,
        up_to_seq: u64,
        context: &mut NodeContext,
    ) {
        let Some(epoch) = chain.last_epoch() else {
            return;
        };
        let common = self
            .log
            .epoch_chain
            .common_prefix_end(self.log.end_seq, chain, end);
        let known = self
            .log
            .complete_range_start(up_to_seq)
            .map(|start| start.max(after_seq))
            .filter(|start| *start < up_to_seq && common.is_some_and(|it| it >= up_to_seq));
        let message = if let Some(from) = known {
            let mut budget = ChunkBudget::new(&context.settings);
            // Watermarks are not chunked: their number is bounded, and all of them apply to the
            // entries sent.
            let (mut trim_watermarks, size) = self.log.trim_watermarks_above(from);
            budget.reserve_bytes(size);
            let (after_seq, entries) = self
                .log
                .newest_entries_within_budget(from, up_to_seq, budget);
            // Beyond the common prefix, the requester has other events under the same numbers.
            for (_, watermark) in &mut trim_watermarks {
                *watermark = common.unwrap_or(0).min(*watermark);
            }
            trim_watermarks.retain(|(_, watermark)| *watermark > after_seq);
            SlotMessage::BackfillResponse {
                epoch,
                after_seq,
                up_to_seq,
                entries,
                trim_watermarks,
            }
        } else {
            let (entries, trim_watermarks) = (Vec::new(), Vec::new());
            SlotMessage::BackfillResponse {
                epoch,
                after_seq: up_to_seq,
                up_to_seq,
                entries,
                trim_watermarks,
            }
        };
        context.send_message(from, self.slot, message);
    }

    pub(in super::super) fn on_unproven_events_request(
        &self,
        from: NodeId,
        chain: &EpochChain,
        inventory: &EventInventory,
        context: &mut NodeContext,
    ) {
        let Some(epoch) = chain.last_epoch() else {
            return;
        };
        let diff = self
            .log
            .diff_events(chain, inventory, ChunkBudget::new(&context.settings));
        let response = SlotMessage::UnprovenEventsResponse { epoch, diff };
        context.send_message(from, self.slot, response);
    }
}

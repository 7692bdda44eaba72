//! Backfill: fetches a log's older entries in the background, newest first, from nodes that have
//! them.

use std::collections::VecDeque;

use super::chunk::ChunkBudget;
use super::context::NodeContext;
use super::replica::SlotReplica;
use super::{EpochChain, NodeId, SlotMessage};

/// Time to wait for a source's response.
const REQUEST_TIMEOUT_MS: u64 = 300;
/// Number of unanswered requests after which the next source is tried.
const MAX_ATTEMPTS_PER_SOURCE: u32 = 3;

/// State of a backfill in progress.
#[derive(Clone, Debug)]
pub(super) struct Backfill {
    /// Nodes that may have the missing entries. The first is being asked.
    source_nodes: VecDeque<NodeId>,
    requested_at_ms: Option<u64>,
    unanswered_request_count: u32,
}

impl Backfill {
    pub(super) fn new(sources: impl IntoIterator<Item = NodeId>) -> Option<Self> {
        let source_nodes: VecDeque<NodeId> = sources.into_iter().collect();
        (!source_nodes.is_empty()).then_some(Self {
            source_nodes,
            requested_at_ms: None,
            unanswered_request_count: 0,
        })
    }
}

impl SlotReplica {
    pub(super) fn request_backfill(&mut self, context: &mut NodeContext) {
        let now_ms = context.now.monotonic_ms;
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        if backfill
            .requested_at_ms
            .is_some_and(|requested_at| now_ms < requested_at + REQUEST_TIMEOUT_MS)
        {
            return;
        }
        if backfill.requested_at_ms.is_some() {
            backfill.unanswered_request_count += 1;
        }
        if backfill.unanswered_request_count >= MAX_ATTEMPTS_PER_SOURCE {
            // Move the source to the back while it is alive, as it may respond later.
            let late = backfill.source_nodes.pop_front();
            backfill
                .source_nodes
                .extend(late.filter(|node| context.is_node_alive(*node)));
            (backfill.requested_at_ms, backfill.unanswered_request_count) = (None, 0);
        }
        let Some(source) = backfill
            .source_nodes
            .front()
            .filter(|_| self.log.complete_above_seq > 0)
        else {
            self.backfill = None;
            return;
        };
        backfill.requested_at_ms = Some(now_ms);
        let message = SlotMessage::BackfillRequest {
            epoch_chain: self.log.epoch_chain.clone(),
            end_seq: self.log.end_seq,
            up_to_seq: self.log.complete_above_seq,
        };
        context.send_message(*source, self.slot, message);
    }

    fn try_next_backfill_source(&mut self, context: &mut NodeContext) {
        if let Some(backfill) = &mut self.backfill {
            backfill.source_nodes.pop_front();
            (backfill.requested_at_ms, backfill.unanswered_request_count) = (None, 0);
            self.request_backfill(context);
        }
    }

    pub(super) fn on_backfill_request(
        &mut self,
        from: NodeId,
        chain: &EpochChain,
        end: u64,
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
            .filter(|_| common.is_some_and(|it| it >= up_to_seq));
        let message = if let Some(from) = known {
            let mut budget = ChunkBudget::new(&context.settings);
            // Watermarks are not chunked: their number is bounded, and all of them apply to the
            // entries sent.
            let (mut trim_watermarks, size) = self.log.trim_watermarks_above(from);
            budget.reserve_bytes(size);
            let (after_seq, entries) = self
                .log
                .newest_entries_within_budget(from, up_to_seq, budget);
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

    pub(super) fn on_backfill_response(
        &mut self,
        from: NodeId,
        response: SlotMessage,
        context: &mut NodeContext,
    ) {
        let SlotMessage::BackfillResponse {
            epoch,
            after_seq,
            up_to_seq,
            entries,
            trim_watermarks,
        } = response
        else {
            return;
        };
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        let is_late = self.log.epoch_chain.last_epoch() != Some(epoch)
            || up_to_seq != self.log.complete_above_seq;
        if is_late || backfill.source_nodes.front() != Some(&from) {
            return;
        }
        let mut writes = Vec::new();
        if self
            .log
            .apply_backfill(after_seq, up_to_seq, entries, trim_watermarks, &mut writes)
        {
            (backfill.requested_at_ms, backfill.unanswered_request_count) = (None, 0);
            self.request_backfill(context);
        } else {
            self.try_next_backfill_source(context);
        }
        context.store_log_writes(self.slot, writes, None);
    }
}

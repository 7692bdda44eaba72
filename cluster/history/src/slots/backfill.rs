//! Backfill: fetches a log's older entries in the background, newest first, from nodes that have
//! them.

use std::collections::VecDeque;

use super::chunk::ChunkBudget;
use super::context::Context;
use super::replica::SlotReplica;
use super::{EpochChain, NodeId, SlotMessage};

/// Time to wait for a source's response.
const REQUEST_TIMEOUT_MS: u64 = 300;
/// Number of unanswered requests after which the next source is tried.
const MAX_ATTEMPTS: u32 = 3;

/// State of a backfill in progress.
#[derive(Clone, Debug)]
pub(super) struct Backfill {
    /// Nodes that may have the missing entries. The first is being asked.
    sources: VecDeque<NodeId>,
    requested_at_ms: Option<u64>,
    attempts: u32,
}

impl Backfill {
    pub(super) fn new(sources: impl IntoIterator<Item = NodeId>) -> Option<Self> {
        let sources: VecDeque<NodeId> = sources.into_iter().collect();
        (!sources.is_empty()).then_some(Self {
            sources,
            requested_at_ms: None,
            attempts: 0,
        })
    }
}

impl SlotReplica {
    pub(super) fn request_backfill(&mut self, context: &mut Context) {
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
            backfill.attempts += 1;
        }
        if backfill.attempts >= MAX_ATTEMPTS {
            // Move the source to the back while it is alive, as it may respond later.
            let late = backfill.sources.pop_front();
            backfill
                .sources
                .extend(late.filter(|node| context.is_alive(*node)));
            (backfill.requested_at_ms, backfill.attempts) = (None, 0);
        }
        let Some(source) = backfill
            .sources
            .front()
            .filter(|_| self.log.complete_above > 0)
        else {
            self.backfill = None;
            return;
        };
        backfill.requested_at_ms = Some(now_ms);
        let message = SlotMessage::BackfillRequest {
            chain: self.log.chain.clone(),
            end_seq: self.log.end_seq,
            below: self.log.complete_above,
        };
        context.send(*source, self.slot, message);
    }

    fn next_source(&mut self, context: &mut Context) {
        if let Some(backfill) = &mut self.backfill {
            backfill.sources.pop_front();
            (backfill.requested_at_ms, backfill.attempts) = (None, 0);
            self.request_backfill(context);
        }
    }

    pub(super) fn on_backfill_request(
        &mut self,
        from: NodeId,
        chain: &EpochChain,
        end: u64,
        below: u64,
        context: &mut Context,
    ) {
        let Some(epoch) = chain.last_epoch() else {
            return;
        };
        let common = self
            .log
            .chain
            .common_prefix_end(self.log.end_seq, chain, end);
        let known = self
            .log
            .complete_range(below)
            .filter(|_| common.is_some_and(|it| it >= below));
        let message = if let Some(from) = known {
            let mut budget = ChunkBudget::new(&context.settings);
            // Watermarks are not chunked: their number is bounded, and all of them apply to the
            // entries sent.
            let (mut watermarks, size) = self.log.watermarks(from);
            budget.reserve(size);
            let (low, entries) = self.log.newest_entries(from, below, budget);
            watermarks.retain(|(_, watermark)| *watermark > low);
            SlotMessage::BackfillResponse {
                epoch,
                low,
                below,
                entries,
                watermarks,
            }
        } else {
            let (entries, watermarks) = (Vec::new(), Vec::new());
            SlotMessage::BackfillResponse {
                epoch,
                low: below,
                below,
                entries,
                watermarks,
            }
        };
        context.send(from, self.slot, message);
    }

    pub(super) fn on_backfill_response(
        &mut self,
        from: NodeId,
        response: SlotMessage,
        context: &mut Context,
    ) {
        let SlotMessage::BackfillResponse {
            epoch,
            low,
            below,
            entries,
            watermarks,
        } = response
        else {
            return;
        };
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        let is_late =
            self.log.chain.last_epoch() != Some(epoch) || below != self.log.complete_above;
        if is_late || backfill.sources.front() != Some(&from) {
            return;
        }
        let mut writes = Vec::new();
        if self
            .log
            .apply_backfill(low, below, entries, watermarks, &mut writes)
        {
            (backfill.requested_at_ms, backfill.attempts) = (None, 0);
            self.request_backfill(context);
        } else {
            self.next_source(context);
        }
        context.store(self.slot, writes, None);
    }
}

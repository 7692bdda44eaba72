//! Backfill: fetches a log's older entries in the background, newest first, from nodes that have
//! them.

use std::collections::{BTreeMap, VecDeque};

use super::chunk::ChunkBudget;
use super::context::NodeContext;
use super::replica::{ReplicaRole, SlotReplica};
use super::resend::{Awaited, ResendTimer};
use super::{EpochChain, NodeId, SlotMessage, SlotNo, SlotProtocol};
use crate::compat::Capability;

/// Maximum number of slots with a request in flight, which bounds the bytes in flight.
const MAX_CONCURRENT_BACKFILLS: usize = 16;
/// Number of unanswered requests after which the next source is tried.
const MAX_ATTEMPTS_PER_SOURCE: u32 = 3;
/// Interval between requests to a source that seems alive but has not responded.
const PROBE_INTERVAL_MS: u64 = 2000;

/// State of a backfill in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Backfill {
    /// Nodes that may have the missing entries. The first is being asked.
    source_nodes: VecDeque<NodeId>,
    /// Timer of the request in flight, if there is one.
    resend_timer: Option<ResendTimer>,
    /// End of the wait for sources that seem dead, which may be in a short outage.
    gives_up_at_ms: Option<u64>,
    /// Whether a reader has needed the missing entries since the last chunk.
    pub(super) is_awaited: bool,
    /// Each subscriber's latest `FeedOpen` that needs them.
    pub(super) waiting_feeds: BTreeMap<NodeId, SlotMessage>,
}

impl SlotProtocol {
    pub(super) fn on_backfill_response(
        &mut self,
        from: NodeId,
        slot: SlotNo,
        response: SlotMessage,
    ) {
        let replica = &mut self.replicas[usize::from(slot)];
        if replica.absent_backfill_sources.remove(&from) {
            replica.add_backfill_sources([from]);
        }
        let waiting_feeds = replica
            .backfill
            .as_mut()
            .map(|it| std::mem::take(&mut it.waiting_feeds));
        replica.add_backfill_chunk(from, response, &mut self.node_context);
        for (subscriber, open) in waiting_feeds.unwrap_or_default() {
            self.dispatch_message(subscriber, slot, open);
        }
        self.start_backfills();
    }

    /// Requests the next chunks, first for the slots that readers wait for, then for owned ones.
    pub(super) fn start_backfills(&mut self) {
        let (running, mut waiting): (Vec<_>, Vec<_>) = self
            .replicas
            .iter_mut()
            .filter(|replica| replica.backfill.is_some())
            .partition(|replica| {
                replica
                    .backfill
                    .as_ref()
                    .is_some_and(|it| it.resend_timer.is_some())
            });
        waiting.sort_by_key(|replica| {
            let is_awaited = replica.backfill.as_ref().is_some_and(|it| it.is_awaited);
            (!is_awaited, replica.owned_epoch().is_none())
        });
        waiting.truncate(MAX_CONCURRENT_BACKFILLS.saturating_sub(running.len()));
        for replica in waiting {
            replica.request_backfill(&mut self.node_context);
        }
    }
}

impl SlotReplica {
    /// Replaces any earlier backfill with one from `sources`. The other voters have missed the
    /// failover but may have the entries too, so they are asked when they return.
    pub(super) fn restart_backfill(&mut self, sources: Vec<NodeId>, context: &NodeContext) {
        self.cancel_backfill();
        let voters = context.membership.voters.iter().copied();
        let absent = voters.filter(|it| *it != context.node_id && !sources.contains(it));
        self.absent_backfill_sources.extend(absent);
        self.add_backfill_sources(sources);
    }

    /// Adds sources that this node did not know of when it adopted its log.
    pub(super) fn backfill_from_new_voters(&mut self, voters: &[NodeId], context: &NodeContext) {
        let has_adopted_log = !matches!(self.role, ReplicaRole::None)
            && self.log.epoch_chain.last_epoch() == Some(self.promised_epoch);
        if has_adopted_log {
            let peers = voters.iter().filter(|it| **it != context.node_id);
            self.absent_backfill_sources.extend(peers);
        }
    }

    pub(super) fn cancel_backfill(&mut self) {
        self.backfill = None;
        self.absent_backfill_sources.clear();
    }

    fn add_backfill_sources(&mut self, sources: impl IntoIterator<Item = NodeId>) {
        for source in sources {
            let backfill = self.backfill.get_or_insert_default();
            backfill.source_nodes.push_back(source);
        }
    }

    /// Sends an empty request to the absent sources that seem alive. They count as sources only once
    /// they respond, because readers and handovers would wait for one that is hung.
    fn probe_absent_sources(&mut self, context: &mut NodeContext) {
        let now_ms = context.now.monotonic_ms;
        let lacks_entries =
            self.log.complete_above_seq > 0 && !matches!(self.role, ReplicaRole::None);
        if !lacks_entries || now_ms < self.next_backfill_probe_ms {
            return;
        }
        for &source in &self.absent_backfill_sources {
            if context.is_node_alive(source) {
                context.send_message(source, self.slot, self.backfill_request(0));
                self.next_backfill_probe_ms = now_ms + PROBE_INTERVAL_MS;
            }
        }
    }

    fn backfill_request(&self, up_to_seq: u64) -> SlotMessage {
        SlotMessage::BackfillRequest {
            epoch_chain: self.log.epoch_chain.clone(),
            end_seq: self.log.end_seq,
            up_to_seq,
        }
    }

    /// Resends an unanswered request, or moves on to the next source.
    pub(super) fn retry_backfill(&mut self, context: &mut NodeContext) {
        self.probe_absent_sources(context);
        if let Some(backfill) = &mut self.backfill
            && let (Some(timer), Some(&source)) =
                (&mut backfill.resend_timer, backfill.source_nodes.front())
            && timer.poll(source, Awaited::BulkResponse, context)
        {
            let is_alive = context.is_node_alive(source);
            if is_alive && timer.resend_count() < MAX_ATTEMPTS_PER_SOURCE {
                return self.request_backfill(context);
            }
            let now_ms = context.now.monotonic_ms;
            let may_respond_later = is_alive
                || now_ms
                    < *backfill
                        .gives_up_at_ms
                        .get_or_insert(now_ms + context.settings.grace_period_ms);
            backfill.source_nodes.pop_front();
            if may_respond_later {
                backfill.source_nodes.push_back(source);
            } else {
                self.absent_backfill_sources.insert(source);
            }
            backfill.resend_timer = None;
        }
        self.end_backfill_if_done();
    }

    fn end_backfill_if_done(&mut self) {
        let is_complete = self.log.complete_above_seq == 0;
        self.backfill
            .take_if(|it| is_complete || it.source_nodes.is_empty());
    }

    fn request_backfill(&mut self, context: &mut NodeContext) {
        self.end_backfill_if_done();
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        backfill
            .resend_timer
            .get_or_insert(ResendTimer::start(context));
        let source = backfill.source_nodes[0];
        let up_to_seq = self.log.complete_above_seq;
        let message = match self.log.older_complete_range {
            Some((_, after_seq)) if context.supports(source, Capability::BoundedBackfill) => {
                SlotMessage::BoundedBackfillRequest {
                    epoch_chain: self.log.epoch_chain.clone(),
                    end_seq: self.log.end_seq,
                    after_seq,
                    up_to_seq,
                }
            }
            _ => self.backfill_request(up_to_seq),
        };
        context.send_message(source, self.slot, message);
    }

    pub(super) fn on_backfill_request(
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

    fn add_backfill_chunk(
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
            // A later outage gets a grace period of its own.
            backfill.gives_up_at_ms = None;
        } else {
            backfill.source_nodes.pop_front();
        }
        (backfill.resend_timer, backfill.is_awaited) = (None, false);
        self.deletions.recheck_all();
        self.trim_deleted_events(&mut writes);
        self.end_backfill_if_done();
        context.store_log_writes(self.slot, writes, None);
    }
}

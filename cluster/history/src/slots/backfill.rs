//! Backfill: fetches a log's older entries in the background, newest first, from nodes that have
//! them.
//!
//! Each source is first asked for complete ranges, which lower `complete_above_seq`. Once it has no
//! more of those, it is asked for its events below that bound (rule *unproven*).

mod serve;

use std::collections::{BTreeMap, VecDeque};

use super::context::NodeContext;
use super::replica::{ReplicaRole, SlotReplica};
use super::resend::{Awaited, ResendTimer};
use super::rules::Rule;
use super::{NodeId, Position, SlotMessage, SlotNo, SlotProtocol};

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
    sources: VecDeque<Source>,
    /// Timer of the request in flight, if there is one.
    resend_timer: Option<ResendTimer>,
    /// End of the wait for sources that seem dead, which may be in a short outage.
    gives_up_at_ms: Option<u64>,
    /// Whether a reader has needed the missing entries since the last chunk.
    pub(super) is_awaited: bool,
    /// Each subscriber's latest `FeedOpen` that needs them.
    pub(super) waiting_feeds: BTreeMap<NodeId, SlotMessage>,
}

#[derive(Clone, Copy, Debug)]
struct Source {
    node: NodeId,
    /// End of the range that remains to be compared, once the node has no more complete ranges.
    unproven_up_to_seq: Option<u64>,
    /// Whether to ask for complete ranges once more before the node's events make the log exact.
    /// The node may have fetched some meanwhile, and an exact log ends the backfill.
    needs_recheck: bool,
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

    /// Returns whether only entries that have yet to arrive can put a position on this branch.
    pub(super) fn needs_backfill_to_verify(&self, position: Position) -> bool {
        self.backfill.is_some() && self.log.epoch_chain.may_have_dropped(position.epoch)
    }

    pub(super) fn cancel_backfill(&mut self) {
        self.backfill = None;
        self.absent_backfill_sources.clear();
    }

    /// Stops asking for complete ranges, because compaction would only raise the bound again.
    pub(super) fn limit_backfill_to_unproven_events(&mut self) {
        if let Some(backfill) = &mut self.backfill {
            if backfill
                .sources
                .front()
                .is_some_and(|it| it.unproven_up_to_seq.is_none())
            {
                backfill.resend_timer = None;
            }
            for source in &mut backfill.sources {
                source.needs_recheck = false;
                source
                    .unproven_up_to_seq
                    .get_or_insert(self.log.exact_above_seq());
            }
        }
    }

    fn add_backfill_sources(&mut self, sources: impl IntoIterator<Item = NodeId>) {
        for node in sources {
            let backfill = self.backfill.get_or_insert_default();
            backfill.sources.push_back(Source {
                node,
                unproven_up_to_seq: None,
                needs_recheck: true,
            });
        }
    }

    /// Sends an empty request to the absent sources that seem alive. They count as sources only once
    /// they respond, because readers and handovers would wait for one that is hung.
    fn probe_absent_sources(&mut self, context: &mut NodeContext) {
        let now_ms = context.now.monotonic_ms;
        let lacks_entries =
            self.log.exact_above_seq() > 0 && !matches!(self.role, ReplicaRole::None);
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
                (&mut backfill.resend_timer, backfill.sources.front())
            && timer.poll(source.node, Awaited::BulkResponse, context)
        {
            let is_alive = context.is_node_alive(source.node);
            if is_alive && timer.resend_count() < MAX_ATTEMPTS_PER_SOURCE {
                return self.request_backfill(context);
            }
            let now_ms = context.now.monotonic_ms;
            let may_respond_later = is_alive
                || now_ms
                    < *backfill
                        .gives_up_at_ms
                        .get_or_insert(now_ms + context.settings.grace_period_ms);
            backfill.sources.pop_front();
            if may_respond_later {
                backfill.sources.push_back(source);
            } else {
                self.absent_backfill_sources.insert(source.node);
            }
            backfill.resend_timer = None;
        }
        self.end_backfill_if_done();
    }

    fn end_backfill_if_done(&mut self) {
        let is_complete = self.log.exact_above_seq() == 0;
        self.backfill
            .take_if(|it| is_complete || it.sources.is_empty());
    }

    fn request_backfill(&mut self, context: &mut NodeContext) {
        self.end_backfill_if_done();
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        backfill
            .resend_timer
            .get_or_insert(ResendTimer::start(context));
        let source = backfill.sources[0];
        let up_to_seq = self.log.complete_above_seq;
        let message = match (source.unproven_up_to_seq, self.log.older_complete_range) {
            (Some(seq), _) => SlotMessage::UnprovenEventsRequest {
                epoch_chain: self.log.epoch_chain.clone(),
                inventory: self.log.inventory(seq, context.settings.max_chunk_entries),
            },
            (_, Some((_, after_seq))) => SlotMessage::BoundedBackfillRequest {
                epoch_chain: self.log.epoch_chain.clone(),
                end_seq: self.log.end_seq,
                after_seq,
                up_to_seq,
            },
            _ => self.backfill_request(up_to_seq),
        };
        context.send_message(source.node, self.slot, message);
    }

    fn add_backfill_chunk(
        &mut self,
        from: NodeId,
        response: SlotMessage,
        context: &mut NodeContext,
    ) {
        let max_trimmable_seq = self.max_trimmable_seq().unwrap_or(0);
        let Some(backfill) = &mut self.backfill else {
            return;
        };
        let Some(source) = backfill.sources.front_mut().filter(|it| it.node == from) else {
            return;
        };
        let (log, mut writes) = (&mut self.log, Vec::new());
        let own_epoch = log.epoch_chain.last_epoch();
        let has_more = match response {
            SlotMessage::BackfillResponse {
                epoch,
                after_seq,
                up_to_seq,
                entries,
                mut trim_watermarks,
            } if own_epoch == Some(epoch)
                && up_to_seq == log.complete_above_seq
                && source.unproven_up_to_seq.is_none() =>
            {
                // Rule *trim*: a follower may have trimmed entries that its owner has yet to deliver.
                for (_, watermark) in &mut trim_watermarks {
                    *watermark = max_trimmable_seq.max(up_to_seq).min(*watermark);
                }
                let is_extended =
                    log.apply_backfill(after_seq, up_to_seq, entries, trim_watermarks, &mut writes);
                source.needs_recheck |= is_extended;
                is_extended
            }
            SlotMessage::UnprovenEventsResponse { epoch, mut diff }
                if own_epoch == Some(epoch)
                    && source.unproven_up_to_seq == Some(diff.up_to_seq) =>
            {
                let rechecks = source.needs_recheck && log.gains_exact_range(&diff);
                if rechecks {
                    source.needs_recheck = false;
                    diff.exact_above_seq = diff.up_to_seq;
                }
                if context.enabled_rules.is_enabled(Rule::CopyUnprovenEvents) {
                    log.apply_diff(&diff, &mut writes);
                }
                source.unproven_up_to_seq =
                    (!rechecks).then(|| diff.after_seq.min(log.exact_above_seq()));
                rechecks || diff.after_seq > 0
            }
            // A late response.
            _ => return,
        };
        if has_more {
            // A later outage gets a grace period of its own.
            backfill.gives_up_at_ms = None;
        } else if source.unproven_up_to_seq.is_none() && log.may_lack_events() {
            source.unproven_up_to_seq = Some(log.exact_above_seq());
            if source.needs_recheck {
                // The other sources may still have complete ranges.
                backfill.sources.rotate_left(1);
            }
        } else {
            backfill.sources.pop_front();
        }
        (backfill.resend_timer, backfill.is_awaited) = (None, false);
        self.deletions.recheck_all();
        self.trim_deleted_events(&mut writes);
        self.end_backfill_if_done();
        context.store_log_writes(self.slot, writes, None);
    }
}

//! Replication from the owner to the follower, in chunks and with a bounded send window.

use std::collections::VecDeque;

use super::chunk::ChunkBudget;
use super::context::Context;
use super::replica::{Role, SlotReplica};
use super::{EpochId, NodeId, SlotMessage};

/// Interval at which unacknowledged entries are retransmitted.
const RETRANSMIT_INTERVAL_MS: u64 = 250;
/// Size of the send window, in full chunks.
const MAX_IN_FLIGHT_CHUNKS: usize = 4;

/// Tracks the entries that were sent to the follower and are not acknowledged yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicationWindow {
    /// Highest sequence number sent.
    sent_up_to: u64,
    /// Last sequence number and size of each unacknowledged chunk.
    in_flight: VecDeque<(u64, usize)>,
    in_flight_bytes: usize,
    /// Time of the last retransmission.
    retransmitted_at_ms: u64,
}

impl ReplicationWindow {
    pub(super) fn new(up_to: u64) -> Self {
        Self {
            sent_up_to: up_to,
            ..Self::default()
        }
    }

    pub(super) fn sent_up_to(&self) -> u64 {
        self.sent_up_to
    }

    /// Releases the chunks that the follower has acknowledged up to `seq`.
    fn on_ack(&mut self, seq: u64) {
        while let Some((up_to, bytes)) = self.in_flight.front().copied()
            && up_to <= seq
        {
            self.in_flight.pop_front();
            self.in_flight_bytes -= bytes;
        }
        self.sent_up_to = self.sent_up_to.max(seq);
    }
}

impl SlotReplica {
    /// Sends the follower as many new entries as the window allows.
    pub(super) fn replicate(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(follower) = owner_state.follower() else {
            return;
        };
        let max_bytes = MAX_IN_FLIGHT_CHUNKS * context.settings.max_chunk_bytes;
        let (epoch, window) = (owner_state.epoch, &mut owner_state.replication);
        while window.sent_up_to < owner_state.sendable_seq
            && (window.in_flight_bytes < max_bytes || window.in_flight.is_empty())
        {
            let prev_seq = window.sent_up_to;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            let mut budget = ChunkBudget::new(&context.settings);
            for entry in self.log.range(prev_seq, owner_state.sendable_seq) {
                if !budget.try_add(entry.encoded_len()) {
                    break;
                }
                bytes += entry.encoded_len();
                window.sent_up_to = entry.position.seq;
                entries.push(entry.clone());
            }
            if entries.is_empty() {
                return;
            }
            window.in_flight.push_back((window.sent_up_to, bytes));
            window.in_flight_bytes += bytes;
            context.send(
                follower,
                self.slot,
                SlotMessage::Replicate {
                    epoch,
                    prev_seq,
                    entries,
                },
            );
        }
    }

    /// Retransmits the unacknowledged entries if the follower has made no progress for a while.
    pub(super) fn retransmit(&mut self, context: &mut Context) {
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let since_ms = owner_state
            .last_ack_at_ms
            .max(owner_state.replication.retransmitted_at_ms);
        if owner_state.acked_seq < owner_state.sendable_seq
            && context.now.monotonic_ms >= since_ms + RETRANSMIT_INTERVAL_MS
        {
            owner_state.replication = ReplicationWindow {
                retransmitted_at_ms: context.now.monotonic_ms,
                ..ReplicationWindow::new(owner_state.acked_seq)
            };
            self.replicate(context);
            self.resend_early_notify(context);
        }
    }

    pub(super) fn on_replicate_ack(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        seq: u64,
        context: &mut Context,
    ) {
        if let Role::Owner(owner_state) = &mut self.role
            && owner_state.epoch == epoch
            && owner_state.follower() == Some(from)
            && owner_state.acked_seq < seq
        {
            owner_state.acked_seq = seq;
            owner_state.last_ack_at_ms = context.now.monotonic_ms;
            owner_state.replication.on_ack(seq);
            owner_state.notifications.on_acked(seq);
            self.advance_commit(context);
            self.replicate(context);
        }
    }

    pub(super) fn on_replicate_rejected(
        &mut self,
        epoch: EpochId,
        promise: EpochId,
        context: &mut Context,
    ) {
        self.observe_epoch(promise);
        if self.owned_epoch() == Some(epoch) {
            self.close(context);
        }
    }
}

//! Routes incoming messages to their handlers.

use super::fetch::FetchedChunk;
use super::{Action, NodeId, SlotMessage, SlotNo, Slots};

impl Slots {
    /// Handles loopback messages and flushes new appends until no local work is left.
    pub(super) fn process_local_work(&mut self) {
        loop {
            while let Some((slot, message)) = self.context.loopback.pop_front() {
                self.dispatch(self.context.id, slot, message);
            }
            for slot in std::mem::take(&mut self.dirty_slots) {
                self.replicas[usize::from(slot)].flush_appends(&mut self.context);
            }
            for slot in std::mem::take(&mut self.context.newly_opened) {
                self.reconcile_owner(slot);
            }
            if self.context.loopback.is_empty() {
                return;
            }
        }
    }

    pub(super) fn dispatch(&mut self, from: NodeId, slot: SlotNo, message: SlotMessage) {
        if matches!(
            message,
            SlotMessage::Fetch { .. } | SlotMessage::BackfillRequest { .. }
        ) {
            self.record_served();
        }
        let Some(replica) = self.replicas.get_mut(usize::from(slot)) else {
            return;
        };
        self.dirty_slots.insert(slot);
        let context = &mut self.context;
        match message {
            SlotMessage::Seal { epoch } => replica.on_seal(from, epoch, context),
            SlotMessage::Sealed { epoch, report } => {
                replica.on_sealed(from, epoch, report, context)
            }
            SlotMessage::EpochRejected { epoch, promise } => {
                replica.on_epoch_rejected(epoch, promise, context)
            }
            SlotMessage::Fetch {
                epoch,
                chain,
                end_seq,
                cursor,
            } => replica.on_fetch(from, epoch, &chain, end_seq, cursor, context),
            SlotMessage::Fetched {
                epoch,
                requested,
                snapshot,
                next,
            } => {
                let chunk = FetchedChunk {
                    requested,
                    snapshot,
                    cursor: next,
                };
                replica.on_fetched(from, epoch, chunk, context);
            }
            SlotMessage::Follow {
                epoch,
                backfill_sources,
            } => replica.on_follow(from, epoch, backfill_sources, context),
            SlotMessage::Followed { epoch } => replica.on_followed(from, epoch, context),
            SlotMessage::Install { assignment } => replica.on_install(from, assignment, context),
            SlotMessage::Installed { epoch } => replica.on_installed(from, epoch, context),
            SlotMessage::Replicate {
                epoch,
                prev_seq,
                entries,
            } => {
                replica.on_replicate(from, epoch, prev_seq, entries, context);
            }
            SlotMessage::ReplicateAck { epoch, seq } => {
                replica.on_replicate_ack(from, epoch, seq, context)
            }
            SlotMessage::ReplicateRejected { epoch, promise } => {
                replica.on_replicate_rejected(epoch, promise, context)
            }
            notification @ SlotMessage::EarlyNotify { .. } => {
                self.on_early_notify(from, slot, notification)
            }
            SlotMessage::BackfillRequest {
                chain,
                end_seq,
                below,
            } => {
                replica.on_backfill_request(from, &chain, end_seq, below, context);
            }
            response @ SlotMessage::BackfillResponse { .. } => {
                replica.on_backfill_response(from, response, context)
            }
            SlotMessage::OwnerHeartbeat { slots } => self.on_owner_heartbeat(from, slots),
            SlotMessage::Request {
                request_id,
                request,
            } => replica.on_request(from, request_id, request, context),
            SlotMessage::Response {
                request_id,
                response,
            } => self.on_response(slot, request_id, response),
            SlotMessage::FeedOpen {
                epoch,
                stream,
                rooms,
                after,
            } => replica.on_feed_open(from, epoch, stream, rooms, after, context),
            SlotMessage::FeedChange {
                stream,
                index,
                room,
                subscribe,
            } => replica.on_feed_change(from, stream, index, room, subscribe, context),
            SlotMessage::FeedMore { stream, index } => {
                replica.on_feed_more(from, stream, index, context)
            }
            SlotMessage::FeedClose { stream } => replica.on_feed_close(from, stream),
            feed_data @ SlotMessage::FeedData { .. } => self.on_feed_data(from, slot, feed_data),
            SlotMessage::FeedHeartbeat { streams } => self.on_feed_heartbeat(from, streams),
            SlotMessage::Confirm { events } => replica.on_confirm(from, events, context),
            SlotMessage::Confirmed { events } => replica.on_confirmed(events, context),
            SlotMessage::Roster { roster } => self.on_roster(roster),
            SlotMessage::Prepare { current, ballot } => self.on_prepare(from, current, ballot),
            SlotMessage::Promised { ballot, promise } => self.on_promised(from, ballot, promise),
            SlotMessage::Accept {
                ballot,
                proposal,
                assignments,
            } => self.on_accept(from, ballot, proposal, assignments),
            SlotMessage::Accepted { ballot } => self.on_accepted(from, ballot),
            SlotMessage::BallotRejected { ballot, promised } => self.on_rejected(ballot, promised),
            SlotMessage::HoldingsQuery { is_leaving } => self.on_holdings_query(from, is_leaving),
            SlotMessage::Holdings { report } => self.on_holdings(from, report),
            SlotMessage::EvictRecordOwner { pid, record_owner } => context
                .actions
                .push(Action::RecordEvicted { pid, record_owner }),
        }
    }
}

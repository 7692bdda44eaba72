//! Routes incoming messages to their handlers.

use super::commit_waiters::Requester;
use super::fetch::FetchedChunk;
use super::{Action, NodeId, SlotMessage, SlotNo, SlotProtocol, SlotResponse};

impl SlotProtocol {
    /// Handles loopback messages and flushes new appends until no local work is left.
    pub(super) fn process_local_work(&mut self) {
        loop {
            self.send_queued_requests();
            while let Some((slot, message)) = self.node_context.loopback_messages.pop_front() {
                self.dispatch_message(self.node_context.node_id, slot, message);
            }
            for slot in std::mem::take(&mut self.slots_to_flush) {
                self.replicas[usize::from(slot)].flush_appends(&mut self.node_context);
            }
            for slot in std::mem::take(&mut self.node_context.newly_opened_slots) {
                self.handle_owner_change(slot);
            }
            if self.node_context.loopback_messages.is_empty() && !self.requests.may_send_more {
                return;
            }
        }
    }

    pub(super) fn dispatch_message(&mut self, from: NodeId, slot: SlotNo, message: SlotMessage) {
        let Some(replica) = self.replicas.get_mut(usize::from(slot)) else {
            return;
        };
        self.slots_to_flush.insert(slot);
        let context = &mut self.node_context;
        match message {
            SlotMessage::SealLogRequest { epoch } => {
                replica.on_seal_log_request(from, epoch, context)
            }
            SlotMessage::SealLogAck { epoch, log_report } => {
                replica.on_seal_log_ack(from, epoch, log_report, context)
            }
            SlotMessage::EpochRejected {
                epoch,
                promised_epoch,
            } => replica.on_epoch_rejected(epoch, promised_epoch, context),
            SlotMessage::FetchLogRequest {
                epoch,
                epoch_chain,
                end_seq,
                cursor,
            } => replica.on_fetch_log_request(from, epoch, &epoch_chain, end_seq, cursor, context),
            SlotMessage::FetchLogResponse {
                epoch,
                requested_cursor,
                snapshot,
                next_cursor,
            } => {
                let chunk = FetchedChunk {
                    requested_cursor,
                    snapshot: *snapshot,
                    next_cursor,
                };
                replica.on_fetched_log_chunk(from, epoch, chunk, context);
            }
            SlotMessage::FollowRequest {
                epoch,
                backfill_sources,
            } => replica.on_follow_request(from, epoch, backfill_sources, context),
            SlotMessage::FollowAck { epoch } => replica.on_follow_ack(from, epoch, context),
            SlotMessage::StoreAssignment { assignment } => {
                replica.on_store_assignment(from, assignment, context)
            }
            SlotMessage::StoreAssignmentAck { epoch } => {
                replica.on_store_assignment_ack(from, epoch, context)
            }
            SlotMessage::ReplicateEntries {
                epoch,
                prev_seq,
                entries,
            } => {
                replica.on_replicate_entries(from, epoch, prev_seq, entries, context);
            }
            SlotMessage::ReplicateAck { epoch, seq } => {
                replica.on_replicate_ack(from, epoch, seq, context)
            }
            SlotMessage::ReplicateRejected {
                epoch,
                promised_epoch,
            } => replica.on_replicate_rejected(epoch, promised_epoch, context),
            notification @ SlotMessage::EarlyNotify { .. } => {
                self.on_early_notify(from, slot, notification)
            }
            SlotMessage::BackfillRequest {
                epoch_chain,
                end_seq,
                up_to_seq,
            } => {
                replica.on_backfill_request(from, &epoch_chain, end_seq, 0, up_to_seq, context);
            }
            SlotMessage::BoundedBackfillRequest {
                epoch_chain,
                end_seq,
                after_seq,
                up_to_seq,
            } => {
                replica.on_backfill_request(
                    from,
                    &epoch_chain,
                    end_seq,
                    after_seq,
                    up_to_seq,
                    context,
                );
            }
            SlotMessage::UnprovenEventsRequest {
                epoch_chain,
                inventory,
            } => replica.on_unproven_events_request(from, &epoch_chain, &inventory, context),
            response @ (SlotMessage::BackfillResponse { .. }
            | SlotMessage::UnprovenEventsResponse { .. }) => {
                self.on_backfill_response(from, slot, response)
            }
            SlotMessage::OwnerHeartbeat { slot_epochs } => {
                self.on_owner_heartbeat(from, slot_epochs)
            }
            SlotMessage::Request {
                request_id,
                request,
            } => replica.on_request(from, request_id, None, request, context),
            SlotMessage::OrderedRequest {
                request_id,
                previous_request_id,
                request,
            } => replica.on_request(
                from,
                request_id,
                Some(previous_request_id),
                request,
                context,
            ),
            SlotMessage::LimitedRead {
                request_id,
                max_bytes,
                request,
            } => {
                let requester = Requester {
                    node: from,
                    request_id,
                };
                replica.on_read(requester, request, Some(max_bytes), context)
            }
            SlotMessage::Ping { ping } => context.on_ping(from, ping),
            SlotMessage::Pong {
                ping,
                received_count,
                sent_count,
            } => context.on_pong(from, ping, received_count, sent_count),
            SlotMessage::Response {
                request_id,
                response: SlotResponse::NotOwner,
            } => self.on_request_refused(from, request_id),
            SlotMessage::Response {
                request_id,
                response,
            } => self.on_response(slot, request_id, response),
            SlotMessage::EmitIdConflict { request_id } => {
                self.handle_response(request_id, SlotResponse::IdConflict)
            }
            SlotMessage::FeedOpen {
                epoch,
                stream_id,
                rooms,
                resume_after,
            } => replica.on_feed_open(from, epoch, stream_id, rooms, resume_after, context),
            SlotMessage::FeedRoomChange {
                stream_id,
                change_index,
                room,
                is_subscribe,
            } => replica.on_feed_change(from, stream_id, change_index, room, is_subscribe, context),
            SlotMessage::FeedBacklogRequest {
                stream_id,
                received_message_count,
            } => replica.on_feed_backlog_request(from, stream_id, received_message_count, context),
            SlotMessage::FeedClose { stream_id } => replica.on_feed_close(from, stream_id),
            feed_data @ SlotMessage::FeedData { .. } => self.on_feed_data(from, slot, feed_data),
            SlotMessage::FeedHeartbeat { stream_progress } => {
                self.on_feed_heartbeat(from, stream_progress)
            }
            SlotMessage::ConfirmEvents { events } => {
                replica.on_confirm_events_request(from, events, context)
            }
            SlotMessage::ConfirmEventsAck { events } => {
                replica.on_confirm_events_ack(events, context)
            }
            SlotMessage::RosterAnnouncement { roster } => self.on_roster_announcement(roster),
            SlotMessage::PaxosPrepare {
                current_roster,
                ballot,
            } => self.on_paxos_prepare(from, current_roster, ballot),
            SlotMessage::PaxosPromise { ballot, promise } => {
                self.on_paxos_promise(from, ballot, promise)
            }
            SlotMessage::PaxosAccept {
                ballot,
                proposal,
                replica_assignments,
            } => self.on_paxos_accept(from, ballot, proposal, replica_assignments),
            SlotMessage::PaxosAccepted { ballot } => self.on_paxos_accepted(from, ballot),
            SlotMessage::BallotRejected {
                ballot,
                promised_ballot,
            } => self.on_ballot_rejected(ballot, promised_ballot),
            SlotMessage::HeldSlotsQuery {
                requests_roster_removal,
            } => self.on_held_slots_query(from, requests_roster_removal),
            SlotMessage::HeldSlotsResponse { report } => self.on_held_slots_report(from, report),
            SlotMessage::EvictReplacedConnection {
                private_session_id,
                evicted_connection,
            } => context
                .queued_actions
                .push(Action::RecoveryRecordTakenOver {
                    private_session_id,
                    evicted_connection,
                }),
        }
    }
}

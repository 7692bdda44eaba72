//! This node's requests to slot owners, from their submission to a response or their deadline.

mod batch;
mod send;
mod table;
mod window;

use std::collections::BTreeSet;

use super::resend::{Awaited, ResendTimer};
use super::{
    Action, ClockReading, NodeId, Room, Rule, SlotNo, SlotProtocol, SlotRequest, SlotResponse,
};
pub(crate) use batch::BatchFailures;
pub(crate) use table::RequestClass;
pub(super) use table::RequestTable;
use table::{PendingRequest, Stage, Waiter};

/// Time after which a request fails as unavailable.
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 3000;
/// Time for which the node then goes on with an emit whose sender cannot retry (rule *retry*).
pub(super) const RETRY_TIMEOUT_MS: u64 = 30_000;
/// Maximum memory of such emits. The node gives up on those that do not fit.
pub(super) const MAX_RETRY_QUEUE_BYTES: usize = 16 << 20;
/// Delay before a refused emit is sent again.
const REFUSED_RETRY_DELAY_MS: u64 = 100;
/// Remaining time below which a read leaves a busy route's queue, as its response would be late.
const MIN_READ_TIME_MS: u64 = 1000;

/// Options of a request, besides its timeout.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestOptions {
    /// Limit on the response to a read, if it is less than a full chunk.
    pub(crate) max_read_bytes: Option<u32>,
    /// The batch that an emit belongs to.
    pub(crate) batch: Option<BatchFailures>,
}

impl RequestOptions {
    /// Notes that the request has failed in a way that invites a retry.
    pub(crate) fn record_failure(&self, slot: SlotNo) {
        if let Some(batch) = &self.batch {
            batch.insert(slot);
        }
    }
}

/// The emits that this node retries for their senders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetryStatus {
    /// Emits that are being retried.
    pub queued_count: u64,
    /// Memory of those emits.
    pub queued_bytes: usize,
    /// Emits on which the node has given up since it started.
    pub abandoned_count: u64,
    /// Those among them that got no gap, because their slot was tracking too many rooms.
    pub unreported_count: u64,
}

impl SlotProtocol {
    #[cfg(test)]
    pub(crate) fn submit_request(
        &mut self,
        request_id: u64,
        slot: SlotNo,
        request: SlotRequest,
        now: ClockReading,
    ) {
        self.submit_request_within(
            REQUEST_TIMEOUT_MS,
            RequestOptions::default(),
            request_id,
            slot,
            request,
            now,
        );
    }

    /// Sends a request to a slot's owner, with retries. [`Action::CompleteRequest`] follows within
    /// `timeout_ms`. A read of more than `max_read_bytes` yields [`SlotResponse::ReadTooLarge`].
    ///
    /// Room positions in a written record may be very old. They are first replaced with equivalent
    /// positions in the current epoch, so that they stay verifiable after many more epochs.
    pub(crate) fn submit_request_within(
        &mut self,
        timeout_ms: u64,
        options: RequestOptions,
        request_id: u64,
        slot: SlotNo,
        mut request: SlotRequest,
        now: ClockReading,
    ) {
        self.node_context.advance_clock(now);
        if let SlotRequest::PutRecoveryRecord { record, .. } = &mut request {
            for (room, (slot, start)) in &mut record.room_positions {
                let subscriber = self.feed_subscribers.get(slot);
                let renewed = subscriber.and_then(|it| it.position_in_current_epoch(room, *start));
                *start = renewed.unwrap_or(*start);
            }
        }

        // A new client connects without a record, rather than wait for the end of an outage.
        let is_new_record = matches!(
            request,
            SlotRequest::PutRecoveryRecord {
                takeover_position: None,
                ..
            }
        );
        let follows_failure = options.batch.as_ref().is_some_and(|it| it.contains(slot));
        if follows_failure || is_new_record && self.node_context.outage.awaits_quorum {
            return self.complete_request(request_id, SlotResponse::Unavailable);
        }
        let pending = PendingRequest {
            slot,
            request,
            options,
            waiter: Waiter::Caller(request_id),
            deadline_ms: now.monotonic_ms + timeout_ms,
            stage: Stage::Queued,
            resend_timer: ResendTimer::default(),
        };
        // Use an id that is unique across boots, as a late response may be meant for an earlier
        // boot.
        let id = self.id_generator.next_id();
        self.send_or_queue(id, Box::new(pending));
    }

    pub(super) fn on_request_refused(&mut self, from: NodeId, id: u64) {
        let stage = self.requests.pending.get(&id).map(|it| it.stage);
        if matches!(stage, Some(Stage::InFlight { route, .. }) if route.owner == from) {
            let retry_at_ms = self.node_context.now.monotonic_ms + REFUSED_RETRY_DELAY_MS;
            self.requests.take_back(id, Stage::Refused, retry_at_ms);
        }
    }

    pub(super) fn handle_response(&mut self, id: u64, response: SlotResponse) {
        let Some(pending) = self.requests.remove(id) else {
            return;
        };
        if let Stage::InFlight { route, .. } = pending.stage {
            let window = self.requests.windows.entry(route).or_default();
            window.on_answered(
                pending.request.estimated_bytes(),
                response.read_bytes(),
                self.node_context.now.monotonic_ms,
            );
        }
        let queue = &mut self.requests.queues[usize::from(pending.slot)];
        if pending.request.class() == RequestClass::Emit && queue.in_flight_emit_count == 0 {
            queue.probe_at_ms = None;
        }
        match pending.waiter {
            Waiter::Caller(request_id) => self.complete_request(request_id, response),
            Waiter::RetryQueue(request_id) => {
                self.requests.retry_status.remove(&pending.request);
                self.complete_retry(request_id, pending.slot, response);
            }
            Waiter::Nobody => {}
        }
    }

    fn complete_request(&mut self, request_id: u64, response: SlotResponse) {
        self.node_context
            .queued_actions
            .push(Action::CompleteRequest {
                request_id,
                response,
            });
    }

    fn complete_retry(&mut self, request_id: u64, slot: SlotNo, response: SlotResponse) {
        self.node_context
            .queued_actions
            .push(Action::CompleteRetry {
                request_id,
                slot,
                response,
            });
    }

    /// Ends the waits that have timed out, and resends the requests that are due.
    pub(super) fn retry_due_requests(&mut self) {
        let now_ms = self.node_context.now.monotonic_ms;
        for id in self.expired_requests() {
            self.expire_request(id);
        }
        let (requests, context) = (&mut self.requests, &mut self.node_context);
        let due = requests.pending.iter_mut().filter_map(|(id, pending)| {
            let is_due = match pending.stage {
                Stage::Queued => false,
                Stage::Refused => true,
                // A message to this node is never lost. A resend would hold the slot's later emits back,
                // and those of other slots would overtake them.
                Stage::InFlight { route, .. }
                    if route.owner == context.node_id
                        && pending.request.class() == RequestClass::Emit =>
                {
                    false
                }
                Stage::InFlight { route, .. } => {
                    pending
                        .resend_timer
                        .poll(route.owner, Awaited::Commit, context)
                }
            };
            is_due.then_some(*id)
        });
        for id in due.collect::<Vec<_>>() {
            requests.take_back(id, Stage::Queued, now_ms);
        }
        let elapsed_ms =
            now_ms.saturating_sub(std::mem::replace(&mut requests.last_tick_at_ms, now_ms));
        requests.windows.retain(|_, window| {
            window.decay(elapsed_ms);
            !window.is_unused()
        });
        requests.may_send_more = true;
        self.send_queued_requests();
    }

    /// Returns the requests that have timed out, and the emits that follow them in a batch and slot.
    fn expired_requests(&self) -> Vec<u64> {
        let fails_rest = self
            .node_context
            .enabled_rules
            .is_enabled(Rule::FailRestOfBatch);
        let (mut expired, mut failed_batches) = (Vec::new(), BTreeSet::new());
        for (id, pending) in &self.requests.pending {
            let batch = pending
                .options
                .batch
                .as_ref()
                .map(|it| (it.batch_id(), pending.slot));
            if self.has_expired(pending) || batch.is_some_and(|it| failed_batches.contains(&it)) {
                expired.push(*id);
                failed_batches.extend(batch.filter(|_| fails_rest));
            }
        }
        expired
    }

    fn has_expired(&self, pending: &PendingRequest) -> bool {
        let left_ms = pending
            .deadline_ms
            .saturating_sub(self.node_context.now.monotonic_ms);
        match (pending.waiter, pending.stage, pending.request.class()) {
            (Waiter::Nobody, ..) => false,
            (Waiter::RetryQueue(_), ..) => left_ms == 0 || self.requests.gives_up_retries,
            (_, Stage::Queued, class @ RequestClass::Read)
                if (1..MIN_READ_TIME_MS).contains(&left_ms) =>
            {
                self.usable_route(pending.slot, class)
                    .is_some_and(|route| !self.has_room(route, 0))
            }
            _ => left_ms == 0,
        }
    }

    /// Fails a request's caller, and hands the request to the retry queue or gives up on it.
    fn expire_request(&mut self, id: u64) {
        let requests = &mut self.requests;
        let Some(pending) = requests.pending.get_mut(&id) else {
            return;
        };
        let waiter = std::mem::replace(&mut pending.waiter, Waiter::Nobody);
        pending.options.record_failure(pending.slot);
        let mut abandoned = None;
        if let Some(room) = pending.request.retried_room()
            && let Waiter::Caller(request_id) | Waiter::RetryQueue(request_id) = waiter
        {
            let status = &mut requests.retry_status;
            if waiter == Waiter::RetryQueue(request_id) {
                status.remove(&pending.request);
            } else if !requests.gives_up_retries && status.try_add(&pending.request) {
                pending.waiter = Waiter::RetryQueue(request_id);
                pending.deadline_ms += RETRY_TIMEOUT_MS;
            }
            if pending.waiter == Waiter::Nobody {
                abandoned = Some((request_id, pending.slot, room.clone()));
            }
        }
        if pending.waiter == Waiter::Nobody && !matches!(pending.stage, Stage::InFlight { .. }) {
            requests.remove(id);
        }
        if let Waiter::Caller(request_id) = waiter {
            self.complete_request(request_id, SlotResponse::Unavailable);
        }
        if let Some((request_id, slot, room)) = abandoned {
            self.abandon_event(slot, &room);
            self.complete_retry(request_id, slot, SlotResponse::Unavailable);
        }
    }

    /// Gives up on an event whose sender cannot retry, so that it becomes a gap.
    pub(crate) fn abandon_event(&mut self, slot: SlotNo, room: &Room) {
        let (status, replica) = (
            &mut self.requests.retry_status,
            &mut self.replicas[usize::from(slot)],
        );
        status.abandoned_count += 1;
        status.unreported_count +=
            u64::from(!replica.mark_event_lost(room, &mut self.node_context));
    }

    /// Gives up on the emits that this node would retry, because it is stopping.
    pub(crate) fn abandon_retries(&mut self) {
        self.requests.gives_up_retries = true;
        let retried = self
            .requests
            .pending
            .iter()
            .filter(|(_, it)| it.request.retried_room().is_some());
        for id in retried.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.expire_request(id);
        }
    }

    pub(crate) fn retry_status(&self) -> RetryStatus {
        self.requests.retry_status
    }
}

impl RetryStatus {
    fn try_add(&mut self, request: &SlotRequest) -> bool {
        let has_room = self.queued_bytes < MAX_RETRY_QUEUE_BYTES;
        if has_room {
            self.queued_count += 1;
            self.queued_bytes += memory_bytes(request);
        }
        has_room
    }

    fn remove(&mut self, request: &SlotRequest) {
        self.queued_count -= 1;
        self.queued_bytes -= memory_bytes(request);
    }
}

fn memory_bytes(request: &SlotRequest) -> usize {
    size_of::<PendingRequest>() + request.estimated_bytes()
}

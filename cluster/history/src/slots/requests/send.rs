//! Sends queued requests, oldest first, as their windows allow.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::table::{PendingRequest, RequestClass, Stage};
use super::window::Route;
use crate::slots::{Room, Rule, SlotMessage, SlotNo, SlotProtocol, SlotRequest};

const CLASSES: [RequestClass; 3] = [
    RequestClass::Emit,
    RequestClass::RecordWrite,
    RequestClass::Read,
];
/// Bytes by which emits may exceed their window in order to precede a join of their room.
const JOIN_OVERDRAFT_BYTES: usize = 128 << 10;

impl SlotProtocol {
    /// Returns the size of the requests that wait only because their routes are busy. Those that
    /// wait for a failover do not count, or backpressure would stop the healthy slots too.
    pub(crate) fn backlog_bytes(&self, class: RequestClass) -> usize {
        self.requests.backlog_bytes[class as usize]
    }

    /// Keeps emits in their queues, or lets them leave again from the next tick.
    pub(crate) fn hold_emits(&mut self, holds_emits: bool) {
        self.requests.holds_emits = holds_emits;
    }

    pub(super) fn send_or_queue(&mut self, id: u64, pending: Box<PendingRequest>) {
        let is_first = self.requests.waiting_slots.is_empty();
        match self.usable_route(pending.slot, pending.request.class()) {
            Some(route) if is_first && self.has_room(route, 0) => {
                self.send_request(id, pending, route)
            }
            _ => self.requests.insert(id, pending),
        }
    }

    pub(in crate::slots) fn send_queued_requests(&mut self) {
        if !self.requests.may_send_more {
            return;
        }
        let slots = self.requests.waiting_slots.iter();
        let queues = slots.flat_map(|slot| CLASSES.map(|class| (*slot, class)));
        let mut heads: BinaryHeap<_> = queues
            .filter_map(|(slot, class)| {
                Some(Reverse((
                    self.first_queued(slot, class)?,
                    slot,
                    class as usize,
                )))
            })
            .collect();
        self.requests.backlog_bytes = [0; 3];
        while let Some(Reverse((id, slot, index))) = heads.pop() {
            let Some(route) = self.usable_route(slot, CLASSES[index]) else {
                continue;
            };
            if self.has_room(route, 0) {
                self.send_from_queue(id, route);
                heads.extend(
                    self.first_queued(slot, CLASSES[index])
                        .map(|id| Reverse((id, slot, index))),
                );
            } else if !self.requests.windows[&route].is_stalled(self.node_context.now.monotonic_ms)
            {
                self.requests.backlog_bytes[index] +=
                    self.requests.queues[usize::from(slot)].bytes[index];
            }
        }
        let requests = &mut self.requests;
        requests
            .waiting_slots
            .retain(|slot| requests.queues[usize::from(*slot)].bytes != [0; 3]);
        requests.may_send_more = false;
    }

    /// Sends a room's queued emits, so that a socket that joins after them does not receive them.
    pub(in crate::slots) fn send_emits_before_join(&mut self, slot: SlotNo, room: &Room) {
        let class = RequestClass::Emit;
        if self.usable_route(slot, class).is_none() {
            return;
        }
        let is_for_room = |id: &u64| matches!(&self.requests.pending[id].request, SlotRequest::Emit { room: target, .. } if target == room);
        let queued = &self.requests.queues[usize::from(slot)].ids[class as usize];
        let last_id = queued.iter().copied().rfind(is_for_room);
        while let Some(id) = self
            .first_queued(slot, class)
            .filter(|id| Some(*id) <= last_id)
            && let Some(route) = self.usable_route(slot, class)
            && self.has_room(route, JOIN_OVERDRAFT_BYTES)
        {
            self.send_from_queue(id, route);
        }
    }

    fn first_queued(&self, slot: SlotNo, class: RequestClass) -> Option<u64> {
        self.requests.queues[usize::from(slot)].ids[class as usize]
            .first()
            .copied()
    }

    /// Returns the route of a slot's next request, unless more than a full window holds it back.
    pub(super) fn usable_route(&self, slot: SlotNo, class: RequestClass) -> Option<Route> {
        let (context, queue) = (
            &self.node_context,
            self.requests.queues.get(usize::from(slot))?,
        );
        let awaits_probe = queue.probe_at_ms.is_some_and(|at_ms| {
            queue.in_flight_emit_count > 0 || context.now.monotonic_ms < at_ms
        });
        if class == RequestClass::Emit && (awaits_probe || self.requests.holds_emits) {
            return None;
        }
        let (_, owner) = self.replicas[usize::from(slot)].presumed_owner(context)?;
        let mut preferred = context.preferred_nodes_for_slot(slot).iter().copied();
        let follower = preferred.find(|node| *node != owner && class != RequestClass::Read);
        Some(Route { owner, follower })
    }

    pub(super) fn has_room(&self, route: Route, extra_bytes: usize) -> bool {
        let context = &self.node_context;
        let is_local = route.owner == context.node_id && route.follower.is_none();
        is_local
            || self
                .requests
                .windows
                .get(&route)
                .is_none_or(|it| it.has_room(extra_bytes))
            || !context
                .enabled_rules
                .is_enabled(Rule::LimitRequestsInFlight)
    }

    fn send_from_queue(&mut self, id: u64, route: Route) {
        if let Some(pending) = self.requests.remove(id) {
            self.send_request(id, pending, route);
        }
    }

    fn send_request(&mut self, request_id: u64, mut pending: Box<PendingRequest>, route: Route) {
        self.forget_outdated_announcement(pending.slot);
        let (context, request) = (&mut self.node_context, pending.request.clone());
        let window = self.requests.windows.entry(route).or_default();
        let mut charged_bytes = request.estimated_bytes();
        if request.class() == RequestClass::Read {
            charged_bytes += window.expected_read_bytes(pending.options.max_read_bytes);
        }
        window.charge(charged_bytes, context.now.monotonic_ms);
        let queue = &self.requests.queues[usize::from(pending.slot)];
        let is_ordered = request.class() == RequestClass::Emit && queue.in_flight_emit_count > 0;
        let message = match pending.options.max_read_bytes {
            Some(max_bytes) => SlotMessage::LimitedRead {
                request_id,
                max_bytes,
                request,
            },
            None if is_ordered => SlotMessage::OrderedRequest {
                request_id,
                previous_request_id: queue.last_sent_emit_id,
                request,
            },
            None => SlotMessage::Request {
                request_id,
                request,
            },
        };
        context.send_message(route.owner, pending.slot, message);
        pending.resend_timer.restart(context);
        pending.stage = Stage::InFlight {
            route,
            charged_bytes,
        };
        self.requests.insert(request_id, pending);
    }
}

//! The task that owns the core. It feeds in API calls, peer messages and ticks, and executes the
//! resulting actions.
//!
//! The task only ever waits for its next input. Disk writes run in the background, messages to
//! peers go to bounded send queues, and events for the daemon go to a bounded channel.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tidings_cluster::aligned_timer::{self, ALIGNED_TICK};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{
    HistoryConfig, HistoryError, Shared,
    claims::ClaimChange,
    disk::DiskQueue,
    events::Notifier,
    input::{DriverInput, Responder},
    metrics::OwnershipTracker,
    peers::Peers,
    rooms::Subscriptions,
};
use crate::{
    gossip::Availability,
    links::{InboundMessage, PeerMessage},
    slots::{
        ClockReading, HandoverProgress, IDLE_TICK_INTERVAL_MS, Membership, ResetCause, Rules,
        SlotMessage, SlotNo, SlotRequest, SlotSettings, Slots,
    },
};

/// Interval between ticks while there is pending work. An idle driver uses the slower aligned
/// timer.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(100);
const _: () = assert!(
    ALIGNED_TICK.as_millis() <= IDLE_TICK_INTERVAL_MS as u128,
    "the aligned timer must not be slower than the core's idle tick interval"
);
/// Maximum number of inputs per loop iteration, which bounds how long the first input of a batch
/// waits for the last.
const MAX_INPUTS_PER_TURN: usize = 1024;
/// Number of slots: one for each value of `SlotNo`.
const SLOT_COUNT: u16 = 256;
/// Maximum number of entries, and of bytes, in one message between nodes.
const MAX_CHUNK_ENTRIES: usize = 1024;
const MAX_CHUNK_BYTES: usize = 1 << 20;
/// Interval at which the peers' state is re-read even if gossip reports no change.
const PEER_POLL_INTERVAL_MS: u64 = 1000;
/// Time for which the disk may fail before failover moves this node's slots to other nodes.
const DISK_FAILOVER_DELAY: Duration = Duration::from_secs(1);

/// A request that is waiting for the slot owner's response.
pub(super) struct InFlightRequest {
    pub(super) slot: SlotNo,
    pub(super) responder: Responder,
    /// Counts the request against `MAX_IN_FLIGHT_BYTES`.
    _permit: OwnedSemaphorePermit,
}

/// State of the driver task.
pub(super) struct Driver {
    pub(super) core: Slots,
    pub(super) disk: DiskQueue,
    pub(super) notifier: Notifier,
    pub(super) rooms: Subscriptions,
    pub(super) peers: Peers,
    pub(super) ownership: OwnershipTracker,
    pub(super) shared: Arc<Shared>,
    pub(super) pending: HashMap<u64, InFlightRequest>,
    /// The membership as it was last stored, to log what changes.
    pub(super) membership: Membership,
    /// Set when this node must take a new identity before doing anything else.
    pub(super) pending_reset: Option<ResetCause>,
    inputs: mpsc::UnboundedReceiver<DriverInput>,
    /// The configured size of the cluster.
    pub(super) configured_size: u64,
    last_request_id: u64,
    started_at: Instant,
    last_tick_at: Instant,
    peers_polled_at_ms: u64,
    /// The deadline of a handover, and the caller that waits for it.
    pub(super) handover: Option<(u64, oneshot::Sender<HandoverProgress>)>,
    close_tx: Option<oneshot::Sender<()>>,
}

impl Driver {
    pub(super) fn new(
        config: HistoryConfig,
        shared: Arc<Shared>,
        peers: Peers,
        disk: DiskQueue,
        notifier: Notifier,
        rooms: Subscriptions,
        inputs: mpsc::UnboundedReceiver<DriverInput>,
    ) -> Self {
        let size = config.cluster_size.max(1);
        let settings = SlotSettings {
            slot_count: SLOT_COUNT,
            cluster_size: size,
            remove_after_ms: config.remove_after.as_millis() as u64,
            requires_quorum: config.requires_quorum,
            recovery_window_ms: config.recovery_window.as_millis() as u64,
            limits: config.limits,
            room_limits: config.room_limits,
            max_chunk_entries: MAX_CHUNK_ENTRIES,
            max_chunk_bytes: MAX_CHUNK_BYTES,
        };
        let mut core = Slots::new(
            config.node,
            config.boot,
            settings,
            config.stored_slots,
            config.unclean_shutdown,
            config.seed,
            Rules::default(),
        );
        core.load_membership(config.membership.clone());
        Self {
            core,
            disk,
            notifier,
            rooms,
            peers,
            ownership: OwnershipTracker::default(),
            shared,
            pending: HashMap::new(),
            membership: config.membership,
            pending_reset: None,
            inputs,
            configured_size: size,
            last_request_id: 0,
            started_at: Instant::now(),
            last_tick_at: Instant::now(),
            peers_polled_at_ms: 0,
            handover: None,
            close_tx: None,
        }
    }

    /// Runs until the driver is closed or all handles are dropped.
    pub(super) async fn run(mut self) {
        self.flush_at_startup().await;
        let tick = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(tick);
        let mut batch = Vec::new();
        loop {
            // All branches are cancel-safe.
            tokio::select! {
                count = self.inputs.recv_many(&mut batch, MAX_INPUTS_PER_TURN) => {
                    if count == 0 {
                        return self.peers.leave();
                    }
                    batch.drain(..).for_each(|input| self.handle_input(input));
                }
                tokens = self.disk.next_completion() => {
                    let now = self.now();
                    tokens.into_iter().for_each(|token| self.core.on_persisted(token, now));
                }
                () = self.peers.changed() => self.poll_peers(),
                () = &mut tick => self.tick(),
            }
            self.run_actions();
            if let Some(cause) = self.pending_reset.take() {
                self.take_new_identity(cause).await;
            }
            self.disk.start_writes(self.close_tx.is_some());
            if self.disk.is_idle()
                && let Some(done) = self.close_tx.take()
            {
                self.peers.leave();
                let _ = done.send(());
                return;
            }
            let due = match self.is_idle() {
                true => aligned_timer::next_tick_after(self.last_tick_at.into()),
                false => (self.last_tick_at + BUSY_TICK_INTERVAL).into(),
            };
            if tick.deadline() != due {
                tick.as_mut().reset(due);
            }
        }
    }

    /// Persists the suspect flags of an unclean shutdown before any input is handled.
    async fn flush_at_startup(&mut self) {
        self.run_actions();
        self.disk.flush().await;
        self.shared.startup_flushed.send_replace(true);
    }

    /// Reads the monotonic clock and the wall clock.
    pub(super) fn now(&self) -> ClockReading {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        ClockReading {
            monotonic_ms: self.started_at.elapsed().as_millis() as u64,
            wall_ms: wall.unwrap_or_default().as_millis() as u64,
        }
    }

    pub(super) fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    fn tick(&mut self) {
        self.last_tick_at = Instant::now();
        self.notifier.drain_overflow();
        if self.close_tx.is_some() {
            return;
        }
        let now = self.now();
        for (slot, room) in self.rooms.tick(now.monotonic_ms) {
            self.core.leave(slot, &room, now);
        }
        let failure = self.shared.health.failure();
        let is_failing = failure.is_some_and(|it| it.since.elapsed() >= DISK_FAILOVER_DELAY);
        self.peers.set_availability(match is_failing {
            true => Availability::DiskFailing,
            false if self.core.handover_progress().is_some() => Availability::Unavailable,
            false => Availability::Available,
        });
        self.poll_peers();
        // Read the clock again, as `poll_peers` may have given the core a later time.
        self.core.tick(self.now());
        self.run_actions();
        self.disk.start_writes(true);
        let mut metrics = self.shared.metrics.lock();
        self.ownership
            .update_gauges(self.cluster_size(), &mut metrics);
        metrics.dropped_messages = self.peers.dropped_messages();
        metrics.unconfirmed_rooms = self.core.unconfirmed_rooms() as u64;
        drop(metrics);
        self.report_joined();
        self.report_handover();
    }

    /// Returns whether no pending work needs the next tick soon.
    fn is_idle(&self) -> bool {
        self.core.is_idle()
            && self.notifier.is_overflow_empty()
            && self.rooms.is_idle()
            && self.disk.is_idle()
            && self.peers.is_ready()
            && self.shared.health.failure().is_none()
    }

    /// Updates the core's view of the peers if gossip has changed or the poll interval has elapsed.
    fn poll_peers(&mut self) {
        let now = self.now();
        let is_due = now.monotonic_ms >= self.peers_polled_at_ms + PEER_POLL_INTERVAL_MS;
        let Some(update) = self.peers.poll(now.monotonic_ms, is_due) else {
            return;
        };
        self.peers_polled_at_ms = now.monotonic_ms;
        self.core.update_view(update.view, now);
        self.apply_claims(update.claims);
        for node in update.forgotten {
            self.core.forget(node);
        }
        if let Some(cause) = update.reset {
            self.pending_reset = Some(cause);
        }
    }

    fn apply_claims(&mut self, claims: Vec<ClaimChange>) {
        for (node, slot, claim) in claims {
            self.core.on_claim(node, slot, claim);
        }
    }

    fn handle_input(&mut self, input: DriverInput) {
        let now = self.now();
        match input {
            DriverInput::Request {
                slot,
                request,
                responder: response,
                permit,
            } => self.on_request(slot, *request, response, permit),
            DriverInput::Subscribe {
                slot,
                room,
                tx: response,
            } => {
                let request_id = self.next_request_id();
                if self
                    .rooms
                    .join(request_id, slot, room.clone(), response, now.monotonic_ms)
                {
                    self.core.join(request_id, slot, &room, now);
                }
            }
            DriverInput::Unsubscribe { slot, room, feed } => {
                self.rooms
                    .on_unsubscribed(slot, room, &feed, now.monotonic_ms)
            }
            DriverInput::FeedPosition {
                slot,
                room,
                feed,
                tx: response,
            } => {
                let is_fed = self.rooms.is_current_feed(slot, &room, &feed);
                let up_to = self.core.feed_position(slot, &room).filter(|_| is_fed);
                let _ = response.send(up_to);
            }
            DriverInput::PeerMessage(inbound) => self.on_peer_message(inbound, now),
            DriverInput::ForgetNode { node, done } => {
                let is_other = !self.peers.is_own(node);
                if is_other {
                    self.core.forget(node);
                }
                let _ = done.send(is_other);
            }
            DriverInput::HandOver { timeout, done } => {
                let deadline_ms = now.monotonic_ms + timeout.as_millis() as u64;
                self.core.start_handover(deadline_ms);
                self.handover = Some((deadline_ms, done));
            }
            DriverInput::Status(response) => drop(response.send(self.status())),
            DriverInput::Roster(response) => {
                let roster = self.peers.roster(&self.membership, self.cluster_size());
                let _ = response.send(roster);
            }
            DriverInput::Close(done) => self.close_tx = Some(done),
        }
    }

    fn on_peer_message(&mut self, inbound: InboundMessage, now: ClockReading) {
        if !self.peers.accepts(inbound.from) {
            return;
        }
        match inbound.payload {
            PeerMessage::Claims(claims) => {
                let (node, boot) = inbound.from;
                let changed =
                    self.peers
                        .claims
                        .on_link_claims(node, boot, &claims, now.monotonic_ms);
                self.apply_claims(changed);
            }
            PeerMessage::Slot(slot, message) => {
                // Drop messages that would add writes while the disk is full or failing. The sender
                // retries.
                let is_write = match &*message {
                    SlotMessage::Request { request, .. } => needs_write(request),
                    SlotMessage::Seal { .. }
                    | SlotMessage::Install { .. }
                    | SlotMessage::Follow { .. }
                    | SlotMessage::Fetched { .. }
                    | SlotMessage::BackfillResponse { .. }
                    | SlotMessage::Replicate { .. }
                    | SlotMessage::EarlyNotify { .. }
                    | SlotMessage::Confirm { .. }
                    | SlotMessage::Prepare { .. }
                    | SlotMessage::Accept { .. } => true,
                    _ => false,
                };
                let is_failing = || self.disk.is_full() || self.shared.health.failure().is_some();
                if self.close_tx.is_some() || (is_write && is_failing()) {
                    return;
                }
                self.core.on_message(inbound.from.0, slot, *message, now);
            }
        }
    }

    fn on_request(
        &mut self,
        slot: SlotNo,
        request: SlotRequest,
        responder: Responder,
        permit: OwnedSemaphorePermit,
    ) {
        let is_write = needs_write(&request);
        let is_rejected =
            is_write && (self.disk.is_full() || self.shared.health.failure().is_some());
        if is_rejected || self.close_tx.is_some() {
            return self.reject(responder);
        }
        let request_id = self.next_request_id();
        let pending = InFlightRequest {
            slot,
            responder,
            _permit: permit,
        };
        self.pending.insert(request_id, pending);
        let now = self.now();
        self.core.request(request_id, slot, request, now);
    }

    fn reject(&mut self, responder: Responder) {
        use crate::slots::SlotResponse;
        self.shared.metrics.lock().requests_rejected += 1;
        match responder {
            Responder::Append(responder) => drop(responder.send(Err(HistoryError::Unavailable))),
            Responder::Raw(responder) => drop(responder.send(SlotResponse::Unavailable)),
        }
    }
}

/// Returns whether a request leads to a write whatever its outcome.
pub(super) fn needs_write(request: &SlotRequest) -> bool {
    !matches!(
        request,
        SlotRequest::ReadMissed { .. } | SlotRequest::ReadRoom { .. }
    )
}

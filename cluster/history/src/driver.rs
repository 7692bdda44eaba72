//! The task that owns the core: it takes calls, messages and the time, and has the actions done
//! that follow.
//!
//! It waits for nothing but what happens next. What must last goes to the disk in the background;
//! what nodes say goes to bounded lanes; what is for the program goes to a bounded channel.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tidings_cluster::aligned_timer::{self, BEAT};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{
    HistoryConfig, Refused, Shared,
    claims::Changed,
    disk::Disk,
    events::Notifier,
    input::{Input, Reply},
    metrics::Reigns,
    peers::Peers,
    rooms::Rooms,
};
use crate::{
    gossip::Holds,
    links::{Heard, PeerMessage},
    slots::{
        HandoverProgress, Membership, Message, Now, REST_MS, Request, ResetCause, Rules, Settings,
        SlotNo, Slots,
    },
};

/// How often time is passed to the core. While nothing is under way, the next beat is soon enough.
const TICK: Duration = Duration::from_millis(100);
const _: () = assert!(
    BEAT.as_millis() <= REST_MS as u128,
    "the core is to be told sooner"
);
/// What is taken in one turn at most; bounds how long the first waits for the last.
const TURN: usize = 1024;
/// As many as a slot's number can name.
const SLOTS: u16 = 256;
/// Entries in one message at most, and their bytes.
const FETCH: usize = 1024;
const FETCH_BYTES: usize = 1 << 20;
/// How often others are looked at though gossip says nothing new.
const LOOK_MS: u64 = 1000;
/// How long a disk may fail before others are to own this node's slots.
const FAILING: Duration = Duration::from_secs(1);

/// Something that was asked of a slot's owner.
pub(super) struct Pending {
    pub(super) slot: SlotNo,
    pub(super) answer: Reply,
    /// Bounds what is under way.
    _permit: OwnedSemaphorePermit,
}

/// What the task owns.
pub(super) struct Driver {
    pub(super) core: Slots,
    pub(super) disk: Disk,
    pub(super) notifier: Notifier,
    pub(super) rooms: Rooms,
    pub(super) peers: Peers,
    pub(super) reigns: Reigns,
    pub(super) shared: Arc<Shared>,
    pub(super) pending: HashMap<u64, Pending>,
    /// The membership as it was last stored, to log what changes.
    pub(super) membership: Membership,
    /// Set when this node is to take a new identity before it does anything else.
    pub(super) reset: Option<ResetCause>,
    inputs: mpsc::UnboundedReceiver<Input>,
    /// The configured size of the cluster.
    pub(super) size: u64,
    last_rid: u64,
    started: Instant,
    ticked: Instant,
    looked_ms: u64,
    /// The deadline of a hand-over, and the caller that waits for it.
    pub(super) handover: Option<(u64, oneshot::Sender<HandoverProgress>)>,
    closing: Option<oneshot::Sender<()>>,
}

impl Driver {
    pub(super) fn new(
        config: HistoryConfig,
        shared: Arc<Shared>,
        peers: Peers,
        disk: Disk,
        notifier: Notifier,
        rooms: Rooms,
        inputs: mpsc::UnboundedReceiver<Input>,
    ) -> Self {
        let size = config.size.max(1);
        let settings = Settings {
            slots: SLOTS,
            size,
            remove_after_ms: config.remove_after.as_millis() as u64,
            requires_quorum: config.requires_quorum,
            window_ms: config.window.as_millis() as u64,
            limits: config.limits,
            limits_of: config.limits_of,
            fetch_entries: FETCH,
            fetch_bytes: FETCH_BYTES,
        };
        let mut core = Slots::new(
            config.node,
            config.boot,
            settings,
            config.stored,
            config.unclean,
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
            reigns: Reigns::default(),
            shared,
            pending: HashMap::new(),
            membership: config.membership,
            reset: None,
            inputs,
            size,
            last_rid: 0,
            started: Instant::now(),
            ticked: Instant::now(),
            looked_ms: 0,
            handover: None,
            closing: None,
        }
    }

    /// Runs until it is closed.
    pub(super) async fn run(mut self) {
        self.mark().await;
        let tick = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(tick);
        let mut turn = Vec::new();
        loop {
            // All are cancel-safe.
            tokio::select! {
                count = self.inputs.recv_many(&mut turn, TURN) => {
                    if count == 0 {
                        return self.peers.leave();
                    }
                    turn.drain(..).for_each(|input| self.handle(input));
                }
                tokens = self.disk.done() => {
                    let now = self.now();
                    tokens.into_iter().for_each(|token| self.core.persisted(token, now));
                }
                () = self.peers.changed() => self.look(),
                () = &mut tick => self.tick(),
            }
            self.act();
            if let Some(cause) = self.reset.take() {
                self.take_new_identity(cause).await;
            }
            self.disk.start(self.closing.is_some());
            if self.disk.is_idle()
                && let Some(done) = self.closing.take()
            {
                self.peers.leave();
                let _ = done.send(());
                return;
            }
            let due = match self.rests() {
                true => aligned_timer::after(self.ticked.into()),
                false => (self.ticked + TICK).into(),
            };
            if tick.deadline() != due {
                tick.as_mut().reset(due);
            }
        }
    }

    /// That the newest part may be missing is stored before anything else happens.
    async fn mark(&mut self) {
        self.act();
        self.disk.flush().await;
        self.shared.marked.send_replace(true);
    }

    /// The present.
    pub(super) fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Now {
            ms: self.started.elapsed().as_millis() as u64,
            wall_ms: wall.unwrap_or_default().as_millis() as u64,
        }
    }

    pub(super) fn fresh(&mut self) -> u64 {
        self.last_rid += 1;
        self.last_rid
    }

    fn tick(&mut self) {
        self.ticked = Instant::now();
        self.notifier.catch_up();
        if self.closing.is_some() {
            return;
        }
        let now = self.now();
        for (slot, room) in self.rooms.tick(now.ms) {
            self.core.leave(slot, &room, now);
        }
        let failing = self.shared.health.failing();
        let fails = failing.is_some_and(|it| it.since.elapsed() >= FAILING);
        self.peers.hold(match fails {
            true => Holds::Fails,
            false if self.core.handover_progress().is_some() => Holds::No,
            false => Holds::Yes,
        });
        self.look();
        // The core has been told a later time.
        self.core.tick(self.now());
        self.act();
        self.disk.start(true);
        let mut figures = self.shared.figures.lock();
        self.reigns.show(self.size(), &mut figures);
        figures.dropped = self.peers.dropped();
        figures.unconfirmed_rooms = self.core.unconfirmed_rooms() as u64;
        drop(figures);
        self.report_joined();
        self.report_handover();
    }

    /// Whether nothing is under way that needs the next tick soon.
    fn rests(&self) -> bool {
        self.core.rests()
            && self.notifier.is_up_to_date()
            && self.rooms.are_settled()
            && self.disk.is_idle()
            && self.peers.is_ready()
            && self.shared.health.failing().is_none()
    }

    /// Looks who is there, if that may have changed.
    fn look(&mut self) {
        let now = self.now();
        let is_due = now.ms >= self.looked_ms + LOOK_MS;
        let Some(seen) = self.peers.look(now.ms, is_due) else {
            return;
        };
        self.looked_ms = now.ms;
        self.core.view(seen.view, now);
        self.claimed(seen.claims);
        for node in seen.forgotten {
            self.core.forget(node);
        }
        if let Some(cause) = seen.reset {
            self.reset = Some(cause);
        }
    }

    fn claimed(&mut self, claims: Vec<Changed>) {
        for (node, slot, claim) in claims {
            self.core.claimed(node, slot, claim);
        }
    }

    fn handle(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Ask {
                slot,
                request,
                answer,
                permit,
            } => self.ask(slot, *request, answer, permit),
            Input::Join { slot, room, answer } => {
                let rid = self.fresh();
                if self.rooms.join(rid, slot, room.clone(), answer, now.ms) {
                    self.core.join(rid, slot, &room, now);
                }
            }
            Input::Left { slot, room, feed } => self.rooms.left(slot, room, &feed, now.ms),
            Input::Fed {
                slot,
                room,
                feed,
                answer,
            } => {
                let is_fed = self.rooms.has(slot, &room, &feed);
                let upto = self.core.fed_upto(slot, &room).filter(|_| is_fed);
                let _ = answer.send(upto);
            }
            Input::Heard(heard) => self.hear(heard, now),
            Input::Forget { node, done } => {
                let is_other = !self.peers.is_own(node);
                if is_other {
                    self.core.forget(node);
                }
                let _ = done.send(is_other);
            }
            Input::HandOver { timeout, done } => {
                let deadline_ms = now.ms + timeout.as_millis() as u64;
                self.core.start_handover(deadline_ms);
                self.handover = Some((deadline_ms, done));
            }
            Input::Status(answer) => drop(answer.send(self.status())),
            Input::Roster(answer) => {
                let roster = self.peers.roster(&self.membership, self.size());
                let _ = answer.send(roster);
            }
            Input::Close(done) => self.closing = Some(done),
        }
    }

    fn hear(&mut self, heard: Heard, now: Now) {
        if !self.peers.accepts(heard.from) {
            return;
        }
        match heard.said {
            PeerMessage::Claims(claims) => {
                let (node, boot) = heard.from;
                let changed = self.peers.claims.told(node, boot, &claims, now.ms);
                self.claimed(changed);
            }
            PeerMessage::Message(slot, message) => {
                // It is said again: then the disk may have caught up.
                let appends = match &*message {
                    Message::Ask { request, .. } => appends(request),
                    Message::Seal { .. }
                    | Message::Install { .. }
                    | Message::Follow { .. }
                    | Message::Fetched { .. }
                    | Message::Filled { .. }
                    | Message::Copy { .. }
                    | Message::Ahead { .. }
                    | Message::Confirm { .. }
                    | Message::Prepare { .. }
                    | Message::Accept { .. } => true,
                    _ => false,
                };
                let fails = || self.disk.is_full() || self.shared.health.failing().is_some();
                if self.closing.is_some() || (appends && fails()) {
                    return;
                }
                self.core.message(heard.from.0, slot, *message, now);
            }
        }
    }

    fn ask(&mut self, slot: SlotNo, request: Request, answer: Reply, permit: OwnedSemaphorePermit) {
        let appends = appends(&request);
        let refused = appends && (self.disk.is_full() || self.shared.health.failing().is_some());
        if refused || self.closing.is_some() {
            return self.refuse(answer);
        }
        let rid = self.fresh();
        let pending = Pending {
            slot,
            answer,
            _permit: permit,
        };
        self.pending.insert(rid, pending);
        let now = self.now();
        self.core.ask(rid, slot, request, now);
    }

    fn refuse(&mut self, answer: Reply) {
        use crate::slots::SlotAnswer;
        self.shared.figures.lock().refused += 1;
        match answer {
            Reply::Done(answer) => drop(answer.send(Err(Refused::Unavailable))),
            Reply::Answer(answer) => drop(answer.send(SlotAnswer::Unavailable)),
        }
    }
}

/// Whether a request leads to something that must be stored, whatever is found.
pub(super) fn appends(request: &Request) -> bool {
    !matches!(request, Request::Read { .. } | Request::History { .. })
}

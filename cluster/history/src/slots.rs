//! PURE: recoverable rooms across nodes.
//!
//! Who owns a slot, what an append promises, how listeners are fed, how a client is recovered. The
//! rules are in `docs/recovery.md`; comments cite them by their names there, as rule *seal*.
//!
//! No clock, no randomness, no I/O: the edge says what happened, then does the `Action`s, in
//! order. What must last comes as `Action::Store` (flushed) or `Action::Sync` (written through),
//! and what depends on it is not sent before `Slots::persisted`. A cluster of one is the same code;
//! what a node says to itself never leaves it.
//!
//! | module | what it is |
//! |---|---|
//! | `hash` | room → tag → slot; the order of nodes for a slot |
//! | `ids`, `entry`, `chain` | names of epochs and places; entries; the epochs of a branch |
//! | `log` | one slot's log: append, adopt, fill, trim, check, read |
//! | `machine` | one slot on one node; `open` opens it, `sealed` is asked to let it be opened |
//! | `owner`, `records` | what an owner does: append, commit, answer; records of connections |
//! | `feed`, `listen` | entries on their way to nodes with listeners |
//! | `ahead` | what the node with the second copy is told with it |
//! | `backfill` | older entries come in the background |
//! | `roster` | which nodes count towards a quorum, and how that changes |
//! | `unconfirmed` | events that were accepted without a quorum; gaps that report their loss |
//! | `handover` | when a draining node is no longer needed |
//! | `trigger`, `rest` | when a slot is opened; when time changes nothing soon |
//! | `ask` | requests of this node, until some owner has done them |
//! | `recover` | from a record and a cursor to what is to be read |
//! | `message`, `wire` | what nodes say to each other, and as bytes |
//! | [`rows`] | what is stored, as bytes |

mod acceptor;
mod action;
mod backfill;
mod chain;
mod chunk;
mod context;
mod dispatch;
mod early_notify;
mod entry;
mod feed;
mod fetch;
mod follow;
mod handover;
mod hash;
mod heartbeat;
mod idle_ticks;
mod ids;
#[cfg(test)]
pub(crate) mod inspect;
mod log;
mod message;
mod open;
mod owner;
mod read;
mod records;
mod recover;
mod replica;
mod replication;
mod requests;
mod roster;
pub mod rows;
mod rules;
#[cfg(test)]
mod samples;
mod status;
mod subscriber;
mod tick;
mod unconfirmed;
mod wire;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use action::{Action, WriteToken};
pub(crate) use chain::{EpochChain, MAX_EPOCHS};
pub(crate) use context::ClusterView;
pub use entry::{
    Entry, EntryBody, MAX_NAME_BYTES, MULTI_ROOM_SUFFIX, Pid, RecordOwner, RecoveryRecord, Room,
    SlotNo,
};
pub(crate) use entry::{MAX_EVENT_BYTES, StoredRecord};
pub use handover::HandoverProgress;
pub(crate) use hash::rendezvous;
pub use hash::{slot_of, slot_of_tag};
pub(crate) use idle_ticks::IDLE_TICK_INTERVAL_MS;
pub(crate) use ids::{ClockReading, OwnershipClaim};
pub use ids::{EpochId, NodeId, Position};
pub use log::{LogLimits, RoomLimits, RoomLimitsFn};
pub(crate) use log::{LogSnapshot, LogWrite, SnapshotCursor, SnapshotKey, StoredLog};
pub(crate) use message::{
    EpochAssignment, QuorumBasis, SealReport, SlotMessage, SlotRequest, SlotResponse,
};
pub use recover::{Cursor, PresentedOffset};
pub(crate) use recover::{Recovery, RecoveryStep};
pub use roster::Membership;
pub(crate) use roster::{AgreedRoster, ResetCause, RosterId};
pub(crate) use rules::{Rule, Rules};
pub use status::OwnedSlotStatus;

use context::{AfterWrite, Context};
use handover::Handover;
use replica::{Role, SlotReplica};
use requests::PendingRequest;
use roster::{Autopilot, Proposer};
use subscriber::FeedSubscriber;

/// How a node takes part.
#[derive(Clone, Debug)]
pub(crate) struct SlotSettings {
    /// How many slots there are: 256, fewer in tests.
    pub slot_count: u16,
    /// The configured size of the cluster.
    pub cluster_size: u64,
    /// Time after which a dead voter is removed even without a replacement.
    pub remove_after_ms: u64,
    /// Whether emits are refused in an epoch that is not kept.
    pub requires_quorum: bool,
    /// How long a client can come back, milliseconds.
    pub recovery_window_ms: u64,
    /// How much of a slot is kept.
    pub limits: LogLimits,
    /// How much of each room.
    pub room_limits: RoomLimitsFn,
    /// Entries in one message at most.
    pub max_chunk_entries: usize,
    /// Bytes of what goes into one message together; a single thing may be larger.
    pub max_chunk_bytes: usize,
}

/// What is stored of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSlot {
    /// See `Action::Sync`.
    pub promise: EpochId,
    /// See `Action::Sync`.
    pub assignment: Option<EpochAssignment>,
    /// See `Action::Store`.
    pub log: StoredLog,
}

/// All slots on one node.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    context: Context,
    ids: IdGenerator,
    replicas: Vec<SlotReplica>,
    /// What this node hears of slots.
    subscribers: BTreeMap<SlotNo, FeedSubscriber>,
    /// What this node has asked and not been told.
    pending_requests: BTreeMap<u64, PendingRequest>,
    /// When to look at each of them again.
    retry_schedule: BTreeSet<(u64, u64)>,
    /// The epoch that was told to the edge, by slot.
    announced_epochs: Vec<Option<EpochId>>,
    /// The counter of the epoch when records were last put again for a slot's sake.
    last_renewal_epochs: Vec<Option<u64>>,
    last_heartbeat_at_ms: u64,
    /// Slots that were touched since the last actions.
    dirty_slots: BTreeSet<SlotNo>,
    /// Decides which change of the roster is due.
    autopilot: Autopilot,
    /// Has that change agreed.
    proposer: Proposer,
    /// When peers with another roster were last sent this node's.
    roster_announced_at_ms: u64,
    /// Present once this node drains.
    handover: Option<Handover>,
    /// Live nodes that have said that they drain, each with its boot.
    draining: BTreeMap<NodeId, u64>,
}

impl Slots {
    /// Starts from what is stored. `boot` is the unix time of the start in milliseconds, or more if
    /// that is not above every earlier one's. `unclean` says that the newest part may be missing:
    /// another boot of the machine without a clean stop, or a restored backup.
    pub(crate) fn new(
        id: NodeId,
        boot: u64,
        settings: SlotSettings,
        stored: Vec<StoredSlot>,
        unclean: bool,
        seed: u64,
        rules: Rules,
    ) -> Self {
        let slots = settings.slot_count;
        let mut context = Context::new(id, settings, rules, seed);
        let mut stored = stored.into_iter();
        let unclean = unclean && rules.is_enabled(Rule::MarkSuspect);
        let replica = |slot: u16| {
            let stored = stored.next().unwrap_or_default();
            let replica = SlotReplica::load(slot as SlotNo, stored, unclean, &context.settings);
            if unclean && replica.suspect {
                context.store(replica.slot, vec![LogWrite::Suspect(true)], None);
            }
            replica
        };
        let replicas: Vec<SlotReplica> = (0..slots).map(replica).collect();
        Self {
            context,
            ids: IdGenerator::new(boot),
            announced_epochs: vec![None; replicas.len()],
            last_renewal_epochs: vec![None; replicas.len()],
            replicas,
            subscribers: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            retry_schedule: BTreeSet::new(),
            last_heartbeat_at_ms: 0,
            dirty_slots: BTreeSet::new(),
            autopilot: Autopilot::default(),
            proposer: Proposer::default(),
            roster_announced_at_ms: 0,
            handover: None,
            draining: BTreeMap::new(),
        }
    }

    /// Updates the view of the live nodes from gossip.
    pub(crate) fn update_view(&mut self, view: ClusterView, now: ClockReading) {
        self.context.advance_clock(now);
        self.context.set_view(view);
        self.add_ready_to_provisional_roster();
    }

    /// The configured size changed.
    #[cfg(test)]
    pub(crate) fn resize(&mut self, size: u64) {
        self.context.settings.cluster_size = size;
        self.context.is_idle = false;
    }

    /// A node says by gossip that it owns a slot, or that it does not.
    pub(crate) fn on_claim(&mut self, node: NodeId, slot: SlotNo, claim: Option<OwnershipClaim>) {
        let Some(replica) = self.replicas.get_mut(usize::from(slot)) else {
            return;
        };
        self.context.is_idle = false;
        match claim {
            Some(claim) => {
                replica.observe_epoch(claim.epoch);
                replica.claims.insert(node, claim);
            }
            None => drop(replica.claims.remove(&node)),
        }
        self.reconcile_owner(slot);
    }

    /// A message arrived.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        slot: SlotNo,
        message: SlotMessage,
        now: ClockReading,
    ) {
        let is_heartbeat = matches!(
            message,
            SlotMessage::OwnerHeartbeat { .. } | SlotMessage::FeedHeartbeat { .. }
        );
        let (was_idle, before) = (self.context.is_idle, self.context.actions.len());
        self.context.advance_clock(now);
        if !self.context.membership.forgotten.contains(&from) {
            self.dispatch(from, slot, message);
        }
        // What is said every second ends no rest if nothing comes of it.
        let had_effect = self.context.actions.len() > before || !self.context.loopback.is_empty();
        self.context.is_idle = was_idle && is_heartbeat && !had_effect;
    }

    /// What a token stands for is on the disk.
    pub(crate) fn on_persisted(&mut self, token: WriteToken, now: ClockReading) {
        self.context.advance_clock(now);
        match self.context.complete_write(token) {
            Some(AfterWrite::Send(to, slot, message)) => self.context.send(to, slot, *message),
            Some(AfterWrite::OwnerFlushed(slot, epoch, seq)) => {
                self.dirty_slots.insert(slot);
                self.replicas[usize::from(slot)].on_flushed(epoch, seq, &mut self.context);
            }
            Some(AfterWrite::BaseAdopted(slot, epoch)) => {
                self.replicas[usize::from(slot)].on_base_stored(epoch, &mut self.context);
            }
            Some(AfterWrite::FollowerFlushed(owner, slot, epoch, seq)) => {
                self.on_replica_stored(owner, slot, epoch, seq)
            }
            Some(AfterWrite::Nothing) | None => {}
        }
    }

    /// Time passes; called at the latest every 100 ms, or [`REST_MS`] while this node [rests](Slots::rests).
    pub(crate) fn tick(&mut self, now: ClockReading) {
        #[cfg(test)]
        let (was_idle, before) = (self.context.is_idle, self.context.actions.len());
        self.context.advance_clock(now);
        // In one pass: what all slots take does not stay in the processor's caches until the next.
        let (mut memory, mut is_idle) = (0, !self.maintain_roster());
        let is_opening = |replica: &&SlotReplica| matches!(replica.role, Role::Opening(_));
        self.context.opening_count = self.replicas.iter().filter(is_opening).count();
        for slot in 0..self.replicas.len() {
            let replica = &mut self.replicas[slot];
            replica.tick(&mut self.context);
            replica.flush_appends(&mut self.context);
            memory += replica.log.memory_bytes();
            is_idle &= !replica.request_confirmation(&mut self.context) && replica.is_idle();
            self.reconcile_owner(slot as SlotNo);
        }
        self.enforce_memory_limit(memory);
        self.process_local_work();
        for (slot, subscriber) in &mut self.subscribers {
            let replica = &self.replicas[usize::from(*slot)];
            subscriber.tick(replica, &mut self.ids, &mut self.context);
        }
        self.retry_due_requests();
        self.send_heartbeats();
        self.advance_handover();
        #[cfg(test)]
        self.assert_idle_tick(was_idle, before);
        self.context.is_idle = is_idle && self.has_no_pending_work();
    }

    /// Drops the oldest entries of all slots, which take so much memory, while that is more than they
    /// may.
    fn enforce_memory_limit(&mut self, mut memory: u64) {
        let limit = self.context.settings.limits.max_memory_bytes;
        while memory > limit {
            let oldest = self.replicas.iter_mut();
            let oldest =
                oldest.filter_map(|replica| Some((replica.oldest_evictable_at_ms()?, replica)));
            let Some((_, replica)) = oldest.min_by_key(|(at_ms, _)| *at_ms) else {
                return;
            };
            let before = replica.log.memory_bytes();
            replica.evict_oldest(memory - limit, &mut self.context);
            memory = memory - before + replica.log.memory_bytes();
        }
    }

    /// What is to be done.
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        self.process_local_work();
        std::mem::take(&mut self.context.actions)
    }
}

/// Numbers that no earlier boot of this node has used, nor this one: a late answer may be to what
/// an earlier boot has asked.
#[derive(Clone, Debug)]
struct IdGenerator(u64);

impl IdGenerator {
    /// Room for a million in each millisecond of a boot's life.
    fn new(boot: u64) -> Self {
        Self(boot << 20)
    }

    fn next_id(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[cfg(test)]
mod tests;

//! PURE: what is present in the cluster, and what one hook has been told of it.
//!
//! Every node keeps a ledger from the same presence data. A record is *settled* if the hook is known
//! to believe the truth. Any other becomes due: its reporter then tells the hook, and the other nodes
//! ask the reporter whether it has. So any node can take over, and nothing queues up while a hook is
//! down.

mod handover;
mod rows;
mod sockets;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_dataplane::room_index::{LEAVE_GRACE_PERIOD, SocketEntry};

use self::{
    rows::Rows,
    sockets::{TrackedSocket, UserSockets},
};
pub(super) use self::{
    rows::{StoredFact, decode_row},
    sockets::{Holder, UserStatus},
};

/// Time that clients have to reconnect after a restart. They return over several seconds.
pub(super) const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Time for which a settled absence is remembered, so that other nodes can ask about it.
const SETTLED_ABSENCE_TTL: Duration = Duration::from_secs(30);

/// Range of the delay between the attempts to settle a record, which doubles each time.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Maximum number of records for which a report or a question is in flight.
const MAX_BUSY_RECORDS: usize = 1000;

/// Number of unsettled records beyond which further ends are dropped, while reports are stalled.
const MAX_STALLED_RECORDS: usize = if cfg!(test) { 20 } else { 100_000 };

/// Typical memory of a record.
const RECORD_BYTES: usize = 380;

/// Something whose presence a hook follows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Fact {
    /// A room has members, or has this user. A room sorts just before its users.
    Room(Arc<str>, Option<Arc<str>>),
    Socket(Arc<str>),
}

/// A node's question whether the hook believes what that node sees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Question {
    Room {
        room: Arc<str>,
        user: Option<Arc<str>>,
        is_present: bool,
    },
    /// Asks about the end of this connection.
    Socket(Arc<SocketEntry>),
}

/// The part that this node plays for rooms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// The node is starting or cut off, and settles nothing.
    #[default]
    Waiting,
    Follower,
    Reporter,
}

pub(super) struct Ledger {
    records: BTreeMap<Fact, Record>,
    /// The unsettled records that are neither busy nor wait for another.
    due: BTreeSet<(Instant, Fact)>,
    /// The settled absences, by the time at which they are forgotten.
    expiries: BTreeSet<(Instant, Fact)>,
    sockets_by_user: HashMap<Arc<str>, UserSockets>,
    role: Role,
    busy_count: usize,
    unsettled_count: usize,
    has_last_report_failed: bool,
    /// The number of ends that were dropped, until it is logged.
    pub(super) dropped_count: u64,
    pub(super) rows: Rows,
}

struct Record {
    /// The number of nodes at which the fact holds.
    node_count: u32,
    socket: Option<Box<TrackedSocket>>,
    /// When the fact began to hold, or when the grace period of its absence ends.
    effective_at: Instant,
    /// Whether the last report to the hook said that the fact holds.
    is_told_present: bool,
    /// Whether the hook believes that, or will if the attempt in flight succeeds.
    is_certain: bool,
    /// Whether `is_told_present` rests on a report. Without one, a peer may know better.
    has_report: bool,
    is_busy: bool,
    failure_count: u8,
    retry_at: Instant,
    /// The record's key in `due` or `expiries`.
    scheduled_at: Option<Instant>,
    /// Identifies the content of the record's row in the store.
    stored_version: Option<u64>,
    /// The key of a room's row, from its first write on.
    row_key: Option<Box<[u8]>>,
}

impl Fact {
    fn room_question(&self, is_present: bool) -> Option<Question> {
        let Self::Room(room, user) = self.clone() else {
            return None;
        };
        Some(Question::Room {
            room,
            user,
            is_present,
        })
    }
}

impl Question {
    pub(super) fn fact(&self) -> Fact {
        match self {
            Self::Room { room, user, .. } => Fact::Room(room.clone(), user.clone()),
            Self::Socket(entry) => Fact::Socket(entry.id.clone()),
        }
    }

    pub(super) fn is_present(&self) -> bool {
        matches!(self, Self::Room { is_present, .. } if *is_present)
    }
}

impl Record {
    fn is_present(&self) -> bool {
        self.node_count > 0
    }

    fn is_settled(&self) -> bool {
        self.is_certain && !self.is_busy && self.is_told_present == self.is_present()
    }

    fn is_arriving(&self) -> bool {
        self.is_present() && !self.is_settled()
    }

    fn is_leaving(&self) -> bool {
        !self.is_present() && !self.is_settled()
    }

    fn question(&self, fact: &Fact) -> Option<Question> {
        match &self.socket {
            Some(socket) => Some(Question::Socket(socket.entry.clone())),
            None => fact.room_question(self.is_present()),
        }
    }

    fn set_node_count(&mut self, node_count: u32, now: Instant) {
        if (node_count > 0) != self.is_present() {
            self.effective_at = match node_count {
                0 => now + LEAVE_GRACE_PERIOD,
                _ => now,
            };
            (self.failure_count, self.retry_at) = (0, now);
        }
        self.node_count = node_count;
    }

    fn back_off(&mut self, now: Instant) {
        let delay = MIN_RETRY_DELAY * (1 << self.failure_count.min(8));
        self.failure_count = self.failure_count.saturating_add(1);
        self.retry_at = now + delay.min(MAX_RETRY_DELAY);
    }

    fn assume_told(&mut self, is_present: bool) {
        (self.is_told_present, self.is_certain, self.has_report) = (is_present, true, true);
    }
}

impl Ledger {
    /// `row_prefix` must be random.
    pub(super) fn new(hook_url: &str, namespace: &str, row_prefix: [u8; 8]) -> Self {
        Self {
            records: BTreeMap::new(),
            due: BTreeSet::new(),
            expiries: BTreeSet::new(),
            sockets_by_user: HashMap::new(),
            role: Role::default(),
            busy_count: 0,
            unsettled_count: 0,
            has_last_report_failed: false,
            dropped_count: 0,
            rows: Rows::new(hook_url, namespace, row_prefix),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.records.len() * RECORD_BYTES
    }

    pub(super) fn busy_count(&self) -> usize {
        self.busy_count
    }

    pub(super) fn unsettled_count(&self) -> usize {
        self.unsettled_count
    }

    pub(super) fn set_role(&mut self, role: Role) {
        self.role = role;
    }

    /// Counts a room, or a user in it, as present at one node more or fewer.
    pub(super) fn count_node(&mut self, fact: &Fact, is_added: bool, now: Instant) {
        self.upsert(fact, now, |record| {
            let count = match is_added {
                true => record.node_count + 1,
                false => record.node_count.saturating_sub(1),
            };
            record.set_node_count(count, now);
        });
        if !is_added {
            self.drop_if_stalled(fact, now);
        }
    }

    /// Forgets what the hook was told of all rooms, so that the reports on them repeat.
    pub(super) fn doubt_rooms(&mut self, now: Instant) {
        let rooms = self.records.iter();
        let rooms = rooms.take_while(|(fact, _)| matches!(fact, Fact::Room(..)));
        let rooms = rooms.map(|(fact, it)| (fact.clone(), it.is_settled() && !it.is_present()));
        for (fact, is_settled_absence) in Vec::from_iter(rooms) {
            match is_settled_absence {
                // A node that has reported otherwise will ask about it.
                true => self.forget(&fact),
                false => self.update(&fact, now, |it| it.is_certain = false),
            }
        }
    }

    /// Returns when a record is next due or expires.
    pub(super) fn next_wake_time(&self) -> Option<Instant> {
        let can_begin = self.role != Role::Waiting && self.busy_count < MAX_BUSY_RECORDS;
        let due = self.due.first().filter(|_| can_begin);
        let times = due.into_iter().chain(self.expiries.first());
        times.map(|(at, _)| *at).min()
    }

    /// Takes the due records off the schedule. Pass each to `begin` or `postpone`, unless it has
    /// changed meanwhile.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Question> {
        while let Some((_, fact)) = self.expiries.first().filter(|it| it.0 <= now).cloned() {
            self.forget(&fact);
        }
        let mut taken = Vec::new();
        while self.role != Role::Waiting
            && self.busy_count + taken.len() < MAX_BUSY_RECORDS
            && self.due.first().is_some_and(|it| it.0 <= now)
            && let Some((_, fact)) = self.due.pop_first()
            && let Some(record) = self.records.get_mut(&fact)
        {
            record.scheduled_at = None;
            taken.extend(record.question(&fact));
        }
        taken
    }

    /// Returns whether a record from `take_due` has not changed since.
    pub(super) fn is_unchanged(&self, fact: &Fact) -> bool {
        let record = self.records.get(fact);
        record.is_some_and(|it| it.scheduled_at.is_none() && !it.is_settled() && !it.is_busy)
    }

    /// Returns whether a report must wait: a room is occupied before its users join, and is empty
    /// after they have left. The record is due again once the other has changed.
    pub(super) fn must_wait(&self, question: &Question) -> bool {
        match question {
            Question::Room {
                room,
                user: Some(_),
                is_present: true,
            } => {
                let room = self.records.get(&Fact::Room(room.clone(), None));
                room.is_some_and(Record::is_arriving)
            }
            Question::Room {
                room,
                user: None,
                is_present: false,
            } => self.users_of(room).any(|(_, it)| it.is_leaving()),
            _ => false,
        }
    }

    pub(super) fn postpone(&mut self, fact: &Fact, now: Instant) {
        self.update(fact, now, |record| record.back_off(now));
    }

    /// Returns whether a record has not been attempted since it changed.
    pub(super) fn is_first_attempt(&self, fact: &Fact) -> bool {
        let record = self.records.get(fact);
        record.is_some_and(|it| it.failure_count == 0)
    }

    /// Records that the hook is being told, or its reporter asked. `finish` must follow.
    pub(super) fn begin(&mut self, question: &Question, now: Instant) {
        self.update(&question.fact(), now, |record| {
            record.is_busy = true;
            record.assume_told(question.is_present());
        });
    }

    /// Records whether the hook now believes what `begin` was given.
    pub(super) fn finish(&mut self, fact: &Fact, has_succeeded: bool, now: Instant) {
        self.update(fact, now, |record| {
            record.is_busy = false;
            record.is_certain &= has_succeeded;
            match has_succeeded {
                true => record.failure_count = 0,
                false => record.back_off(now),
            }
        });
    }

    pub(super) fn on_hook_result(&mut self, has_failed: bool) {
        self.has_last_report_failed = has_failed;
    }

    /// Answers another node, and takes on what it alone knew of. With `is_handover`, that node is
    /// about to stop, and is unsure what the hook believes.
    pub(super) fn answer(&mut self, question: &Question, is_handover: bool, now: Instant) -> bool {
        if let Question::Socket(entry) = question {
            return self.adopt_socket(entry.clone(), LEAVE_GRACE_PERIOD, now);
        }
        let fact = question.fact();
        let record = self.records.get(&fact);
        let Some(record) = record.filter(|it| it.has_report && !is_handover) else {
            self.upsert(&fact, now, |record| record.is_certain = false);
            return false;
        };
        self.role == Role::Reporter
            && record.is_settled()
            && record.is_present() == question.is_present()
    }

    /// Returns the rooms after `after` that the hook was last told are occupied. A report follows for
    /// each room that is missing or listed wrongly. Only the reporter can promise that.
    pub(super) fn occupied_rooms(
        &self,
        after: &str,
    ) -> Option<impl Iterator<Item = &Arc<str>> + use<'_>> {
        let start = Bound::Excluded(Fact::Room(after.into(), None));
        let records = self.records.range((start, Bound::Unbounded));
        let rooms = records.map_while(|(fact, record)| match fact {
            Fact::Room(room, user) => Some((room, user.is_none() && record.is_told_present)),
            Fact::Socket(_) => None,
        });
        let rooms = rooms.filter_map(|(room, is_listed)| is_listed.then_some(room));
        (self.role == Role::Reporter).then_some(rooms)
    }

    fn users_of(&self, room: &Arc<str>) -> impl Iterator<Item = (&Fact, &Record)> {
        let start = Bound::Excluded(Fact::Room(room.clone(), None));
        let records = self.records.range((start, Bound::Unbounded));
        records.take_while(move |(fact, _)| matches!(fact, Fact::Room(other, _) if other == room))
    }

    fn drop_if_stalled(&mut self, fact: &Fact, now: Instant) {
        let is_stalled = self.has_last_report_failed || self.role == Role::Waiting;
        if is_stalled
            && self.unsettled_count > MAX_STALLED_RECORDS
            && self.records.get(fact).is_some_and(Record::is_leaving)
        {
            self.dropped_count += 1;
            self.update(fact, now, |record| record.assume_told(false));
        }
    }

    /// Removes a settled absence.
    fn forget(&mut self, fact: &Fact) {
        let Some(record) = self.records.remove(fact) else {
            return;
        };
        if let Some(at) = record.scheduled_at {
            self.expiries.remove(&(at, fact.clone()));
        }
        sockets::uncount(&mut self.sockets_by_user, &record);
    }

    /// Like `update`, but creates a missing record.
    fn upsert(&mut self, fact: &Fact, now: Instant, change: impl FnOnce(&mut Record)) {
        if !self.records.contains_key(fact) {
            // A hook believes nothing that its reporter has no record of.
            let is_certain = self.role == Role::Reporter;
            let record = Record {
                node_count: 0,
                socket: None,
                effective_at: now + LEAVE_GRACE_PERIOD,
                is_told_present: false,
                is_certain,
                has_report: false,
                is_busy: false,
                failure_count: 0,
                retry_at: now,
                scheduled_at: None,
                stored_version: None,
                row_key: None,
            };
            self.unsettled_count += usize::from(!is_certain);
            self.records.insert(fact.clone(), record);
        }
        self.update(fact, now, change);
    }

    /// Changes a record, and everything that is derived from it.
    fn update(&mut self, fact: &Fact, now: Instant, change: impl FnOnce(&mut Record)) {
        let Some(record) = self.records.get_mut(fact) else {
            return;
        };
        let (was_arriving, was_leaving) = (record.is_arriving(), record.is_leaving());
        if let Some(at) = record.scheduled_at {
            let key = (at, fact.clone());
            self.due.remove(&key);
            self.expiries.remove(&key);
        }
        self.busy_count -= usize::from(record.is_busy);
        self.unsettled_count -= usize::from(!record.is_settled());
        sockets::uncount(&mut self.sockets_by_user, record);
        change(record);
        sockets::count(&mut self.sockets_by_user, record);
        self.busy_count += usize::from(record.is_busy);
        self.unsettled_count += usize::from(!record.is_settled());
        self.rows.sync(fact, record);

        let (schedule, at) = match record.is_settled() {
            true if record.is_present() => (&mut self.due, None),
            true => (&mut self.expiries, Some(now + SETTLED_ABSENCE_TTL)),
            false if record.is_busy => (&mut self.due, None),
            false => {
                let due_at = record.effective_at.max(record.retry_at);
                (&mut self.due, Some(due_at))
            }
        };
        record.scheduled_at = at;
        schedule.extend(at.map(|at| (at, fact.clone())));

        let waiting = match fact {
            Fact::Room(room, None) if was_arriving && !record.is_arriving() => {
                let users = self.users_of(room).filter(|(_, it)| it.is_arriving());
                users.map(|(fact, _)| fact.clone()).collect()
            }
            Fact::Room(room, Some(_)) if was_leaving && !record.is_leaving() => {
                let room = Fact::Room(room.clone(), None);
                Vec::from_iter(
                    self.records
                        .get(&room)
                        .is_some_and(Record::is_leaving)
                        .then_some(room),
                )
            }
            _ => Vec::new(),
        };
        for fact in waiting {
            self.reschedule(&fact, now);
        }
    }

    fn reschedule(&mut self, fact: &Fact, now: Instant) {
        self.update(fact, now, |_| {});
    }
}

#[cfg(test)]
mod tests;

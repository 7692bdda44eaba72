//! Events, handshakes, logins and subscriptions against their limits, for the whole node and, by
//! what the nodes tell each other (`exchange`), for the whole cluster.
//!
//! [`Limits`] is one cheap handle for every thread. Each decision locks one stripe of one table for
//! well under a microsecond and never across an await. Nothing here touches the disk: changed
//! windows are handed out by [`Limits::take_changes`] to be written behind, and come back by
//! [`Limits::restore`]. Subscriptions are not kept: they end with their sockets.

mod subscriptions;
mod sync;
mod table;
pub mod window;

use crate::rejection_log::{Cause, log_rejection};
use crate::reloadable::Reloadable;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
pub use subscriptions::SubscriptionLimitError;
use subscriptions::Subscriptions;
pub use sync::{CountUpdate, SYNC_INTERVAL};
use table::{AnyTable, Key, Table};
use tidings_storage::{CounterRow, Store, StoreError};
use tokio::sync::Notify;
use window::{HitResult, SlidingWindow};

/// No user has a longer name, so a longer one is not worth a window of its own.
const MAX_LOGIN_NAME_BYTES: usize = 512;

/// The limits of a node, a window being one minute; 0 turns a limit off.
#[derive(Clone, Copy, Debug, Default)]
pub struct LimitRules {
    /// Events from all sockets of one user, in a window.
    pub events_per_user: u32,
    /// Engine.IO handshakes from one address, in a window.
    pub connections_per_ip: u32,
    /// Distinct rooms that all sockets of one user may be subscribed to.
    pub subscriptions_per_user: u32,
    /// Login attempts from one address, in a window.
    pub logins_per_ip: u32,
    /// Login attempts for one user name, in a window.
    pub logins_per_user: u32,
    /// How many windows' worth of events a user may have refused, in a window, before it is abuse.
    pub abuse_windows: u32,
}

/// A limit is reached; nothing was counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rate limit reached, try again in {} s", self.seconds())]
pub struct RetryAfter(pub Duration);

/// An event that must not be handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{retry_after}")]
pub struct EventLimitError {
    /// When the user may send again.
    pub retry_after: RetryAfter,
    /// The user has gone on for so long that its socket is to be disconnected.
    pub is_abuse: bool,
}

tidings_base::named! {
    /// What a limit holds back.
    pub enum LimitKind {
        /// Events of a user.
        Events = "events_per_minute_per_user",
        /// Handshakes from an address.
        Handshakes = "connections_per_minute_per_ip",
        /// Subscriptions of a user.
        Subscriptions = "subscriptions_per_user",
        /// Logins from an address.
        LoginsOfIp = "logins_per_minute_per_ip",
        /// Logins under a name.
        LoginsOfUser = "logins_per_minute_per_user",
        /// Connections of the node.
        Connections = "connections",
    }

    /// The key of the limit in the table `[limits]`.
    key
}

/// The counters of this node.
#[derive(Clone, Debug)]
pub struct Limits(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    rules: Reloadable<LimitRules>,
    events: Table<Box<str>>,
    /// Refused events, which tell a client that is busy from one that abuses.
    rejected_events: Table<Box<str>>,
    handshakes: Table<IpPrefix>,
    login_nets: Table<IpPrefix>,
    login_names: Table<Box<str>>,
    subscriptions: Subscriptions,
    /// Whether there are other nodes.
    is_clustered: AtomicBool,
    /// Notified when there is something to tell them.
    unsynced: Arc<Notify>,
    /// The last turn in which subscriptions were told again.
    last_refresh_tick: AtomicU64,
    /// How often each limit held something back, by [`LimitKind::ALL`].
    rejections: [AtomicU64; LimitKind::ALL.len()],
}

/// What counts as one address: an IPv4 address or an IPv6 /64, which is what one household or one
/// machine is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IpPrefix {
    /// An address.
    V4([u8; 4]),
    /// The first half of one.
    V6([u8; 8]),
}

impl Limits {
    /// Counters that are all at zero.
    pub fn new(rules: LimitRules) -> Self {
        let unsynced = Arc::new(Notify::new());
        Self(Arc::new(Inner {
            rules: Reloadable::new(rules),
            events: Table::new(b'e', &unsynced),
            rejected_events: Table::new(b'r', &unsynced),
            handshakes: Table::new(b'h', &unsynced),
            login_nets: Table::new(b'i', &unsynced),
            login_names: Table::new(b'u', &unsynced),
            subscriptions: Subscriptions::new(&unsynced),
            is_clustered: AtomicBool::new(false),
            unsynced,
            last_refresh_tick: AtomicU64::new(0),
            rejections: Default::default(),
        }))
    }

    /// Goes by other rules from here on. What was counted stays.
    pub fn replace_rules(&self, rules: LimitRules) {
        self.0.rules.replace(rules);
        self.0.enable_subscription_sync();
    }

    /// The rules of now.
    pub fn rules(&self) -> LimitRules {
        **self.0.rules.load()
    }

    /// How often a limit has held something back on this node.
    pub fn rejection_count(&self, limit: LimitKind) -> u64 {
        self.0.rejections[limit as usize].load(Relaxed)
    }

    /// A limit has held something back.
    pub fn record_rejection(&self, limit: LimitKind) {
        self.0.rejections[limit as usize].fetch_add(1, Relaxed);
    }

    /// Counts one event of `user`.
    pub fn check_event(&self, user: &str, now_ms: u64) -> Result<(), EventLimitError> {
        let inner = &*self.0;
        let rules = **inner.rules.load();
        let limit = rules.events_per_user;
        hit(&inner.events, user, now_ms, limit).map_err(|retry_after| {
            self.record_rejection(LimitKind::Events);
            log_rejection(Cause::EventRate, || user.to_owned());
            let threshold = limit.saturating_mul(rules.abuse_windows);
            EventLimitError {
                retry_after,
                is_abuse: inner.is_abuse(user, now_ms, threshold),
            }
        })
    }

    /// Counts one Engine.IO handshake from `ip`.
    pub fn check_handshake(&self, ip: IpAddr, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().connections_per_ip;
        let passed = hit(&self.0.handshakes, &IpPrefix::from(ip), now_ms, limit);
        passed.inspect_err(|_| self.record_rejection(LimitKind::Handshakes))
    }

    /// Takes a handshake back: it turned out to be a recovery, which does not count.
    pub fn refund_handshake(&self, ip: IpAddr, now_ms: u64) {
        self.0.handshakes.update(&IpPrefix::from(ip), |window, _| {
            (window.refund(now_ms), true)
        });
    }

    /// Counts one attempt to log in as `name` from `ip`, whatever will come of it.
    pub fn check_login(&self, ip: IpAddr, name: &str, now_ms: u64) -> Result<(), RetryAfter> {
        let inner = &*self.0;
        let rules = **inner.rules.load();
        let passed = hit(
            &inner.login_nets,
            &IpPrefix::from(ip),
            now_ms,
            rules.logins_per_ip,
        );
        passed.inspect_err(|_| {
            self.record_rejection(LimitKind::LoginsOfIp);
            log_rejection(Cause::LoginRatePerIp, || ip.to_string());
        })?;
        if name.len() > MAX_LOGIN_NAME_BYTES {
            return Ok(());
        }
        hit(&inner.login_names, name, now_ms, rules.logins_per_user).inspect_err(|_| {
            self.record_rejection(LimitKind::LoginsOfUser);
            // Not the name: people type their password there.
            log_rejection(Cause::LoginRatePerUser, || format!("from {ip}"));
        })
    }

    /// Takes an attempt back: nobody could say whether the password was right.
    pub fn refund_login(&self, ip: IpAddr, name: &str, now_ms: u64) {
        let refund = |window: &mut SlidingWindow, _: &[_]| (window.refund(now_ms), true);
        self.0.login_nets.update(&IpPrefix::from(ip), refund);
        if name.len() <= MAX_LOGIN_NAME_BYTES {
            self.0.login_names.update(name, refund);
        }
    }

    /// Counts one more of `user`'s sockets in `room`; says whether the room is new to the user.
    /// Every success must be met by one [`Self::unsubscribe`].
    pub fn subscribe(
        &self,
        user: &str,
        room: &str,
        now_ms: u64,
    ) -> Result<bool, SubscriptionLimitError> {
        let limit = self.0.rules.load().subscriptions_per_user;
        let added = self.0.subscriptions.add(user, room, limit, now_ms);
        added.inspect_err(|_| {
            self.record_rejection(LimitKind::Subscriptions);
            log_rejection(Cause::SubscriptionLimit, || user.to_owned());
        })
    }

    /// Counts one of `user`'s sockets out of `room`.
    pub fn unsubscribe(&self, user: &str, room: &str) {
        self.0.subscriptions.remove(user, room);
    }

    /// How many distinct rooms `user` is subscribed to on this node.
    pub fn subscriptions(&self, user: &str) -> usize {
        self.0.subscriptions.count(user)
    }

    /// Writes what changed behind; says how many windows. To be called at least once a second, and
    /// on drain. What cannot be written is tried again by the next call.
    pub async fn save(&self, store: &Store, now_ms: u64) -> Result<usize, StoreError> {
        let rows = self.take_changes(now_ms);
        if rows.is_empty() {
            return Ok(0);
        }
        store
            .save_counters(rows.clone())
            .await
            .inspect_err(|_| self.requeue_changes(&rows))?;
        Ok(rows.len())
    }

    /// Takes over what an earlier run wrote; says how many windows. To be called before the first
    /// hit.
    pub async fn load(&self, store: &Store, now_ms: u64) -> Result<usize, StoreError> {
        Ok(self.restore(&store.counters().await?, now_ms))
    }

    /// The windows that changed since the last call, to be written at least once a second and on
    /// drain. Also forgets some idle keys, so that every idle key is gone after a few calls.
    pub fn take_changes(&self, now_ms: u64) -> Vec<CounterRow> {
        let mut rows = Vec::new();
        for table in self.0.tables() {
            table.take_changes(now_ms, &mut rows);
        }
        rows
    }

    /// Has rows that could not be written handed out again by the next [`Self::take_changes`].
    pub fn requeue_changes(&self, rows: &[CounterRow]) {
        for (key, ..) in rows {
            self.0
                .with_table(key, |table, name| table.mark_changed(name));
        }
    }

    /// Takes over the windows of an earlier run; says how many. Rows of an unknown make are left
    /// out: the worst of it is one window too generous.
    pub fn restore(&self, rows: &[(Vec<u8>, Vec<u8>)], now_ms: u64) -> usize {
        let restored = rows.iter().filter(|(key, value)| {
            let Some(mut window) = SlidingWindow::from_bytes(value) else {
                return false;
            };
            !window.is_idle(now_ms)
                && self
                    .0
                    .with_table(key, |table, name| table.insert_stored(name, &window))
        });
        restored.count()
    }
}

impl Inner {
    fn is_abuse(&self, user: &str, now_ms: u64, threshold: u32) -> bool {
        threshold > 0
            && self.rejected_events.update(user, |window, others| {
                match window.hit_with_remote(others, now_ms, threshold) {
                    HitResult::Allowed { remaining } => (remaining == 0, true),
                    HitResult::Rejected { .. } => (true, false),
                }
            })
    }

    /// Runs `act` on the table that a stored key belongs to, with the key as that table spells it.
    fn with_table(&self, key: &[u8], act: impl FnOnce(&dyn AnyTable, &[u8]) -> bool) -> bool {
        let Some((&kind, name)) = key.split_first() else {
            return false;
        };
        let tables = self.tables().into_iter();
        let mut of_kind = tables.filter(|table| table.kind() == kind);
        of_kind.next().is_some_and(|table| act(table, name))
    }

    fn tables(&self) -> [&dyn AnyTable; 5] {
        [
            &self.events,
            &self.rejected_events,
            &self.handshakes,
            &self.login_nets,
            &self.login_names,
        ]
    }
}

impl RetryAfter {
    /// For a `Retry-After` header: whole seconds, at least one, never too early.
    pub fn seconds(&self) -> u64 {
        (self.0.as_millis().div_ceil(1_000) as u64).max(1)
    }
}

impl From<IpAddr> for IpPrefix {
    fn from(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.octets()),
            IpAddr::V6(ip) => {
                let [a, b, c, d, e, f, g, h, ..] = ip.octets();
                Self::V6([a, b, c, d, e, f, g, h])
            }
        }
    }
}

impl Key for IpPrefix {
    type Borrowed = Self;

    fn from_borrowed(borrowed: &Self) -> Self {
        *borrowed
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::V4(octets) => octets,
            Self::V6(octets) => octets,
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let v4 = || bytes.try_into().map(Self::V4);
        v4().or_else(|_| bytes.try_into().map(Self::V6)).ok()
    }
}

impl Key for Box<str> {
    type Borrowed = str;

    fn from_borrowed(borrowed: &str) -> Self {
        borrowed.into()
    }

    fn as_bytes(&self) -> &[u8] {
        str::as_bytes(self)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        std::str::from_utf8(bytes).ok().map(Into::into)
    }
}

fn hit<K: Key>(
    table: &Table<K>,
    key: &K::Borrowed,
    now_ms: u64,
    limit: u32,
) -> Result<(), RetryAfter> {
    if limit == 0 {
        return Ok(());
    }
    table.update(key, |window, others| {
        match window.hit_with_remote(others, now_ms, limit) {
            HitResult::Allowed { .. } => (Ok(()), true),
            HitResult::Rejected { retry_after } => (Err(RetryAfter(retry_after)), false),
        }
    })
}

#[cfg(test)]
mod tests;

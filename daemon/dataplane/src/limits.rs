//! Rate limits on events, handshakes and logins, and the limit on subscriptions. They apply to the
//! whole node and, through `sync`, to the whole cluster.
//!
//! [`RateLimiter`] is a cheap handle for any thread. A check locks one stripe of one table for well
//! under a microsecond, never across an await, and never touches the disk.
//! [`RateLimiter::take_changed_windows`] returns changed windows for write-behind, and
//! [`RateLimiter::restore_windows`] loads them. Subscriptions are not persisted, because they end
//! with their sockets.

mod connections;
mod reserve;
mod subscriptions;
mod sync;
mod table;
pub mod window;

pub use connections::HandshakeLimitStatus;
pub(crate) use connections::HandshakeQuota;
pub use reserve::ReservedEvent;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use subscriptions::SubscriptionCounts;
pub(crate) use subscriptions::SubscriptionMatches;
pub use subscriptions::{PeerSubscriptions, SubscriptionLimitError};
pub use sync::{CountUpdate, SYNC_INTERVAL};
use table::{ErasedWindowTable, SlidingWindowTable, TableKey};
use tidings_common::{
    rejection_log::{Cause, log_rejection},
    reloadable::Reloadable,
};
use tidings_storage::{CounterRow, Store, StoreError};
use tokio::sync::Notify;
use window::{RateLimitDecision, SlidingWindow};

/// Maximum length of a user name. Longer login names get no window of their own.
const MAX_LOGIN_NAME_BYTES: usize = 512;

/// The configured limits. A window is one minute; 0 disables a limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct LimitRules {
    /// Events per window from all sockets of one user.
    pub events_per_user: u32,
    /// Events per window from one user to other clients.
    pub client_events_per_user: u32,
    /// Maximum size of the data of such an event.
    pub client_event_bytes: usize,
    /// Engine.IO handshakes per window from one address.
    pub connections_per_ip: u32,
    /// Connections per window of one user. If set, it replaces `connections_per_ip` for token and
    /// forward logins.
    pub connections_per_user: Option<u32>,
    /// Distinct rooms that one user's sockets may subscribe to.
    pub subscriptions_per_user: u32,
    /// Login attempts per window from one address.
    pub logins_per_ip: u32,
    /// Login attempts per window for one user name.
    pub logins_per_user: u32,
    /// Rejected events per window that count as abuse, as a multiple of `events_per_user`.
    pub abuse_threshold_multiplier: u32,
}

/// A rate limit was reached; holds the time until a retry can succeed. The attempt was not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rate limit reached, try again in {} s", self.seconds())]
pub struct RetryAfter(pub Duration);

/// A user exceeded the event rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{retry_after}")]
pub struct EventLimitError {
    /// Time until the user may send again.
    pub retry_after: RetryAfter,
    /// Whether the user has reached the abuse threshold, so that the socket must be disconnected.
    pub is_abuse: bool,
}

tidings_common::named! {
    /// The kinds of limit, as metrics label them.
    pub enum LimitKind {
        /// Events per user.
        Events = "events_per_minute_per_user",
        /// Handshakes per address.
        Handshakes = "connections_per_minute_per_ip",
        /// Subscriptions per user.
        Subscriptions = "subscriptions_per_user",
        /// Logins per address.
        LoginsPerIp = "logins_per_minute_per_ip",
        /// Logins per user name.
        LoginsPerUser = "logins_per_minute_per_user",
        /// Connections per node.
        Connections = "connections",
        /// Events to other clients per user.
        ClientEvents = "client_events_per_minute_per_user",
        /// New connections per user.
        UserConnections = "connections_per_minute_per_user",
    }

    /// Returns the limit's key in the `[limits]` table.
    key
}

/// The rate limiter of a node. Clones share their state.
#[derive(Clone, Debug)]
pub struct RateLimiter(Arc<LimiterState>);

#[derive(Debug)]
struct LimiterState {
    rules: Reloadable<LimitRules>,
    event_windows_by_user: SlidingWindowTable<Box<str>>,
    /// Counts rejected events, to distinguish abuse from a merely busy client.
    rejected_event_windows: SlidingWindowTable<Box<str>>,
    client_event_windows_by_user: SlidingWindowTable<Box<str>>,
    replay_windows_by_user: SlidingWindowTable<Box<str>>,
    handshake_windows_by_ip: SlidingWindowTable<IpPrefix>,
    connection_windows_by_user: SlidingWindowTable<Box<str>>,
    /// Counts connections beyond a user's limit, to bound how many of them are refunded.
    rejected_connection_windows: SlidingWindowTable<Box<str>>,
    /// Counts attempts that have not led to a login, while `connections_per_user` is set.
    flood_windows_by_ip: SlidingWindowTable<IpPrefix>,
    unsubscribe_reserve_windows: SlidingWindowTable<Box<str>>,
    refresh_reserve_windows: SlidingWindowTable<Box<str>>,
    login_windows_by_ip: SlidingWindowTable<IpPrefix>,
    login_windows_by_user: SlidingWindowTable<Box<str>>,
    subscriptions: SubscriptionCounts,
    /// Whether counts are synced with peers.
    is_clustered: AtomicBool,
    /// Notified when there are count changes to send to peers.
    sync_needed: Arc<Notify>,
    /// Number of the last refresh interval in which subscription counts were marked for resending
    /// to peers.
    last_subscription_resend_tick: AtomicU64,
    /// Number of rejections, indexed like [`LimitKind::ALL`].
    rejection_counts: [AtomicU64; LimitKind::ALL.len()],
}

/// The unit of per-address limits: an IPv4 address, or an IPv6 /64, which is what one household or
/// machine is assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IpPrefix {
    /// A full IPv4 address.
    V4([u8; 4]),
    /// The /64 prefix of an IPv6 address.
    V6([u8; 8]),
}

impl RateLimiter {
    /// Creates a limiter with all counts at zero.
    pub fn new(rules: LimitRules) -> Self {
        let sync_needed = Arc::new(Notify::new());
        Self(Arc::new(LimiterState {
            rules: Reloadable::new(rules),
            event_windows_by_user: SlidingWindowTable::new(b'e', &sync_needed),
            rejected_event_windows: SlidingWindowTable::new(b'r', &sync_needed),
            client_event_windows_by_user: SlidingWindowTable::new(b'c', &sync_needed),
            replay_windows_by_user: SlidingWindowTable::new(b'H', &sync_needed),
            handshake_windows_by_ip: SlidingWindowTable::new(b'h', &sync_needed),
            connection_windows_by_user: SlidingWindowTable::new(b'C', &sync_needed),
            rejected_connection_windows: SlidingWindowTable::new(b'R', &sync_needed),
            flood_windows_by_ip: SlidingWindowTable::new(b'F', &sync_needed),
            unsubscribe_reserve_windows: SlidingWindowTable::new(b'U', &sync_needed),
            refresh_reserve_windows: SlidingWindowTable::new(b'T', &sync_needed),
            login_windows_by_ip: SlidingWindowTable::new(b'i', &sync_needed),
            login_windows_by_user: SlidingWindowTable::new(b'u', &sync_needed),
            subscriptions: SubscriptionCounts::new(&sync_needed),
            is_clustered: AtomicBool::new(false),
            sync_needed,
            last_subscription_resend_tick: AtomicU64::new(0),
            rejection_counts: Default::default(),
        }))
    }

    /// Replaces the limits, keeping the current counts.
    pub fn replace_rules(&self, rules: LimitRules) {
        self.0.rules.replace(rules);
        self.0.enable_subscription_sync();
    }

    /// Returns the current limits.
    pub fn rules(&self) -> LimitRules {
        **self.0.rules.load()
    }

    /// Returns the estimated memory of all counts. Locks each stripe once, and visits no entries.
    pub fn memory_bytes(&self) -> usize {
        let window_bytes = self.0.window_tables().map(|table| table.memory_bytes());
        window_bytes.iter().sum::<usize>() + self.0.subscriptions.memory_bytes()
    }

    /// Returns the number of rejections by `limit` on this node.
    pub fn rejection_count(&self, limit: LimitKind) -> u64 {
        self.0.rejection_counts[limit as usize].load(Relaxed)
    }

    /// Counts a rejection by `limit`.
    pub fn record_rejection(&self, limit: LimitKind) {
        self.0.rejection_counts[limit as usize].fetch_add(1, Relaxed);
    }

    /// Counts one event of `user`.
    pub fn try_count_event(&self, user: &str, now_ms: u64) -> Result<(), EventLimitError> {
        let inner = &*self.0;
        let rules = **inner.rules.load();
        let limit = rules.events_per_user;
        self.try_count_paced_event(user, now_ms)
            .map_err(|retry_after| {
                let threshold = limit.saturating_mul(rules.abuse_threshold_multiplier);
                EventLimitError {
                    retry_after,
                    is_abuse: inner.record_rejection_and_check_abuse(user, now_ms, threshold),
                }
            })
    }

    /// Counts one event of a client that waits when it is told to, so that a rejection is no abuse.
    pub fn try_count_paced_event(&self, user: &str, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().events_per_user;
        try_count_request(&self.0.event_windows_by_user, user, now_ms, limit).inspect_err(|_| {
            self.record_rejection(LimitKind::Events);
            log_rejection(Cause::EventRate, || user.to_owned());
        })
    }

    /// Counts one event of `user` to other clients. Those above the limit are thinned out evenly.
    pub fn try_count_client_event(&self, user: &str, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().client_events_per_user;
        if limit == 0 {
            return Ok(());
        }
        let counted = self
            .0
            .client_event_windows_by_user
            .update_window(user, |window, others| {
                let counted = window.try_record_even_hit(others, now_ms, limit);
                (counted, counted.is_ok())
            });
        counted.map_err(RetryAfter).inspect_err(|_| {
            self.record_rejection(LimitKind::ClientEvents);
            log_rejection(Cause::ClientEventRate, || user.to_owned());
        })
    }

    /// Fails if `user` may not read earlier events now. That budget is as large as the one for events.
    pub fn check_replay_budget(&self, user: &str, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().events_per_user;
        let decision = self
            .0
            .replay_windows_by_user
            .update_window(user, |window, others| {
                (window.check(others, now_ms, limit), false)
            });
        match decision {
            RateLimitDecision::Rejected { retry_after } if limit > 0 => {
                self.record_rejection(LimitKind::Events);
                log_rejection(Cause::ReplayRate, || user.to_owned());
                Err(RetryAfter(retry_after))
            }
            _ => Ok(()),
        }
    }

    /// Counts `units` of earlier events that `user` has read, as far as the budget goes.
    pub fn count_replay(&self, user: &str, units: usize, now_ms: u64) {
        let (table, limit) = (&self.0.replay_windows_by_user, self.rules().events_per_user);
        let _ = (0..units).try_for_each(|_| try_count_request(table, user, now_ms, limit));
    }

    /// Counts one Engine.IO handshake from `ip`.
    pub fn try_count_handshake(&self, ip: IpAddr, now_ms: u64) -> Result<(), RetryAfter> {
        let limit = self.0.rules.load().connections_per_ip;
        try_count_request(&self.0.handshake_windows_by_ip, &ip.into(), now_ms, limit)
            .inspect_err(|_| self.record_rejection(LimitKind::Handshakes))
    }

    /// Refunds a handshake that turned out to be exempt, such as a recovery.
    pub fn refund_handshake(&self, ip: IpAddr, now_ms: u64) {
        self.0
            .handshake_windows_by_ip
            .update_window(&IpPrefix::from(ip), |window, _| {
                (window.refund_hit(now_ms), true)
            });
    }

    /// Counts one attempt to log in as `name` from `ip`, regardless of its outcome.
    pub fn try_count_login(&self, ip: IpAddr, name: &str, now_ms: u64) -> Result<(), RetryAfter> {
        let inner = &*self.0;
        let rules = **inner.rules.load();
        let passed = try_count_request(
            &inner.login_windows_by_ip,
            &IpPrefix::from(ip),
            now_ms,
            rules.logins_per_ip,
        );
        passed.inspect_err(|_| {
            self.record_rejection(LimitKind::LoginsPerIp);
            log_rejection(Cause::LoginRatePerIp, || ip.to_string());
        })?;
        if name.len() > MAX_LOGIN_NAME_BYTES {
            return Ok(());
        }
        try_count_request(
            &inner.login_windows_by_user,
            name,
            now_ms,
            rules.logins_per_user,
        )
        .inspect_err(|_| {
            self.record_rejection(LimitKind::LoginsPerUser);
            // Do not log the name: people mistype their password into that field.
            log_rejection(Cause::LoginRatePerUser, || format!("from {ip}"));
        })
    }

    /// Refunds a login attempt whose password could not be checked.
    pub fn refund_login(&self, ip: IpAddr, name: &str, now_ms: u64) {
        let refund = |window: &mut SlidingWindow, _: &[_]| (window.refund_hit(now_ms), true);
        self.0
            .login_windows_by_ip
            .update_window(&IpPrefix::from(ip), refund);
        if name.len() <= MAX_LOGIN_NAME_BYTES {
            self.0.login_windows_by_user.update_window(name, refund);
        }
    }

    /// Counts one more of `user`'s sockets in `room`, and returns whether the room is new for the
    /// user. Each success must be paired with one [`Self::remove_subscription`]. Without `peers`,
    /// the counts that other nodes have sent apply.
    pub fn try_add_subscription(
        &self,
        user: &str,
        room: &Arc<str>,
        peers: Option<&PeerSubscriptions>,
        now_ms: u64,
    ) -> Result<bool, SubscriptionLimitError> {
        let limit = self.0.rules.load().subscriptions_per_user;
        let added = self.0.subscriptions.add(user, room, limit, peers, now_ms);
        added.inspect_err(|_| {
            self.record_rejection(LimitKind::Subscriptions);
            log_rejection(Cause::SubscriptionLimit, || user.to_owned());
        })
    }

    /// Like [`Self::try_add_subscription`], for a room that a socket has regardless of the limit.
    pub fn add_subscription(&self, user: &str, room: &Arc<str>) {
        let added = self.0.subscriptions.add(user, room, 0, None, 0);
        added.expect("nothing is rejected without a limit");
    }

    /// Returns whether the limit for a socket's request of `rooms` depends on the user's rooms on
    /// other nodes. A socket's first request does not if it has one room and no count forbids it.
    pub fn needs_peer_rooms<'a>(
        &self,
        user: &str,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        is_first_request: bool,
        now_ms: u64,
    ) -> bool {
        let limit = self.0.rules.load().subscriptions_per_user;
        self.0
            .subscriptions
            .needs_peer_rooms(user, rooms, is_first_request, limit, now_ms)
    }

    /// Compares `rooms`, which must be distinct, with those of `user` on this node.
    pub(crate) fn match_subscriptions(
        &self,
        user: &str,
        rooms: Vec<Arc<str>>,
    ) -> SubscriptionMatches {
        self.0.subscriptions.match_rooms(user, rooms)
    }

    /// Records that one of `user`'s sockets has left `room`.
    pub fn remove_subscription(&self, user: &str, room: &str) {
        self.0.subscriptions.remove(user, room);
    }

    /// Returns the number of distinct rooms that `user` subscribes to on this node.
    pub fn subscription_count(&self, user: &str) -> usize {
        self.0.subscriptions.subscribed_room_count(user)
    }

    /// Persists the changed windows and returns their number. Call at least once a second, and on
    /// drain. The next call retries a failed write.
    pub async fn save_changed_windows(
        &self,
        store: &Store,
        now_ms: u64,
    ) -> Result<usize, StoreError> {
        let rows = self.take_changed_windows(now_ms);
        if rows.is_empty() {
            return Ok(0);
        }
        store
            .save_counters(rows.clone())
            .await
            .inspect_err(|_| self.requeue_changed_windows(&rows))?;
        Ok(rows.len())
    }

    /// Loads the windows that a previous run persisted, and returns their number. Call before the
    /// first hit.
    pub async fn load_windows(&self, store: &Store, now_ms: u64) -> Result<usize, StoreError> {
        Ok(self.restore_windows(&store.list_counters().await?, now_ms))
    }

    /// Returns the windows that changed since the last call; persist them at least once a second
    /// and on drain. Also sweeps one stripe, so that every idle key is gone after a few calls.
    pub fn take_changed_windows(&self, now_ms: u64) -> Vec<CounterRow> {
        let mut rows = Vec::new();
        for table in self.0.window_tables() {
            table.take_changed_windows(now_ms, &mut rows);
        }
        rows
    }

    /// Marks rows as changed again after a failed write, for the next
    /// [`Self::take_changed_windows`].
    pub fn requeue_changed_windows(&self, rows: &[CounterRow]) {
        for (key, ..) in rows {
            self.0
                .with_table_for_key(key, |table, name| table.mark_changed(name));
        }
    }

    /// Restores persisted windows and returns their number. Skips rows in an unknown format, which
    /// at worst makes one window too generous.
    pub fn restore_windows(&self, rows: &[(Vec<u8>, Vec<u8>)], now_ms: u64) -> usize {
        let restored = rows.iter().filter(|(key, value)| {
            let Some(mut window) = SlidingWindow::from_bytes(value) else {
                return false;
            };
            !window.is_idle(now_ms)
                && self.0.with_table_for_key(key, |table, name| {
                    table.insert_stored_window(name, &window)
                })
        });
        restored.count()
    }
}

impl LimiterState {
    fn record_rejection_and_check_abuse(&self, user: &str, now_ms: u64, threshold: u32) -> bool {
        threshold > 0
            && self
                .rejected_event_windows
                .update_window(user, |window, others| {
                    match window.try_record_hit_with_peer_counts(others, now_ms, threshold) {
                        RateLimitDecision::Allowed { remaining_hits } => {
                            (remaining_hits == 0, true)
                        }
                        RateLimitDecision::Rejected { .. } => (true, false),
                    }
                })
    }

    /// Calls `act` with the table that a stored key belongs to, and the key without its kind byte.
    fn with_table_for_key(
        &self,
        key: &[u8],
        act: impl FnOnce(&dyn ErasedWindowTable, &[u8]) -> bool,
    ) -> bool {
        let Some((&kind, name)) = key.split_first() else {
            return false;
        };
        let tables = self.window_tables().into_iter();
        let mut of_kind = tables.filter(|table| table.key_prefix() == kind);
        of_kind.next().is_some_and(|table| act(table, name))
    }

    fn window_tables(&self) -> [&dyn ErasedWindowTable; 12] {
        [
            &self.event_windows_by_user,
            &self.rejected_event_windows,
            &self.handshake_windows_by_ip,
            &self.login_windows_by_ip,
            &self.login_windows_by_user,
            &self.client_event_windows_by_user,
            &self.connection_windows_by_user,
            &self.rejected_connection_windows,
            &self.unsubscribe_reserve_windows,
            &self.refresh_reserve_windows,
            &self.flood_windows_by_ip,
            &self.replay_windows_by_user,
        ]
    }
}

impl RetryAfter {
    /// Returns the value for a `Retry-After` header: seconds, rounded up, at least 1.
    pub fn seconds(&self) -> u64 {
        (self.0.as_millis().div_ceil(1_000) as u64).max(1)
    }
}

impl From<IpAddr> for IpPrefix {
    fn from(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.octets()),
            IpAddr::V6(ip) => match ip.octets() {
                // A NAT64 gateway puts all IPv4 clients into one /96: `64:ff9b::` (RFC 6052), or one
                // in `64:ff9b:1::/48` (RFC 8215).
                [0, 0x64, 0xff, 0x9b, 0, 0 | 1, _, _, 0, 0, 0, 0, ipv4 @ ..] => Self::V4(ipv4),
                [prefix @ .., _, _, _, _, _, _, _, _] => Self::V6(prefix),
            },
        }
    }
}

impl TableKey for IpPrefix {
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

impl TableKey for Box<str> {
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

fn try_count_request<K: TableKey>(
    table: &SlidingWindowTable<K>,
    key: &K::Borrowed,
    now_ms: u64,
    limit: u32,
) -> Result<(), RetryAfter> {
    if limit == 0 {
        return Ok(());
    }
    table.update_window(key, |window, others| {
        match window.try_record_hit_with_peer_counts(others, now_ms, limit) {
            RateLimitDecision::Allowed { .. } => (Ok(()), true),
            RateLimitDecision::Rejected { retry_after } => (Err(RetryAfter(retry_after)), false),
        }
    })
}

#[cfg(test)]
mod tests;

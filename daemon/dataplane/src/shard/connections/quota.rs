//! PURE: the limits that outlast a connection's sockets, so that rejoining a namespace resets none.

use std::{sync::Arc, time::Duration};

use crate::ids::is_anonymous;

/// Number of CONNECTs that a connection may send beyond its rate: two for each possible namespace.
const CONNECT_BURST: u64 = 128;

/// Time that a connection's events may take before the shard's other clients get a turn.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// A connection's use of its shard, and the name under which its anonymous sockets are counted.
#[derive(Default)]
pub(crate) struct ConnectionQuota {
    anonymous_key: Option<Arc<str>>,
    /// Whether that name began with this connection, instead of coming from a recovery.
    is_key_new: bool,
    connect_count: u32,
    /// Time spent on its events since it last had to yield.
    busy_micros: u16,
}

impl ConnectionQuota {
    /// Counts a CONNECT, and returns whether it is within `per_minute`. A limit of 0 allows all.
    pub(crate) fn try_count_connect(&mut self, age: Duration, per_minute: u32) -> bool {
        let earned = u32::try_from(age.as_secs() * u64::from(per_minute) / 60).unwrap_or(u32::MAX);
        // Idle time earns no more than the burst.
        self.connect_count = self.connect_count.max(earned).saturating_add(1);
        per_minute == 0 || u64::from(self.connect_count - earned) <= CONNECT_BURST
    }

    /// Adds the time that an event took, and returns whether the connection must yield.
    pub(crate) fn use_time_slice(&mut self, elapsed: Duration) -> bool {
        let used = elapsed + Duration::from_micros(self.busy_micros.into());
        self.busy_micros = if used < TIME_SLICE {
            used.as_micros() as u16
        } else {
            0
        };
        used >= TIME_SLICE
    }

    /// Notes a new socket. `recovered_key` is the name under which a returning one was counted.
    pub(crate) fn add_socket(&mut self, user: &Arc<str>, recovered_key: Option<&Arc<str>>) {
        if is_anonymous(user) && self.anonymous_key.is_none() {
            self.anonymous_key = Some(recovered_key.unwrap_or(user).clone());
            self.is_key_new = recovered_key.is_none();
        }
    }

    pub(crate) fn anonymous_key(&self) -> Option<&Arc<str>> {
        self.anonymous_key.as_ref()
    }

    /// Returns the name under which the events of a socket's user are counted.
    pub(crate) fn limit_key<'a>(&'a self, user: &'a Arc<str>) -> &'a Arc<str> {
        self.anonymous_key
            .as_ref()
            .filter(|_| is_anonymous(user))
            .unwrap_or(user)
    }

    /// Returns the name under which a recovery may refund the handshake. A handshake that has given
    /// a guest new limits is not refunded.
    pub(crate) fn recovery_key<'a>(&'a self, user: &'a Arc<str>) -> Option<&'a Arc<str>> {
        (!(self.is_key_new && is_anonymous(user))).then(|| self.limit_key(user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_earns_no_more_than_the_burst() {
        let mut quota = ConnectionQuota::default();
        let allowed = (0..1000).filter(|_| quota.try_count_connect(Duration::from_secs(3600), 100));
        assert_eq!(allowed.count() as u64, CONNECT_BURST);
    }

    #[test]
    fn short_events_add_up_to_a_time_slice() {
        let mut quota = ConnectionQuota::default();
        let must_yield =
            [2, 2, 2, 2, 900].map(|it| quota.use_time_slice(Duration::from_millis(it)));
        assert_eq!(must_yield, [false, false, true, false, true]);
    }

    #[test]
    fn guest_with_new_limits_gets_no_refund() {
        let [first, second, earlier] = ["anonymous-1", "anonymous-2", "anonymous-0"].map(Arc::from);
        for (first_key, expected) in [(None, None), (Some(&earlier), Some(&earlier))] {
            let mut quota = ConnectionQuota::default();
            quota.add_socket(&first, first_key);
            quota.add_socket(&second, Some(&earlier));
            assert_eq!(quota.recovery_key(&second), expected);
            assert_eq!(quota.recovery_key(&"ann".into()), Some(&"ann".into()));
        }
    }
}

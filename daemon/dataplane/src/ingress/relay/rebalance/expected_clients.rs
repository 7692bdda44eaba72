//! Exempts moved clients from the connection rate limits, whether or not they can recover.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};

/// Beyond these limits, the addresses that were announced first lose their exemptions.
const LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(60),
    max_bytes: 8 << 20,
    max_entries: None,
};

/// Number of announced reconnects by address. Every node expects each client, because the load
/// balancer may choose any.
pub(super) struct ExpectedClients(SharedExpiringMap<IpAddr, usize>);

impl ExpectedClients {
    pub(super) fn new() -> Self {
        Self(SharedExpiringMap::new(LIMITS))
    }

    pub(super) fn add(&self, addresses: &[IpAddr], now: Instant) {
        for ip in addresses {
            let mut counts = self.0.lock();
            let count = counts.get_mut(ip, now).map_or(0, |it| *it);
            counts.insert(*ip, count + 1, 0, now);
        }
    }

    /// Uses up one reconnect from `ip`, and returns whether there was one.
    pub(super) fn try_admit(&self, ip: IpAddr, now: Instant) -> bool {
        match self.0.lock().get_mut(&ip, now) {
            Some(count) if *count > 0 => {
                *count -= 1;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_announcement_admits_one_handshake_until_it_expires() {
        let (expected, now) = (ExpectedClients::new(), Instant::now());
        let [office, home, stranger] = [1, 2, 3].map(|it| IpAddr::from([192, 0, 2, it]));
        expected.add(&[office, home, office], now);
        let admitted = [stranger, office, office, office].map(|ip| expected.try_admit(ip, now));
        assert_eq!(admitted, [false, true, true, false]);
        assert!(!expected.try_admit(home, now + LIMITS.ttl));
    }
}

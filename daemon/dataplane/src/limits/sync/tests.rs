use super::{CountUpdate, SYNCS_PER_REFRESH};
use crate::limits::{LimitRules, Limits, window::SlidingWindow};
use futures_util::FutureExt;
use proptest::prelude::{prop_assert, proptest};
use std::net::IpAddr;

const T0: u64 = 1_800_000_000_000;

fn rules() -> LimitRules {
    LimitRules {
        events_per_user: 10,
        connections_per_ip: 3,
        subscriptions_per_user: 4,
        logins_per_ip: 3,
        logins_per_user: 2,
        abuse_windows: 2,
    }
}

fn clustered_limits() -> Limits {
    let limits = Limits::new(rules());
    limits.enable_sync();
    limits
}

/// Runs one sync in each direction.
fn sync_pair(a: &Limits, b: &Limits, now_ms: u64) {
    for (from, to) in [(a, b), (b, a)] {
        for (key, parts) in from.take_unsynced(now_ms) {
            to.apply_remote_counts(&key, &parts, now_ms);
        }
    }
}

fn passed(limits: &Limits, times: usize, now_ms: u64) -> usize {
    (0..times)
        .filter(|_| limits.check_event("ann", now_ms).is_ok())
        .count()
}

fn update(key: &[u8], parts: &[(u32, u32)]) -> CountUpdate {
    (key.to_vec(), parts.to_vec())
}

#[test]
fn standalone_node_has_nothing_to_sync() {
    let limits = Limits::new(rules());
    passed(&limits, 3, T0);
    limits.subscribe("ann", "a", T0).unwrap();
    assert_eq!(limits.take_unsynced(T0), []);
}

#[test]
fn change_is_synced_once_with_remaining_lifetime() {
    let limits = clustered_limits();
    passed(&limits, 2, T0);
    passed(&limits, 1, T0 + 6_000);
    let all = [update(b"eann", &[(54_000, 2), (60_000, 1)])];
    assert_eq!(limits.take_unsynced(T0 + 6_000), all);
    assert_eq!(limits.take_unsynced(T0 + 6_000), []);
    passed(&limits, 1, T0 + 60_001);
    let all = [update(b"eann", &[(5_999, 1), (60_000, 1)])];
    assert_eq!(limits.take_unsynced(T0 + 60_001), all);
}

#[test]
fn sync_task_is_woken_only_by_changes() {
    let limits = clustered_limits();
    let is_woken = || limits.wait_for_unsynced().now_or_never().is_some();
    assert!(!is_woken());
    for _ in 0..2 {
        passed(&limits, 1, T0);
        assert!(is_woken());
        limits.take_unsynced(T0);
        assert!(!is_woken());
    }
    limits.subscribe("ann", "a", T0).unwrap();
    assert!(is_woken());
    limits.unsubscribe("ann", "a");
    assert!(is_woken());
}

#[test]
fn existing_counts_are_synced_when_enabled() {
    let limits = Limits::new(rules());
    passed(&limits, 2, T0);
    limits.subscribe("ann", "a", T0).unwrap();
    limits.enable_sync();
    let all = [
        update(b"eann", &[(59_000, 2)]),
        update(b"sann", &[(30_000, 1)]),
    ];
    assert_eq!(limits.take_unsynced(T0 + 1_000), all);
}

#[test]
fn refund_is_synced_only_if_the_hit_was() {
    let (limits, ip) = (clustered_limits(), IpAddr::from([192, 0, 2, 1]));
    limits.check_handshake(ip, T0).unwrap();
    limits.refund_handshake(ip, T0);
    assert_eq!(limits.take_unsynced(T0), []);
    limits.check_handshake(ip, T0).unwrap();
    assert_eq!(limits.take_unsynced(T0).len(), 1);
    limits.refund_handshake(ip, T0);
    assert_eq!(
        limits.take_unsynced(T0),
        [update(&[b'h', 192, 0, 2, 1], &[])]
    );
}

#[test]
fn limit_applies_across_nodes() {
    let (a, b) = (clustered_limits(), clustered_limits());
    assert_eq!(passed(&a, 1, T0) + passed(&b, 1, T0), 2);
    sync_pair(&a, &b, T0);
    assert_eq!(passed(&a, 5, T0 + 1_000), 5);
    sync_pair(&a, &b, T0 + 1_000);
    assert_eq!(passed(&b, 9, T0 + 1_100), 3);
    sync_pair(&a, &b, T0 + 1_100);
    assert_eq!(passed(&a, 9, T0 + 1_200), 0);
    // A minute after its last hit, only `a`'s own count leaves the window.
    assert_eq!(passed(&a, 9, T0 + 61_000), 6);
    sync_pair(&a, &b, T0 + 61_000);
    assert_eq!(passed(&b, 9, T0 + 61_000), 0);
}

#[test]
fn retry_after_includes_remote_hits() {
    let (a, b) = (clustered_limits(), clustered_limits());
    passed(&b, 9, T0);
    passed(&a, 1, T0 + 20_000);
    sync_pair(&a, &b, T0 + 20_000);
    let refused = a.check_event("ann", T0 + 30_000).unwrap_err();
    assert_eq!(refused.retry_after.0.as_millis(), 30_000);
    let refused = b.check_event("ann", T0 + 30_000).unwrap_err();
    assert_eq!(refused.retry_after.0.as_millis(), 30_000);
}

#[test]
fn remote_hits_are_stored_only_for_local_keys_until_expiry() {
    let limits = clustered_limits();
    for key in [
        &b"eann"[..],
        b"h123",
        b"sann",
        b"?",
        b"",
        b"e\xff",
        b"s\xff",
    ] {
        limits.apply_remote_counts(key, &[(60_000, 10)], T0);
    }
    assert_eq!(limits.0.events.len(), 0);
    assert_eq!(passed(&limits, 1, T0), 1);
    limits.apply_remote_counts(b"eann", &[(90_000, 10)], T0);
    // An expiry this late means that the clock was set back, so it is ignored.
    assert_eq!(passed(&limits, 1, T0), 1);
    limits.apply_remote_counts(b"eann", &[(60_000, 10)], T0 + 50_000);
    for _ in 0..16 {
        limits.take_changes(T0 + 100_000);
    }
    assert_eq!(
        passed(&limits, 1, T0 + 100_000),
        0,
        "the remote hits still count"
    );
    for _ in 0..16 {
        limits.take_changes(T0 + 110_000);
    }
    assert_eq!(limits.0.events.len(), 0);
}

#[test]
fn subscriptions_of_all_nodes_count_together() {
    let (a, b) = (clustered_limits(), clustered_limits());
    a.subscribe("ann", "1", T0).unwrap();
    b.subscribe("ann", "1", T0).unwrap();
    sync_pair(&a, &b, T0);
    a.subscribe("ann", "2", T0).unwrap();
    a.subscribe("ann", "3", T0).unwrap();
    sync_pair(&a, &b, T0);
    assert_eq!(a.subscribe("ann", "2", T0), Ok(false));
    a.subscribe("ann", "4", T0).unwrap_err();
    b.subscribe("ann", "2", T0).unwrap_err();
    a.unsubscribe("ann", "3");
    sync_pair(&a, &b, T0);
    b.subscribe("ann", "2", T0).unwrap();
}

#[test]
fn subscriptions_are_refreshed_before_expiry_and_withdrawn_at_zero() {
    let limits = clustered_limits();
    limits.subscribe("ann", "1", T0).unwrap();
    let mut times = 0;
    for turn in 0..4 * SYNCS_PER_REFRESH as u64 {
        times += limits.take_unsynced(T0 + turn * 100).len();
    }
    assert!((4..=5).contains(&times), "synced {times} times");
    limits.unsubscribe("ann", "1");
    assert_eq!(limits.take_unsynced(T0), [update(b"sann", &[])]);
    limits.subscribe("ann", "1", T0).unwrap();
    limits.unsubscribe("ann", "1");
    assert_eq!(limits.take_unsynced(T0), []);
    assert_eq!(limits.0.subscriptions.users(), 0);
}

/// Peers do not resend unchanged counts at once, so those must outlive a brief unsubscribe.
#[test]
fn remote_subscriptions_survive_a_brief_unsubscribe() {
    let limits = clustered_limits();
    limits.subscribe("ann", "1", T0).unwrap();
    limits.take_unsynced(T0);
    limits.apply_remote_counts(b"sann", &[(30_000, 3)], T0);
    limits.unsubscribe("ann", "1");
    limits.subscribe("ann", "2", T0).unwrap();
    limits.subscribe("ann", "3", T0).unwrap_err();
    limits.subscribe("ann", "3", T0 + 30_000).unwrap();
}

proptest! {
    /// Checks the documented bound: the limit plus the hits since the last sync.
    #[test]
    fn overshoot_is_bounded_by_hits_since_last_sync(
        steps in proptest::collection::vec((0..3_usize, 0..2_000_u64), 1..200),
    ) {
        let nodes = [clustered_limits(), clustered_limits(), clustered_limits()];
        let (mut now, mut log, mut since) = (T0, Vec::new(), 0);
        let mut synced = [false; 3];
        for (at, pause) in steps {
            now += pause;
            if pause > 500 {
                synced = sync_all(&nodes, now);
                since = 0;
            }
            since += 1;
            if nodes[at].check_event("ann", now).is_ok() {
                log.push(now);
                let minute = log.iter().filter(|at| **at + 60_000 > now).count();
                prop_assert!(!synced[at] || minute < 10 + since, "{minute} passed");
            }
        }
    }
}

/// Syncs all nodes. Returns which of them count the key, and therefore received the others' counts.
fn sync_all(nodes: &[Limits; 3], now_ms: u64) -> [bool; 3] {
    let counts = |node: &Limits| -> Vec<(u32, u32)> {
        let parts = |window: &mut SlidingWindow| window.hits_by_ttl(now_ms).collect();
        let table = &node.0.events;
        table.update("ann", |window, _| (parts(window), false))
    };
    let all: Vec<_> = nodes.iter().map(counts).collect();
    std::array::from_fn(|at| {
        let others = all.iter().enumerate().filter(|(by, _)| *by != at);
        let others: Vec<_> = others.flat_map(|(_, parts)| parts.clone()).collect();
        nodes[at].apply_remote_counts(b"eann", &others, now_ms);
        !all[at].is_empty()
    })
}

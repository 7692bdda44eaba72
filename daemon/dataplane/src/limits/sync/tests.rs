use super::{CountUpdate, SYNC_INTERVALS_PER_FULL_RESEND};
use crate::limits::{LimitRules, RateLimiter, window::SlidingWindow};
use futures_util::FutureExt;
use proptest::prelude::{prop_assert, proptest};
use std::net::IpAddr;

const START_TIME_MS: u64 = 1_800_000_000_000;

fn test_limit_rules() -> LimitRules {
    LimitRules {
        client_event_bytes: 100,
        client_events_per_user: 10,
        events_per_user: 10,
        connections_per_ip: 3,
        connections_per_user: None,
        subscriptions_per_user: 4,
        logins_per_ip: 3,
        logins_per_user: 2,
        abuse_threshold_multiplier: 2,
    }
}

fn clustered_rate_limiter() -> RateLimiter {
    let limits = RateLimiter::new(test_limit_rules());
    limits.enable_peer_sync();
    limits
}

/// Runs one sync in each direction.
fn sync_both_ways(a: &RateLimiter, b: &RateLimiter, now_ms: u64) {
    for (from, to) in [(a, b), (b, a)] {
        for (key, parts) in from.take_unsynced_counts(now_ms) {
            to.apply_remote_counts(&key, &parts, now_ms);
        }
    }
}

fn count_allowed_events(limits: &RateLimiter, times: usize, now_ms: u64) -> usize {
    (0..times)
        .filter(|_| limits.try_count_event("ann", now_ms).is_ok())
        .count()
}

fn build_count_update(key: &[u8], parts: &[(u32, u32)]) -> CountUpdate {
    (key.to_vec(), parts.to_vec())
}

#[test]
fn standalone_node_has_nothing_to_sync() {
    let limits = RateLimiter::new(test_limit_rules());
    count_allowed_events(&limits, 3, START_TIME_MS);
    limits
        .try_add_subscription("ann", &"a".into(), None, START_TIME_MS)
        .unwrap();
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS), []);
}

#[test]
fn change_is_synced_once_with_remaining_lifetime() {
    let limits = clustered_rate_limiter();
    count_allowed_events(&limits, 2, START_TIME_MS);
    count_allowed_events(&limits, 1, START_TIME_MS + 6_000);
    let all = [build_count_update(b"eann", &[(54_000, 2), (60_000, 1)])];
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS + 6_000), all);
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS + 6_000), []);
    count_allowed_events(&limits, 1, START_TIME_MS + 60_001);
    let all = [build_count_update(b"eann", &[(5_999, 1), (60_000, 1)])];
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS + 60_001), all);
}

#[test]
fn sync_task_is_woken_only_by_changes() {
    let limits = clustered_rate_limiter();
    let is_woken = || limits.wait_for_changes_to_sync().now_or_never().is_some();
    assert!(!is_woken());
    for _ in 0..2 {
        count_allowed_events(&limits, 1, START_TIME_MS);
        assert!(is_woken());
        limits.take_unsynced_counts(START_TIME_MS);
        assert!(!is_woken());
    }
    limits
        .try_add_subscription("ann", &"a".into(), None, START_TIME_MS)
        .unwrap();
    assert!(is_woken());
    limits.remove_subscription("ann", "a");
    assert!(is_woken());
}

#[test]
fn existing_counts_are_synced_when_enabled() {
    let limits = RateLimiter::new(test_limit_rules());
    count_allowed_events(&limits, 2, START_TIME_MS);
    limits
        .try_add_subscription("ann", &"a".into(), None, START_TIME_MS)
        .unwrap();
    limits.enable_peer_sync();
    let all = [
        build_count_update(b"eann", &[(59_000, 2)]),
        build_count_update(b"sann", &[(30_000, 1)]),
    ];
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS + 1_000), all);
}

#[test]
fn refund_is_sent_to_peers_only_for_already_synced_hit() {
    let (limits, ip) = (clustered_rate_limiter(), IpAddr::from([192, 0, 2, 1]));
    limits.try_count_handshake(ip, START_TIME_MS).unwrap();
    limits.refund_handshake(ip, START_TIME_MS);
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS), []);
    limits.try_count_handshake(ip, START_TIME_MS).unwrap();
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS).len(), 1);
    limits.refund_handshake(ip, START_TIME_MS);
    assert_eq!(
        limits.take_unsynced_counts(START_TIME_MS),
        [build_count_update(&[b'h', 192, 0, 2, 1], &[])]
    );
}

#[test]
fn peer_counts_are_dropped_with_the_last_refund() {
    let (limits, ip) = (clustered_rate_limiter(), IpAddr::from([192, 0, 2, 1]));
    limits.try_count_handshake(ip, START_TIME_MS).unwrap();
    let (key, _) = limits.take_unsynced_counts(START_TIME_MS).remove(0);
    limits.apply_remote_counts(&key, &[(60_000, 3)], START_TIME_MS);
    limits.refund_handshake(ip, START_TIME_MS);
    limits.take_unsynced_counts(START_TIME_MS);
    // This answer was sent before the withdrawal arrived.
    limits.apply_remote_counts(&key, &[(60_000, 3)], START_TIME_MS);
    limits.try_count_handshake(ip, START_TIME_MS).unwrap();
}

#[test]
fn limit_applies_across_nodes() {
    let (a, b) = (clustered_rate_limiter(), clustered_rate_limiter());
    assert_eq!(
        count_allowed_events(&a, 1, START_TIME_MS) + count_allowed_events(&b, 1, START_TIME_MS),
        2
    );
    sync_both_ways(&a, &b, START_TIME_MS);
    assert_eq!(count_allowed_events(&a, 5, START_TIME_MS + 1_000), 5);
    sync_both_ways(&a, &b, START_TIME_MS + 1_000);
    assert_eq!(count_allowed_events(&b, 9, START_TIME_MS + 1_100), 3);
    sync_both_ways(&a, &b, START_TIME_MS + 1_100);
    assert_eq!(count_allowed_events(&a, 9, START_TIME_MS + 1_200), 0);
    // A minute after its last hit, only `a`'s own count leaves the window.
    assert_eq!(count_allowed_events(&a, 9, START_TIME_MS + 61_000), 6);
    sync_both_ways(&a, &b, START_TIME_MS + 61_000);
    assert_eq!(count_allowed_events(&b, 9, START_TIME_MS + 61_000), 0);
}

#[test]
fn retry_after_includes_remote_hits() {
    let (a, b) = (clustered_rate_limiter(), clustered_rate_limiter());
    count_allowed_events(&b, 9, START_TIME_MS);
    count_allowed_events(&a, 1, START_TIME_MS + 20_000);
    sync_both_ways(&a, &b, START_TIME_MS + 20_000);
    let refused = a
        .try_count_event("ann", START_TIME_MS + 30_000)
        .unwrap_err();
    assert_eq!(refused.retry_after.0.as_millis(), 30_000);
    let refused = b
        .try_count_event("ann", START_TIME_MS + 30_000)
        .unwrap_err();
    assert_eq!(refused.retry_after.0.as_millis(), 30_000);
}

#[test]
fn peer_counts_are_kept_only_for_known_keys_and_expire() {
    let limits = clustered_rate_limiter();
    for key in [
        &b"eann"[..],
        b"h123",
        b"sann",
        b"?",
        b"",
        b"e\xff",
        b"s\xff",
    ] {
        limits.apply_remote_counts(key, &[(60_000, 10)], START_TIME_MS);
    }
    assert_eq!(limits.0.event_windows_by_user.len(), 0);
    assert_eq!(count_allowed_events(&limits, 1, START_TIME_MS), 1);
    limits.apply_remote_counts(b"eann", &[(90_000, 10)], START_TIME_MS);
    // An expiry this late means that the clock was set back, so it is ignored.
    assert_eq!(count_allowed_events(&limits, 1, START_TIME_MS), 1);
    limits.apply_remote_counts(b"eann", &[(60_000, 10)], START_TIME_MS + 50_000);
    for _ in 0..16 {
        limits.take_changed_windows(START_TIME_MS + 100_000);
    }
    assert_eq!(
        count_allowed_events(&limits, 1, START_TIME_MS + 100_000),
        0,
        "the remote hits still count"
    );
    for _ in 0..16 {
        limits.take_changed_windows(START_TIME_MS + 110_000);
    }
    assert_eq!(limits.0.event_windows_by_user.len(), 0);
}

#[test]
fn subscriptions_of_all_nodes_count_together() {
    let (a, b) = (clustered_rate_limiter(), clustered_rate_limiter());
    a.try_add_subscription("ann", &"1".into(), None, START_TIME_MS)
        .unwrap();
    b.try_add_subscription("ann", &"1".into(), None, START_TIME_MS)
        .unwrap();
    sync_both_ways(&a, &b, START_TIME_MS);
    a.try_add_subscription("ann", &"2".into(), None, START_TIME_MS)
        .unwrap();
    a.try_add_subscription("ann", &"3".into(), None, START_TIME_MS)
        .unwrap();
    sync_both_ways(&a, &b, START_TIME_MS);
    assert_eq!(
        a.try_add_subscription("ann", &"2".into(), None, START_TIME_MS),
        Ok(false)
    );
    a.try_add_subscription("ann", &"4".into(), None, START_TIME_MS)
        .unwrap_err();
    b.try_add_subscription("ann", &"2".into(), None, START_TIME_MS)
        .unwrap_err();
    a.remove_subscription("ann", "3");
    sync_both_ways(&a, &b, START_TIME_MS);
    b.try_add_subscription("ann", &"2".into(), None, START_TIME_MS)
        .unwrap();
}

#[test]
fn subscription_counts_are_resent_to_peers_until_they_reach_zero() {
    let limits = clustered_rate_limiter();
    limits
        .try_add_subscription("ann", &"1".into(), None, START_TIME_MS)
        .unwrap();
    let mut times = 0;
    for turn in 0..4 * SYNC_INTERVALS_PER_FULL_RESEND as u64 {
        times += limits
            .take_unsynced_counts(START_TIME_MS + turn * 100)
            .len();
    }
    assert!((4..=5).contains(&times), "synced {times} times");
    limits.remove_subscription("ann", "1");
    assert_eq!(
        limits.take_unsynced_counts(START_TIME_MS),
        [build_count_update(b"sann", &[])]
    );
    limits
        .try_add_subscription("ann", &"1".into(), None, START_TIME_MS)
        .unwrap();
    limits.remove_subscription("ann", "1");
    assert_eq!(limits.take_unsynced_counts(START_TIME_MS), []);
    assert_eq!(limits.0.subscriptions.user_count(), 0);
}

/// Peers do not resend unchanged counts at once, so those must outlive a brief unsubscribe.
#[test]
fn remote_subscriptions_survive_a_brief_unsubscribe() {
    let limits = clustered_rate_limiter();
    limits
        .try_add_subscription("ann", &"1".into(), None, START_TIME_MS)
        .unwrap();
    limits.take_unsynced_counts(START_TIME_MS);
    limits.apply_remote_counts(b"sann", &[(30_000, 3)], START_TIME_MS);
    limits.remove_subscription("ann", "1");
    limits
        .try_add_subscription("ann", &"2".into(), None, START_TIME_MS)
        .unwrap();
    limits
        .try_add_subscription("ann", &"3".into(), None, START_TIME_MS)
        .unwrap_err();
    limits
        .try_add_subscription("ann", &"3".into(), None, START_TIME_MS + 30_000)
        .unwrap();
}

proptest! {
    /// Checks the documented bound: the limit plus the hits since the last sync.
    #[test]
    fn overshoot_is_bounded_by_hits_since_last_sync(
        steps in proptest::collection::vec((0..3_usize, 0..2_000_u64), 1..200),
    ) {
        let nodes = [clustered_rate_limiter(), clustered_rate_limiter(), clustered_rate_limiter()];
        let (mut now, mut log, mut since) = (START_TIME_MS, Vec::new(), 0);
        let mut synced = [false; 3];
        for (at, pause) in steps {
            now += pause;
            if pause > 500 {
                synced = sync_all_nodes(&nodes, now);
                since = 0;
            }
            since += 1;
            if nodes[at].try_count_event("ann", now).is_ok() {
                log.push(now);
                let minute = log.iter().filter(|at| **at + 60_000 > now).count();
                prop_assert!(!synced[at] || minute < 10 + since, "{minute} passed");
            }
        }
    }
}

/// Syncs all nodes. Returns which of them count the key, and therefore received the others' counts.
fn sync_all_nodes(nodes: &[RateLimiter; 3], now_ms: u64) -> [bool; 3] {
    let counts = |node: &RateLimiter| -> Vec<(u32, u32)> {
        let parts = |window: &mut SlidingWindow| window.ttl_and_hit_count_pairs(now_ms).collect();
        let table = &node.0.event_windows_by_user;
        table.update_window("ann", |window, _| (parts(window), false))
    };
    let all: Vec<_> = nodes.iter().map(counts).collect();
    std::array::from_fn(|at| {
        let others = all.iter().enumerate().filter(|(by, _)| *by != at);
        let others: Vec<_> = others.flat_map(|(_, parts)| parts.clone()).collect();
        nodes[at].apply_remote_counts(b"eann", &others, now_ms);
        !all[at].is_empty()
    })
}

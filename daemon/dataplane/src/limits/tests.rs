use super::table::MAX_KEYS;
use super::{LimitRules, RateLimiter};
use proptest::prelude::{any, prop_assert_eq, proptest};
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use tidings_storage::{Store, StoreConfig};

const START_TIME_MS: u64 = 1_800_000_000_000;

fn test_limit_rules() -> LimitRules {
    LimitRules {
        client_event_bytes: 100,
        client_events_per_user: 10,
        events_per_user: 4,
        connections_per_ip: 3,
        connections_per_user: None,
        subscriptions_per_user: 2,
        logins_per_ip: 3,
        logins_per_user: 2,
        abuse_threshold_multiplier: 2,
    }
}

fn parse_ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn count_rejected_handshakes(limits: &RateLimiter, text: &str, times: usize) -> usize {
    (0..times)
        .filter(|_| {
            limits
                .try_count_handshake(parse_ip(text), START_TIME_MS)
                .is_err()
        })
        .count()
}

/// Simulates a restart by restoring the changed windows into a new limiter.
fn simulate_restart(limits: &RateLimiter, now_ms: u64) -> (RateLimiter, usize) {
    let rows = limits
        .take_changed_windows(now_ms)
        .into_iter()
        .map(|(key, value, _)| (key, value));
    let fresh = RateLimiter::new(**limits.0.rules.load());
    let restored = fresh.restore_windows(&rows.collect::<Vec<_>>(), now_ms);
    (fresh, restored)
}

#[test]
fn events_are_limited_per_user_and_abuse_is_flagged() {
    let limits = RateLimiter::new(test_limit_rules());
    for _ in 0..4 {
        limits.try_count_event("ann", START_TIME_MS).unwrap();
    }
    let abuse: Vec<bool> = (0..9)
        .map(|_| {
            limits
                .try_count_event("ann", START_TIME_MS)
                .unwrap_err()
                .is_abuse
        })
        .collect();
    assert_eq!(
        abuse,
        [false, false, false, false, false, false, false, true, true]
    );
    assert_eq!(
        limits
            .try_count_event("ann", START_TIME_MS)
            .unwrap_err()
            .retry_after
            .seconds(),
        60
    );
    limits.try_count_event("bob", START_TIME_MS).unwrap();
    limits
        .try_count_event("ann", START_TIME_MS + 60_000)
        .unwrap();
}

#[test]
fn zero_abuse_threshold_disables_abuse_detection() {
    let limits = RateLimiter::new(LimitRules {
        abuse_threshold_multiplier: 0,
        ..test_limit_rules()
    });
    let refused = (0..100).filter_map(|_| limits.try_count_event("ann", START_TIME_MS).err());
    assert!(refused.map(|refused| refused.is_abuse).eq([false; 96]));
}

#[test]
fn zero_limit_is_disabled_and_stores_nothing() {
    let limits = RateLimiter::new(LimitRules::default());
    for _ in 0..1_000 {
        limits.try_count_event("ann", START_TIME_MS).unwrap();
        limits
            .try_count_handshake(parse_ip("192.0.2.1"), START_TIME_MS)
            .unwrap();
        limits
            .try_count_login(parse_ip("192.0.2.1"), "ann", START_TIME_MS)
            .unwrap();
    }
    assert!(limits.take_changed_windows(START_TIME_MS).is_empty());
    for room in 0..1_000 {
        assert_eq!(
            limits.try_add_subscription(
                "ann",
                &room.to_string().as_str().into(),
                None,
                START_TIME_MS
            ),
            Ok(true)
        );
    }
}

#[test]
fn counts_per_ipv4_address_and_ipv6_prefix() {
    let limits = RateLimiter::new(test_limit_rules());
    assert_eq!(count_rejected_handshakes(&limits, "192.0.2.1", 2), 0);
    assert_eq!(count_rejected_handshakes(&limits, "::ffff:192.0.2.1", 2), 1);
    assert_eq!(count_rejected_handshakes(&limits, "192.0.2.2", 3), 0);
    assert_eq!(count_rejected_handshakes(&limits, "2001:db8::1", 3), 0);
    assert_eq!(count_rejected_handshakes(&limits, "2001:db8::ffff:2", 1), 1);
    assert_eq!(count_rejected_handshakes(&limits, "2001:db8:0:1::1", 3), 0);
}

#[test]
fn nat64_clients_count_by_their_ipv4_address() {
    let limits = RateLimiter::new(test_limit_rules());
    let rejected = |ip, count| count_rejected_handshakes(&limits, ip, count);
    assert_eq!(rejected("64:ff9b::192.0.2.1", 3), 0);
    assert_eq!(rejected("64:ff9b::192.0.2.2", 3), 0);
    assert_eq!(rejected("64:ff9b:1:fffe::192.0.2.3", 3), 0);
    assert_eq!(rejected("64:ff9b:1:fffe::192.0.2.4", 3), 0);
    assert_eq!(rejected("192.0.2.1", 1), 1);
}

#[test]
fn refunded_handshake_is_not_counted() {
    let limits = RateLimiter::new(test_limit_rules());
    for _ in 0..50 {
        limits
            .try_count_handshake(parse_ip("192.0.2.1"), START_TIME_MS)
            .unwrap();
        limits.refund_handshake(parse_ip("192.0.2.1"), START_TIME_MS + 3);
    }
    assert_eq!(count_rejected_handshakes(&limits, "192.0.2.1", 4), 1);
    limits.refund_handshake(parse_ip("192.0.2.9"), START_TIME_MS);
    assert_eq!(count_rejected_handshakes(&limits, "192.0.2.9", 4), 1);
}

#[test]
fn refunded_login_is_not_counted() {
    let limits = RateLimiter::new(test_limit_rules());
    for _ in 0..50 {
        limits
            .try_count_login(parse_ip("192.0.2.1"), "ann", START_TIME_MS)
            .unwrap();
        limits.refund_login(parse_ip("192.0.2.1"), "ann", START_TIME_MS + 3);
    }
}

#[test]
fn logins_are_counted_by_address_and_by_name() {
    let limits = RateLimiter::new(test_limit_rules());
    let (here, there, away) = (
        parse_ip("192.0.2.1"),
        parse_ip("192.0.2.2"),
        parse_ip("192.0.2.3"),
    );
    limits.try_count_login(here, "ann", START_TIME_MS).unwrap();
    limits.try_count_login(there, "ann", START_TIME_MS).unwrap();
    limits
        .try_count_login(away, "ann", START_TIME_MS)
        .unwrap_err();
    limits.try_count_login(here, "bob", START_TIME_MS).unwrap();
    limits.try_count_login(here, "cat", START_TIME_MS).unwrap();
    limits
        .try_count_login(here, "dan", START_TIME_MS)
        .unwrap_err();
    let name = "x".repeat(10_000);
    limits.try_count_login(away, &name, START_TIME_MS).unwrap();
    assert!(
        limits
            .take_changed_windows(START_TIME_MS)
            .iter()
            .all(|(key, ..)| key.len() < 1_000)
    );
}

#[test]
fn windows_survive_a_restart() {
    let limits = RateLimiter::new(test_limit_rules());
    for _ in 0..4 {
        limits.try_count_event("ann", START_TIME_MS).unwrap();
    }
    for _ in 0..8 {
        limits.try_count_event("ann", START_TIME_MS).unwrap_err();
    }
    limits
        .try_count_handshake(parse_ip("2001:db8::1"), START_TIME_MS)
        .unwrap();
    limits
        .try_count_login(parse_ip("192.0.2.1"), "ann", START_TIME_MS)
        .unwrap();
    let (limits, restored) = simulate_restart(&limits, START_TIME_MS + 30_000);
    assert_eq!(restored, 5);
    assert!(
        limits
            .try_count_event("ann", START_TIME_MS + 59_999)
            .unwrap_err()
            .is_abuse
    );
    assert_eq!(count_rejected_handshakes(&limits, "2001:db8::2", 3), 1);
    limits
        .try_count_login(parse_ip("192.0.2.2"), "ann", START_TIME_MS + 1)
        .unwrap();
    limits
        .try_count_login(parse_ip("192.0.2.2"), "ann", START_TIME_MS + 1)
        .unwrap_err();
    limits
        .try_count_event("ann", START_TIME_MS + 60_000)
        .unwrap();
}

#[tokio::test]
async fn changed_windows_are_saved_again_after_failed_write() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        Store::open(StoreConfig::new(dir.path().join("store")))
            .unwrap()
            .0
    };
    let (store, limits) = (open(), RateLimiter::new(test_limit_rules()));
    limits.try_count_event("ann", START_TIME_MS).unwrap();
    assert_eq!(
        limits.save_changed_windows(&store, START_TIME_MS).await,
        Ok(1)
    );
    assert_eq!(
        limits.save_changed_windows(&store, START_TIME_MS).await,
        Ok(0)
    );
    store.close().await.unwrap();
    limits.try_count_event("ann", START_TIME_MS).unwrap();
    limits
        .save_changed_windows(&store, START_TIME_MS)
        .await
        .unwrap_err();
    drop(store);
    let store = open();
    assert_eq!(
        limits.save_changed_windows(&store, START_TIME_MS).await,
        Ok(1)
    );

    let fresh = RateLimiter::new(test_limit_rules());
    assert_eq!(fresh.load_windows(&store, START_TIME_MS + 1).await, Ok(1));
    let passed = (0..9)
        .filter(|_| fresh.try_count_event("ann", START_TIME_MS + 1).is_ok())
        .count();
    assert_eq!(passed, 2);
    assert_eq!(
        RateLimiter::new(test_limit_rules())
            .load_windows(&store, START_TIME_MS + 60_000)
            .await,
        Ok(0)
    );
}

#[test]
fn changed_windows_are_taken_once_unless_requeued() {
    let limits = RateLimiter::new(test_limit_rules());
    limits.try_count_event("ann", START_TIME_MS).unwrap();
    limits.try_count_event("ann", START_TIME_MS).unwrap();
    limits
        .try_count_handshake(parse_ip("192.0.2.1"), START_TIME_MS)
        .unwrap();
    let rows = limits.take_changed_windows(START_TIME_MS);
    let keys: Vec<&[u8]> = rows.iter().map(|(key, ..)| &key[..]).collect();
    assert_eq!(keys, [&b"eann"[..], &[b'h', 192, 0, 2, 1]]);
    assert!(
        rows.iter()
            .all(|(.., expires_ms)| *expires_ms == START_TIME_MS + 60_000)
    );
    assert!(limits.take_changed_windows(START_TIME_MS).is_empty());
    limits.requeue_changed_windows(&rows);
    assert_eq!(limits.take_changed_windows(START_TIME_MS), rows);
    limits.refund_handshake(parse_ip("192.0.2.1"), START_TIME_MS);
    assert_eq!(limits.take_changed_windows(START_TIME_MS).len(), 1);
}

#[test]
fn idle_keys_are_evicted_and_key_count_is_bounded() {
    let limits = RateLimiter::new(test_limit_rules());
    for number in 0..(MAX_KEYS as u32 + 50_000) {
        limits
            .try_count_handshake(IpAddr::from(number.to_be_bytes()), START_TIME_MS)
            .unwrap();
    }
    let key_count = limits.0.handshake_windows_by_ip.len();
    assert!(
        key_count > MAX_KEYS / 2 && key_count <= MAX_KEYS,
        "{key_count} keys"
    );
    for _ in 0..16 {
        limits.take_changed_windows(START_TIME_MS + 60_000);
    }
    assert_eq!(limits.0.handshake_windows_by_ip.len(), 0);
}

#[test]
fn restore_skips_unknown_rows() {
    let limits = RateLimiter::new(test_limit_rules());
    limits.try_count_event("ann", START_TIME_MS).unwrap();
    let (.., value, _) = &limits.take_changed_windows(START_TIME_MS)[0];
    let keys: [&[u8]; 5] = [b"", b"?ann", b"h123", b"e\xff", b"eann"];
    let rows: Vec<_> = keys
        .iter()
        .map(|key| (key.to_vec(), value.clone()))
        .collect();
    let fresh = RateLimiter::new(test_limit_rules());
    assert_eq!(
        fresh.restore_windows(&rows[..4], START_TIME_MS),
        0,
        "h needs 4 or 8 bytes"
    );
    assert_eq!(fresh.restore_windows(&rows, START_TIME_MS), 1);
    assert_eq!(
        fresh.restore_windows(&[(b"eann".to_vec(), b"\x09".to_vec())], START_TIME_MS),
        0
    );
    assert_eq!(fresh.restore_windows(&rows, START_TIME_MS + 60_000), 0);
}

#[test]
fn a_room_counts_once_for_all_sockets_of_a_user() {
    let limits = RateLimiter::new(test_limit_rules());
    assert_eq!(
        limits.try_add_subscription("ann", &"a".into(), None, START_TIME_MS),
        Ok(true)
    );
    assert_eq!(
        limits.try_add_subscription("ann", &"a".into(), None, START_TIME_MS),
        Ok(false)
    );
    assert_eq!(
        limits.try_add_subscription("ann", &"b".into(), None, START_TIME_MS),
        Ok(true)
    );
    assert_eq!(
        limits
            .try_add_subscription("ann", &"c".into(), None, START_TIME_MS)
            .unwrap_err()
            .limit,
        2
    );
    assert_eq!(
        limits.try_add_subscription("bob", &"c".into(), None, START_TIME_MS),
        Ok(true)
    );
    limits.remove_subscription("ann", "a");
    limits
        .try_add_subscription("ann", &"c".into(), None, START_TIME_MS)
        .unwrap_err();
    limits.remove_subscription("ann", "a");
    assert_eq!(
        limits.try_add_subscription("ann", &"c".into(), None, START_TIME_MS),
        Ok(true)
    );
    limits.remove_subscription("ann", "never");
    limits.remove_subscription("eve", "never");
    assert_eq!(limits.subscription_count("ann"), 2);
}

#[test]
fn concurrent_threads_share_one_limit_without_leaking_entries() {
    let limits = RateLimiter::new(LimitRules {
        events_per_user: 1_000,
        ..test_limit_rules()
    });
    let passed: usize = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    (0..500)
                        .filter(|_| {
                            for room in ["a", "b", "c"] {
                                if limits
                                    .try_add_subscription("ann", &room.into(), None, START_TIME_MS)
                                    .is_ok()
                                {
                                    assert!(limits.subscription_count("ann") <= 2);
                                    limits.remove_subscription("ann", room);
                                }
                            }
                            limits.try_count_event("ann", START_TIME_MS).is_ok()
                        })
                        .count()
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .sum()
    });
    assert_eq!(passed, 1_000);
    assert_eq!(limits.0.subscriptions.user_count(), 0);
}

proptest! {
    #[test]
    fn subscriptions_match_reference_model(
        steps in proptest::collection::vec((any::<bool>(), 0..3_u8, 0..4_u8), 0..200),
    ) {
        let limits = RateLimiter::new(test_limit_rules());
        let mut model: HashMap<(u8, u8), u32> = HashMap::new();
        for (subscribe, user, room) in steps {
            let (name, room_name) = (user.to_string(), room.to_string());
            let of_user = model.keys().filter(|key| key.0 == user);
            let rooms: HashSet<u8> = of_user.map(|key| key.1).collect();
            if subscribe {
                let known = rooms.contains(&room);
                let expected = (known || rooms.len() < 2).then_some(!known);
                prop_assert_eq!(limits.try_add_subscription(&name, &room_name.as_str().into(), None, START_TIME_MS).ok(), expected);
                if expected.is_some() {
                    *model.entry((user, room)).or_default() += 1;
                }
            } else {
                limits.remove_subscription(&name, &room_name);
                if let Some(sockets) = model.get_mut(&(user, room)) {
                    *sockets -= 1;
                }
                model.retain(|_, sockets| *sockets > 0);
            }
        }
        for (user, room) in model.into_iter().flat_map(|(key, n)| vec![key; n as usize]) {
            limits.remove_subscription(&user.to_string(), &room.to_string());
        }
        prop_assert_eq!(limits.0.subscriptions.user_count(), 0);
    }
}

#[test]
fn memory_estimate_follows_the_counts() {
    let limits = RateLimiter::new(test_limit_rules());
    limits
        .try_add_subscription("ann", &"a".into(), None, START_TIME_MS)
        .unwrap();
    assert!(limits.memory_bytes() > 0);
    limits.remove_subscription("ann", "a");
    assert_eq!(limits.memory_bytes(), 0);
    for user in 0..1000 {
        limits
            .try_count_event(&user.to_string(), START_TIME_MS)
            .unwrap();
    }
    assert!((100_000..300_000).contains(&limits.memory_bytes()));
}

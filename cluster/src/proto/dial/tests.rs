use super::*;
use crate::proto::fixtures::{test_address, test_hello};

fn start_dials_and_list_ports(
    dialer: &mut Dialer,
    now_ms: u64,
    linked: &[&str],
    peers: &[u16],
) -> Vec<u16> {
    let is_linked = |node: &ExpectedNode| linked.contains(&&*node.name);
    let is_peer = |address: SocketAddr| peers.contains(&address.port());
    let due = dialer.start_due_dials(now_ms, is_linked, is_peer);
    due.iter().map(SocketAddr::port).collect()
}

#[test]
fn backoff_doubles_up_to_two_seconds() {
    let mut dialer = Dialer::default();
    dialer.request_dial(test_address(1), 0);
    let mut now_ms = 0;
    let mut delays = Vec::new();
    for _ in 0..7 {
        assert_eq!(
            start_dials_and_list_ports(&mut dialer, now_ms, &[], &[]),
            [1]
        );
        assert!(
            start_dials_and_list_ports(&mut dialer, now_ms, &[], &[]).is_empty(),
            "a dial is in flight"
        );
        dialer.on_dial_failed(test_address(1), now_ms, 0);
        let next_ms = dialer.next_retry_at_ms(0).unwrap();
        assert!(start_dials_and_list_ports(&mut dialer, next_ms - 1, &[], &[]).is_empty());
        delays.push(next_ms - now_ms);
        now_ms = next_ms;
    }
    // Half of each maximum, because the random number is 0.
    assert_eq!(delays, [50, 100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn only_first_failure_is_reported() {
    let mut dialer = Dialer::default();
    dialer.request_dial(test_address(1), 0);
    assert!(
        dialer.on_dial_failed(test_address(1), 0, 5)
            && !dialer.on_dial_failed(test_address(1), 0, 5)
    );
    assert!(
        !dialer.on_dial_failed(test_address(2), 0, 5),
        "the address was never requested"
    );
}

#[test]
fn stable_link_resets_backoff() {
    let mut dialer = Dialer::default();
    let name: Arc<str> = "a".into();
    for _ in 0..8 {
        dialer.set_peer_address(test_address(1), &name);
        dialer.on_dial_failed(test_address(1), 0, 0);
    }
    dialer.on_link_up(test_address(1), &test_hello("a", 1, 1), 0);
    dialer.on_link_down(test_address(1), 10, 0);
    assert_eq!(
        dialer.next_retry_at_ms(0),
        Some(1010),
        "a short-lived link keeps the backoff"
    );
    dialer.on_link_up(test_address(1), &test_hello("a", 1, 1), 10);
    dialer.on_link_down(test_address(1), 2010, 0);
    assert_eq!(dialer.next_retry_at_ms(0), Some(2060));
}

#[test]
fn linked_peer_is_not_dialed() {
    let mut dialer = Dialer::default();
    dialer.set_peer_address(test_address(1), &"a".into());
    assert!(start_dials_and_list_ports(&mut dialer, 0, &["a"], &[1]).is_empty());
    assert!(
        start_dials_and_list_ports(&mut dialer, 0, &[], &[]).is_empty(),
        "the address belongs to no peer"
    );
    assert_eq!(start_dials_and_list_ports(&mut dialer, 0, &[], &[1]), [1]);
}

#[test]
fn unused_targets_are_pruned() {
    let mut dialer = Dialer::default();
    dialer.request_dial(test_address(1), 0);
    dialer.set_peer_address(test_address(2), &"b".into());
    dialer.prune_targets(59_999, |address| address == test_address(2));
    assert_eq!(dialer.targets.len(), 2);
    dialer.prune_targets(60_000, |address| address == test_address(2));
    assert_eq!(
        dialer.targets.keys().copied().collect::<Vec<_>>(),
        [test_address(2)]
    );
    dialer.prune_targets(60_000, |_| false);
    assert!(dialer.targets.is_empty());
}

#[test]
fn detects_that_all_seeds_keep_failing() {
    let mut dialer = Dialer::default();
    assert!(
        dialer.are_all_targets_failing(0, 100),
        "no address is requested"
    );
    dialer.request_dial(test_address(1), 0);
    dialer.request_dial(test_address(2), 0);
    start_dials_and_list_ports(&mut dialer, 0, &[], &[]);
    dialer.mark_own_address(test_address(2));
    assert!(
        !dialer.are_all_targets_failing(500, 100),
        "no dial has failed yet"
    );
    dialer.on_dial_failed(test_address(1), 50, 0);
    assert!(!dialer.are_all_targets_failing(99, 100) && dialer.are_all_targets_failing(100, 100));
}

#[test]
fn dial_without_result_is_retried() {
    let mut dialer = Dialer::default();
    dialer.request_dial(test_address(1), 0);
    assert_eq!(start_dials_and_list_ports(&mut dialer, 0, &[], &[]), [1]);
    assert!(start_dials_and_list_ports(&mut dialer, 9999, &[], &[]).is_empty());
    assert_eq!(
        start_dials_and_list_ports(&mut dialer, 10_000, &[], &[]),
        [1]
    );
}

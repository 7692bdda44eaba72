use super::*;

const HOOK_URL: &str = "http://a/b";

fn test_socket_identity(connect_event_seq: u64) -> SocketIdentity {
    SocketIdentity {
        user: Some("ann".into()),
        namespace: "/".into(),
        connect_event_seq,
    }
}

/// Returns a connection that is being admitted and that the application does not know yet.
fn connection_awaiting_admission(connection: &str, seq: u64) -> TrackedConnection {
    TrackedConnection {
        identity: test_socket_identity(seq),
        engine_connection_id: Some(connection.into()),
        is_known_to_app: false,
        phase: ConnectionPhase::AwaitingAdmission,
    }
}

fn far_future() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn connect_and_admit(tracker: &ConnectionTracker, socket: &str, connection: &str, seq: u64) {
    let tracked = connection_awaiting_admission(connection, seq);
    drop(
        tracker
            .state()
            .on_connect(HOOK_URL, &socket.into(), tracked),
    );
    tracker.on_admitted(socket, seq);
}

fn disconnect(tracker: &ConnectionTracker, socket: &str, connection: &str, reason: Reason) {
    let (socket, connection) = (socket.into(), connection.into());
    tracker
        .state()
        .mark_disconnected(HOOK_URL, &socket, &connection, reason);
}

fn take_due_disconnects(tracker: &ConnectionTracker, at: Instant) -> Vec<PendingDisconnect> {
    tracker.state().take_due_disconnects(at, 9)
}

#[test]
fn disconnect_is_retried_until_reported_or_client_returns() {
    let tracker = ConnectionTracker::default();
    connect_and_admit(&tracker, "s", "c1", 1);
    assert_eq!(
        (
            take_due_disconnects(&tracker, far_future()),
            tracker.state().next_disconnect_report_at(9)
        ),
        (vec![], None)
    );
    disconnect(&tracker, "s", "c1", Reason::TransportClose);
    assert_eq!(
        take_due_disconnects(&tracker, Instant::now()),
        [],
        "the client may still reconnect"
    );
    let pending = take_due_disconnects(&tracker, far_future()).remove(0);
    assert_eq!(pending.identity, test_socket_identity(1));
    let again = take_due_disconnects(&tracker, far_future() + DISCONNECT_REPORT_RETRY_DELAY * 2);
    assert_eq!(again, std::slice::from_ref(&pending), "not reported yet");
    assert_eq!(
        tracker.state().begin_disconnect_report(&pending),
        Some(false)
    );
    assert_eq!(
        take_due_disconnects(&tracker, far_future() + DISCONNECT_REPORT_RETRY_DELAY * 4),
        [],
        "a report is in flight"
    );
    tracker.on_disconnect_report_failed(&pending);
    assert_eq!(
        take_due_disconnects(&tracker, far_future() + DISCONNECT_REPORT_RETRY_DELAY * 6).len(),
        1
    );

    connect_and_admit(&tracker, "s", "c2", 2);
    tracker.confirm_disconnect_reported(HOOK_URL, &pending);
    let query = [("s", 1), ("s", 2), ("t", 0)].map(|(socket, seq)| (socket.to_owned(), seq));
    assert_eq!(
        tracker.filter_reconnected_sockets(&query),
        ["s"],
        "a newer connection supersedes it"
    );
    assert_eq!(
        take_due_disconnects(&tracker, far_future()),
        [],
        "the client has reconnected"
    );
    disconnect(&tracker, "s", "c1", Reason::TransportClose);
    assert_eq!(
        take_due_disconnects(&tracker, far_future()),
        [],
        "the old connection is ignored"
    );
    disconnect(&tracker, "s", "c2", Reason::PingTimeout);
    let pending = take_due_disconnects(&tracker, far_future()).remove(0);
    assert_eq!(
        (pending.identity.connect_event_seq, pending.reason),
        (2, "ping timeout")
    );
    tracker.confirm_disconnect_reported(HOOK_URL, &pending);
    assert_eq!(tracker.state().next_disconnect_report_at(9), None);
    assert_eq!(
        tracker.filter_reconnected_sockets(&query),
        ["s"],
        "even after its disconnect was reported"
    );
    assert!(tracker.state().connections_by_user.is_empty());
    let (writes, _) = tracker.take_pending_writes();
    assert_eq!(writes.len(), 3);
    assert!(writes[2].1.is_none(), "the reported record is deleted");
}

#[test]
fn restores_connections_after_restart_and_url_change() {
    let tracker = ConnectionTracker::default();
    connect_and_admit(&tracker, "s", "c", 1);
    connect_and_admit(&tracker, "t", "c", 2);
    let rows = tracker.take_pending_writes().0.into_iter();
    let rows = rows.filter_map(|(key, row)| row.map(|(value, until)| (key, value, until)));
    let rows: Vec<StoredConnection> = rows.collect();
    for url in [HOOK_URL, "http://other/"] {
        let next = ConnectionTracker::default();
        let back = TrackedConnection {
            is_known_to_app: true,
            phase: ConnectionPhase::Connected,
            ..connection_awaiting_admission("c", 3)
        };
        drop(next.state().on_connect(url, &"t".into(), back));
        let changes = next
            .restore_persisted_connections(url, rows.iter().filter_map(decode_connection_record));
        assert_eq!(
            take_due_disconnects(&next, Instant::now()),
            [],
            "clients get time to reconnect"
        );
        let disconnects = take_due_disconnects(&next, far_future());
        assert_eq!(disconnects.len(), 1, "t has reconnected");
        assert_eq!(
            (&*disconnects[0].socket_id, &disconnects[0].identity),
            ("s", &test_socket_identity(1))
        );
        let written: Vec<_> = changes.into_iter().map(|(key, _)| key).collect();
        let expected = if url == HOOK_URL {
            vec![]
        } else {
            vec![connection_record_key(url, "s")]
        };
        assert_eq!(written, expected);
    }
}

#[test]
fn rejected_client_disconnect_is_reported_only_if_app_knew_it() {
    let tracker = ConnectionTracker::default();
    for (is_known_to_app, disconnects) in [(false, 0), (true, 1)] {
        let tracked = TrackedConnection {
            is_known_to_app,
            ..connection_awaiting_admission("c", 1)
        };
        drop(tracker.state().on_connect(HOOK_URL, &"s".into(), tracked));
        tracker.untrack_unadmitted_socket(HOOK_URL, &"s".into(), 1);
        disconnect(&tracker, "s", "c", Reason::ServerDisconnect);
        assert_eq!(
            take_due_disconnects(&tracker, far_future()).len(),
            disconnects
        );
    }
}

#[test]
fn disconnect_reports_whether_user_has_other_connections() {
    let tracker = ConnectionTracker::default();
    let gone = |socket| {
        disconnect(&tracker, socket, "c", Reason::TransportClose);
        let pending = take_due_disconnects(&tracker, far_future()).remove(0);
        let others = tracker.state().begin_disconnect_report(&pending);
        tracker.confirm_disconnect_reported(HOOK_URL, &pending);
        others
    };
    connect_and_admit(&tracker, "a", "c", 1);
    connect_and_admit(&tracker, "b", "c", 2);
    assert_eq!(gone("a"), Some(true));
    assert_eq!(
        tracker
            .filter_connected_users(&[("/".into(), "ann".into())])
            .len(),
        1
    );
    assert_eq!(gone("b"), Some(false));
    assert_eq!(
        tracker
            .filter_connected_users(&[("/".into(), "ann".into())])
            .len(),
        0
    );

    // The admission of the next connection is still undecided.
    connect_and_admit(&tracker, "c", "c", 3);
    drop(
        tracker
            .state()
            .on_connect(HOOK_URL, &"d".into(), connection_awaiting_admission("c", 4)),
    );
    assert_eq!(gone("c"), None);
}

#[test]
fn pending_disconnects_are_reported_before_user_reconnects() {
    let tracker = ConnectionTracker::default();
    for (seq, reason) in [(1, Reason::TransportClose), (2, Reason::ClientDisconnect)] {
        let socket = format!("s{seq}");
        connect_and_admit(&tracker, &socket, "c", seq);
        disconnect(&tracker, &socket, "c", reason);
    }
    let others = SocketIdentity {
        user: Some("bob".into()),
        ..test_socket_identity(3)
    };
    assert_eq!(
        tracker.state().take_pending_user_disconnects(&others, true),
        []
    );
    let disconnects = tracker
        .state()
        .take_pending_user_disconnects(&test_socket_identity(3), false);
    assert_eq!(
        disconnects.len(),
        1,
        "the recoverable one may be on another node"
    );
    assert_eq!(
        (&*disconnects[0].0.socket_id, disconnects[0].1),
        ("s2", false)
    );
    assert!(
        tracker
            .state()
            .is_reporting_user_disconnect(&test_socket_identity(3))
    );
    let disconnects = tracker
        .state()
        .take_pending_user_disconnects(&test_socket_identity(3), true);
    assert_eq!(disconnects.len(), 1, "the other is already being reported");
}

#[test]
fn dropped_disconnect_deletes_its_record() {
    let tracker = ConnectionTracker::default();
    connect_and_admit(&tracker, "s", "c", 1);
    tracker.take_pending_writes();
    let pending = (0..MAX_PENDING_DISCONNECTS).map(|it| (far_future(), it.to_string().into()));
    tracker.state().disconnects_by_due_time = pending.collect();
    disconnect(&tracker, "s", "c", Reason::TransportClose);
    assert_eq!(tracker.take_dropped_disconnect_count(), 1);
    let deletion = (connection_record_key(HOOK_URL, "s"), None);
    assert_eq!(tracker.take_pending_writes().0, [deletion]);
}

#[test]
fn peer_adopts_disconnects_of_clients_that_it_does_not_hold() {
    let [leaving, staying] = [(); 2].map(|()| ConnectionTracker::default());
    for socket in ["gone", "moved"] {
        connect_and_admit(&leaving, socket, "c1", 5);
        disconnect(&leaving, socket, "c1", Reason::ShuttingDown);
    }
    connect_and_admit(&staying, "moved", "c2", 1);
    let offered = leaving.list_disconnects(9);
    assert!(staying.adopt_disconnects(HOOK_URL, offered.clone()));
    assert_eq!(take_due_disconnects(&staying, Instant::now()), []);
    let expected = take_due_disconnects(&leaving, far_future());
    assert_eq!(take_due_disconnects(&staying, far_future()), expected[..1]);
    assert_eq!(
        staying.take_pending_writes().0.len(),
        2,
        "both are persisted"
    );
    staying.stop_adopting();
    assert!(!staying.adopt_disconnects(HOOK_URL, offered));
}

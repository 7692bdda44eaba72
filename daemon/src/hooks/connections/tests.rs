use super::*;

const URL: &str = "http://a/b";

fn identity(seq: u64) -> SocketIdentity {
    SocketIdentity {
        user: Some("ann".into()),
        namespace: "/".into(),
        seq,
    }
}

/// Returns a connection that is being admitted and that the application does not know yet.
fn admitting(connection: &str, seq: u64) -> TrackedConnection {
    TrackedConnection {
        identity: identity(seq),
        connection: Some(connection.into()),
        is_known_to_app: false,
        phase: Phase::Admitting,
    }
}

fn far_future() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn connect(tracker: &ConnectionTracker, socket: &str, connection: &str, seq: u64) {
    let tracked = admitting(connection, seq);
    drop(tracker.state().on_connect(URL, &socket.into(), tracked));
    tracker.on_admitted(socket, seq);
}

fn disconnect(tracker: &ConnectionTracker, socket: &str, connection: &str, reason: Reason) {
    let (socket, connection) = (socket.into(), connection.into());
    tracker
        .state()
        .mark_disconnected(&socket, &connection, reason);
}

fn due(tracker: &ConnectionTracker, at: Instant) -> Vec<Disconnect> {
    tracker.state().due(at, 9)
}

#[test]
fn disconnect_is_retried_until_reported_or_client_returns() {
    let tracker = ConnectionTracker::default();
    connect(&tracker, "s", "c1", 1);
    assert_eq!(
        (due(&tracker, far_future()), tracker.state().next_due(9)),
        (vec![], None)
    );
    disconnect(&tracker, "s", "c1", Reason::TransportClose);
    assert_eq!(
        due(&tracker, Instant::now()),
        [],
        "the client may still reconnect"
    );
    let pending = due(&tracker, far_future()).remove(0);
    assert_eq!(pending.identity, identity(1));
    let again = due(&tracker, far_future() + REPORT_RETRY_DELAY * 2);
    assert_eq!(again, std::slice::from_ref(&pending), "not reported yet");
    assert_eq!(tracker.state().begin_report(&pending), Some(false));
    assert_eq!(
        due(&tracker, far_future() + REPORT_RETRY_DELAY * 4),
        [],
        "a report is in flight"
    );
    tracker.on_report_failed(&pending);
    assert_eq!(
        due(&tracker, far_future() + REPORT_RETRY_DELAY * 6).len(),
        1
    );

    connect(&tracker, "s", "c2", 2);
    tracker.confirm_report(URL, &pending);
    let query = [("s", 1), ("s", 2), ("t", 0)].map(|(socket, seq)| (socket.to_owned(), seq));
    assert_eq!(
        tracker.superseded(&query),
        ["s"],
        "a newer connection supersedes it"
    );
    assert_eq!(
        due(&tracker, far_future()),
        [],
        "the client has reconnected"
    );
    disconnect(&tracker, "s", "c1", Reason::TransportClose);
    assert_eq!(
        due(&tracker, far_future()),
        [],
        "the old connection is ignored"
    );
    disconnect(&tracker, "s", "c2", Reason::PingTimeout);
    let pending = due(&tracker, far_future()).remove(0);
    assert_eq!((pending.identity.seq, pending.reason), (2, "ping timeout"));
    tracker.confirm_report(URL, &pending);
    assert_eq!(tracker.state().next_due(9), None);
    assert_eq!(
        tracker.superseded(&query),
        ["s"],
        "even after its disconnect was reported"
    );
    assert!(tracker.state().users.is_empty());
    let (writes, _) = tracker.take_writes();
    assert_eq!(writes.len(), 3);
    assert!(writes[2].1.is_none(), "the reported record is deleted");
}

#[test]
fn restores_connections_after_restart_and_url_change() {
    let tracker = ConnectionTracker::default();
    connect(&tracker, "s", "c", 1);
    connect(&tracker, "t", "c", 2);
    let rows = tracker.take_writes().0.into_iter();
    let rows = rows.filter_map(|(key, row)| row.map(|(value, until)| (key, value, until)));
    let rows: Vec<Row> = rows.collect();
    for url in [URL, "http://other/"] {
        let next = ConnectionTracker::default();
        let back = TrackedConnection {
            is_known_to_app: true,
            phase: Phase::Connected,
            ..admitting("c", 3)
        };
        drop(next.state().on_connect(url, &"t".into(), back));
        let changes = next.restore(url, rows.iter().filter_map(decode_row));
        assert_eq!(
            due(&next, Instant::now()),
            [],
            "clients get time to reconnect"
        );
        let disconnects = due(&next, far_future());
        assert_eq!(disconnects.len(), 1, "t has reconnected");
        assert_eq!(
            (&*disconnects[0].socket, &disconnects[0].identity),
            ("s", &identity(1))
        );
        let written: Vec<_> = changes.into_iter().map(|(key, _)| key).collect();
        let expected = if url == URL {
            vec![]
        } else {
            vec![row_key(url, "s")]
        };
        assert_eq!(written, expected);
    }
}

#[test]
fn rejected_client_has_no_disconnect_unless_already_known() {
    let tracker = ConnectionTracker::default();
    for (is_known_to_app, disconnects) in [(false, 0), (true, 1)] {
        let tracked = TrackedConnection {
            is_known_to_app,
            ..admitting("c", 1)
        };
        drop(tracker.state().on_connect(URL, &"s".into(), tracked));
        tracker.forget(URL, &"s".into(), 1);
        disconnect(&tracker, "s", "c", Reason::ServerDisconnect);
        assert_eq!(due(&tracker, far_future()).len(), disconnects);
    }
}

#[test]
fn disconnect_reports_whether_user_has_other_connections() {
    let tracker = ConnectionTracker::default();
    let gone = |socket| {
        disconnect(&tracker, socket, "c", Reason::TransportClose);
        let pending = due(&tracker, far_future()).remove(0);
        let others = tracker.state().begin_report(&pending);
        tracker.confirm_report(URL, &pending);
        others
    };
    connect(&tracker, "a", "c", 1);
    connect(&tracker, "b", "c", 2);
    assert_eq!(gone("a"), Some(true));
    assert_eq!(
        tracker.connected_users(&[("/".into(), "ann".into())]).len(),
        1
    );
    assert_eq!(gone("b"), Some(false));
    assert_eq!(
        tracker.connected_users(&[("/".into(), "ann".into())]).len(),
        0
    );

    // The admission of the next connection is still undecided.
    connect(&tracker, "c", "c", 3);
    drop(
        tracker
            .state()
            .on_connect(URL, &"d".into(), admitting("c", 4)),
    );
    assert_eq!(gone("c"), None);
}

#[test]
fn disconnects_are_reported_before_users_next_connect() {
    let tracker = ConnectionTracker::default();
    for (seq, reason) in [(1, Reason::TransportClose), (2, Reason::ClientDisconnect)] {
        let socket = format!("s{seq}");
        connect(&tracker, &socket, "c", seq);
        disconnect(&tracker, &socket, "c", reason);
    }
    let others = SocketIdentity {
        user: Some("bob".into()),
        ..identity(3)
    };
    assert_eq!(
        tracker
            .state()
            .take_disconnects_before_connect(&others, true),
        []
    );
    let disconnects = tracker
        .state()
        .take_disconnects_before_connect(&identity(3), false);
    assert_eq!(
        disconnects.len(),
        1,
        "the recoverable one may be on another node"
    );
    assert_eq!((&*disconnects[0].0.socket, disconnects[0].1), ("s2", false));
    assert!(tracker.state().is_reporting(&identity(3)));
    let disconnects = tracker
        .state()
        .take_disconnects_before_connect(&identity(3), true);
    assert_eq!(disconnects.len(), 1, "the other is already being reported");
}

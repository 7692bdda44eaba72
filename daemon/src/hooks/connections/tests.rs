use super::*;

const URL: &str = "http://a/b";

fn who(seq: u64) -> Who {
    Who {
        user: Some("ann".into()),
        namespace: "/".into(),
        seq,
    }
}

/// Of a client over which the application decides, and that it does not know.
fn stay(connection: &str, seq: u64) -> Stay {
    Stay {
        who: who(seq),
        connection: Some(connection.into()),
        is_known: false,
        phase: Phase::InFlight,
    }
}

fn late() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn came(stays: &Stays, socket: &str, connection: &str, seq: u64) {
    let stay = stay(connection, seq);
    drop(stays.state().came(URL, &socket.into(), stay));
    stays.let_in(socket, seq);
}

fn left(stays: &Stays, socket: &str, connection: &str, reason: Reason) {
    let (socket, connection) = (socket.into(), connection.into());
    stays.state().left(&socket, &connection, reason);
}

fn due(stays: &Stays, at: Instant) -> Vec<End> {
    stays.state().due(at, 9)
}

#[test]
fn an_end_is_told_until_it_was_heard_unless_the_client_is_back() {
    let stays = Stays::default();
    came(&stays, "s", "c1", 1);
    assert_eq!((due(&stays, late()), stays.state().next(9)), (vec![], None));
    left(&stays, "s", "c1", Reason::TransportClose);
    assert_eq!(due(&stays, Instant::now()), [], "it may come back");
    let end = due(&stays, late()).remove(0);
    assert_eq!(end.who, who(1));
    let again = due(&stays, late() + AGAIN * 2);
    assert_eq!(again, std::slice::from_ref(&end), "it was not told yet");
    assert_eq!(stays.state().begin(&end), Some(false));
    assert_eq!(due(&stays, late() + AGAIN * 4), [], "it is being told");
    stays.untold(&end);
    assert_eq!(due(&stays, late() + AGAIN * 6).len(), 1);

    came(&stays, "s", "c2", 2);
    stays.told(URL, &end);
    let asked = [("s", 1), ("s", 2), ("t", 0)].map(|(socket, seq)| (socket.to_owned(), seq));
    assert_eq!(stays.later(&asked), ["s"], "a later stay counts");
    assert_eq!(due(&stays, late()), [], "it is back");
    left(&stays, "s", "c1", Reason::TransportClose);
    assert_eq!(due(&stays, late()), [], "that was the one before");
    left(&stays, "s", "c2", Reason::PingTimeout);
    let end = due(&stays, late()).remove(0);
    assert_eq!((end.who.seq, end.reason), (2, "ping timeout"));
    stays.told(URL, &end);
    assert_eq!(stays.state().next(9), None);
    assert_eq!(stays.later(&asked), ["s"], "also if its end was told");
    assert!(stays.state().people.is_empty());
    let (writes, _) = stays.writes();
    assert_eq!(writes.len(), 3);
    assert!(writes[2].1.is_none(), "what was told is forgotten");
}

#[test]
fn what_a_run_has_left_is_found_by_the_next_also_under_another_url() {
    let stays = Stays::default();
    came(&stays, "s", "c", 1);
    came(&stays, "t", "c", 2);
    let rows = stays.writes().0.into_iter();
    let rows = rows.filter_map(|(key, row)| row.map(|(value, until)| (key, value, until)));
    let rows: Vec<Row> = rows.collect();
    for url in [URL, "http://other/"] {
        let next = Stays::default();
        let back = Stay {
            is_known: true,
            phase: Phase::In,
            ..stay("c", 3)
        };
        drop(next.state().came(url, &"t".into(), back));
        let changes = next.load(url, rows.iter().filter_map(read));
        assert_eq!(due(&next, Instant::now()), [], "clients take their time");
        let ends = due(&next, late());
        assert_eq!(ends.len(), 1, "t is back");
        assert_eq!((&*ends[0].socket, &ends[0].who), ("s", &who(1)));
        let written: Vec<_> = changes.into_iter().map(|(key, _)| key).collect();
        let expected = if url == URL {
            vec![]
        } else {
            vec![key(url, "s")]
        };
        assert_eq!(written, expected);
    }
}

#[test]
fn who_was_refused_has_no_end_unless_the_application_knows_the_client() {
    let stays = Stays::default();
    for (is_known, ends) in [(false, 0), (true, 1)] {
        let stay = Stay {
            is_known,
            ..stay("c", 1)
        };
        drop(stays.state().came(URL, &"s".into(), stay));
        stays.forget(URL, &"s".into(), 1);
        left(&stays, "s", "c", Reason::ServerDisconnect);
        assert_eq!(due(&stays, late()).len(), ends);
    }
}

#[test]
fn an_end_says_whether_its_user_is_still_here() {
    let stays = Stays::default();
    let gone = |socket| {
        left(&stays, socket, "c", Reason::TransportClose);
        let end = due(&stays, late()).remove(0);
        let others = stays.state().begin(&end);
        stays.told(URL, &end);
        others
    };
    came(&stays, "a", "c", 1);
    came(&stays, "b", "c", 2);
    assert_eq!(gone("a"), Some(true));
    assert_eq!(stays.present(&[("/".into(), "ann".into())]).len(), 1);
    assert_eq!(gone("b"), Some(false));
    assert_eq!(stays.present(&[("/".into(), "ann".into())]).len(), 0);

    // Nobody knows yet whether the next one comes in.
    came(&stays, "c", "c", 3);
    drop(stays.state().came(URL, &"d".into(), stay("c", 4)));
    assert_eq!(gone("c"), None);
}

#[test]
fn ends_are_told_before_the_next_connection_of_their_user() {
    let stays = Stays::default();
    for (seq, reason) in [(1, Reason::TransportClose), (2, Reason::ClientDisconnect)] {
        let socket = format!("s{seq}");
        came(&stays, &socket, "c", seq);
        left(&stays, &socket, "c", reason);
    }
    let others = Who {
        user: Some("bob".into()),
        ..who(3)
    };
    assert_eq!(stays.state().overtaken(&others, true), []);
    let ends = stays.state().overtaken(&who(3), false);
    assert_eq!(ends.len(), 1, "the other one may be on another node");
    assert_eq!((&*ends[0].0.socket, ends[0].1), ("s2", false));
    assert!(stays.state().is_telling(&who(3)));
    let ends = stays.state().overtaken(&who(3), true);
    assert_eq!(ends.len(), 1, "one is being told");
}

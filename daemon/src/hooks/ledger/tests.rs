use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use tidings_dataplane::room_index::{EntryChange, EntryStatus, PresenceEntry, SocketPhase};

use super::*;

fn ledger(role: Role) -> Ledger {
    let mut ledger = Ledger::new("http://hook", "/", [0; 8]);
    ledger.set_role(role);
    ledger
}

fn room(name: &str) -> Fact {
    Fact::Room(name.into(), None)
}

/// Begins the due reports that need not wait.
fn begin_due(ledger: &mut Ledger, now: Instant) -> Vec<Question> {
    let mut due = ledger.take_due(now);
    due.retain(|question| {
        let may_begin = ledger.is_unchanged(&question.fact()) && !ledger.must_wait(question);
        if may_begin {
            ledger.begin(question, now);
        }
        may_begin
    });
    due
}

/// Reports all that is due, successfully.
fn report_due(ledger: &mut Ledger, now: Instant) -> Vec<(Fact, bool)> {
    let due = begin_due(ledger, now);
    due.iter()
        .for_each(|it| ledger.finish(&it.fact(), true, now));
    due.iter().map(|it| (it.fact(), it.is_present())).collect()
}

fn socket_entry(seq: u64) -> SocketEntry {
    SocketEntry {
        namespace: "/".into(),
        hook: 0,
        id: "s".into(),
        user: Some("ann".into()),
        seq,
        phase: SocketPhase::Connected,
    }
}

fn socket_change(peer: &str, seq: u64, status: EntryStatus) -> EntryChange {
    EntryChange {
        peer: Some(peer.into()),
        entry: PresenceEntry::Socket(Arc::new(socket_entry(seq))),
        status,
    }
}

proptest! {
    /// Users come and go in one room, while reports succeed, fail, or arrive and seem to fail.
    #[test]
    fn hook_ends_up_with_the_truth_and_gets_reports_in_order(
        steps in proptest::collection::vec((0u8..7, any::<u8>()), 0..120))
    {
        let (mut ledger, mut now) = (ledger(Role::Reporter), Instant::now());
        let (mut users, mut believed) = (BTreeSet::new(), BTreeSet::new());
        let (mut in_flight, mut rows) = (Vec::<Question>::new(), BTreeSet::new());
        let quiet = [(3, 255), (2, 0), (4, 0), (4, 0), (4, 0), (4, 0), (4, 0)].repeat(12);
        for (step, number) in steps.into_iter().chain(quiet) {
            match step {
                0 | 1 => {
                    let user = Fact::Room("r".into(), Some((number % 4).to_string().into()));
                    let is_added = !users.remove(&user);
                    if users.is_empty() {
                        ledger.count_node(&room("r"), is_added, now);
                    }
                    ledger.count_node(&user, is_added, now);
                    users.extend(is_added.then_some(user));
                }
                2 => in_flight.extend(begin_due(&mut ledger, now)),
                3 => now += Duration::from_millis(u64::from(number) * 40),
                4 | 5 if !in_flight.is_empty() => {
                    let report = in_flight.remove(usize::from(number) % in_flight.len());
                    let fact = report.fact();
                    if step == 4 || number < 128 {
                        if report.is_present() && fact != room("r") && !believed.contains(&fact) {
                            prop_assert!(believed.contains(&room("r")), "joined an empty room");
                        }
                        believed.remove(&fact);
                        believed.extend(report.is_present().then(|| fact.clone()));
                    }
                    ledger.finish(&fact, step == 4, now);
                }
                6 if number < 32 => ledger.doubt_rooms(now),
                _ => {}
            }
            for (key, value) in ledger.rows.changes.drain(..) {
                rows.remove(&key);
                rows.extend(value.map(|_| key));
            }
            prop_assert!(rows.len() >= believed.len(), "a crash would lose an end");
        }
        let occupied = (!users.is_empty()).then(|| room("r"));
        users.extend(occupied);
        prop_assert_eq!(&believed, &users);
        prop_assert_eq!((ledger.records.len(), rows.len()), (users.len(), users.len()));
        prop_assert_eq!((ledger.busy_count, ledger.unsettled_count), (0, 0));
    }
}

#[test]
fn return_within_the_grace_period_is_not_reported() {
    let (mut ledger, now) = (ledger(Role::Reporter), Instant::now());
    ledger.count_node(&room("r"), true, now);
    assert_eq!(report_due(&mut ledger, now), [(room("r"), true)]);
    ledger.count_node(&room("r"), false, now);
    let later = now + LEAVE_GRACE_PERIOD / 2;
    assert_eq!(report_due(&mut ledger, later), []);
    assert_eq!(ledger.occupied_rooms("").unwrap().count(), 1);
    ledger.count_node(&room("r"), true, later);
    assert_eq!(report_due(&mut ledger, later + LEAVE_GRACE_PERIOD), []);
}

#[test]
fn reporter_takes_on_what_only_a_peer_knows() {
    let (mut ledger, now) = (ledger(Role::Reporter), Instant::now());
    let question = Question::Room {
        room: "r".into(),
        user: None,
        is_present: false,
    };
    assert!(!ledger.answer(&question, false, now));
    let later = now + LEAVE_GRACE_PERIOD;
    assert_eq!(report_due(&mut ledger, later), [(room("r"), false)]);
    assert!(ledger.answer(&question, false, later));
    ledger.doubt_rooms(later);
    assert!(!ledger.answer(&question, false, later));
}

#[test]
fn reporter_does_not_vouch_for_a_room_that_it_has_never_reported() {
    let (mut ledger, now) = (ledger(Role::Reporter), Instant::now());
    ledger.count_node(&room("r"), true, now);
    ledger.count_node(&room("r"), false, now);
    assert_eq!(ledger.list_beliefs(true), []);
    // The peer may have reported it as occupied during a partition.
    assert!(!ledger.answer(&room("r").room_question(false).unwrap(), false, now));
    let later = now + LEAVE_GRACE_PERIOD;
    assert_eq!(report_due(&mut ledger, later), [(room("r"), false)]);
}

#[test]
fn only_the_latest_connection_of_a_socket_ends_it() {
    let (mut ledger, now) = (ledger(Role::Reporter), Instant::now());
    ledger.apply_peer_socket(socket_change("a", 1, EntryStatus::Published), now);
    ledger.apply_peer_socket(socket_change("b", 2, EntryStatus::Published), now);
    ledger.apply_peer_socket(socket_change("a", 1, EntryStatus::Lost), now);
    let now = now + LEAVE_GRACE_PERIOD;
    assert_eq!(report_due(&mut ledger, now), []);
    assert_eq!(ledger.user_status(Some("ann"), now), UserStatus::Connected);

    ledger.apply_peer_socket(socket_change("b", 2, EntryStatus::Lost), now);
    assert_eq!(ledger.user_status(Some("ann"), now), UserStatus::Leaving);
    let now = now + LEAVE_GRACE_PERIOD;
    assert_eq!(
        report_due(&mut ledger, now),
        [(Fact::Socket("s".into()), false)]
    );
    assert_eq!(ledger.user_status(Some("ann"), now), UserStatus::Absent);

    ledger.take_due(now + SETTLED_ABSENCE_TTL);
    assert!(ledger.records.is_empty() && ledger.sockets_by_user.is_empty());
}

#[test]
fn reporter_takes_on_the_end_that_a_restarted_node_asks_about() {
    let (mut ledger, now) = (ledger(Role::Reporter), Instant::now());
    let entry = Arc::new(SocketEntry {
        phase: SocketPhase::Closed("transport close".into()),
        ..socket_entry(1)
    });
    ledger.set_socket(entry.clone(), Holder::Peer("a".into()), now);
    assert!(!ledger.answer(&Question::Socket(entry.clone()), false, now));
    assert_eq!(ledger.socket(&entry.id), Some((&entry, &Holder::Gone)));
}

#[test]
fn successor_reports_only_what_the_reporter_has_not() {
    let [mut reporter, mut successor] = [Role::Reporter, Role::Follower].map(ledger);
    let now = Instant::now();
    for name in ["reported", "emptied"] {
        reporter.count_node(&room(name), true, now);
    }
    report_due(&mut reporter, now);
    reporter.count_node(&room("emptied"), false, now);
    reporter.count_node(&room("new"), true, now);
    for name in ["reported", "new"] {
        successor.count_node(&room(name), true, now);
    }

    let (asked, beliefs) = (begin_due(&mut successor, now), reporter.list_beliefs(true));
    let accept_all = |it: &mut Ledger| beliefs.iter().all(|belief| it.accept_belief(belief, now));
    assert!(!accept_all(&mut successor));
    for question in asked {
        successor.finish(&question.fact(), false, now);
    }
    assert!(accept_all(&mut successor));
    successor.set_role(Role::Reporter);
    let reports = report_due(&mut successor, now + LEAVE_GRACE_PERIOD);
    assert_eq!(reports, [(room("new"), true), (room("emptied"), false)]);
}

#[test]
fn reporter_repeats_no_disconnect_of_a_node_that_has_stopped() {
    let [mut stopping, mut reporter] = [Role::Follower, Role::Reporter].map(ledger);
    let now = Instant::now();
    for ledger in [&mut stopping, &mut reporter] {
        ledger.apply_peer_socket(socket_change("a", 1, EntryStatus::Lost), now);
    }
    let later = now + LEAVE_GRACE_PERIOD;
    assert_eq!(stopping.list_beliefs(false), []);
    report_due(&mut stopping, later);
    let [belief] = &stopping.list_beliefs(false)[..] else {
        panic!("one socket has ended");
    };
    assert!(reporter.accept_belief(belief, later));
    assert_eq!(report_due(&mut reporter, later + LEAVE_GRACE_PERIOD), []);

    // The belief says nothing about a later connection.
    reporter.apply_peer_socket(socket_change("b", 2, EntryStatus::Lost), later);
    assert!(reporter.accept_belief(belief, later));
    assert_eq!(
        report_due(&mut reporter, later + LEAVE_GRACE_PERIOD).len(),
        1
    );
}

#[test]
fn ends_are_dropped_beyond_the_limit_only_while_reports_stall() {
    for (role, dropped_count) in [(Role::Follower, 0), (Role::Waiting, 5)] {
        let (mut ledger, now) = (ledger(role), Instant::now());
        for number in 0..MAX_STALLED_RECORDS + 5 {
            ledger.count_node(&room(&number.to_string()), true, now);
            ledger.count_node(&room(&number.to_string()), false, now);
        }
        assert_eq!(ledger.dropped_count, dropped_count);
    }
}

#[test]
fn restored_row_replaces_the_row_of_a_client_that_returned_first() {
    let (fact, now) = (Fact::Room("a".into(), None), Instant::now());
    let [mut before, mut after] = [1, 2].map(|run| Ledger::new("http://hook", "/", [run; 8]));
    before.count_node(&fact, true, now);
    after.count_node(&fact, true, now);
    let (old_key, value) = before.rows.changes.pop().unwrap();
    let (new_key, _) = after.rows.changes.pop().unwrap();
    let row = serde_json::from_slice(&value.unwrap()).unwrap();
    after.restore_room(&old_key, row, now);
    after.delete_rows();
    assert_eq!(after.rows.changes, [(new_key, None), (old_key, None)]);
}

use super::*;

fn names(names: &[&str]) -> BTreeSet<Arc<str>> {
    names.iter().map(|name| Arc::from(*name)).collect()
}

fn counters(name: &str, owners: &[&str]) -> Counters {
    let mut counters = Counters::new(name.into(), Rules::default());
    counters.set_owners(names(owners), 0);
    counters.grace_until_ms = 0;
    counters
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Finds a key that the node `owner_name` owns.
fn key_owned_by(owner_name: &str, counters: &Counters) -> Bytes {
    let mut keys = (0..1000).map(|number| key(&format!("key{number}")));
    let is_owned = |key: &Bytes| *owner(&counters.owners, stable_hash(key)).1 == *owner_name;
    keys.find(is_owned).unwrap()
}

#[test]
fn adding_a_node_moves_few_keys() {
    let (two, three) = (counters("a", &["a", "b"]), counters("a", &["a", "b", "c"]));
    let owner_of = |counters: &Counters, number: u32| {
        owner(&counters.owners, stable_hash(&number.to_be_bytes()))
            .1
            .clone()
    };
    let moved: Vec<_> = (0..3000)
        .filter(|it| owner_of(&two, *it) != owner_of(&three, *it))
        .collect();
    assert!(
        moved.iter().all(|it| *owner_of(&three, *it) == *"c"),
        "keys move only to the new node"
    );
    assert!((800..1200).contains(&moved.len()), "{}", moved.len());
}

#[test]
fn owner_sends_each_node_the_other_counts() {
    let mut counters = counters("a", &["a", "b"]);
    let key = key_owned_by("a", &counters);
    counters.link_up(&"b".into());
    counters.link_up(&"c".into());
    counters.set_count(key.clone(), &[(1000, 1)], 0);
    let reported = |amount| {
        vec![ReportEntry {
            key: key.clone(),
            needs_answer: false,
            parts: vec![(1000, amount)],
        }]
    };
    counters.on_report(&"b".into(), reported(2), 0);
    counters.on_report(&"c".into(), reported(4), 50);
    let mut own = counters.exchange(100);
    own[0].1.sort_unstable();
    assert_eq!(own, [(key.clone(), vec![(900, 2), (950, 4)])]);
    let total = |frame| match frame {
        Some(ControlFrame::CounterAnswer { entries }) => {
            entries[0].1.iter().map(|it| it.1).sum::<u32>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(total(counters.next_frame("b", 100)), 5);
    assert_eq!(total(counters.next_frame("c", 100)), 3);
    assert_eq!(counters.next_frame("c", 100), None);
    assert!(counters.exchange(300).is_empty(), "nothing has changed");
}

#[test]
fn reports_carry_remaining_ttl() {
    let mut counters = counters("a", &["b", "a"]);
    let key = key_owned_by("b", &counters);
    counters.link_up(&"b".into());
    counters.set_count(key.clone(), &[(1000, 1), (100, 7)], 0);
    counters.exchange(100);
    let entries = vec![ReportEntry {
        key,
        needs_answer: true,
        parts: vec![(850, 1)],
    }];
    assert_eq!(
        counters.next_frame("b", 150),
        Some(ControlFrame::CounterReport { entries })
    );
    assert_eq!(counters.next_frame("b", 150), None);
}

#[test]
fn frequent_changes_are_coalesced() {
    let mut counters = counters("a", &["b", "a"]);
    let key = key_owned_by("b", &counters);
    counters.link_up(&"b".into());
    for amount in 1..50 {
        counters.set_count(key.clone(), &[(1000, amount)], 0);
    }
    counters.exchange(100);
    let amounts = |frame| match frame {
        Some(ControlFrame::CounterReport { entries }) => entries.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(amounts(counters.next_frame("b", 100)), 1);
}

#[test]
fn stalled_link_queues_each_key_once() {
    let mut counters = counters("a", &["a", "b"]);
    let keys = [key_owned_by("a", &counters), key_owned_by("b", &counters)];
    counters.link_up(&"b".into());
    for round in 1..50 {
        for key in &keys {
            counters.set_count(key.clone(), &[(100_000, round)], 0);
        }
        let entries = vec![ReportEntry {
            key: keys[0].clone(),
            needs_answer: false,
            parts: vec![(100_000, round)],
        }];
        counters.on_report(&"b".into(), entries, 0);
        counters.exchange(u64::from(round) * 100);
    }
    let Outbox { reports, answers } = &counters.outboxes["b"];
    assert_eq!((reports.len(), answers.len()), (1, 1));
    let entries = vec![(keys[0].clone(), vec![(95_100, 49)])];
    counters.next_frame("b", 4900);
    assert_eq!(
        counters.next_frame("b", 4900),
        Some(ControlFrame::CounterAnswer { entries })
    );
}

#[test]
fn withdrawn_count_is_reported_on_new_link() {
    let mut counters = counters("a", &["a", "b"]);
    let key = key_owned_by("b", &counters);
    counters.link_up(&"b".into());
    counters.set_count(key.clone(), &[(10_000, 1)], 0);
    counters.exchange(100);
    counters.next_frame("b", 100);
    counters.set_count(key, &[], 200);
    counters.exchange(300);
    counters.next_frame("b", 300);
    counters.link_up(&"b".into());
    counters.exchange(400);
    assert!(matches!(
        counters.next_frame("b", 400),
        Some(ControlFrame::CounterReport { .. })
    ));
    // After its original expiry, the withdrawal need not be reported.
    counters.exchange(10_000);
    counters.link_up(&"b".into());
    counters.exchange(10_100);
    assert_eq!(counters.next_frame("b", 10_100), None);
}

#[test]
fn only_owner_answers_are_accepted() {
    let mut counters = counters("a", &["b", "c"]);
    let key = key_owned_by("b", &counters);
    assert!(
        !counters.accepts_answer_from("b", &key),
        "this node has no count for the key"
    );
    counters.set_count(key.clone(), &[(1000, 1)], 0);
    assert!(counters.accepts_answer_from("b", &key) && !counters.accepts_answer_from("c", &key));
}

#[test]
fn report_frames_are_bounded() {
    let mut counters = counters("a", &["b"]);
    counters.link_up(&"b".into());
    for number in 0..=MAX_ENTRIES_PER_FRAME {
        counters.set_count(key(&number.to_string()), &[(1000, 1)], 0);
    }
    counters.set_count(Bytes::from(vec![0; MAX_KEY_BYTES + 1]), &[(1000, 1)], 0);
    counters.exchange(100);
    let sizes = [(); 3].map(|()| match counters.next_frame("b", 100) {
        Some(ControlFrame::CounterReport { entries }) => entries.len(),
        _ => 0,
    });
    assert_eq!(sizes, [MAX_ENTRIES_PER_FRAME, 1, 0]);
}

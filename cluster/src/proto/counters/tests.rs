use super::*;

fn node_name_set(names: &[&str]) -> BTreeSet<Arc<str>> {
    names.iter().map(|name| Arc::from(*name)).collect()
}

fn new_counters(name: &str, owners: &[&str]) -> ClusterCounters {
    let mut counters = ClusterCounters::new(name.into(), EnabledRules::default());
    counters.set_owners(node_name_set(owners), 0);
    counters.rebalance_grace_until_ms = 0;
    counters
}

fn counter_key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Finds a key that the node `owner_name` owns.
fn key_owned_by(owner_name: &str, counters: &ClusterCounters) -> Bytes {
    let mut keys = (0..1000).map(|number| counter_key(&format!("key{number}")));
    let is_owned =
        |key: &Bytes| *owner_of_key(&counters.owner_nodes, stable_hash(key)).1 == *owner_name;
    keys.find(is_owned).unwrap()
}

#[test]
fn adding_a_node_moves_few_keys() {
    let (two, three) = (
        new_counters("a", &["a", "b"]),
        new_counters("a", &["a", "b", "c"]),
    );
    let owner_of = |counters: &ClusterCounters, number: u32| {
        owner_of_key(&counters.owner_nodes, stable_hash(&number.to_be_bytes()))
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
fn owner_sends_each_node_the_counts_of_other_nodes() {
    let mut counters = new_counters("a", &["a", "b"]);
    let key = key_owned_by("a", &counters);
    counters.on_link_up(&"b".into());
    counters.on_link_up(&"c".into());
    counters.set_local_count(key.clone(), &[(1000, 1)], 0);
    let reported = |amount| {
        vec![CounterReportEntry {
            key: key.clone(),
            needs_remote_counts: false,
            expiring_amounts: vec![(1000, amount)],
        }]
    };
    counters.on_count_report(&"b".into(), reported(2), 0);
    counters.on_count_report(&"c".into(), reported(4), 50);
    let mut own = counters.exchange_counts(100);
    own[0].1.sort_unstable();
    assert_eq!(own, [(key.clone(), vec![(900, 2), (950, 4)])]);
    let total = |frame| match frame {
        Some(ControlFrame::RemoteCounts { entries }) => {
            entries[0].1.iter().map(|it| it.1).sum::<u32>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(total(counters.next_frame("b", 100)), 5);
    assert_eq!(total(counters.next_frame("c", 100)), 3);
    assert_eq!(counters.next_frame("c", 100), None);
    assert!(
        counters.exchange_counts(300).is_empty(),
        "nothing has changed"
    );
}

#[test]
fn reports_carry_remaining_ttl() {
    let mut counters = new_counters("a", &["b", "a"]);
    let key = key_owned_by("b", &counters);
    counters.on_link_up(&"b".into());
    counters.set_local_count(key.clone(), &[(1000, 1), (100, 7)], 0);
    counters.exchange_counts(100);
    let entries = vec![CounterReportEntry {
        key,
        needs_remote_counts: true,
        expiring_amounts: vec![(850, 1)],
    }];
    assert_eq!(
        counters.next_frame("b", 150),
        Some(ControlFrame::CounterReport { entries })
    );
    assert_eq!(counters.next_frame("b", 150), None);
}

#[test]
fn frequent_changes_are_coalesced() {
    let mut counters = new_counters("a", &["b", "a"]);
    let key = key_owned_by("b", &counters);
    counters.on_link_up(&"b".into());
    for amount in 1..50 {
        counters.set_local_count(key.clone(), &[(1000, amount)], 0);
    }
    counters.exchange_counts(100);
    let amounts = |frame| match frame {
        Some(ControlFrame::CounterReport { entries }) => entries.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(amounts(counters.next_frame("b", 100)), 1);
}

#[test]
fn stalled_link_queues_each_key_once() {
    let mut counters = new_counters("a", &["a", "b"]);
    let keys = [key_owned_by("a", &counters), key_owned_by("b", &counters)];
    counters.on_link_up(&"b".into());
    for round in 1..50 {
        for key in &keys {
            counters.set_local_count(key.clone(), &[(100_000, round)], 0);
        }
        let entries = vec![CounterReportEntry {
            key: keys[0].clone(),
            needs_remote_counts: false,
            expiring_amounts: vec![(100_000, round)],
        }];
        counters.on_count_report(&"b".into(), entries, 0);
        counters.exchange_counts(u64::from(round) * 100);
    }
    let PeerCounterOutbox {
        keys_to_report,
        keys_needing_remote_counts,
    } = &counters.outboxes_by_peer["b"];
    assert_eq!(
        (keys_to_report.len(), keys_needing_remote_counts.len()),
        (1, 1)
    );
    let entries = vec![(keys[0].clone(), vec![(95_100, 49)])];
    counters.next_frame("b", 4900);
    assert_eq!(
        counters.next_frame("b", 4900),
        Some(ControlFrame::RemoteCounts { entries })
    );
}

#[test]
fn withdrawn_count_is_reported_on_new_link() {
    let mut counters = new_counters("a", &["a", "b"]);
    let key = key_owned_by("b", &counters);
    counters.on_link_up(&"b".into());
    counters.set_local_count(key.clone(), &[(10_000, 1)], 0);
    counters.exchange_counts(100);
    counters.next_frame("b", 100);
    counters.set_local_count(key, &[], 200);
    counters.exchange_counts(300);
    counters.next_frame("b", 300);
    counters.on_link_up(&"b".into());
    counters.exchange_counts(400);
    assert!(matches!(
        counters.next_frame("b", 400),
        Some(ControlFrame::CounterReport { .. })
    ));
    // After its original expiry, the withdrawal need not be reported.
    counters.exchange_counts(10_000);
    counters.on_link_up(&"b".into());
    counters.exchange_counts(10_100);
    assert_eq!(counters.next_frame("b", 10_100), None);
}

#[test]
fn remote_counts_are_accepted_only_from_key_owner() {
    let mut counters = new_counters("a", &["b", "c"]);
    let key = key_owned_by("b", &counters);
    assert!(
        !counters.accepts_remote_counts_from("b", &key),
        "this node has no count for the key"
    );
    counters.set_local_count(key.clone(), &[(1000, 1)], 0);
    assert!(
        counters.accepts_remote_counts_from("b", &key)
            && !counters.accepts_remote_counts_from("c", &key)
    );
}

#[test]
fn report_frames_are_bounded() {
    let mut counters = new_counters("a", &["b"]);
    counters.on_link_up(&"b".into());
    for number in 0..=MAX_COUNTERS_PER_FRAME {
        counters.set_local_count(counter_key(&number.to_string()), &[(1000, 1)], 0);
    }
    counters.set_local_count(Bytes::from(vec![0; MAX_KEY_BYTES + 1]), &[(1000, 1)], 0);
    counters.exchange_counts(100);
    let sizes = [(); 3].map(|()| match counters.next_frame("b", 100) {
        Some(ControlFrame::CounterReport { entries }) => entries.len(),
        _ => 0,
    });
    assert_eq!(sizes, [MAX_COUNTERS_PER_FRAME, 1, 0]);
}

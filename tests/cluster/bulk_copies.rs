//! Tests of copying sessions and last values over a slow link: once, and without disturbing emits
//! or gossip.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tidings_storage::{ReplicatedRecord, Session, Store, StoreConfig};
use tidings_tests::{ClusterBuilder, LinkProfile, RunningCluster, check_latency};
use tokio::time::{sleep, timeout};

const COPY_TIMEOUT: Duration = Duration::from_secs(90);

fn slow_link() -> LinkProfile {
    LinkProfile::default().with_rtt_ms(30).with_mbit(20)
}

/// Emits from `a` to a client of `b` until `copy` has completed.
async fn assert_undisturbed_during(cluster: &RunningCluster, copy: impl Future<Output = ()>) {
    let mut ann = cluster["b"].connect_news_subscriber("ann", "x").await;
    let failure_count = || cluster["b"].count_in_log("a peer is down");
    let (failures_before, started_at) = (failure_count(), Instant::now());
    let mut slowest = Duration::ZERO;
    let emitting = async {
        loop {
            let emitted_at = Instant::now();
            cluster["a"].emit_to_room("news:x", "e", 0).await;
            ann.expect_event("e").await;
            slowest = slowest.max(emitted_at.elapsed());
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        copied = timeout(COPY_TIMEOUT, copy) => copied.expect("the copy did not complete"),
        () = emitting => {}
    }
    eprintln!(
        "copied in {:?}, slowest emit {slowest:?}",
        started_at.elapsed()
    );
    check_latency(slowest, Duration::from_secs(1));
    assert_eq!(failure_count(), failures_before);
}

#[tokio::test]
async fn last_values_that_outlast_a_request_timeout_are_copied_once() {
    const VALUE_COUNT: usize = 6;
    const VALUE_BYTES: usize = 500_000;
    // Each byte travels as a JSON number.
    const COPY_BYTES: u64 = (4 * VALUE_COUNT * VALUE_BYTES) as u64;
    let channel = "[channels.prices]\nrooms = ['price:{item}']\nopen = true\nclass = 'conflated'\nper_event = true\n";
    let builder = ClusterBuilder::with_nodes(["a", "b"]).with_toml_tables(channel);
    let (cluster, network) = builder.start_on_emulated_network().await;
    for number in 0..VALUE_COUNT {
        cluster["a"]
            .emit_to_room("price:x", &format!("e{number}"), "x".repeat(VALUE_BYTES))
            .await;
    }
    network.set_all_links(slow_link());
    let bytes_before = network.traffic("a", "b").bytes;
    let mut bob = cluster["b"].connect_as_user("bob").await;
    let copy = async {
        bob.subscribe("prices", json!({"item": "x"})).await;
        for _ in 0..VALUE_COUNT {
            bob.next_event_or_disconnect().await.expect("disconnected");
        }
    };
    assert_undisturbed_during(&cluster, copy).await;
    let bytes = network.traffic("a", "b").bytes - bytes_before;
    eprintln!("{bytes} bytes");
    assert!(bytes < COPY_BYTES * 3 / 2, "{bytes} bytes");
}

#[tokio::test]
async fn sessions_are_copied_beside_emits() {
    const SESSION_COUNT: u64 = 21_000;
    let (mut cluster, network) = ClusterBuilder::with_nodes(["a", "b"])
        .start_on_emulated_network()
        .await;
    cluster["a"].terminate_and_wait().await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("clock is before 1970").as_millis() as u64;
    let sessions = (0..SESSION_COUNT).map(|number| Session {
        id: format!("{number:0100}"),
        user: format!("user-{number}"),
        created_ms: now_ms,
        expires_ms: now_ms + 3_600_000,
        claims: None,
    });
    let config = StoreConfig::new(cluster["a"].data_dir().join("store"));
    let (store, _) = Store::open(config).expect("failed to open the store");
    let records = sessions.map(ReplicatedRecord::Session).collect();
    store
        .merge_peer_records(records, now_ms, false)
        .await
        .expect("failed to merge sessions");
    store.close().await.expect("failed to close the store");
    network.set_all_links(slow_link());
    cluster["a"].start_again().await;
    let is_complete = |line: &str| {
        let value = line.rsplit(' ').next().and_then(|it| it.parse().ok());
        line.starts_with("tidings_cluster_state_pulled_rows_total") && value >= Some(SESSION_COUNT)
    };
    let copy = async {
        while !cluster["b"]
            .fetch_metrics_page()
            .await
            .lines()
            .any(is_complete)
        {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert_undisturbed_during(&cluster, copy).await;
}

//! Tests of steady-state guarantees: exactly-once delivery, no slowdown from a frozen peer, and no
//! client lost in a rolling restart.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{
    BackgroundScript, BackgroundTraffic, ClientScript, ClusterBuilder, LoadBalancer, RawHttpClient,
    RunningCluster, eventually,
};
use tokio::sync::watch;

mod events {
    use super::*;

    #[tokio::test]
    async fn events_arrive_once_and_in_order() {
        // Accept a low rate, since the machine may be busy.
        assert_exactly_once_delivery(500, Duration::from_secs(10), 0.1).await;
    }

    #[tokio::test]
    #[ignore = "five minutes; tests/run --long runs it"]
    async fn events_arrive_once_and_in_order_long() {
        assert_exactly_once_delivery(2000, Duration::from_secs(300), 0.95).await;
    }

    async fn assert_exactly_once_delivery(rate: u32, time: Duration, min_rate_fraction: f64) {
        let cluster = ClusterBuilder::with_nodes(["a", "b", "c"]).start().await;
        let all = cluster.node_names();
        let traffic = BackgroundTraffic::start(&cluster, &all, &all, rate).await;
        tokio::time::sleep(time).await;
        let stats = traffic.stop().await;
        eprintln!("{stats:?}");
        stats.assert_exactly_once();
        let target = f64::from(rate) * time.as_secs_f64();
        assert!(
            stats.sent_events as f64 > target * min_rate_fraction,
            "{stats:?} of {target}"
        );
        for name in all {
            let status = cluster[name].cluster_status().await;
            assert_eq!(status["totals"]["dropped"], 0, "{status:#}");
        }
    }
}

mod frozen_peer {
    use super::*;

    const CLIENT_COUNT: usize = 30;
    const MEASUREMENT_RUN_COUNT: usize = 5;
    const EMITS_PER_RUN: u32 = 1000;
    const EMIT_INTERVAL: Duration = Duration::from_millis(5);

    #[tokio::test]
    #[ignore = "two minutes; tests/run --long runs it"]
    async fn frozen_peer_does_not_slow_local_clients() {
        let cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
        let _far = cluster["b"].connect_news_subscriber("far", "x").await;
        let latencies = Arc::new(Mutex::new(Vec::new()));
        let started_at = Instant::now();
        let mut readers = Vec::new();
        for n in 0..CLIENT_COUNT {
            let mut client = cluster["a"]
                .connect_news_subscriber(&format!("near-{n}"), "x")
                .await;
            let latencies = latencies.clone();
            readers.push(tokio::spawn(async move {
                loop {
                    let event = client.next_event().await;
                    let sent = event.args[0].as_u64().expect("microseconds");
                    let latency = started_at.elapsed().as_micros() as u64 - sent;
                    latencies.lock().expect("mutex poisoned").push(latency);
                }
            }));
        }
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..MEASUREMENT_RUN_COUNT {
            without.push(measure_p99_latency(&cluster, &latencies, started_at).await);
            cluster["b"].suspend();
            with.push(measure_p99_latency(&cluster, &latencies, started_at).await);
            cluster["b"].resume();
            cluster.wait_until_nodes_synced().await;
        }
        readers.iter().for_each(tokio::task::JoinHandle::abort);
        let mut ratios: Vec<f64> = with
            .iter()
            .zip(&without)
            .map(|(with, without)| *with as f64 / *without as f64)
            .collect();
        ratios.sort_by(f64::total_cmp);
        eprintln!("p99 in µs: baseline {without:?}, with a frozen peer {with:?}: {ratios:.2?}");
        assert!(ratios[MEASUREMENT_RUN_COUNT / 2] <= 1.25, "{ratios:?}");
    }

    /// Runs one round of emits, and returns the p99 latency of node `a`'s clients in microseconds.
    async fn measure_p99_latency(
        cluster: &RunningCluster,
        latencies: &Mutex<Vec<u64>>,
        started_at: Instant,
    ) -> u64 {
        let all = CLIENT_COUNT * EMITS_PER_RUN as usize;
        latencies.lock().expect("mutex poisoned").clear();
        let mut http = RawHttpClient::connect(cluster["a"].private_address()).await;
        let mut pace = tokio::time::interval(EMIT_INTERVAL);
        for _ in 0..EMITS_PER_RUN {
            pace.tick().await;
            let now = started_at.elapsed().as_micros() as u64;
            post_emit(
                &mut http,
                &json!({"room": "news:x", "event": "t", "data": now}),
            )
            .await;
        }
        eventually("all clients received all events", async || {
            latencies.lock().expect("mutex poisoned").len() == all
        })
        .await;
        let mut latencies = latencies.lock().expect("mutex poisoned");
        latencies.sort_unstable();
        latencies[all * 99 / 100]
    }
}

#[tokio::test]
async fn all_clients_reconnect_during_rolling_restart() {
    const CLIENT_COUNT: u64 = 30;
    let mut cluster = ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_config_value("drain.spread", "500ms")
        .start()
        .await;
    let publics = ["a", "b", "c"].map(|name| cluster[name].public_address().to_owned());
    let balancer =
        LoadBalancer::start_round_robin(&publics.iter().map(String::as_str).collect::<Vec<_>>())
            .await;
    let script = ClientScript::javascript("rolling.mjs")
        .arg(balancer.url())
        .args(["--clients", &CLIENT_COUNT.to_string()])
        .run_timeout(Duration::from_secs(90))
        .spawn();
    wait_for_connection_count(&script, &cluster, CLIENT_COUNT).await;
    for (name, other) in [("a", "b"), ("b", "c"), ("c", "a")] {
        let (stop, stopped) = watch::channel(false);
        let ticks = tokio::spawn(emit_ticks_until_stopped(
            cluster[other].private_address().to_owned(),
            stopped,
        ));
        cluster[name].restart().await;
        cluster.wait_until_nodes_synced().await;
        wait_for_connection_count(&script, &cluster, CLIENT_COUNT).await;
        let _ = stop.send(true);
        assert!(ticks.await.expect("an emit failed") > 10);
    }
    // A client may have just reconnected and not be subscribed yet, so repeat until all have
    // received the event.
    let ends = async {
        loop {
            for name in ["a", "b", "c"] {
                let end = json!({"room": "news:all", "event": "end", "data": name});
                cluster[name].emit(end).await;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let printed = tokio::select! {
        printed = script.finish() => printed,
        () = ends => unreachable!("the loop never ends"),
    };
    let summary: Value = serde_json::from_str(printed.trim()).expect("a line of JSON");
    eprintln!("{summary}");
    assert!(summary["moves"].as_u64() >= Some(CLIENT_COUNT), "{summary}");
    assert!(summary["ticks"].as_u64() > Some(CLIENT_COUNT), "{summary}");
}

async fn wait_for_connection_count(
    script: &BackgroundScript,
    cluster: &RunningCluster,
    clients: u64,
) {
    script
        .wait_until("all clients are connected", async || {
            let mut connected = 0;
            for name in cluster.node_names() {
                let status = cluster[name].cluster_status().await;
                connected += status["node"]["connections"].as_u64().expect("a number");
            }
            connected == clients
        })
        .await;
}

/// Emits until `stopped` is set, and returns the number of emits.
async fn emit_ticks_until_stopped(private: String, stopped: watch::Receiver<bool>) -> u32 {
    let mut http = RawHttpClient::connect(&private).await;
    let mut count = 0;
    while !*stopped.borrow() {
        post_emit(
            &mut http,
            &json!({"room": "news:all", "event": "tick", "data": count}),
        )
        .await;
        count += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    count
}

async fn post_emit(http: &mut RawHttpClient, emit: &Value) {
    let key = format!("Bearer {API_KEY}");
    let headers = [("Authorization", key.as_str())];
    let body = emit.to_string();
    let response = http
        .request("POST", "/api/v1/emit", &headers, body.as_bytes())
        .await;
    assert_eq!(response.status, 202, "{}", response.text());
}

//! Rough benchmarks:
//! `cargo test -p tidings-history --release tests::bench -- --ignored --nocapture`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::harness::{Host, Node, ThreeNodeCluster, bytes_from_str};

/// Measures the latency of sequential appends, then the throughput of pipelined ones.
async fn measure_appends(label: &str, node: &Node) {
    let payload = Bytes::from(vec![7; 200]);
    let mut took: Vec<Duration> = Vec::new();
    for at in 0..500 {
        let room = bytes_from_str(&format!("trades:u{}", at % 50));
        let (id, started_at) = (bytes_from_str(&format!("{label}{at}")), Instant::now());
        let done = node
            .history
            .submit_append(room, id, payload.clone(), None)
            .await;
        done.await.unwrap().unwrap();
        took.push(started_at.elapsed());
    }
    took.sort();
    let (started_at, mut waiting) = (Instant::now(), Vec::new());
    for at in 0..20_000 {
        let room = bytes_from_str(&format!("trades:u{}", at % 500));
        let id = bytes_from_str(&format!("{label}-{at}"));
        waiting.push(
            node.history
                .submit_append(room, id, payload.clone(), None)
                .await,
        );
    }
    for done in waiting {
        done.await.unwrap().unwrap();
    }
    let rate = 20_000.0 / started_at.elapsed().as_secs_f64();
    println!(
        "{label}: p50 {:?}, p99 {:?}, {rate:.0}/s",
        took[250], took[494]
    );
}

#[tokio::test]
#[ignore = "benchmark"]
async fn bench_appends() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    measure_appends("one node, no flush", &node).await;
    host.disk.write_delay_us.store(1, Relaxed);
    measure_appends("one node, flush of 1 to 2 ms", &node).await;
    drop(node);
    let cluster = ThreeNodeCluster::start(3).await;
    measure_appends("three nodes, no flush", &cluster.nodes[0]).await;
    for host in &cluster.hosts {
        host.disk.write_delay_us.store(1, Relaxed);
    }
    measure_appends("three nodes, flush of 1 to 2 ms", &cluster.nodes[0]).await;
}

/// Returns the process's CPU time, with the kernel's resolution of 10 ms.
fn process_cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat
        .rsplit(')')
        .next()
        .unwrap()
        .split_whitespace()
        .collect();
    let hundredths: u64 = fields[11..13]
        .iter()
        .map(|it| it.parse::<u64>().unwrap())
        .sum();
    Duration::from_millis(10 * hundredths)
}

async fn measure_idle_cpu(label: &str) {
    const IDLE_PERIOD: Duration = Duration::from_secs(10);
    let before = process_cpu_time();
    tokio::time::sleep(IDLE_PERIOD).await;
    let share = (process_cpu_time() - before).as_secs_f64() / IDLE_PERIOD.as_secs_f64();
    println!("{label}: {:.2} % of a core", 100.0 * share);
}

#[tokio::test]
#[ignore = "benchmark"]
async fn bench_idle_cpu() {
    let mut host = Host::new(1, 1);
    let node = host.start(None);
    node.emit("a:u1", "1").await;
    measure_idle_cpu("one node, idle").await;
    drop(node);
    let cluster = ThreeNodeCluster::start(3).await;
    measure_idle_cpu("three nodes in one process, idle").await;
    drop(cluster);
}

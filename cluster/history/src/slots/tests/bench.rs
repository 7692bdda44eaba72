//! Benchmarks of the core, which only print their results:
//! `cargo test --release -p tidings-history --lib slots::tests::bench -- --ignored --nocapture`.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::cluster::{TestCluster, new_recovery_record_owner, test_slot_settings};
use crate::slots::*;

fn start_cluster(count: u64) -> TestCluster {
    TestCluster::new(
        count,
        &SlotSettings {
            slot_count: 256,
            ..test_slot_settings()
        },
    )
}

#[test]
#[ignore = "benchmark"]
fn bench_idle_tick() {
    let mut cluster = start_cluster(3);
    for number in 0..1000_u64 {
        let private_session_id = Bytes::from(format!("pid{number}"));
        let record = RecoveryRecord {
            owning_connection: new_recovery_record_owner(NodeId(1 + number % 3), number),
            ..RecoveryRecord::default()
        };
        let (takeover_position, last_write_position) = (None, None);
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id,
            record: Box::new(record),
            takeover_position,
            last_write_position,
        };
        cluster.request_and_wait(NodeId(1), (number % 256) as SlotNo, request);
    }
    cluster.run_for(3000);
    let (mut took, start) = (Vec::new(), thread_cpu_time());
    for _ in 0..1000 {
        cluster.now_ms += 100;
        let now = cluster.now();
        for node in cluster.nodes.values_mut() {
            let start = Instant::now();
            node.tick(now);
            took.push(start.elapsed());
        }
        cluster.run_actions();
    }
    let mean = (thread_cpu_time() - start) / 3000;
    took.sort();
    let (p50, p99) = (took[took.len() / 2], took[took.len() * 99 / 100]);
    println!(
        "idle tick including its actions: mean {mean:?}; tick alone: p50 {p50:?}, p99 {p99:?}"
    );
}

/// Returns this thread's CPU time, which other load does not affect. Linux only.
fn thread_cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    let nanos = stat.split(' ').next().unwrap().parse().unwrap();
    Duration::from_nanos(nanos)
}

const APPEND_COUNT: u64 = 100_000;

fn build_emit_requests() -> Vec<(u64, SlotRequest)> {
    let emit = |id: u64| SlotRequest::Emit {
        room: Bytes::from_static(b"trades:u1"),
        emit_id: Bytes::from(format!("{id}")),
        payload: Bytes::from(vec![b'x'; 200]),
    };
    (0..APPEND_COUNT).map(|id| (id, emit(id))).collect()
}

#[test]
#[ignore = "benchmark"]
fn bench_append_single_node() {
    let mut cluster = start_cluster(1);
    let (emits, now) = (build_emit_requests(), cluster.now());
    let node = cluster.nodes.get_mut(&NodeId(1)).unwrap();
    let start = thread_cpu_time();
    for (request_id, emit) in emits {
        node.submit_request(request_id, 7, emit, now);
        for action in node.take_actions() {
            if let Action::StoreLogWrites { write_token, .. } = action {
                node.on_write_persisted(write_token.unwrap(), now);
            }
        }
        drop(node.take_actions());
    }
    println!(
        "append on a single node: {:?}",
        (thread_cpu_time() - start) / APPEND_COUNT as u32
    );
}

#[test]
#[ignore = "benchmark"]
fn bench_append_three_nodes() {
    let mut cluster = start_cluster(3);
    cluster.measures_message_sizes = false;
    let owner = cluster.slot_owner(7).unwrap();
    let (emits, now) = (build_emit_requests(), cluster.now());
    let start = thread_cpu_time();
    for (request_id, emit) in emits {
        cluster
            .nodes
            .get_mut(&owner)
            .unwrap()
            .submit_request(request_id, 7, emit, now);
        cluster.run_actions();
        cluster.unhandled_actions.clear();
    }
    let each = (thread_cpu_time() - start) / APPEND_COUNT as u32;
    println!("append on three nodes, owner and follower together: {each:?}");
}

//! Tests that replace, add and remove nodes under load, without any operator command.

use std::path::PathBuf;

use tidings_tests::node::tidings_binary_path;

use super::fleet::ReplicaFleet;

/// Replaces the oldest replica. Even rounds start the new one first and send SIGTERM, as a rolling
/// update does. Odd rounds kill it and start the new one afterwards, as after a crash.
async fn replace_oldest_replica(fleet: &mut ReplicaFleet, round: usize) {
    if round.is_multiple_of(2) {
        fleet.add_replicas(1).await;
        fleet.terminate_replicas(0..1).await;
    } else {
        // Two replicas tolerate only one failure at a time.
        fleet.wait_until_replicated().await;
        fleet.kill_oldest_replica().await;
        fleet.add_replicas(1).await;
    }
}

async fn partition_and_heal(fleet: &ReplicaFleet, minority: usize) {
    fleet.wait_until_settled().await;
    fleet.partition_oldest_replicas(minority).await;
    fleet.heal_network();
    fleet.wait_until_settled().await;
}

#[tokio::test]
#[ignore = "a soak test; tests/run --long runs it"]
async fn node_churn_loses_no_events() {
    let mut fleet = ReplicaFleet::start_with_three_replicas(8).await;
    fleet.start_clients(12).await;
    for round in 0..3 {
        replace_oldest_replica(&mut fleet, round).await;
    }
    fleet.add_replicas(2).await;
    // Some slots have both replicas within a minority of two.
    partition_and_heal(&fleet, 2).await;
    fleet.terminate_replicas(0..2).await;
    partition_and_heal(&fleet, 1).await;
    let result = fleet.stop_clients_and_verify_delivery().await;
    assert!(result["notKept"].as_u64() > Some(0), "{result}");
}

#[tokio::test]
#[ignore = "minutes; tests/run --long runs it"]
async fn replacing_fifty_nodes_and_scaling_up_loses_no_events() {
    let mut fleet = ReplicaFleet::start_with_three_replicas(62).await;
    fleet.start_clients(24).await;
    for round in 0..50 {
        replace_oldest_replica(&mut fleet, round).await;
        match round {
            9 | 39 => partition_and_heal(&fleet, 1).await,
            19 => {
                fleet.add_replicas(9).await;
                partition_and_heal(&fleet, 5).await;
            }
            25 => {
                fleet.wait_until_settled().await;
                fleet.terminate_replicas(0..9).await;
            }
            _ => {}
        }
        eprintln!("round {round}: {} nodes", fleet.replicas.len());
    }
    fleet.wait_until_settled().await;
    assert_eq!(fleet.replicas.len(), 3);
    let result = fleet.stop_clients_and_verify_delivery().await;
    assert!(result["notKept"].as_u64() > Some(0), "{result}");
}

/// Starts three nodes of the previous version in `TIDINGS_PREVIOUS`, and puts load on them. Nodes
/// started afterwards run `TIDINGS_NEXT`, or else the current binary.
async fn start_previous_version_fleet(capacity: usize) -> ReplicaFleet {
    let previous = std::env::var_os("TIDINGS_PREVIOUS").expect("tests/run --long sets it");
    let mut fleet = ReplicaFleet::new(capacity);
    fleet.set_daemon_binary(&PathBuf::from(previous));
    fleet.add_replicas(3).await;
    fleet.wait_until_settled().await;
    fleet.start_clients(24).await;
    let next = std::env::var_os("TIDINGS_NEXT");
    fleet.set_daemon_binary(&next.map_or_else(tidings_binary_path, PathBuf::from));
    fleet
}

#[tokio::test]
#[ignore = "needs the previous version; tests/run --long runs it"]
async fn in_place_version_upgrade_loses_no_events() {
    let mut fleet = start_previous_version_fleet(4).await;
    for at in 0..3 {
        fleet.replicas[at].node.restart().await;
        fleet.wait_until_settled().await;
    }
    // The upgraded cluster maintains its roster.
    replace_oldest_replica(&mut fleet, 0).await;
    fleet.wait_until_settled().await;
    assert_eq!(
        fleet.stop_clients_and_verify_delivery().await["toldFalse"],
        0
    );
}

#[tokio::test]
#[ignore = "needs the previous version; tests/run --long runs it"]
async fn version_upgrade_by_replacing_nodes_loses_no_events() {
    let mut fleet = start_previous_version_fleet(6).await;
    for _ in 0..3 {
        fleet.add_replicas(1).await;
        fleet.wait_until_replicated().await;
        fleet.terminate_replicas(0..1).await;
        fleet.wait_until_replicated().await;
    }
    fleet.wait_until_settled().await;
    fleet.stop_clients_and_verify_delivery().await;
}

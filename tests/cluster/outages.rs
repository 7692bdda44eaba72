//! Outages that outlast the grace period. The scripts start their own nodes.

use tidings_tests::{ClientScript, cases};

cases! {
    returning_node_applies_missed_removals: run_script("scenarios/outages/removals.test.mjs"),
    returning_node_keeps_confirmed_removals: run_script("scenarios/outages/confirmed-removals.test.mjs"),
    returning_node_and_quiet_node_erase_old_payloads: run_script("scenarios/history/erasure.test.mjs"),
    cluster_waits_for_its_quorum: run_script("scenarios/outages/quorum.test.mjs"),
    reused_address_does_not_merge_clusters: run_script("scenarios/outages/reused-address.test.mjs"),
    clock_offset_is_reported: run_script("scenarios/outages/clocks.test.mjs"),
}

async fn run_script(file: &str) {
    ClientScript::javascript(file).run_with_own_nodes().await;
}

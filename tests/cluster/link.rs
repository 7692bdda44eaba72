//! Tests of Socket.IO servers linked to the nodes of a cluster.

use tidings_tests::{
    ClientScript, ClusterBuilder, RunningCluster, RunningScript, cases, node::API_KEY,
};

const LINKED_NAMESPACE_CONFIG: &str = "[[namespaces]]\nname = '/'\nlinked = true\n";

async fn start_two_nodes() -> RunningCluster {
    ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(LINKED_NAMESPACE_CONFIG)
        .start()
        .await
}

async fn start_linked_server(name: &str, urls: &str, links: usize) -> RunningScript {
    let script = ClientScript::javascript("link/server.mjs").args([name, urls]);
    let mut linked_server = script.env("TIDINGS_API_KEY", API_KEY).start();
    for _ in 0..links {
        linked_server.wait_for_line("linked").await;
    }
    linked_server
}

async fn assert_linked_servers_act_as_one(cluster: &RunningCluster) {
    let urls = [cluster["a"].public_url(), cluster["b"].public_url()];
    ClientScript::javascript("link/two-nodes.mjs")
        .args(urls.iter().map(String::as_str))
        .run()
        .await;
}

#[tokio::test]
async fn servers_linked_to_different_nodes_behave_as_single_server() {
    let cluster = start_two_nodes().await;
    let _one = start_linked_server("one", &cluster["a"].private_url(), 1).await;
    let _two = start_linked_server("two", &cluster["b"].private_url(), 1).await;
    assert_linked_servers_act_as_one(&cluster).await;
}

#[tokio::test]
async fn servers_linked_to_all_nodes_survive_node_crash() {
    let mut cluster = start_two_nodes().await;
    let urls = [cluster["a"].private_url(), cluster["b"].private_url()].join(",");
    let mut one = start_linked_server("one", &urls, 2).await;
    let mut two = start_linked_server("two", &urls, 2).await;
    assert_linked_servers_act_as_one(&cluster).await;
    // Clients of the other node are unaffected, and the servers link to the node again once it is
    // back.
    let url = cluster["b"].public_url();
    let mut client = ClientScript::javascript("link/counts.mjs")
        .args([&*url, "ann"])
        .start();
    client.wait_for_line("began").await;
    cluster["a"].force_kill();
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    cluster["a"].start_again().await;
    one.wait_for_line("linked").await;
    two.wait_for_line("linked").await;
    client.send_line("stop").await;
    let summary = client.wait_for_line("missing").await;
    assert!(summary.starts_with("0 again 0 drops 0 ids 1"), "{summary}");
}

/// Runs a script of `clients/adapter` against two nodes.
async fn run_adapter_script(name: &str) {
    tidings_tests::reserve_cores(1);
    let channels = "[channels.kept]\nrooms = ['kept:{of}']\nopen = true\nclass = 'recoverable'\n\
                    [channels.latest]\nrooms = ['latest:{of}']\nopen = true\nclass = 'conflated'\n";
    let cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables(&format!("{LINKED_NAMESPACE_CONFIG}{channels}"))
        .with_config_value("auth.mode", "backend")
        .start()
        .await;
    let urls = [cluster["a"].private_url(), cluster["b"].private_url()];
    let script = ClientScript::javascript(name).args(urls.iter().map(String::as_str));
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

cases! {
    broadcasts_and_requests_cross_servers_and_nodes: run_adapter_script("adapter/broadcasts.mjs"),
    backends_reach_clients_that_servers_hold: run_adapter_script("adapter/backends.mjs"),
    clients_recover_on_a_server_of_another_node: run_adapter_script("adapter/recovery.mjs"),
}

#[tokio::test]
async fn server_options_hold_for_requests_that_reach_another_node() {
    let cluster = start_two_nodes().await;
    ClientScript::javascript("link/option-cluster.mjs")
        .arg(cluster["a"].private_url())
        .arg(cluster["a"].public_url())
        .arg(cluster["b"].public_url())
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
}

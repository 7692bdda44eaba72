//! Tests of Socket.IO servers linked to the nodes of a cluster.

use tidings_tests::{Cluster, RunningCluster, RunningScript, Script, node::API_KEY};

const LINKED_NAMESPACE_CONFIG: &str = "[[namespaces]]\nname = '/'\nlinked = true\n";

async fn two_nodes() -> RunningCluster {
    Cluster::of(["a", "b"])
        .tables(LINKED_NAMESPACE_CONFIG)
        .start()
        .await
}

async fn linked_server(name: &str, urls: &str, links: usize) -> RunningScript {
    let script = Script::node("link/server.mjs").args([name, urls]);
    let mut linked_server = script.env("TIDINGS_API_KEY", API_KEY).start();
    for _ in 0..links {
        linked_server.wait_for_line("linked").await;
    }
    linked_server
}

async fn assert_servers_act_as_one(cluster: &RunningCluster) {
    let urls = [cluster["a"].public_url(), cluster["b"].public_url()];
    Script::node("link/two-nodes.mjs")
        .args(urls.iter().map(String::as_str))
        .run()
        .await;
}

#[tokio::test]
async fn servers_linked_to_one_node_each_act_as_one() {
    let cluster = two_nodes().await;
    let _one = linked_server("one", &cluster["a"].private_url(), 1).await;
    let _two = linked_server("two", &cluster["b"].private_url(), 1).await;
    assert_servers_act_as_one(&cluster).await;
}

#[tokio::test]
async fn servers_linked_to_all_nodes_survive_node_crash() {
    let mut cluster = two_nodes().await;
    let urls = [cluster["a"].private_url(), cluster["b"].private_url()].join(",");
    let mut one = linked_server("one", &urls, 2).await;
    let mut two = linked_server("two", &urls, 2).await;
    assert_servers_act_as_one(&cluster).await;
    // Clients of the other node are unaffected, and the servers link to the node again once it is
    // back.
    let url = cluster["b"].public_url();
    let mut client = Script::node("link/counts.mjs").args([&*url, "ann"]).start();
    client.wait_for_line("began").await;
    cluster["a"].kill9();
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    cluster["a"].start_again().await;
    one.wait_for_line("linked").await;
    two.wait_for_line("linked").await;
    client.send_line("stop").await;
    let summary = client.wait_for_line("missing").await;
    assert!(summary.starts_with("0 again 0 drops 0 ids 1"), "{summary}");
}

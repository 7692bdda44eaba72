//! Tests of node discovery: identical settings, seed names, changing addresses, and departures.

use std::fs;
use std::process::Command;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tidings_tests::cluster::{cluster_node_builder, generate_cluster_key};
use tidings_tests::netns::VirtualNetwork;
use tidings_tests::{ClusterBuilder, NodeBuilder, RunningNode, cases, eventually, port};

const CLUSTER_SECRET: &str = "q7Lm2Xc9Vb4Nz8Kd1Rf6Tg3Yh5Uj0PwA";

/// Hosts in network namespaces that resolve names only from a hosts file controlled by the test.
struct IsolatedHosts {
    network: VirtualNetwork,
    hosts_file: NamedTempFile,
    nsswitch_file: NamedTempFile,
}

impl IsolatedHosts {
    fn new(count: usize) -> Self {
        let file = || NamedTempFile::new().expect("failed to create a temporary file");
        let nsswitch_file = file();
        fs::write(&nsswitch_file, "hosts: files\n").expect("failed to write nsswitch.conf");
        Self {
            network: VirtualNetwork::with_namespaces(count),
            hosts_file: file(),
            nsswitch_file,
        }
    }

    /// Runs `ip` on a host.
    fn run_ip_command(&self, host: usize, arguments: &str) {
        let mut ip = Command::new("ip");
        ip.args(["-n", self.network.namespace_name(host)]);
        let status = ip.args(arguments.split(' ')).status();
        assert!(
            status.expect("failed to run ip").success(),
            "ip {arguments}"
        );
    }

    /// Replaces all addresses of a host with `address`.
    fn set_address(&self, host: usize, address: &str) {
        self.run_ip_command(host, "address flush dev eth0 scope global");
        let rest = match address.contains(':') {
            true => "64 dev eth0 nodad",
            false => "24 dev eth0",
        };
        self.run_ip_command(host, &format!("address add {address}/{rest}"));
    }

    /// Makes `gateway.test` resolve to these addresses.
    fn set_seed_dns_addresses(&self, addresses: &[String]) {
        let lines: Vec<_> = addresses
            .iter()
            .map(|it| format!("{it} gateway.test\n"))
            .collect();
        fs::write(&self.hosts_file, lines.concat()).expect("failed to write the hosts file");
    }

    /// Returns a builder for a replica on `host`. Replicas differ only in their host names.
    fn replica_builder(&self, host: usize, size: usize) -> NodeBuilder {
        let enter = format!(
            "mount --bind {} /etc/hosts && mount --bind {} /etc/nsswitch.conf && \
             hostname pod-{host} && exec \"$@\"",
            self.hosts_file.path().display(),
            self.nsswitch_file.path().display(),
        );
        let namespace = self.network.namespace_name(host);
        NodeBuilder::new()
            .env("TIDINGS_CLUSTER__KEY", CLUSTER_SECRET)
            .env("TIDINGS_CLUSTER__SEEDS", "gateway.test")
            .env("TIDINGS_CLUSTER__SIZE", &size.to_string())
            .wrapper_command(&[
                "ip", "netns", "exec", namespace, "unshare", "-mu", "sh", "-c", &enter, "sh",
            ])
    }
}

/// Returns a node's peer list, queried through its admin socket.
fn list_peers(node: &RunningNode) -> Vec<Value> {
    let status = node.run_cli(&["cluster", "status", "--json"], "").1;
    let status: Value = serde_json::from_str(&status).unwrap_or_default();
    status["peers"].as_array().cloned().unwrap_or_default()
}

async fn wait_for_full_mesh(nodes: &[RunningNode]) {
    let is_up = |peer: &&Value| peer["alive"] == true && peer["state"] == "ready";
    for node in nodes {
        eventually("all nodes are ready peers", async || {
            list_peers(node).iter().filter(is_up).count() == nodes.len() - 1
        })
        .await;
    }
}

/// Cold-starts two replicas while the seed name does not resolve yet, then restarts both at new
/// addresses.
async fn assert_identical_replicas_form_cluster(prefix: &str) {
    tidings_tests::reserve_nodes(2);
    let hosts = IsolatedHosts::new(2);
    let move_to = |first: usize| -> Vec<String> {
        let addresses = [0, 1].map(|host| format!("{prefix}{}", first + host));
        for (host, address) in addresses.iter().enumerate() {
            hosts.set_address(host, address);
        }
        addresses.into()
    };
    let addresses = move_to(1);
    let mut nodes = [0, 1].map(|host| hosts.replica_builder(host, 2).start_without_waiting());
    for node in &nodes {
        node.wait_for_log("the seed name gateway.test does not resolve")
            .await;
        let (status, _, error) = node.run_cli(&["health"], "");
        assert!(!status.success() && error.contains("not_joined"), "{error}");
    }
    hosts.set_seed_dns_addresses(&addresses);
    wait_for_full_mesh(&nodes).await;
    assert_eq!(list_peers(&nodes[0])[0]["name"], "pod-1");

    for node in &mut nodes {
        node.wait_until_listening().await;
        assert!(!node.log_output().contains(CLUSTER_SECRET));
        node.force_kill();
    }
    hosts.set_seed_dns_addresses(&move_to(11));
    join_all(nodes.iter_mut().map(RunningNode::start_again)).await;
    wait_for_full_mesh(&nodes).await;
}

cases! {
    identical_replicas_form_cluster_over_ipv4: assert_identical_replicas_form_cluster("10.9.9."),
    identical_replicas_form_cluster_over_ipv6_only: assert_identical_replicas_form_cluster("fd00:9::"),
}

#[tokio::test]
async fn separate_clusters_stay_apart_once_seed_dns_lists_both() {
    tidings_tests::reserve_nodes(2);
    let hosts = IsolatedHosts::new(2);
    let addresses = [0, 1].map(|host| hosts.network.namespace_address(host).to_string());
    let mut nodes = Vec::new();
    for host in [0, 1] {
        hosts.set_seed_dns_addresses(&addresses[host..=host]);
        let node = hosts.replica_builder(host, 1);
        hosts.network.isolate_namespace(host);
        nodes.push(node.start().await);
    }
    assert!(nodes.iter().all(|node| list_peers(node).is_empty()));
    hosts.network.clear_faults();
    hosts.set_seed_dns_addresses(&addresses);
    for node in &nodes {
        node.wait_for_log("holds another cluster's data").await;
    }
    assert!(nodes.iter().all(|node| list_peers(node).is_empty()));
}

#[tokio::test]
async fn log_and_doctor_explain_unreachable_seeds() {
    let hosts = IsolatedHosts::new(2);
    hosts.run_ip_command(0, "route add 10.9.8.0/24 dev eth0 mtu 1000");
    let silent = hosts.network.namespace_address(1);
    let seeds = format!("10.9.8.1,10.9.7.1,[fd00:9::1],{silent}");
    let node = hosts
        .replica_builder(0, 3)
        .env("TIDINGS_CLUSTER__SEEDS", &seeds);
    let node = node
        .with_setting("cluster.listen", "0.0.0.0:7946")
        .start_without_waiting();
    let causes = [
        "10.9.8.1:7946: the MTU of the path is 1000 bytes",
        "10.9.7.1:7946: no route",
        "[fd00:9::1]:7946: its address family",
        &format!("{silent}:7946: no answer"),
    ];
    for cause in causes {
        node.wait_for_log(cause).await;
    }
    // `doctor` runs outside the namespace, so it is given no seeds to probe from there.
    let mut doctor = Command::new(tidings_tests::node::tidings_binary_path());
    doctor
        .env_clear()
        .env("TIDINGS_CLUSTER__KEY", CLUSTER_SECRET);
    doctor.env("TIDINGS_NODE__NAME", "pod-0");
    let output = doctor
        .args(["doctor", "--data-dir"])
        .arg(node.data_dir())
        .output();
    let findings = String::from_utf8(output.expect("failed to run doctor").stdout)
        .expect("output is not UTF-8");
    assert!(causes.iter().all(|it| findings.contains(it)), "{findings}");
    assert!(!findings.contains(CLUSTER_SECRET), "{findings}");
}

#[tokio::test]
async fn node_logs_unreachable_advertise_address() {
    tidings_tests::reserve_nodes(2);
    let key = generate_cluster_key();
    let mut first = cluster_node_builder("a", &key).start().await;
    let wrong = port::free_loopback_address();
    let node = cluster_node_builder("b", &key)
        .with_setting("cluster.seeds", json!([first.cluster_address()]));
    let node = node
        .with_setting("cluster.advertise", wrong.as_str())
        .start_without_waiting();
    node.wait_for_log(&format!("must reach this one at {wrong}"))
        .await;
    // Kill the node: a drain would wait in vain to replicate its cookie secret to the unreachable
    // peer.
    first.force_kill();
}

#[tokio::test]
async fn killed_node_rejoins_at_new_address() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let moved = port::free_loopback_address();
    cluster["b"].force_kill();
    cluster["b"].set_config_value("cluster.listen", moved.as_str());
    cluster["b"].start_again().await;
    cluster.wait_until_nodes_synced().await;
    assert_eq!(cluster["a"].peer_status("b").await["address"], moved);
}

/// Replaces a node's only peer `count` times, each time under a new name.
async fn replace_peer_repeatedly(count: usize) {
    tidings_tests::reserve_nodes(3);
    let key = generate_cluster_key();
    let witness = cluster_node_builder("witness", &key).start().await;
    let start = async |number: usize| {
        let node = cluster_node_builder(&format!("pod-{number}"), &key);
        let seeds = json!([witness.cluster_address()]);
        node.with_setting("cluster.seeds", seeds).start().await
    };
    let mut node = start(0).await;
    for number in 1..=count {
        let next = start(number).await;
        assert!(node.terminate_and_wait().await.success());
        witness
            .wait_for_log(&format!("a peer has left peer=pod-{}", number - 1))
            .await;
        node = next;
    }
    let new_node = start(count + 1).await;
    let names: Vec<_> = list_peers(&new_node)
        .iter()
        .map(|it| it["name"].clone())
        .collect();
    assert_eq!(names, [format!("pod-{count}"), "witness".to_owned()]);
    let series = witness.fetch_metrics_page().await;
    let series = series.matches("tidings_cluster_peer_alive{").count();
    assert!(series <= 2 + 8, "{series} peers have metrics");
    assert!(
        !witness.log_output().contains("a peer is down"),
        "{}",
        witness.log_output()
    );
}

#[tokio::test]
async fn new_node_does_not_learn_of_departed_peers() {
    replace_peer_repeatedly(1).await;
}

#[tokio::test]
#[ignore = "five minutes; tests/run --long runs it"]
async fn departed_peers_stay_bounded_after_many_replacements() {
    replace_peer_repeatedly(70).await;
}

/// Gossip is compressed from about ten nodes on. With names this long, six nodes are enough.
#[tokio::test]
async fn nodes_form_a_cluster_with_compressed_gossip() {
    let names = ["a", "b", "c", "d", "e", "f"].map(|letter| &*letter.repeat(60).leak());
    let cluster = ClusterBuilder::with_nodes(names)
        .with_config_value("log.level", "info,tidings_cluster::net::outbound=trace")
        .start()
        .await;
    cluster.wait_for_slot_owners(&names).await;
    for name in names {
        cluster[name].wait_for_log("compressed gossip").await;
    }
}

/// The nodes stop one by one, so the last has seen all of its peers leave.
#[tokio::test]
async fn restarted_nodes_find_each_other_without_their_seed() {
    let mut cluster = ClusterBuilder::with_nodes(["seed", "b", "c"]).start().await;
    cluster.wait_for_slot_owners(&["seed", "b", "c"]).await;
    let seeds = json!([cluster["seed"].cluster_address()]);
    for name in ["seed", "b", "c"] {
        cluster[name].terminate_and_wait().await;
        cluster[name].set_config_value("cluster.seeds", seeds.clone());
    }
    cluster.start_again(&["b", "c"]).await;
    cluster.wait_for_peer_liveness("b", "c", true).await;
}

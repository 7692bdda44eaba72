//! Runs the `kit` profile's black-box drivers against three nodes. They use the unmodified
//! JavaScript client to check what users of Socket.IO's cluster adapters rely on.

use std::path::Path;

use futures_util::future::join_all;
use tidings_tests::cluster::generate_cluster_key;
use tidings_tests::{ClientScript, ConformanceServer, ServerProfile, cases, port};

const NODE_COUNT: usize = 3;

/// Starts a cluster of three conformance servers.
async fn start_three_servers(dir: &Path) -> Vec<ConformanceServer> {
    tidings_tests::reserve_nodes(NODE_COUNT);
    let key = dir.join("cluster.key");
    std::fs::write(&key, generate_cluster_key()).expect("failed to write the cluster key");
    let addresses: Vec<String> = (0..NODE_COUNT)
        .map(|_| port::free_loopback_address())
        .collect();
    let nodes = addresses.iter().enumerate().map(|(n, address)| {
        let file = dir.join(format!("node-{n}.toml"));
        let config = format!(
            "[node]\nname = \"node-{n}\"\ndata_dir = {:?}\n[auth]\nmode = \"none\"\n\
             [cluster]\nkey = {key:?}\nlisten = {address:?}\nsize = {NODE_COUNT}\nseeds = {addresses:?}\n",
            dir.join(format!("data-{n}"))
        );
        std::fs::write(&file, config).expect("failed to write the configuration");
        async move {
            let file = file.to_str().expect("a path in UTF-8");
            ConformanceServer::start_with_args(ServerProfile::ControlApi, &["--config", file]).await
        }
    });
    join_all(nodes).await
}

async fn run_conformance_client_script(transports: &str) {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let servers = start_three_servers(dir.path()).await;
    let mut script = ClientScript::javascript("kit-cluster.mjs").args(["--transports", transports]);
    for server in &servers {
        script = script.arg(server.url());
    }
    script.run().await;
}

cases! {
    driver_passes_over_websocket: run_conformance_client_script("websocket"),
    driver_passes_with_upgrade: run_conformance_client_script("polling,websocket"),
}

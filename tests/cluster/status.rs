//! Tests that operators see each node once, however often it has restarted, and see how nodes
//! differ.

use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{ClusterBuilder, RawHttpClient, RunningNode, eventually};

/// Returns a node's entries for `peer` in the API, in `tidings cluster status`, and in the metrics.
async fn fetch_peer_status_entries(
    observer: &RunningNode,
    peer: &str,
) -> (Vec<Value>, Vec<String>, Vec<String>) {
    let status = observer.cluster_status().await;
    let peers = status["peers"].as_array().cloned().unwrap_or_default();
    let out = observer.run_cli_expecting_success(&["cluster", "status"], "");
    let is_peer = |line: &&str| line.split_whitespace().next() == Some(peer);
    let rows = out.lines().filter(is_peer).map(str::to_owned).collect();
    let key = format!("Bearer {API_KEY}");
    let headers = [("Authorization", key.as_str())];
    let metrics = RawHttpClient::request_on_new_connection(
        observer.private_address(),
        "GET",
        "/metrics",
        &headers,
        b"",
    )
    .await;
    let alive = format!("tidings_cluster_peer_alive{{peer=\"{peer}\"}}");
    let series = metrics
        .text()
        .lines()
        .filter(|line| line.starts_with(&alive));
    (peers, rows, series.map(str::to_owned).collect())
}

#[tokio::test]
async fn restarted_node_is_listed_once() {
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"]).start().await;
    let mut states = Vec::new();
    for dies in [true, false, true] {
        match dies {
            true => cluster["b"].force_kill(),
            false => assert!(cluster["b"].terminate_and_wait().await.success()),
        }
        cluster.wait_for_peer_liveness("a", "b", false).await;
        let (peers, rows, series) = fetch_peer_status_entries(&cluster["a"], "b").await;
        assert_eq!(
            (peers.len(), rows.len(), series.len()),
            (1, 1, 1),
            "{peers:#?}"
        );
        let cells: Vec<&str> = rows[0].split_whitespace().collect();
        // The link column may contain two words.
        let [_, _, _, state, clients, .., rooms, in_step, _] = cells[..] else {
            panic!("{rows:?}");
        };
        assert_eq!([clients, rooms, in_step], ["-"; 3], "{rows:?}");
        states.push(state.to_owned());
        cluster["b"].start_again().await;
        cluster.wait_until_nodes_synced().await;
        let (peers, rows, series) = fetch_peer_status_entries(&cluster["a"], "b").await;
        assert_eq!(
            (peers.len(), rows.len(), series.len()),
            (1, 1, 1),
            "{peers:#?}"
        );
        assert_eq!(peers[0]["alive"], true);
        assert!(
            series[0].ends_with(" 1") && rows[0].contains("ready"),
            "{series:?} {rows:?}"
        );
    }
    assert_eq!(states, ["dead", "left", "dead"]);

    // A node that will not return can be removed from the listings.
    let slots = cluster["a"].slot_ownership().await;
    let counted = slots["counted"].as_array().cloned().unwrap_or_default();
    let b = counted.iter().find(|node| node["name"] == "b");
    let id = b
        .and_then(|node| node["id"].as_str())
        .expect("node b is not in the roster");
    assert!(cluster["b"].terminate_and_wait().await.success());
    cluster.wait_for_peer_liveness("a", "b", false).await;
    let mistyped =
        cluster["a"].run_cli_expecting_success(&["cluster", "forget", "0123456789abcdef"], "");
    assert!(mistyped.contains("was not a quorum member"), "{mistyped}");
    cluster["a"].run_cli_expecting_success(&["cluster", "forget", id], "");
    eventually("node b is forgotten", async || {
        cluster["a"].cluster_status().await["peers"] == json!([])
    })
    .await;
    assert_eq!(
        fetch_peer_status_entries(&cluster["a"], "b").await.2,
        [""; 0]
    );
}

#[tokio::test]
async fn commands_warn_of_differing_channels_and_of_forgetting_a_live_node() {
    // A reload cannot add the first recoverable channel.
    let mut cluster = ClusterBuilder::with_nodes(["a", "b"])
        .with_toml_tables("[channels.inbox]\nrooms = ['inbox']\nclass = 'recoverable'\n")
        .start()
        .await;
    let chat = "[channels.chat]\nrooms = ['chat']\nclass = 'live'\n";
    let typing = format!("{chat}client_events = ['typing']\n");
    let alerts = "[channels.alerts]\nrooms = ['alerts']\nclass = 'recoverable'\n";
    let log = "[channels.log]\nrooms = ['log']\nclass = 'recoverable'\n";
    for (name, tables) in [
        ("a", chat.to_owned() + log),
        ("b", typing + alerts + log + "history = true\n"),
    ] {
        cluster[name].add_toml_tables(&tables);
        let (status, output) = cluster[name].reload_config();
        assert!(status.success(), "{output}");
    }
    let expected = json!([
        {"name": "alerts", "here": null, "there": "recoverable"},
        {"name": "chat", "here": "live", "there": "live"},
        {"name": "log", "here": "recoverable", "there": "recoverable"},
    ]);
    eventually("a knows the channels of b", async || {
        cluster["a"].peer_status("b").await["differingChannels"] == expected
    })
    .await;
    for command in [&["cluster", "status"][..], &["doctor"]] {
        let output = cluster["a"].run_cli(command, "").1;
        for line in [
            "channel alerts differs: it is missing here and recoverable on b",
            "channel chat differs: it has other settings on b",
        ] {
            assert!(output.contains(line), "{output}");
        }
        assert!(!output.contains("its clock differs"), "{output}");
    }

    let slots = cluster["b"].slot_ownership().await;
    let id = slots["node"].as_str().expect("an id");
    eventually("b is in the roster", async || {
        cluster["a"].slot_ownership().await["counted"]
            .to_string()
            .contains(id)
    })
    .await;
    let (status, _, warning) = cluster["a"].run_cli(&["cluster", "forget", id], "");
    assert!(
        status.success() && warning.contains("b is alive"),
        "{warning}"
    );
}

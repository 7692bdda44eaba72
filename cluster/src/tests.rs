//! Tests with real links and the real chitchat.

use super::*;

async fn start_node(name: &str, key: &str, seeds: Vec<String>) -> Cluster {
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config {
        cluster_name: "test".into(),
        cluster_label: String::new(),
        node_name: name.into(),
        node_generation: 1,
        program_version: String::new(),
        listen_address: address,
        advertised_address: address,
        cluster_key: ClusterKey::from_pem(key).unwrap(),
        seeds,
        cluster_size: Some(3),
        standing: Standing::Unidentified,
        was_cluster_member: false,
        empty_room_retention: Duration::ZERO,
        max_peer_queue_bytes: 1 << 20,
        grace_period: Duration::ZERO,
    };
    let cluster = Cluster::start(config, Arc::new(())).await.unwrap();
    cluster.confirm_roster();
    cluster.wait_until_ready().await;
    cluster
}

#[tokio::test]
async fn stuck_gossip_is_reported_at_both_ends_of_its_links() {
    let scenario = async {
        let key = ClusterKey::generate().unwrap();
        let a = start_node("a", &key, Vec::new()).await;
        let b = start_node("b", &key, vec![a.address().to_string()]).await;
        let c = start_node("c", &key, vec![a.address().to_string()]).await;
        let gossip = c.gossip.chitchat();
        let _held = gossip.lock().await;
        while [&a, &b, &c].iter().any(|it| it.gossip_faults().is_empty()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for node in [a, b] {
            assert_eq!(node.gossip_faults(), [("c".into(), GossipFault::Stuck)]);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), scenario)
        .await
        .expect("no report within a minute");
}

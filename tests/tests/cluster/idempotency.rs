//! An emit that is repeated at another node: whoever had it does not get it again.

use serde_json::json;
use tidings_tests::{Cluster, SILENCE};

const CHANNELS: &str = "
[channels.kept]
rooms = ['kept']
class = 'recoverable'
[channels.chat]
rooms = ['chat']
";

#[tokio::test]
async fn of_an_emit_to_live_and_recoverable_rooms_reach_nobody_twice() {
    let cluster = Cluster::of(["a", "b", "c"]).tables(CHANNELS).start().await;
    cluster.owned_by(&cluster.names()).await;
    let mut clients = Vec::new();
    for name in cluster.names() {
        for channel in ["kept", "chat"] {
            let mut client = cluster[name].guest(&format!("{name}-{channel}")).await;
            let subscribe = format!("subscribe:{channel}");
            assert_eq!(client.ask(&subscribe, json!({})).await["ok"], true);
            clients.push(client);
        }
    }
    for name in ["a", "b", "a", "c"] {
        let emit = json!({"rooms": ["chat", "kept"], "event": "e", "id": "one"});
        cluster[name].emit(emit).await;
    }
    for client in &mut clients {
        client.expect("e").await;
    }
    for client in &mut clients {
        client.silent_for(SILENCE).await;
    }
}

//! Tests for the installed Node.js and Python emitter packages.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::{
    Certificate, ClientScript, EngineWsClient, NodeBuilder, RawHttpClient, RunningNode,
    node::API_KEY,
};
use tokio::time::sleep;

/// Prepares a JavaScript or Python script (by file extension) to run against `node`.
fn build_emitter_script(file: &str, node: &RunningNode) -> ClientScript {
    let script = match file.ends_with(".py") {
        true => ClientScript::python(file),
        false => ClientScript::javascript(file),
    };
    script
        .env("TIDINGS_URL", &node.private_url())
        .env("TIDINGS_API_KEY", API_KEY)
}

#[tokio::test]
async fn trades_arrive_once_and_in_order_across_node_crashes() {
    for file in ["emitter/trades.mjs", "emitter/trades.py"] {
        let mut node = NodeBuilder::new().start().await;
        let mut backend = build_emitter_script(file, &node).start();
        backend.wait_for_line("begins").await;
        for _ in 0..2 {
            sleep(Duration::from_millis(300)).await;
            node.force_kill();
            sleep(Duration::from_millis(200)).await;
            node.start_again().await;
        }
        backend.wait_for_line("all there true troubles true").await;
        let path = "/api/v1/rooms/trades:ann/history?limit=1000";
        let history = node.api_get(path).await;
        let events = history["events"].as_array().expect("JSON array");
        let numbers: Vec<_> = events.iter().map(|it| it["args"][0]["n"].clone()).collect();
        let expected: Vec<_> = (0..1000).map(Value::from).collect();
        assert_eq!(numbers, expected, "{file}");
    }
}

#[tokio::test]
async fn each_emitter_method_reaches_its_targets() {
    let news = "[[namespaces]]\nname = '/'\n[[namespaces]]\nname = '/news'\n";
    let node = NodeBuilder::new()
        .toml_tables(news)
        .with_setting("limits.api_body", "1MB");
    let node = node.start().await;
    for file in ["emitter/whom.mjs", "emitter/whom.py"] {
        let mut client = EngineWsClient::open(node.public_address(), "/socket.io/")
            .await
            .0;
        let session = node.create_session("ann").await;
        for namespace in ["", "/news,"] {
            client
                .send(&format!("40{namespace}{}", session.auth_payload()))
                .await;
            let packet = client.recv_text_skipping_pings().await;
            assert!(packet.starts_with(&format!("40{namespace}")), "{packet}");
        }
        let printed = build_emitter_script(file, &node).run().await;
        let expected = [
            json!(["to all", 1, [2], {"three": "3"}]),
            json!(["to ann"]),
            json!(["elsewhere"]),
            json!(["perhaps", null]),
            json!(["watchlist:quote", {"symbol": "EUR/USD", "bid": 1.5}]),
            json!(["last"]),
        ];
        for expected in expected {
            let packet = client.recv_text_skipping_pings().await;
            let start = packet.find('[').expect("an event");
            let mut event: Value = serde_json::from_str(&packet[start..]).expect("JSON");
            // Strip the offset that recoverable clients get after the arguments.
            let len = expected.as_array().map_or(0, Vec::len);
            event.as_array_mut().expect("JSON array").truncate(len);
            assert_eq!(event, expected, "{file}");
        }
        let dropped: Vec<_> = printed
            .lines()
            .map(|line| line.split(" - ").next())
            .collect();
        let expected = [
            "circle",
            "connect",
            "to none",
            "watchlist:quote",
            "long",
            "unsent",
        ];
        assert_eq!(dropped, expected.map(Some), "{file}: {printed}");
    }
}

#[tokio::test]
async fn forked_processes_deliver_all_their_emits() {
    let node = NodeBuilder::new().start().await;
    let names = build_emitter_script("emitter/forks.py", &node).run().await;
    let path = "/api/v1/rooms/trades:ann/history?limit=1000";
    let history = node.api_get(path).await;
    let events = history["events"].as_array().expect("JSON array").iter();
    let mut arrived: Vec<_> = events.map(|it| it["args"][0]["id"].clone()).collect();
    let trades = |name| (0..10).map(move |n| Value::from(format!("{name} {n}")));
    let mut sent: Vec<_> = names.lines().flat_map(trades).collect();
    assert_eq!(sent.len(), 80);
    for list in [&mut arrived, &mut sent] {
        list.sort_by_key(Value::to_string);
    }
    assert_eq!(arrived, sent);
}

#[tokio::test]
async fn addresses_are_normalized_or_rejected_with_reason() {
    let node = NodeBuilder::new().start().await;
    let (private, public) = (node.private_address(), node.public_url());
    let reachable = [
        private.to_owned(),
        format!("\"http://{private}\""),
        format!("'{private}/'"),
        format!(" HTTP://{private}/api/v1/ \n"),
        format!("http://ann:secret@{private}"),
        format!("{private},{public}"),
    ];
    let others = [
        (public.clone(), format!("is {public} its private listener")),
        (
            format!("https://{private}"),
            "the listener does not use TLS".into(),
        ),
        (format!("redis://{private}"), "must begin with http".into()),
        ("::1:8081".into(), "put an IPv6 address in brackets".into()),
        (format!("http://{private} # ours"), "must be a URL".into()),
        ("http://ann:secret@[::1".into(), "http://***@[::1".into()),
    ];
    let reachable = reachable.map(|it| (it, "reached".to_owned()));
    let cases: Vec<_> = reachable.into_iter().chain(others).collect();
    for file in ["emitter/address.mjs", "emitter/address.py"] {
        let addresses = cases.iter().map(|(address, _)| &**address);
        let output = build_emitter_script(file, &node)
            .args(addresses)
            .run()
            .await;
        assert_eq!(output.lines().count(), cases.len(), "{file}: {output}");
        for (output, (address, expected)) in output.lines().zip(&cases) {
            assert!(output.contains(expected), "{file}: {address}: {output}");
        }
    }
}

#[tokio::test]
async fn tls_connection_requires_trusted_ca() {
    let certificate = Certificate::new();
    let node = NodeBuilder::new().with_tls(&certificate);
    let ca_file = node.write_file("authority.pem", &certificate.ca_pem);
    let node = node.start().await;
    // On loopback only the public listener uses TLS. The "wrong listener" error proves that the
    // handshake succeeded.
    let address = format!("https://{}", node.public_address());
    for file in ["emitter/address.mjs", "emitter/address.py"] {
        let address_script = || build_emitter_script(file, &node).arg(&address);
        let output = address_script().arg(node.public_address()).run().await;
        assert!(output.contains("certificate"), "{file}: {output}");
        assert!(
            output.contains("the listener requires TLS"),
            "{file}: {output}"
        );
        let output = address_script().env("AUTHORITY", &ca_file).run().await;
        assert!(output.contains("its private listener"), "{file}: {output}");
        let output = address_script().env("AUTHORITY", "/no/such").run().await;
        assert!(output.contains("cannot be used"), "{file}: {output}");
    }
}

#[tokio::test]
async fn trading_routes_can_be_batched_and_are_idempotent() {
    let node = NodeBuilder::new().start().await;
    let path = "/api/v1/users/ann/trades/executed";
    let batch = json!([
        {"path": path, "data": {"n": 1}, "id": "one"},
        {"room": "news", "event": "headline"},
        {"path": path, "data": {"n": 1}, "id": "one"},
        {"path": "/api/v1/emit", "data": {}},
        {"path": "/api/v1/nowhere"},
    ]);
    let response = node.api_post("emit/batch", batch).await;
    let results = response["results"].as_array().expect("JSON array");
    assert_eq!(results[0]["id"], "one");
    assert_eq!(
        results[0], results[2],
        "a duplicate must get the original result"
    );
    assert_eq!(results[3]["error"]["code"], "invalid_params");
    assert_eq!(results[4]["error"]["code"], "not_found");

    // On the dedicated route, the id goes in the `Idempotency-Key` header.
    for (id, status, error) in [
        ("one", 202, Value::Null),
        ("é", 400, json!("invalid_params")),
    ] {
        let key = format!("Bearer {API_KEY}");
        let headers = [("Authorization", &*key), ("Idempotency-Key", id)];
        let response = RawHttpClient::request_on_new_connection(
            node.private_address(),
            "POST",
            path,
            &headers,
            b"{\"n\":1}",
        )
        .await;
        let code = &response.json()["error"]["code"];
        assert_eq!((response.status, code), (status, &error));
    }
    let path = "/api/v1/rooms/trades:ann/history";
    let history = node.api_get(path).await;
    assert_eq!(history["events"].as_array().map(Vec::len), Some(1));
}

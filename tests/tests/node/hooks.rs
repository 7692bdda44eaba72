//! Hooks: an application that is told of clients by requests, and answers their events.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{EnginePolling, EngineWs, Hooked, Node, RunningNode, sio::Failure};
use tokio::time::sleep;

const CHANNELS: &str = "[channels.news]\nrooms = ['news']\n[channels.orders]\n
                        rooms = ['orders:{user}']\nclass = 'recoverable'\n";

/// A node that tells the server of these events, with a channel of news.
async fn node(server: &Hooked, events: &[&str]) -> RunningNode {
    let tables = server.tables(events) + CHANNELS;
    let node = Node::new().config("limits.events_per_minute_per_user", 0);
    node.tables(&tables).start().await
}

fn code(answer: &Value) -> &str {
    assert_eq!(answer["ok"], false, "{answer}");
    answer["error"]["code"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn an_event_is_answered_after_what_the_answer_asks_for() {
    let server = Hooked::start(|event| match event["event"].as_str() {
        Some("order:place") => json!({
            "ack": [{"placed": event["args"][0]["symbol"]}, 2],
            "do": [
                {"join": "desk"},
                {"emit": {"room": "desk", "event": "placed", "data": event["user"]}},
                {"leave": ["desk"]},
                {"emit": {"room": "desk", "event": "for nobody"}},
                {"emit": {"user": "ann", "event": "yours", "args": [1, {"base64": "AQI="}]}},
            ],
        }),
        Some("order:cancel") => json!({"refuse": {"code": "too_late", "message": "it is filled"}}),
        _ => Value::Null,
    });
    let server = server.await;
    let node = node(&server, &["order:*"]).await;
    let mut ann = node.client_of("ann").await;
    let answer = ann
        .emit_with_ack("order:place", json!([{"symbol": "AAPL"}, 1.5]))
        .await;
    assert_eq!(answer, [json!({"placed": "AAPL"}), json!(2)]);
    // They came before the answer.
    assert_eq!(ann.expect("placed").await.args[0], "ann");
    assert_eq!(ann.expect("yours").await.args[0], 1);

    let answer = ann.ask("order:cancel", json!({})).await;
    assert_eq!(
        answer["error"],
        json!({"code": "too_late", "message": "it is filled"})
    );
    ann.emit("order:cancel", json!([])).await;
    assert_eq!(ann.expect("error").await.args[0]["code"], "too_late");
    assert_eq!(
        ann.emit_with_ack("order:other", json!([])).await,
        [] as [Value; 0]
    );
    assert_eq!(code(&ann.ask("other", json!({})).await), "unknown_event");
    // What only the node says cannot be said by a client.
    let answer = ann.ask("snapshot:news", json!({})).await;
    assert_eq!(code(&answer), "unknown_event");

    let first = &server.events()[0];
    assert_eq!(first["args"], json!([{"symbol": "AAPL"}, 1.5]));
    let about = [
        &first["socket"],
        &first["user"],
        &first["namespace"],
        &first["ack"],
    ];
    assert_eq!(
        about,
        [&json!(ann.sid()), &json!("ann"), &json!("/"), &json!(true)]
    );
}

#[tokio::test]
async fn events_of_one_client_are_dealt_with_one_after_the_other_and_those_of_many_at_once() {
    let server = Hooked::start(|event| json!({"ack": [event["args"][0]]})).await;
    server.slow(Duration::from_millis(50));
    let node = node(&server, &["*"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.client_of(&format!("u{user}")).await);
    }
    let begun = Instant::now();
    for number in 0..20 {
        for client in &mut clients {
            client.emit("e", json!([number])).await;
        }
    }
    for client in &mut clients {
        assert_eq!(client.ask("last", json!("l")).await, "l");
    }
    let took = begun.elapsed();
    let requests = server.requests();
    assert!(requests.len() < 100, "they are joined: {}", requests.len());
    assert!(
        took < Duration::from_secs(5),
        "clients do not wait for one another: {took:?}"
    );
    for client in &clients {
        let events = server.events();
        let of = events.iter().filter(|it| it["socket"] == client.sid());
        let (args, seqs): (Vec<_>, Vec<_>) = of
            .map(|it| (it["args"][0].clone(), it["seq"].as_u64()))
            .unzip();
        let expected: Vec<Value> = (0..20).map(Value::from).chain([json!("l")]).collect();
        assert_eq!(args, expected);
        assert!(seqs.is_sorted_by(|a, b| a < b));
    }
}

#[tokio::test]
async fn who_may_subscribe_and_what_subscribers_get_first_is_the_applications_to_say() {
    let server = Hooked::start(
        |event| match (event["event"].as_str(), event["user"].as_str()) {
            (Some("subscribe:news"), Some("eve")) => json!({"refuse": {"message": "not you"}}),
            (Some("snapshot:news"), _) => json!({"snapshot": {"of": event["rooms"], "n": 1.50}}),
            _ => Value::Null,
        },
    );
    let server = server.await;
    let node = node(
        &server,
        &["subscribe:news", "snapshot:*", "subscribe:orders"],
    )
    .await;
    let mut eve = node.client_of("eve").await;
    let answer = eve.ask("subscribe:news", json!({})).await;
    assert_eq!(
        answer["error"],
        json!({"code": "forbidden", "message": "not you"})
    );
    let mut ann = node.client_of("ann").await;
    let answer = ann.subscribe("news", json!({})).await;
    assert_eq!(answer["snapshot"], json!({"of": ["news"], "n": 1.5}));
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.expect("headline").await;
    eve.silent_for(Duration::from_millis(200)).await;
    assert_eq!(ann.ask("unsubscribe:news", json!({})).await["ok"], true);
    // Without a snapshot to give, there is none.
    let answer = ann.ask("subscribe:orders", json!({})).await;
    assert_eq!(answer["snapshot"], Value::Null);
    server.fail(500, 1);
    let answer = eve.ask("subscribe:orders", json!({})).await;
    assert_eq!(code(&answer), "unavailable", "nobody is let in unasked");
}

#[tokio::test]
async fn what_may_pass_is_tried_again_with_the_same_id_and_what_is_wrong_is_not() {
    let mut server = Hooked::start(|_| json!({"ack": ["ok"]})).await;
    let node = node(&server, &["*"]).await;
    let mut ann = node.client_of("ann").await;
    for status in [429, 502, 503, 504] {
        server.fail(status, 2);
        assert_eq!(ann.ask("e", json!(status)).await, "ok");
        let events = server.events();
        let ids: Vec<_> = events.iter().filter(|it| it["args"][0] == status).collect();
        assert_eq!(ids.len(), 3);
        assert!(ids.iter().all(|it| it["id"] == ids[0]["id"]));
    }
    for status in [302, 400, 500] {
        server.fail(status, 1);
        let answer = ann.ask("e", json!(status)).await;
        assert_eq!(code(&answer), "unavailable");
        let events = server.events();
        let count = events.iter().filter(|it| it["args"][0] == status).count();
        assert_eq!(count, 1, "{status}");
    }
    server.down().await;
    ann.emit("e", json!(["while it is away"])).await;
    sleep(Duration::from_millis(500)).await;
    server.up().await;
    assert_eq!(ann.ask("e", json!("after")).await, "ok");
    server.heard("e", 1).await;
    let all = server.events();
    assert!(all.iter().any(|it| it["args"][0] == "while it is away"));

    server.down().await;
    let begun = Instant::now();
    assert_eq!(code(&ann.ask("e", json!("for long")).await), "unavailable");
    assert!(begun.elapsed() >= Duration::from_secs(2), "it was tried");
    let health = node.health().await;
    let trouble = health["hooks"][0]["trouble"]
        .as_str()
        .expect("there is trouble");
    assert!(trouble.contains("refused"), "{trouble}");
}

#[tokio::test]
async fn a_slow_server_keeps_ten_thousand_events_waiting_and_nobody_else() {
    let server = Hooked::start(|_| Value::Null).await;
    server.slow(Duration::from_secs(60));
    let node = node(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..101 {
        clients.push(node.client_of(&format!("u{user}")).await);
    }
    for client in &mut clients {
        for number in 0..100 {
            client.emit("e", json!([number])).await;
        }
    }
    let first = &mut clients[0];
    assert_eq!(code(&first.ask("e", json!({})).await), "unavailable");
    let begun = Instant::now();
    first.subscribe("news", json!({})).await;
    node.client_of("late").await;
    let took = begun.elapsed();
    assert!(
        took < Duration::from_secs(2),
        "others do not wait: {took:?}"
    );
    let told = first.expect("error").await;
    assert_eq!(told.args[0]["code"], "unavailable");
}

#[tokio::test]
async fn a_client_comes_in_once_the_application_has_heard_of_it() {
    let server = Hooked::start(|event| {
        if event["event"] == "connect" && event["user"] == "eve" {
            return json!({"refuse": {"code": "banned", "message": "go away"}});
        }
        json!({"do": [{"emit": {"room": event["socket"], "event": "welcome"}}]})
    });
    let server = server.await;
    let node = node(&server, &["connect"]).await;
    let eve = node.client().auth(node.session("eve").await.auth());
    let error = eve.connect_error().await;
    assert_eq!(
        error,
        json!({"message": "go away", "data": {"code": "banned"}})
    );

    node.client_of("ann").await.expect("welcome").await;
    let event = server.heard("connect", 2).await.remove(1);
    assert_eq!(event["args"][0]["recovered"], false);
    assert_eq!(event["args"][0]["transport"], "websocket");

    server.fail(500, 1);
    let ann = node.client().auth(node.session("ann").await.auth());
    assert!(ann.connect().await.is_err(), "she is to try again");
    ann.connect()
        .await
        .expect("it answers")
        .expect("welcome")
        .await;
}

#[tokio::test]
async fn nothing_reaches_a_client_that_is_not_let_in_yet() {
    let server = Hooked::start(|event| json!({"do": [{"join": event["user"]}]})).await;
    server.slow(Duration::from_millis(400));
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let (mut ann, ()) = tokio::join!(node.connected(&session), async {
        sleep(Duration::from_millis(200)).await;
        node.emit(json!({"user": "ann", "event": "meanwhile"}))
            .await;
    });
    ann.expect("meanwhile").await;
    node.emit(json!({"room": "ann", "event": "joined"})).await;
    ann.expect("joined").await;
}

#[tokio::test]
async fn who_comes_back_is_put_into_rooms_before_what_is_sent_there() {
    let server = Hooked::start(|event| {
        let room = match event["args"][0]["recovered"].as_bool() {
            Some(true) => "orders:desk",
            _ => "orders:all",
        };
        json!({"do": [{"join": room}, {"emit": {"room": room, "event": "for", "data": room}}]})
    });
    let server = server.await;
    let tables = server.tables(&["connect"])
        + "[channels.orders]\nrooms = ['orders:{room}']\nclass = 'recoverable'\n";
    let node = Node::new().tables(&tables).start().await;
    let session = node.session("ann").await;
    let mut ann = node.connected(&session).await;
    assert_eq!(ann.expect("for").await.args[0], "orders:all");
    for _ in 0..2 {
        let back = ann.cut();
        node.emit(json!({"room": "orders:all", "event": "missed"}))
            .await;
        let begun = Instant::now();
        ann = node.reconnected(&session, &back).await;
        let took = begun.elapsed();
        assert!(took < Duration::from_secs(2), "{took:?}");
        assert!(ann.recovered());
        ann.expect("missed").await;
        assert_eq!(ann.expect("for").await.args[0], "orders:desk");
        node.emit(json!({"room": "orders:desk", "event": "later"}))
            .await;
        ann.expect("later").await;
    }
}

#[tokio::test]
async fn a_session_that_ends_while_the_application_decides_keeps_nobody_waiting() {
    let server = Hooked::start(|_| Value::Null).await;
    server.slow(Duration::from_secs(1));
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let ann = node.client().auth(session.auth());
    let (first, ()) = tokio::join!(ann.connect(), async {
        server.heard("connect", 1).await;
        node.end_session(&session).await;
    });
    assert!(matches!(first, Err(Failure::Closed(_))));
    ann.connect_error().await;
}

#[tokio::test]
async fn what_a_client_gives_up_meanwhile_is_not_joined() {
    let server = Hooked::start(|_| Value::Null).await;
    server.slow(Duration::from_millis(300));
    let node = node(&server, &["subscribe:news"]).await;
    let mut ann = node.client_of("ann").await;
    ann.emit("subscribe:news", json!([])).await;
    assert_eq!(ann.ask("unsubscribe:news", json!({})).await["ok"], true);
    server.heard("subscribe:news", 1).await;
    sleep(Duration::from_millis(600)).await;
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.silent_for(Duration::from_millis(300)).await;
    assert_eq!(
        ann.ask("subscribe:news", json!({})).await["joined"],
        json!(["news"])
    );
}

#[tokio::test]
async fn an_event_that_breaks_the_server_spoils_no_others() {
    let server = Hooked::start(|event| match event["args"][0].as_str() {
        // As if it were not JSON.
        Some("bad") => json!({"ack": "no list"}),
        _ => json!({"ack": [event["args"][0]]}),
    });
    let server = server.await;
    server.slow(Duration::from_millis(100));
    let node = node(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.client_of(&format!("u{user}")).await);
    }
    let asked = clients
        .iter_mut()
        .enumerate()
        .map(async |(number, client)| {
            let arg = if number == 5 { "bad" } else { "good" };
            client.ask("e", json!(arg)).await
        });
    let answers = join_all(asked).await;
    for (number, answer) in answers.iter().enumerate() {
        match number {
            5 => assert_eq!(code(answer), "unavailable"),
            _ => assert_eq!(answer, "good"),
        }
    }
}

#[tokio::test]
async fn each_end_is_told_though_the_node_was_killed_unless_the_client_is_back() {
    let server = Hooked::start(|_| Value::Null).await;
    let mut node = node(&server, &["connect", "disconnect"]).await;
    let session = node.session("ann").await;
    let ann = node.connected(&session).await;
    let sid = ann.sid().to_owned();
    let back = ann.cut();
    sleep(Duration::from_secs(1)).await;
    let ann = node.reconnected(&session, &back).await;
    assert!(ann.recovered());
    let bob = node.client_of("bob").await;
    let bobs = bob.sid().to_owned();
    server.heard("connect", 3).await;
    let begun = Instant::now();
    bob.disconnect().await;
    let event = server.heard("disconnect", 1).await.remove(0);
    assert_eq!(event["socket"], bobs, "ann is back");
    assert_eq!(event["args"], json!(["client namespace disconnect"]));
    assert!(
        begun.elapsed() >= Duration::from_secs(2),
        "he could come back"
    );

    // Two that the node does not see go, of whom one comes back.
    let cleo = node.client_of("cleo").await;
    let cleos = cleo.sid().to_owned();
    server.heard("connect", 4).await;
    node.kill9();
    let back = ann.cut();
    // The application is at another URL from now on.
    let tables = server.tables(&["connect", "disconnect"]);
    node.replace_tables(&(CHANNELS.to_owned() + &tables.replace("/hook", "/moved")));
    node.start_again().await;
    let ann = node.reconnected(&session, &back).await;
    assert!(ann.recovered() && ann.sid() == sid);
    // The first time it is not heard.
    server.fail(500, 1);
    server.heard("disconnect", 2).await;
    let ends = server.heard("disconnect", 3).await;
    let sockets: Vec<_> = ends.iter().map(|it| it["socket"].clone()).collect();
    assert_eq!(sockets, [json!(bobs), json!(cleos), json!(cleos)]);
    assert_eq!(ends[1]["id"], ends[2]["id"], "the application can tell");
    let last = server.requests().pop().expect("there were some");
    assert_eq!(last.path, "/moved");
}

#[tokio::test]
async fn a_secret_in_the_url_is_shown_nowhere() {
    const SECRET: &str = "9f86d081884c7d65";
    let server = Hooked::start(|_| Value::Null).await;
    let one = format!("/hooks/{SECRET}?token=very-{SECRET}");
    let two = format!("/hooks/other-{SECRET}?token={SECRET}");
    let tables = [("e", &one), ("f", &two)];
    let tables = tables.map(|(event, path)| server.tables(&[event]).replace("/hook", path));
    let tables = tables.concat();
    let node = Node::new().tables(&tables).start().await;
    server.fail(500, 1);
    let mut ann = node.client_of("ann").await;
    assert_eq!(code(&ann.ask("e", json!(1)).await), "unavailable");
    assert_eq!(server.requests()[0].path, one);

    let metrics = node.metrics().await;
    let shown = server.url().replace("/hook", "/hooks/***?token=***");
    for url in [shown.clone(), format!("{shown} (2)")] {
        let sample = format!("tidings_hook_waiting{{url={url:?}}} 0");
        assert!(metrics.contains(&sample), "{metrics}");
    }
    let health = node.health().await;
    assert_eq!(health["hooks"][0]["url"], shown);
    let mut said = vec![metrics, health.to_string(), node.log()];
    for command in ["check", "doctor"] {
        let (_, out, err) = node.command(&[command], "");
        assert!(out.contains(&shown), "{command}: {out}{err}");
        said.extend([out, err]);
    }
    assert!(said[2].contains("a hook does not answer"), "{}", said[2]);
    for text in said {
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[tokio::test]
async fn many_clients_at_once_are_waited_for() {
    let server = Hooked::start(|_| Value::Null).await;
    // One after the other, so that a full request would take much longer than it may.
    server.slow_by_event(Duration::from_millis(40));
    let tables = server.tables(&["connect"]);
    let node = Node::new().config("auth.mode", "none").tables(&tables);
    let node = node.start().await;
    let come = (0..400).map(async |user| {
        let auth = json!({"userId": format!("u{user}")});
        node.client().auth(auth).connect().await
    });
    let came = join_all(come).await;
    let failed = came.iter().filter(|came| came.is_err()).count();
    assert_eq!(failed, 0);
}

#[tokio::test]
async fn who_cannot_come_in_as_the_application_is_away_may_try_as_often_as_it_takes() {
    let server = Hooked::start(|_| Value::Null).await;
    let tables = server.tables(&["connect"]);
    let node = Node::new().config("limits.connections_per_minute_per_ip", 3);
    let node = node.tables(&tables).start().await;
    let session = node.session("ann").await;
    server.fail(500, 30);
    for _ in 0..30 {
        let failure = node.client().auth(session.auth()).connect().await;
        assert!(
            matches!(failure, Err(Failure::Closed(_))),
            "{:?}",
            failure.err()
        );
    }
    node.connected(&session).await;
}

#[tokio::test]
async fn what_fails_now_and_then_is_told_once() {
    let server = Hooked::start(|event| match event["args"][0].as_u64() {
        Some(number) if number % 10 == 0 => json!({"ack": "no list"}),
        _ => json!({"ack": null, "refuse": null, "snapshot": null, "do": null}),
    });
    let server = server.await;
    let node = node(&server, &["e"]).await;
    let mut ann = node.client_of("ann").await;
    for number in 0..100 {
        let answer = ann.emit_with_ack("e", json!([number])).await;
        assert_eq!(answer.is_empty(), number % 10 != 0, "{answer:?}");
    }
    let log = node.log();
    let lines: Vec<_> = log.lines().filter(|it| it.contains("hook")).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].contains("`results[0].ack` is a string; it must be a list"));
    assert!(lines[1].contains("answers again"));
}

#[tokio::test]
async fn who_is_put_off_while_changing_to_a_websocket_learns_of_it_there() {
    const PATH: &str = "/socket.io/";
    let server = Hooked::start(|_| Value::Null).await;
    server.slow(Duration::from_secs(1));
    server.fail(500, 1);
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&[&format!("40{}", session.auth())]).await;
    let mut ws = EngineWs::connect(node.public(), PATH, &polling.upgrade_query()).await;
    ws.send("2probe").await;
    assert_eq!(ws.text().await, "3probe");
    assert_eq!(polling.poll().await, ["6"]);
    // A browser's client has stopped polling, and would not notice that this one ends.
    ws.silent_for(Duration::from_millis(1500)).await;
    ws.send("5").await;
    ws.closed().await;
}

#[tokio::test]
async fn integers_count_as_ids_and_an_invalid_request_reaches_no_hook() {
    let server = Hooked::start(|_| Value::Null).await;
    let tables =
        server.tables(&["subscribe:project"]) + "[channels.project]\nrooms = ['project:{id}']";
    let node = Node::new().tables(&tables).start().await;
    let session = node.session_with(json!({"userId": 7})).await;
    let mut client = node.connected(&session).await;
    let answer = client.ask("subscribe:project", json!({"id": 4.2})).await;
    assert_eq!(code(&answer), "invalid_params");
    let answer = client
        .subscribe("project", json!({"id": 42, "userId": 7}))
        .await;
    assert_eq!(answer["joined"], json!(["42"]));
    let asked: Vec<Value> = server
        .events()
        .iter()
        .map(|it| it["rooms"].clone())
        .collect();
    assert_eq!(asked, [json!(["project:42"])]);
    for target in [
        json!({"user": 7}),
        json!({"users": [7, "bob"], "except": 8}),
    ] {
        let mut emit = target;
        emit["event"] = json!("e");
        node.emit(emit).await;
        client.expect("e").await;
    }
}

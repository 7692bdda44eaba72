//! Seeded properties of the query, the id and the framing.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{RngSeed, TestRunner},
};
use serde_json::{Value, json};
use tidings_dataplane::transport::sse::EventId;
use tidings_harness::RawHttpClient;
use tokio::runtime::Runtime;

use super::{BOB, client::Stream, open_node};

const AWKWARD_TEXT: &str =
    "([\r\n\x0b\x1e\u{85}\u{2028}\u{2029}\"\\\\,/&=+%€£\\[\\]]|id: |error|\\PC){1,8}";

/// Uses a fixed seed, unless `PROPTEST_RNG_SEED` is set.
fn check<S: Strategy>(cases: u32, strategy: S, test: impl Fn(S::Value)) {
    let mut config = ProptestConfig {
        cases,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..Default::default()
    };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    TestRunner::new(config)
        .run(&strategy, |value| {
            test(value);
            Ok(())
        })
        .expect("the property holds");
}

#[test]
fn ids_keep_their_parts() {
    check(
        500,
        (".*", "[A-Za-z0-9_-]{20}", "[A-Z0-9.~!*]{1,40}"),
        |(stream, pid, offset)| {
            let mut first = EventId::for_stream(&stream);
            first.restart(Some(&pid));
            let mut id = EventId::parse(&[first.as_str(), &offset].concat()).expect("an id");
            assert_eq!(
                (id.pid(), id.offset(), id.is_final()),
                (Some(&*pid), Some(&*offset), false)
            );
            id.finish();
            let id = EventId::parse(id.as_str()).expect("an id");
            assert!(id.is_final() && id.pid().is_none() && id.has_scope_of(&first));
            assert!(!id.has_scope_of(&EventId::for_stream(&(stream + "x"))));
        },
    );
}

#[test]
fn accepted_ids_are_safe_to_echo() {
    check(5000, "a{6,8}(\\.|\\.|end|[é\r\n\0 ]|\\PC){0,5}", |text| {
        if let Some(id) = EventId::parse(&text) {
            assert!(id.as_str().bytes().all(|it| it.is_ascii_graphic()));
            assert!(!id.is_final() || id.pid().or(id.offset()).is_none());
        }
    });
}

#[test]
fn any_query_gets_a_stream_or_a_4xx() {
    let runtime = Runtime::new().expect("a runtime");
    let node = runtime.block_on(open_node().start());
    let query = "(subscribe=chat&)?((subscribe|until|resume|namespace|chat\\.(id|ids|last|all|after|))=?(news|true|1|%[0-9a-f]{0,2}|[+.=/]){0,2}&){0,3}";
    check(300, query, |query| {
        runtime.block_on(async {
            let mut stream = Stream::get(&node, &query, &[]).await;
            if stream.status() != 400 {
                stream.expect("connect").await;
            }
        })
    });
}

#[test]
fn query_keeps_its_values_and_its_order_does_not_matter() {
    let runtime = Runtime::new().expect("a runtime");
    let node = runtime.block_on(open_node().start());
    check(30, vec(AWKWARD_TEXT, 1..5), |names| {
        runtime.block_on(async {
            let field =
                |name: &String| format!("until={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
            let mut fields: Vec<_> = names
                .iter()
                .map(field)
                .chain(["subscribe=news".into()])
                .collect();
            let mut stream = Stream::open(&node, &fields.join("&")).await;
            node.emit_to_room("news", &names[0], 0).await;
            stream.expect(&names[0]).await;
            stream.expect_end("until", false).await;
            fields.reverse();
            let query = fields.join("&").replace("%20", "+");
            assert_eq!(
                Stream::get(&node, &query, &[("last-event-id", &stream.id)])
                    .await
                    .status(),
                204
            );
        })
    });
}

#[test]
fn no_name_or_payload_breaks_the_framing() {
    let runtime = Runtime::new().expect("a runtime");
    let node = runtime.block_on(open_node().start());
    let mut bob = runtime.block_on(Stream::get(&node, BOB, &[]));
    let sid = runtime.block_on(bob.expect("connect"))["sid"].take();
    let bob = tokio::sync::Mutex::new(bob);
    let arg = prop_oneof![
        Just(Value::Null),
        AWKWARD_TEXT.prop_map(Value::from),
        AWKWARD_TEXT.prop_map(|it| json!({"$rooms": [it]})),
        AWKWARD_TEXT.prop_map(|it| json!(it.repeat(3000))),
    ];
    let events = (AWKWARD_TEXT, vec(arg, 0..3), 0..3usize, "[\r\n\t]{1,3}");
    check(200, events, |(name, args, target, line_break)| {
        runtime.block_on(async {
            let room = &[json!("news"), json!("user:bob"), sid.clone()][target];
            let emit = json!({"room": room, "event": name, "args": args});
            let body = format!("{emit:#}").replace('\n', &line_break);
            let bearer = format!("Bearer {}", tidings_harness::node::API_KEY);
            let headers = [("Authorization", &*bearer)];
            let response = RawHttpClient::request_on_new_connection(
                node.private_address(),
                "POST",
                "/api/v1/emit",
                &headers,
                body.as_bytes(),
            )
            .await;
            assert!(response.status < 300, "{}", response.text());
            let rooms = Vec::from_iter((*room != sid).then_some(room));
            assert_eq!(
                bob.lock().await.next().await,
                json!({"event": name, "args": args, "rooms": rooms})
            );
        })
    });
}

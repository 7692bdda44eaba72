//! Tests for limits on events per user, connections per address, subscriptions per user and logins.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::sio::{ConnectFailure, DisconnectKind};
use tidings_tests::{NodeBuilder, RawHttpClient, RunningNode};

mod events {
    use super::*;

    const RATE_LIMIT_CONFIG_KEY: &str = "limits.events_per_minute_per_user";

    #[tokio::test]
    async fn event_limit_is_shared_by_sockets_of_user() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 6)
            .start()
            .await;
        let mut one = node.connect_with_new_session("alice").await;
        let mut two = node.connect_with_new_session("alice").await;
        let mut bob = node.connect_with_new_session("bob").await;
        for _ in 0..3 {
            one.subscribe("portfolio", Value::Null).await;
            two.subscribe("portfolio", Value::Null).await;
        }
        let response = two
            .emit_and_await_reply("subscribe:portfolio", Value::Null)
            .await;
        assert_eq!(response["ok"], false, "{response}");
        assert_eq!(response["error"]["code"], "rate_limited", "{response}");
        let retry = response["error"]["retryAfter"]
            .as_u64()
            .expect("retryAfter");
        assert!((1..=60).contains(&retry), "{response}");
        one.emit("subscribe:portfolio", json!([])).await;
        assert_eq!(
            one.expect_event("error").await.args[0]["code"],
            "rate_limited"
        );
        bob.subscribe("portfolio", Value::Null).await;
    }

    #[tokio::test]
    async fn event_limit_of_zero_means_unlimited() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 0)
            .start()
            .await;
        let mut alice = node.connect_with_new_session("alice").await;
        for _ in 0..300 {
            alice.subscribe("portfolio", Value::Null).await;
        }
    }

    #[tokio::test]
    async fn event_rate_limit_usage_survives_restart() {
        let mut node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 3)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut alice = node.connect_client(&session).await;
        for _ in 0..3 {
            alice.subscribe("portfolio", Value::Null).await;
        }
        node.restart().await;
        let mut alice = node.connect_client(&session).await;
        let response = alice
            .emit_and_await_reply("subscribe:portfolio", Value::Null)
            .await;
        assert_eq!(response["error"]["code"], "rate_limited", "{response}");
    }

    #[tokio::test]
    async fn sustained_abuse_disconnects_client() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 5)
            .with_setting("limits.abuse_windows", 2)
            .start()
            .await;
        let mut alice = node.connect_with_new_session("alice").await;
        for _ in 0..30 {
            alice.emit("subscribe:portfolio", json!([])).await;
        }
        let mut last = json!(null);
        for _ in 0..10 {
            last = alice.expect_event("error").await.args[0].clone();
        }
        assert_eq!(last["code"], "rate_limited", "{last}");
        assert_eq!(
            alice.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
}

mod connections {
    use super::*;

    const RATE_LIMIT_CONFIG_KEY: &str = "limits.connections_per_minute_per_ip";
    const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

    /// Returns the status of a handshake that claims a client address in `header`.
    async fn fetch_handshake_status(node: &RunningNode, header: &str, from: &str) -> u16 {
        let headers = [(header, from)];
        let response = RawHttpClient::request_on_new_connection(
            node.public_address(),
            "GET",
            POLLING_HANDSHAKE_PATH,
            &headers,
            b"",
        )
        .await;
        response.status
    }

    #[tokio::test]
    async fn server_side_failures_do_not_count_against_limit() {
        // No server is linked, so every CONNECT times out.
        let linked = "[[namespaces]]\nname = '/'\nlinked = true\n";
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 2)
            .with_setting("auth.mode", "backend")
            .with_setting("link.patience", "100ms");
        let node = node.toml_tables(linked).start().await;
        for _ in 0..4 {
            let result = node.client_builder().auth(json!({})).connect().await;
            assert!(
                matches!(result, Err(ConnectFailure::TransportClosed(_))),
                "{:?}",
                result.err()
            );
        }
    }

    #[tokio::test]
    async fn excess_handshakes_get_429_with_retry_after() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 3)
            .start()
            .await;
        let alice = node.create_session("alice").await;
        for _ in 0..3 {
            node.connect_client(&alice).await;
        }
        let refused = node
            .client_builder()
            .auth(alice.auth_payload())
            .expect_upgrade_error()
            .await;
        assert_eq!(refused.status, 429);
        let body: Value = serde_json::from_str(&refused.body).expect("JSON");
        assert_eq!(body["code"], "rate_limited");
        assert!(body["message"].is_string());
        let retry = refused.retry_after.expect("Retry-After");
        let retry: u64 = retry.parse().expect("seconds");
        assert!((1..=60).contains(&retry), "{retry}");
        let polled = RawHttpClient::get(node.public_address(), POLLING_HANDSHAKE_PATH).await;
        assert_eq!(polled.status, 429);
        assert_eq!(polled.json()["code"], "rate_limited");
        assert!(polled.header("retry-after").is_some());
        assert_eq!(
            RawHttpClient::get(node.public_address(), "/health")
                .await
                .status,
            200
        );
    }

    #[tokio::test]
    async fn forwarded_header_from_untrusted_peer_is_ignored() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 1)
            .start()
            .await;
        for (from, status) in [("203.0.113.1", 200), ("203.0.113.2", 429)] {
            assert_eq!(
                fetch_handshake_status(&node, "X-Forwarded-For", from).await,
                status
            );
        }
    }

    #[tokio::test]
    async fn limit_applies_per_client_behind_trusted_proxy() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 1)
            .with_setting("http.trusted_proxies", json!(["127.0.0.0/8"]))
            .start()
            .await;
        for (header, from, status) in [
            ("X-Forwarded-For", "203.0.113.1", 200),
            ("X-Forwarded-For", "203.0.113.2", 200),
            ("X-Forwarded-For", "203.0.113.1", 429),
            ("X-Forwarded-For", "198.51.100.9, 203.0.113.2", 429),
            ("Forwarded", "for=\"[2001:db8:1:2::7]\"", 200),
            ("Forwarded", "for=\"[2001:db8:1:2::8]\"", 429),
            ("Forwarded", "for=\"[2001:db8:1:3::8]\"", 200),
        ] {
            let opened = fetch_handshake_status(&node, header, from).await;
            assert_eq!(opened, status, "{header}: {from}");
        }
    }

    #[tokio::test]
    async fn recovered_connections_do_not_count_against_limit() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 2)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut alice = node.connect_client(&session).await;
        alice.subscribe("trades", Value::Null).await;
        for round in 0..4 {
            let recovery = alice.drop_connection();
            alice = node.reconnect_client(&session, &recovery).await;
            assert!(alice.is_recovered(), "round {round}");
        }
    }

    /// Checks that a client that lost its connection may reconnect and recover even when its IP
    /// address is rate limited, and that new clients cannot use this exemption.
    #[tokio::test]
    async fn lost_connection_recovers_despite_rate_limit() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 2)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut alice = node.connect_client(&session).await;
        alice.subscribe("trades", Value::Null).await;
        let open = async || {
            RawHttpClient::get(node.public_address(), POLLING_HANDSHAKE_PATH)
                .await
                .status
        };
        assert_eq!((open().await, open().await), (200, 429));
        // Only a connection that has lived for a while earns a reconnect allowance.
        tokio::time::sleep(Duration::from_secs(4)).await;
        let recovery = alice.drop_connection();
        wait_for_disconnect(&node).await;
        let alice = node.reconnect_client(&session, &recovery).await;
        assert!(alice.is_recovered());
        tokio::time::sleep(Duration::from_secs(4)).await;
        alice.drop_connection();
        wait_for_disconnect(&node).await;
        // The allowance admits the handshake, but a CONNECT that does not recover is closed.
        let page = node.client_builder().header("Origin", &node.public_url());
        let mut engine = page
            .open_engine_connection()
            .await
            .expect("handshake within reconnect allowance");
        engine.send(format!("40{}", session.auth_payload())).await;
        assert_eq!(
            engine.wait_for_close().await,
            Some((1013, "rate_limited".to_owned()))
        );
        assert_eq!(open().await, 429);
    }

    /// Checks that a new polling client cannot use the rate limit exemption for recovering clients,
    /// and gets the 429 even if it had no poll pending when it was closed.
    #[tokio::test]
    async fn new_polling_client_cannot_use_reconnect_allowance() {
        let node = NodeBuilder::new()
            .with_setting(RATE_LIMIT_CONFIG_KEY, 1)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut alice = node.connect_client(&session).await;
        alice.subscribe("trades", Value::Null).await;
        tokio::time::sleep(Duration::from_secs(4)).await;
        alice.drop_connection();
        wait_for_disconnect(&node).await;
        // Without any header, the client would count as .NET.
        let (address, headers) = (node.public_address(), [("Accept", "*/*")]);
        let opened = RawHttpClient::request_on_new_connection(
            address,
            "GET",
            POLLING_HANDSHAKE_PATH,
            &headers,
            b"",
        )
        .await;
        let body = opened.text();
        let opened: Value = serde_json::from_str(&body[1..]).expect("an open packet");
        let target = format!(
            "{POLLING_HANDSHAKE_PATH}&sid={}",
            opened["sid"].as_str().expect("sid")
        );
        let connect = format!("40{}", session.auth_payload());
        let posted = RawHttpClient::request_on_new_connection(
            node.public_address(),
            "POST",
            &target,
            &[],
            connect.as_bytes(),
        )
        .await;
        assert_eq!(posted.status, 200);
        tokio::time::sleep(Duration::from_millis(500)).await;
        let poll = RawHttpClient::get(node.public_address(), &target).await;
        assert_eq!(
            (poll.status, &poll.json()["code"]),
            (429, &json!("rate_limited"))
        );
        assert_eq!(
            RawHttpClient::get(node.public_address(), &target)
                .await
                .status,
            400
        );
    }

    /// Checks that ten clients that share an IP address and have used up its connection limit for
    /// the minute all recover after a restart or crash.
    #[tokio::test]
    async fn clients_recover_after_restart_despite_rate_limit() {
        for kill in [false, true] {
            let mut node = NodeBuilder::new()
                .with_setting(RATE_LIMIT_CONFIG_KEY, 10)
                .with_setting("log.level", "info,tidings::gateway=trace")
                .with_setting("channels.lobby.rooms", json!(["lobby"]))
                .with_setting("channels.lobby.class", "recoverable")
                .with_setting("channels.lobby.guests", true)
                .start()
                .await;
            let mut office = Vec::new();
            for n in 0..10 {
                let session = node.create_session(&format!("person{n}")).await;
                let client = node.connect_client(&session).await;
                office.push((session, client));
            }
            // Otherwise, a killed node would forget the connections and allow ten more. The first
            // save may have begun before the last connection.
            let saves = node.count_in_log("persisted rate limit counters");
            node.wait_for_log_count("persisted rate limit counters", saves + 2)
                .await;
            match kill {
                true => {
                    node.force_kill();
                    node.start_again().await;
                }
                false => node.restart().await,
            }
            for (session, client) in office {
                let client = node
                    .reconnect_client(&session, &client.recovery_token())
                    .await;
                assert!(client.is_recovered());
            }
            // A guest completes the handshake, but is closed at CONNECT.
            let mut stranger = node
                .client_builder()
                .open_engine_connection()
                .await
                .expect("Engine.IO handshake");
            stranger.send("40").await;
            assert_eq!(stranger.wait_for_close().await, None);
        }
    }

    async fn wait_for_disconnect(node: &RunningNode) {
        tidings_tests::eventually("alice has no sockets", async || {
            let user = node.api_get("/api/v1/users/alice").await;
            user["sockets"].as_array().is_some_and(Vec::is_empty)
        })
        .await;
    }

    #[tokio::test]
    async fn connections_over_capacity_get_503() {
        let node = NodeBuilder::new()
            .with_setting("limits.connections", 3)
            .start()
            .await;
        let alice = node.create_session("alice").await;
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(node.connect_client(&alice).await);
        }
        let refused = node
            .client_builder()
            .auth(alice.auth_payload())
            .expect_upgrade_error()
            .await;
        assert_eq!(refused.status, 503);
        clients
            .pop()
            .expect("at least one client")
            .disconnect()
            .await;
        drop(clients.pop());
        tidings_tests::eventually("a new client can connect", async || {
            node.client_builder()
                .auth(alice.auth_payload())
                .connect()
                .await
                .is_ok()
        })
        .await;
    }
}

mod subscriptions {
    use super::*;

    #[tokio::test]
    async fn subscription_limit_counts_distinct_rooms_per_user() {
        let node = NodeBuilder::new()
            .with_setting("limits.subscriptions_per_user", 3)
            .start()
            .await;
        let mut one = node.connect_with_new_session("alice").await;
        let mut two = node.connect_with_new_session("alice").await;
        let watch = json!({"symbols": ["A", "B"]});
        one.subscribe("watchlist", watch.clone()).await;
        let again = two.emit_and_await_reply("subscribe:watchlist", watch).await;
        assert_eq!(
            again["joined"],
            json!(["A", "B"]),
            "the same rooms must count once: {again}"
        );
        let others = json!({"symbols": ["C", "D", "E"]});
        let more = two.subscribe("watchlist", others).await;
        assert_eq!(more["joined"], json!(["C"]));
        let rejected = more["rejected"].as_array().expect("JSON array");
        assert_eq!(rejected.len(), 2, "{more}");
        for (one, value) in rejected.iter().zip(["D", "E"]) {
            assert_eq!(one["value"], value, "{more}");
            assert_eq!(one["code"], "subscription_limit", "{more}");
        }
        let none = one
            .emit_and_await_reply("subscribe:watchlist", json!({"symbols": ["Z"]}))
            .await;
        assert_eq!(none["ok"], false, "{none}");
        assert_eq!(none["error"]["code"], "subscription_limit");
    }

    #[tokio::test]
    async fn unsubscribe_and_disconnect_release_subscriptions() {
        let node = NodeBuilder::new()
            .with_setting("limits.subscriptions_per_user", 1)
            .start()
            .await;
        let mut one = node.connect_with_new_session("alice").await;
        let mut two = node.connect_with_new_session("alice").await;
        let watch = |symbol: &str| json!({"symbols": [symbol]});
        assert_eq!(
            one.emit_and_await_reply("subscribe:watchlist", watch("A"))
                .await["ok"],
            true
        );
        assert_eq!(
            two.emit_and_await_reply("subscribe:watchlist", watch("B"))
                .await["ok"],
            false
        );
        assert_eq!(
            one.emit_and_await_reply("unsubscribe:watchlist", watch("A"))
                .await["ok"],
            true
        );
        assert_eq!(
            two.emit_and_await_reply("subscribe:watchlist", watch("B"))
                .await["ok"],
            true
        );
        two.disconnect().await;
        let mut freed = false;
        // Back off instead of trying more often, because each attempt counts as an event.
        for attempt in 1..=40 {
            freed = one
                .emit_and_await_reply("subscribe:watchlist", watch("C"))
                .await["ok"]
                == true;
            if freed {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20 * attempt)).await;
        }
        assert!(freed, "a socket that left still holds its room");
    }
}

#[tokio::test]
async fn logins_are_limited_by_name_and_by_address() {
    for (key, names) in [
        (
            "limits.logins_per_minute_per_user",
            ["alice", "alice", "alice"],
        ),
        ("limits.logins_per_minute_per_ip", ["alice", "bob", "carol"]),
    ] {
        let node = NodeBuilder::new()
            .with_setting("limits.logins_per_minute_per_user", 0)
            .with_setting("limits.logins_per_minute_per_ip", 0)
            .with_setting(key, 2)
            .start()
            .await;
        let mut statuses = Vec::new();
        for name in names {
            let response = node.log_in(name, "guess").await;
            if response.status == 429 {
                assert!(response.header("retry-after").is_some(), "{key}");
            }
            statuses.push(response.status);
        }
        assert_eq!(statuses, [401, 401, 429], "{key}");
    }
}

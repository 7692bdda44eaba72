//! The ways in which a stream logs in, and where its credentials do not go.

use aws_lc_rs::hmac;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::json;
use tidings_harness::NodeBuilder;

use super::client::Stream;
use crate::removal::hook::ManualHook;

const SECRET: &str = "the secret with which this test signs its tokens";

fn node_with_tokens() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("limits.connections_per_minute_per_ip", 1000)
        .with_setting("http.origins", vec!["https://app.test"])
        .env("TIDINGS_AUTH__JWT__SECRET", SECRET)
        .env("TIDINGS_AUTH__JWT__COOKIE", "jwt")
}

fn sign_token() -> String {
    sign_token_until(4_000_000_000)
}

fn sign_token_until(expiry: u64) -> String {
    let claims = json!({"sub": "bob", "exp": expiry}).to_string();
    let parts = [r#"{"alg":"HS256"}"#, &claims];
    let text = parts.map(|it| BASE64_URL_SAFE_NO_PAD.encode(it)).join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let signature = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, text.as_bytes()));
    format!("{text}.{signature}")
}

#[tokio::test]
async fn tokens_and_sessions_log_in_but_an_id_does_not() {
    let node = node_with_tokens().start().await;
    let session = node.create_session("bob").await.session_id;
    for (token, code) in [
        (sign_token(), "invalid_token"),
        (session, "invalid_session"),
    ] {
        let bearer = format!("Bearer {token}");
        Stream::get(&node, "token=stale", &[("authorization", &bearer)])
            .await
            .expect("connect")
            .await;
        let bob = Stream::open(&node, &format!("token={token}")).await;
        Stream::get(&node, "", &[("last-event-id", &bob.id)])
            .await
            .expect_error(401, "missing_credentials")
            .await;
        Stream::get(&node, &format!("token={token}x"), &[])
            .await
            .expect_error(401, code)
            .await;
        assert!(
            !node
                .api_get("/api/v1/sockets")
                .await
                .to_string()
                .contains(&token)
        );
        assert!(!node.log_output().contains(&token));
    }
}

#[tokio::test]
async fn retries_with_an_expired_token_do_not_lock_out_the_address() {
    let mut node = node_with_tokens()
        .with_setting("limits.connections_per_minute_per_ip", 2)
        .start()
        .await;
    let query = format!("token={}", sign_token());
    let bob = Stream::open(&node, &query).await;
    let stale = format!("token={}&resume={}", sign_token_until(1), bob.id);
    node.restart().await;
    for _ in 0..3 {
        Stream::get(&node, &stale, &[])
            .await
            .expect_error(401, "expired_token")
            .await;
    }
    Stream::open(&node, &query).await;
}

#[tokio::test]
async fn cookies_need_a_checked_origin() {
    let node = node_with_tokens().start().await;
    let cookie = format!("jwt={}", sign_token());
    for (header, status) in [
        (("accept", "*/*"), 200),
        (("accept", "text/event-stream"), 200),
        (("accept", "image/avif,*/*"), 401),
        (("origin", "https://app.test"), 200),
        (("origin", "https://other.test"), 403),
        (("sec-fetch-site", "same-origin"), 200),
        (("sec-fetch-site", "same-site"), 401),
        (("sec-fetch-site", "cross-site"), 401),
        (("referer", "http://node.test/page"), 200),
        (("referer", "http://other.test/"), 401),
    ] {
        assert_eq!(
            Stream::get(&node, "", &[("cookie", &cookie), header])
                .await
                .status(),
            status,
            "{header:?}"
        );
    }
}

#[tokio::test]
async fn hook_decides_and_sees_the_token_only_if_it_asks() {
    for includes in [false, true] {
        let hook = ManualHook::bind().await;
        let table = format!("{}include_auth = {includes}\n", hook.toml("connect"));
        let node = node_with_tokens().toml_tables(&table).start().await;
        let query = format!("token={}", sign_token());
        let refuse = async {
            let call = hook.next_call().await;
            assert_eq!(call.event.to_string().contains(&sign_token()), includes);
            call.respond(json!({"refuse": {"code": "banned"}})).await;
        };
        let (bob, ()) = tokio::join!(Stream::get(&node, &query, &[]), refuse);
        bob.expect_error(403, "banned").await;
    }
}

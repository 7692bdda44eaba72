//! Tests for origin checks at the port of an application that uses the npm package.

use serde_json::json;
use tidings_tests::{ClientScript, NodeBuilder, node::API_KEY};

/// Linked servers handle `/`, and the node serves `/news` itself.
const NAMESPACES_TOML: &str = "
[[namespaces]]
name = '/'
linked = true
[[namespaces]]
name = '/news'
";

const COOKIE_SECRET: &str = "a cookie secret that is long enough for the node";

fn build_node(auth_mode: &str) -> NodeBuilder {
    NodeBuilder::new()
        .toml_tables(NAMESPACES_TOML)
        .with_setting("auth.mode", auth_mode)
}

async fn run_case(name: &str, node: NodeBuilder) {
    let node = node.env("SESSION_SECRET", COOKIE_SECRET).start().await;
    let session = node.create_session("alice").await;
    ClientScript::javascript("link/origins.mjs")
        .args([name, &node.private_url(), &node.public_url()])
        .arg(&session.session_id)
        .env("SESSION_SECRET", COOKIE_SECRET)
        .env("TIDINGS_API_KEY", API_KEY)
        .run()
        .await;
}

#[tokio::test]
async fn any_origin_reaches_only_linked_namespaces_by_default() {
    run_case("unconfigured", build_node("backend")).await;
}

#[tokio::test]
async fn cors_option_is_enforced_on_every_transport() {
    run_case("cors", build_node("backend")).await;
}

#[tokio::test]
async fn origins_of_the_node_are_enforced_on_every_transport() {
    let origins = json!(["https://friend.example"]);
    let node = build_node("backend").with_setting("http.origins", origins);
    run_case("listed", node).await;
}

#[tokio::test]
async fn session_cookie_needs_an_allowed_origin() {
    run_case("session", build_node("session")).await;
}

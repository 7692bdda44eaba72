//! Tests for the application's own port in the npm package: the relay to the node, the clients that
//! are served in the process, and the last events of a server that closes.

use tidings_tests::{Certificate, ClientScript, NodeBuilder, cases, node::API_KEY};

fn build_node(auth_mode: &str) -> NodeBuilder {
    NodeBuilder::new()
        .toml_tables("[[namespaces]]\nname = '/'\nlinked = true\n")
        .with_setting("auth.mode", auth_mode)
}

/// Runs the script `name` with the private and public URLs of a new node.
async fn run_script(name: &str, auth_mode: &str) {
    let node = build_node(auth_mode).start().await;
    let urls = [node.private_url(), node.public_url()];
    let script = ClientScript::javascript(name).args(urls.iter().map(String::as_str));
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

cases! {
    engine_has_public_interface_of_engine_io: run_script("link/engine-api.mjs", "backend"),
    clients_beyond_node_are_served_in_process: run_script("link/in-process.mjs", "backend"),
    in_process_clients_cannot_bypass_sessions: run_script("link/sessions-required.mjs", "session"),
    last_events_arrive_before_close_or_exit: run_script("link/last-words.mjs", "backend"),
    streams_have_flow_control: run_script("link/streams.mjs", "backend"),
}

#[tokio::test]
async fn last_events_arrive_over_tls() {
    let certificate = Certificate::new();
    let node = build_node("backend");
    let files = [
        node.write_file("ca.pem", &certificate.ca_pem),
        node.write_file("chain.pem", &certificate.chain_pem),
        node.write_file("key.pem", &certificate.key_pem),
    ];
    let node = node
        .with_setting("tls.cert", &*files[1])
        .with_setting("tls.key", &*files[2]);
    let node = node.start().await;
    let script = ClientScript::javascript("link/last-words.mjs")
        .arg(node.private_url())
        .args(files.iter().map(String::as_str));
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

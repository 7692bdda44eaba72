//! Runs the JavaScript and Python clients over each transport, with session authentication.

use tidings_tests::{ClientScript, NodeBuilder, cases};

async fn run_client_against_new_node(script: ClientScript, transports: &str) {
    let node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    let script = script.arg(node.public_url());
    let script = script.args(["--transports", transports]);
    script.with_session(&node, &session).run().await;
}

async fn run_javascript_client(transports: &str) {
    run_client_against_new_node(ClientScript::javascript("session.mjs"), transports).await;
}

async fn run_python_client(client: &str, transports: &str) {
    let script = ClientScript::python("session.py").args(["--client", client]);
    run_client_against_new_node(script, transports).await;
}

cases! {
    javascript_upgrading: run_javascript_client("polling,websocket"),
    javascript_over_websocket: run_javascript_client("websocket"),
    javascript_over_polling: run_javascript_client("polling"),
    python_asyncio_upgrading: run_python_client("asyncio", "polling,websocket"),
    python_asyncio_over_polling: run_python_client("asyncio", "polling"),
    python_threads_over_websocket: run_python_client("threads", "websocket"),
    python_threads_over_polling: run_python_client("threads", "polling"),
}

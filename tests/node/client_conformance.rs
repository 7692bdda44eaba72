//! Black-box tests that run the JavaScript and Python clients against the `kit` conformance
//! profile.
//!
//! To run them against the reference implementation, use
//!
//! `TIDINGS_REFERENCE=1 cargo test -p tidings-tests --test node client_conformance::`.

use tidings_tests::{ClientScript, ConformanceServer, ServerProfile, cases};

async fn run_javascript_client(transports: &str) {
    // The driver's checks run at once, so the small ones wait while the server handles megabytes.
    tidings_tests::reserve_cores(1);
    let server = ConformanceServer::start(ServerProfile::ControlApi).await;
    ClientScript::javascript("kit.mjs")
        .arg(server.url())
        .args(["--transports", transports])
        .run()
        .await;
}

async fn run_python_client(client: &str, transports: &str) {
    let server = ConformanceServer::start(ServerProfile::ControlApi).await;
    ClientScript::python("kit.py")
        .arg(server.url())
        .args(["--client", client, "--transports", transports])
        .run()
        .await;
}

cases! {
    javascript_upgrading: run_javascript_client("polling,websocket"),
    javascript_over_websocket: run_javascript_client("websocket"),
    javascript_over_polling: run_javascript_client("polling"),
    javascript_over_websocket_with_polling_fallback: run_javascript_client("websocket,polling"),
    python_asyncio_upgrading: run_python_client("asyncio", "polling,websocket"),
    python_asyncio_over_websocket: run_python_client("asyncio", "websocket"),
    python_asyncio_over_polling: run_python_client("asyncio", "polling"),
    python_threads_upgrading: run_python_client("threads", "polling,websocket"),
    python_threads_over_websocket: run_python_client("threads", "websocket"),
    python_threads_over_polling: run_python_client("threads", "polling"),
}

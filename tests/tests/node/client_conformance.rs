//! Black-box drivers of profile `kit`: the unmodified JavaScript and Python clients.
//!
//! `TIDINGS_REFERENCE=1 cargo test -p tidings-tests --test node kit::` runs them against the reference.

use tidings_tests::{Conformance, Profile, Script, cases};

async fn javascript(transports: &str) {
    let server = Conformance::start(Profile::Kit).await;
    Script::node("kit.mjs")
        .arg(server.url())
        .args(["--transports", transports])
        .run()
        .await;
}

async fn python(client: &str, transports: &str) {
    let server = Conformance::start(Profile::Kit).await;
    Script::python("kit.py")
        .arg(server.url())
        .args(["--client", client, "--transports", transports])
        .run()
        .await;
}

cases! {
    javascript_upgrading: javascript("polling,websocket"),
    javascript_over_websocket: javascript("websocket"),
    javascript_over_polling: javascript("polling"),
    javascript_over_websocket_with_polling_in_reserve: javascript("websocket,polling"),
    python_asyncio_upgrading: python("asyncio", "polling,websocket"),
    python_asyncio_over_websocket: python("asyncio", "websocket"),
    python_asyncio_over_polling: python("asyncio", "polling"),
    python_threads_upgrading: python("threads", "polling,websocket"),
    python_threads_over_websocket: python("threads", "websocket"),
    python_threads_over_polling: python("threads", "polling"),
}

//! WebSockets that are closed and still have something to say.

use std::time::Duration;

use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::TaskTracker;

use crate::transport::{outbox::Outbox, websocket::WebSocket};

/// How long a peer may take to read its last words.
const CLOSE_LINGER: Duration = Duration::from_secs(15);

/// How long a client may take to change over to its WebSocket.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

/// Their tasks. These run on the shard's thread, whichever has closed them.
#[derive(Clone)]
pub(super) struct ClosingWebSockets {
    tasks: TaskTracker,
    runtime: Handle,
}

impl ClosingWebSockets {
    /// Those of the shard whose runtime this is.
    pub(super) fn on_current_runtime() -> Self {
        Self {
            tasks: TaskTracker::new(),
            runtime: Handle::current(),
        }
    }

    /// Lets a WebSocket go in its own time, bounded, with a close frame if it is told why.
    pub(super) fn close(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        close_code: Option<(u16, &str)>,
    ) {
        websocket.wake();
        if let Some((code, text)) = close_code {
            websocket.close(&mut outbox, code, text);
        }
        let finish = async move { drop(timeout(CLOSE_LINGER, websocket.finish(outbox)).await) };
        self.tasks.spawn_on(finish, &self.runtime);
    }

    /// The same for one that its client is changing over to: it has stopped polling, and engine.io-client would
    /// wait for its heartbeat to fail if the stream ended before it has changed. Then it gets what is `last`.
    pub(super) fn close_after_upgrade(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        final_packets: Outbox,
        close_code: Option<(u16, &'static str)>,
    ) {
        websocket.wake();
        let closing = self.clone();
        let wait = async move {
            websocket.write(&mut outbox);
            let _ = timeout(UPGRADE_TIMEOUT, websocket.wait_for_input()).await;
            outbox.append_all(final_packets);
            closing.close(websocket, outbox, close_code);
        };
        self.tasks.spawn_on(wait, &self.runtime);
    }

    /// Ready once all are said.
    pub(super) async fn wait_until_closed(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

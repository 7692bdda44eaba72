//! Runs the closing handshake of WebSockets whose connections are already removed.

use std::time::Duration;

use tidings_protocol::reason::Reason;
use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::TaskTracker;

use crate::transport::{outbox::Outbox, sse::SseStream, websocket::WebSocket};

/// Maximum time for a client to read its final frames and close.
const CLOSE_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum wait for a client to complete an upgrade that is in progress.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the closing tasks. They run on the shard's runtime, even if another thread closed the
/// connection.
#[derive(Clone)]
pub(super) struct ClosingWebSockets {
    tasks: TaskTracker,
    runtime: Handle,
}

impl ClosingWebSockets {
    /// Creates a tracker for the current thread's shard.
    pub(super) fn on_current_runtime() -> Self {
        Self {
            tasks: TaskTracker::new(),
            runtime: Handle::current(),
        }
    }

    /// Flushes and closes a WebSocket in the background, within `CLOSE_HANDSHAKE_TIMEOUT`. Sends a
    /// close frame if `close_code` is given.
    pub(super) fn close(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        close_code: Option<(u16, &str)>,
    ) {
        websocket.wake_reader_task();
        if websocket.resets_on_close() {
            return;
        }
        if let Some((code, text)) = close_code {
            websocket.queue_close_frame(&mut outbox, code, text);
        }
        let finish = async move {
            drop(timeout(CLOSE_HANDSHAKE_TIMEOUT, websocket.flush_and_close(outbox)).await)
        };
        self.tasks.spawn_on(finish, &self.runtime);
    }

    /// Like `close`, for an event stream, whose last event names the reason.
    pub(super) fn close_sse(&self, mut stream: Box<SseStream>, outbox: Outbox, reason: Reason) {
        stream.socket.wake_reader_task();
        if stream.socket.resets_on_close() {
            return;
        }
        let finish = async move {
            drop(
                timeout(
                    CLOSE_HANDSHAKE_TIMEOUT,
                    stream.flush_and_close(outbox, reason),
                )
                .await,
            )
        };
        self.tasks.spawn_on(finish, &self.runtime);
    }

    /// Like `close`, but first waits for an upgrade in progress, then sends `final_packets`. The
    /// client has stopped polling, and engine.io-client would notice an earlier close only at its
    /// heartbeat timeout.
    pub(super) fn close_after_upgrade(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        final_packets: Outbox,
        close_code: Option<(u16, &'static str)>,
    ) {
        websocket.wake_reader_task();
        let closing = self.clone();
        let wait = async move {
            websocket.write_outbox(&mut outbox);
            let _ = timeout(UPGRADE_TIMEOUT, websocket.wait_for_input()).await;
            outbox.append_all(final_packets);
            closing.close(websocket, outbox, close_code);
        };
        self.tasks.spawn_on(wait, &self.runtime);
    }

    /// Waits until all closing tasks have finished.
    pub(super) async fn wait_until_closed(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

//! WebSockets that are closed and still have something to say.

use std::time::Duration;

use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::TaskTracker;

use crate::transport::{outbox::Outbox, websocket::WebSocket};

/// How long a peer may take to read its last words.
const PATIENCE: Duration = Duration::from_secs(15);

/// How long a client may take to change over to its WebSocket.
const CHANGE: Duration = Duration::from_secs(5);

/// Their tasks. These run on the shard's thread, whichever has closed them.
#[derive(Clone)]
pub(super) struct Goodbyes {
    tasks: TaskTracker,
    shard: Handle,
}

impl Goodbyes {
    /// Those of the shard whose runtime this is.
    pub(super) fn here() -> Self {
        Self {
            tasks: TaskTracker::new(),
            shard: Handle::current(),
        }
    }

    /// Lets a WebSocket go in its own time, bounded, with a close frame if it is told why.
    pub(super) fn say(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        told: Option<(u16, &str)>,
    ) {
        websocket.wake();
        if let Some((code, text)) = told {
            websocket.close(&mut outbox, code, text);
        }
        let finish = async move { drop(timeout(PATIENCE, websocket.finish(outbox)).await) };
        self.tasks.spawn_on(finish, &self.shard);
    }

    /// The same for one that its client is changing over to: it has stopped polling, and engine.io-client would
    /// wait for its heartbeat to fail if the stream ended before it has changed. Then it gets what is `last`.
    pub(super) fn say_when_upgraded(
        &self,
        mut websocket: WebSocket,
        mut outbox: Outbox,
        last: Outbox,
        told: Option<(u16, &'static str)>,
    ) {
        websocket.wake();
        let goodbyes = self.clone();
        let wait = async move {
            websocket.write(&mut outbox);
            let _ = timeout(CHANGE, websocket.heard()).await;
            outbox.append_all(last);
            goodbyes.say(websocket, outbox, told);
        };
        self.tasks.spawn_on(wait, &self.shard);
    }

    /// Ready once all are said.
    pub(super) async fn are_said(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

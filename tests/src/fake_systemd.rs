//! A fake systemd: the socket to which a service sends `sd_notify(3)` messages.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::{DEFAULT_TIMEOUT, NodeBuilder};

/// Receives the `sd_notify` messages of one node.
pub struct FakeSystemd {
    socket: UnixDatagram,
    socket_path: PathBuf,
    /// Temporary directory that contains the socket.
    _dir: TempDir,
}

impl FakeSystemd {
    /// Binds a new notification socket.
    pub fn new() -> FakeSystemd {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let socket_path = dir.path().join("notify");
        let socket =
            UnixDatagram::bind(&socket_path).expect("failed to bind the notification socket");
        FakeSystemd {
            socket,
            socket_path,
            _dir: dir,
        }
    }

    /// Configures `node` to notify this socket, with the given watchdog timeout.
    pub fn attach_to_node(&self, node: NodeBuilder, watchdog: Duration) -> NodeBuilder {
        node.env("NOTIFY_SOCKET", path_to_str(&self.socket_path))
            .env("WATCHDOG_USEC", &watchdog.as_micros().to_string())
    }

    /// Returns the next message, which consists of lines such as `READY=1`.
    pub async fn next_notification(&self) -> String {
        self.next_notification_within(DEFAULT_TIMEOUT)
            .await
            .expect("no sd_notify message received in time")
    }

    /// Returns the next message, or `None` if none arrives within `time`.
    pub async fn next_notification_within(&self, time: Duration) -> Option<String> {
        let mut message = [0; 4096];
        let received = timeout(time, self.socket.recv(&mut message)).await.ok()?;
        let length = received.expect("failed to read the notification socket");
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    }

    /// Waits for a message that contains `line`, and returns the whole message.
    pub async fn wait_for_notification(&self, line: &str) -> String {
        loop {
            let message = self.next_notification().await;
            if message.lines().any(|other| other == line) {
                return message;
            }
        }
    }
}

impl Default for FakeSystemd {
    fn default() -> FakeSystemd {
        FakeSystemd::new()
    }
}

fn path_to_str(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

//! Holds back an inbound link's application frames until the application is prepared for them.

use quinn::Connection;
use tokio::sync::{Notify, OnceCell};

use super::ClusterCore;
use crate::Peer;

/// Shared by the streams of one link. Their windows together are smaller than the link's, so gossip
/// and requests pass while they wait.
pub(super) struct FrameGate {
    connection: Connection,
    is_open: OnceCell<bool>,
    release_forwards: Notify,
}

impl FrameGate {
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            is_open: OnceCell::new(),
            release_forwards: Notify::new(),
        }
    }

    /// Like [`Self::wait`], for the link's one stream of resumable frames.
    pub(super) async fn wait_for_forwards(&self, core: &ClusterCore, peer: &Peer) -> bool {
        tokio::select! {
            is_open = self.wait(core, peer) => is_open,
            () = self.release_forwards.notified() => true,
        }
    }

    /// Waits until frames may be read. Returns `false` if the link has closed first.
    pub(super) async fn wait(&self, core: &ClusterCore, peer: &Peer) -> bool {
        let prepare = || async {
            tokio::select! {
                biased;
                () = core.app_callbacks.prepare_for_frames(peer, &self.release_forwards) => true,
                _ = self.connection.closed() => false,
            }
        };
        *self.is_open.get_or_init(prepare).await
    }
}

//! What clients ask by HTTP of a connection on any shard of this node.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{command::Command, context::DataPlane};
use crate::{
    ids::ConnectionLocation,
    protocol::poll_response::{PollResponse, PostResponse, Rejection},
};

impl DataPlane {
    /// Where a connection lives by its id.
    pub fn location(&self, sid: &str) -> Result<ConnectionLocation, Rejection> {
        let location = self.ids.locate(sid, self.shards.len());
        location.ok_or(Rejection::UnknownSid)
    }

    /// The shard of this node that a connection's id names.
    pub(crate) fn shard_of(&self, sid: &str) -> Result<usize, Rejection> {
        match self.location(sid)? {
            ConnectionLocation::Local(shard) => Ok(shard),
            ConnectionLocation::Remote(_) => Err(Rejection::UnknownSid),
        }
    }

    /// A poll of a connection on one of the shards. To be dropped when the client goes away.
    pub async fn poll(&self, owner: usize, sid: Arc<str>) -> PollResponse {
        let (reply, response) = oneshot::channel();
        let poll = Command::Poll {
            sid: sid.clone(),
            reply,
        };
        let _ = self.shards[owner].mailbox.send(poll).await;
        self.wait_for_poll_response(owner, sid, response).await
    }

    /// The answer to a poll that was given to a shard.
    pub async fn wait_for_poll_response(
        &self,
        owner: usize,
        sid: Arc<str>,
        response: oneshot::Receiver<PollResponse>,
    ) -> PollResponse {
        let mut guard = PollAbortGuard {
            plane: self,
            owner,
            sid,
            completed: false,
        };
        let mut response = response.await;
        guard.completed = true;
        if let Ok(PollResponse::Packets(_, Some(post))) = &mut response {
            // Nothing is ever sent on it. It closes once that answer is written.
            let _ = post.await;
        }
        response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid))
    }

    /// Packets for a connection on one of the shards.
    pub async fn post(&self, owner: usize, sid: Arc<str>, body: Bytes) -> PostResponse {
        let (reply, response) = oneshot::channel();
        let post = Command::Post { sid, body, reply };
        let _ = self.shards[owner].mailbox.send(post).await;
        wait_for_post_response(response).await
    }
}

/// The answer to a POST that was given to a shard.
pub async fn wait_for_post_response(response: oneshot::Receiver<PostResponse>) -> PostResponse {
    let response = response.await;
    response.unwrap_or(PostResponse::Rejected(Rejection::UnknownSid))
}

/// Notices that the client of a waiting poll went away: whoever answers it is dropped.
struct PollAbortGuard<'a> {
    plane: &'a DataPlane,
    owner: usize,
    sid: Arc<str>,
    completed: bool,
}

impl Drop for PollAbortGuard<'_> {
    fn drop(&mut self) {
        if !self.completed {
            let gone = Command::PollAborted {
                sid: self.sid.clone(),
            };
            // If the mailbox is full, the next ping finds out.
            let _ = self.plane.shards[self.owner].mailbox.try_send(gone);
        }
    }
}

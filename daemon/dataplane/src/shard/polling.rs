//! Routes HTTP polls and POSTs to the shard that owns their connection.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{
    ids::ConnectionLocation,
    protocol::poll_response::{PollResponse, PostResponse, Rejection},
    shard::{command::Command, context::DataPlane},
};

impl DataPlane {
    /// Decodes a connection's location from its id.
    pub fn location(&self, sid: &str) -> Result<ConnectionLocation, Rejection> {
        let location = self.ids.locate(sid, self.shards.len());
        location.ok_or(Rejection::UnknownSid)
    }

    /// Returns the local shard that a connection id points to.
    pub(crate) fn shard_of(&self, sid: &str) -> Result<usize, Rejection> {
        match self.location(sid)? {
            ConnectionLocation::Local(shard) => Ok(shard),
            ConnectionLocation::Remote(_) => Err(Rejection::UnknownSid),
        }
    }

    /// Sends a long poll to shard `owner` and waits for the response. Drop the future when the
    /// client disconnects.
    pub async fn poll(&self, owner: usize, sid: Arc<str>) -> PollResponse {
        let (reply, response) = oneshot::channel();
        let poll = Command::Poll {
            sid: sid.clone(),
            reply,
        };
        let _ = self.shards[owner].mailbox.send(poll).await;
        self.wait_for_poll_response(owner, sid, response).await
    }

    /// Waits for the response to a poll that a shard already has.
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
            // Wait until the preceding POST response is written, which closes this channel.
            let _ = post.await;
        }
        response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid))
    }

    /// Sends a POST to shard `owner` and waits for the response.
    pub async fn post(&self, owner: usize, sid: Arc<str>, body: Bytes) -> PostResponse {
        let (reply, response) = oneshot::channel();
        let post = Command::Post { sid, body, reply };
        let _ = self.shards[owner].mailbox.send(post).await;
        wait_for_post_response(response).await
    }
}

/// Waits for the response to a POST that a shard already has.
pub async fn wait_for_post_response(response: oneshot::Receiver<PostResponse>) -> PostResponse {
    let response = response.await;
    response.unwrap_or(PostResponse::Rejected(Rejection::UnknownSid))
}

/// Notifies the shard if the request's future is dropped before the poll completes.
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
            // If the mailbox is full, the next ping detects the loss.
            let _ = self.plane.shards[self.owner].mailbox.try_send(gone);
        }
    }
}

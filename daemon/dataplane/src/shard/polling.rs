//! Routes HTTP polls and POSTs to the shard that owns their connection.

use std::sync::Arc;

use bytes::Bytes;
use tidings_protocol::{
    poll_response::{PollResponse, PostResponse, Rejection},
    request_stamp::RequestStamp,
};
use tokio::sync::oneshot;

use crate::{
    ids::ConnectionLocation,
    shard::{command::Command, context::DataPlane},
};

impl DataPlane {
    /// Decodes a connection's location from its id.
    pub fn locate_connection(&self, sid: &str) -> Result<ConnectionLocation, Rejection> {
        let location = self.id_generator.locate_connection(sid, self.shards.len());
        location.ok_or(Rejection::UnknownSid)
    }

    /// Returns the local shard that a connection id points to.
    pub(crate) fn local_shard_of_sid(&self, sid: &str) -> Result<usize, Rejection> {
        match self.locate_connection(sid)? {
            ConnectionLocation::Local(shard) => Ok(shard),
            ConnectionLocation::Remote(_) => Err(Rejection::UnknownSid),
        }
    }

    /// Sends a long poll to shard `owner` and waits for the response. Drop the future when the
    /// client disconnects.
    pub async fn route_long_poll_to_shard(
        &self,
        owner: usize,
        sid: Arc<str>,
        stamp: Option<RequestStamp>,
    ) -> PollResponse {
        let (response_tx, response) = oneshot::channel();
        let poll = Command::HandleLongPoll {
            sid: sid.clone(),
            stamp,
            response_tx,
        };
        let _ = self.shards[owner].mailbox.send(poll).await;
        self.wait_for_poll_response(owner, sid, response).await
    }

    /// Waits for the response to a poll that a shard already has.
    pub async fn wait_for_poll_response(
        &self,
        shard_index: usize,
        sid: Arc<str>,
        response: oneshot::Receiver<PollResponse>,
    ) -> PollResponse {
        let mut guard = PollAbortGuard {
            data_plane: self,
            shard_index,
            sid,
            is_completed: false,
        };
        let mut response = response.await;
        guard.is_completed = true;
        if let Ok(PollResponse::Packets(_, Some(post))) = &mut response {
            // Wait until the preceding POST response is written, which closes this channel.
            let _ = post.await;
        }
        response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid))
    }

    /// Sends a POST to shard `owner` and waits for the response.
    pub async fn route_post_to_shard(
        &self,
        owner: usize,
        sid: Arc<str>,
        stamp: Option<RequestStamp>,
        body: Bytes,
    ) -> PostResponse {
        let (response_tx, response) = oneshot::channel();
        let post = Command::HandleHttpPost {
            sid,
            stamp,
            body,
            response_tx,
        };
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
    data_plane: &'a DataPlane,
    shard_index: usize,
    sid: Arc<str>,
    is_completed: bool,
}

impl Drop for PollAbortGuard<'_> {
    fn drop(&mut self) {
        if !self.is_completed {
            let gone = Command::PollAborted {
                sid: self.sid.clone(),
            };
            // If the mailbox is full, the next ping detects the loss.
            let _ = self.data_plane.shards[self.shard_index]
                .mailbox
                .try_send(gone);
        }
    }
}

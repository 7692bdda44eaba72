//! What clients ask by HTTP of a connection on any shard of this node.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{command::Command, context::Plane};
use crate::{
    ids::Place,
    protocol::poll_response::{PollAnswer, PostAnswer, Rejection},
};

impl Plane {
    /// Where a connection lives by its id.
    pub fn place(&self, sid: &str) -> Result<Place, Rejection> {
        let place = self.ids.place_of(sid, self.shards.len());
        place.ok_or(Rejection::UnknownSid)
    }

    /// The shard of this node that a connection's id names.
    pub(crate) fn shard_of(&self, sid: &str) -> Result<usize, Rejection> {
        match self.place(sid)? {
            Place::Here(shard) => Ok(shard),
            Place::There(_) => Err(Rejection::UnknownSid),
        }
    }

    /// A poll of a connection on one of the shards. To be dropped when the client goes away.
    pub async fn poll(&self, owner: usize, sid: Arc<str>) -> PollAnswer {
        let (reply, answer) = oneshot::channel();
        let poll = Command::Poll {
            sid: sid.clone(),
            reply,
        };
        let _ = self.shards[owner].mailbox.send(poll).await;
        self.polled(owner, sid, answer).await
    }

    /// The answer to a poll that was given to a shard.
    pub async fn polled(
        &self,
        owner: usize,
        sid: Arc<str>,
        answer: oneshot::Receiver<PollAnswer>,
    ) -> PollAnswer {
        let mut watch = Watch {
            plane: self,
            owner,
            sid,
            answered: false,
        };
        let mut answer = answer.await;
        watch.answered = true;
        if let Ok(PollAnswer::Packets(_, Some(post))) = &mut answer {
            // Nothing is ever sent on it. It closes once that answer is written.
            let _ = post.await;
        }
        answer.unwrap_or(PollAnswer::Rejected(Rejection::UnknownSid))
    }

    /// Packets for a connection on one of the shards.
    pub async fn post(&self, owner: usize, sid: Arc<str>, body: Bytes) -> PostAnswer {
        let (reply, answer) = oneshot::channel();
        let post = Command::Post { sid, body, reply };
        let _ = self.shards[owner].mailbox.send(post).await;
        posted(answer).await
    }
}

/// The answer to a POST that was given to a shard.
pub async fn posted(answer: oneshot::Receiver<PostAnswer>) -> PostAnswer {
    let answer = answer.await;
    answer.unwrap_or(PostAnswer::Rejected(Rejection::UnknownSid))
}

/// Notices that the client of a waiting poll went away: whoever answers it is dropped.
struct Watch<'a> {
    plane: &'a Plane,
    owner: usize,
    sid: Arc<str>,
    answered: bool,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if !self.answered {
            let gone = Command::PollGone {
                sid: self.sid.clone(),
            };
            // If the mailbox is full, the next ping finds out.
            let _ = self.plane.shards[self.owner].mailbox.try_send(gone);
        }
    }
}

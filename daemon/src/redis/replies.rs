//! The replies that a connection still owes, in the order of their commands.

use std::collections::VecDeque;

use futures_util::{FutureExt, future::MaybeDone};
use tidings_dataplane::handler::BoxFuture;

use super::resp::Reply;

/// Number of owed replies at which a connection is no longer read.
const MAX_PENDING_REPLIES: usize = 4096;

/// A reply, or the wait for a commit or a confirmation.
pub(super) type PendingReply = MaybeDone<BoxFuture<Reply>>;

#[derive(Default)]
pub(super) struct PendingReplies(VecDeque<PendingReply>);

impl PendingReplies {
    pub(super) fn push(&mut self, reply: PendingReply) {
        self.0.push_back(reply);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_PENDING_REPLIES
    }

    /// Waits until the oldest reply is ready, if there is one. Cancel-safe.
    pub(super) async fn wait_for_oldest(&mut self) {
        if let Some(oldest) = self.0.front_mut() {
            oldest.await;
        }
    }

    /// Removes and encodes the replies up to the first that is not ready.
    pub(super) fn encode_ready(&mut self, uses_resp3: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        while self
            .0
            .front_mut()
            .and_then(FutureExt::now_or_never)
            .is_some()
            && let Some(MaybeDone::Done(reply)) = self.0.pop_front()
        {
            reply.encode_into(uses_resp3, &mut bytes);
        }
        bytes
    }
}

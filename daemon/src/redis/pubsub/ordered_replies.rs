//! Keeps a connection's replies in order while its queries wait for other nodes. Messages go
//! straight to the outbox, and so overtake them.

use std::{collections::VecDeque, sync::Arc};

use futures_util::FutureExt;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_dataplane::handler::BoxFuture;
use tokio::task::JoinHandle;

use super::outbox::Outbox;
use crate::redis::resp::Reply;

/// Number of pending queries at which a connection is no longer read.
const MAX_QUERIES: usize = 64;

/// Size of pending queries and the replies behind them at which a connection is no longer read.
const MAX_BYTES: usize = 1 << 20;

pub(super) struct OrderedReplies {
    outbox: Arc<Outbox>,
    queries: VecDeque<PendingQuery>,
    charge: MemoryCharge,
}

struct PendingQuery {
    /// Runs even while the connection waits for something else, and ends at the query's timeout.
    task: JoinHandle<Reply>,
    command_bytes: usize,
    /// The encoded replies between this query and the next.
    later_replies: Vec<u8>,
}

impl OrderedReplies {
    pub(super) fn new(outbox: Arc<Outbox>) -> Self {
        Self {
            outbox,
            queries: VecDeque::new(),
            charge: MemoryUse::BackendQueues.charge(0),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.queries.is_empty()
    }

    pub(super) fn push(&mut self, reply: &Reply, uses_resp3: bool) {
        let Some(PendingQuery { later_replies, .. }) = self.queries.back_mut() else {
            return self.outbox.reply(reply);
        };
        let other_bytes = self.charge.bytes() - later_replies.len();
        reply.encode_into(uses_resp3, later_replies);
        self.charge.set(other_bytes + later_replies.len());
    }

    pub(super) fn push_query(
        &mut self,
        mut query: BoxFuture<Reply>,
        command_bytes: usize,
        uses_resp3: bool,
    ) {
        if let Some(reply) = (&mut query).now_or_never() {
            return self.push(&reply, uses_resp3);
        }
        self.charge.set(self.charge.bytes() + command_bytes);
        self.queries.push_back(PendingQuery {
            task: tokio::spawn(query),
            command_bytes,
            later_replies: Vec::new(),
        });
    }

    /// Waits for the oldest query, and sends its reply and those behind it. Cancel-safe.
    pub(super) async fn send_oldest(&mut self) {
        let Some(query) = self.queries.front_mut() else {
            return;
        };
        let reply = (&mut query.task).await;
        self.outbox
            .reply(&reply.unwrap_or_else(|_| Reply::Error("ERR the query failed".into())));
        self.outbox.reply_encoded(&query.later_replies);
        self.charge
            .set(self.charge.bytes() - query.command_bytes - query.later_replies.len());
        self.queries.pop_front();
    }

    pub(super) async fn send_all(&mut self) {
        while self.is_waiting() {
            self.send_oldest().await;
        }
    }

    pub(super) async fn wait_for_space(&mut self) {
        while self.queries.len() >= MAX_QUERIES || self.charge.bytes() >= MAX_BYTES {
            self.send_oldest().await;
        }
    }
}

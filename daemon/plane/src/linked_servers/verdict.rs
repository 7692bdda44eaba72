//! What applications say of clients that are about to connect.

use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::sync::oneshot;

/// What becomes of a client, and the headers that it is answered with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The answer's status and body, if the client is refused.
    pub rejection: Option<(u16, Bytes)>,
    /// Headers of the answer.
    pub headers: Vec<(String, String)>,
    /// By what the application knows the client again.
    pub token: String,
}

/// Questions that one backend has yet to answer.
#[derive(Debug, Default)]
pub(super) struct PendingVerdicts {
    senders: Mutex<HashMap<u64, oneshot::Sender<Verdict>>>,
    next_id: AtomicU64,
}

impl PendingVerdicts {
    /// A question, and its answer. That fails if the backend goes before.
    pub(super) fn register(&self) -> (u64, oneshot::Receiver<Verdict>) {
        let (tx, rx) = oneshot::channel();
        let request_id = self.next_id.fetch_add(1, Relaxed);
        self.with_senders(|senders| {
            // Those that nobody waits for any more.
            senders.retain(|_, tx| !tx.is_closed());
            senders.insert(request_id, tx);
        });
        (request_id, rx)
    }

    pub(super) fn resolve(&self, request_id: u64, verdict: Verdict) {
        if let Some(answer) = self.with_senders(|senders| senders.remove(&request_id)) {
            let _ = answer.send(verdict);
        }
    }

    /// Nothing more is answered.
    pub(super) fn cancel_all(&self) {
        self.with_senders(HashMap::clear);
    }

    fn with_senders<T>(
        &self,
        act: impl FnOnce(&mut HashMap<u64, oneshot::Sender<Verdict>>) -> T,
    ) -> T {
        act(&mut self.senders.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

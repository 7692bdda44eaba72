//! Verdicts: a linked server's decision on whether a client may connect.

use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::sync::oneshot;

/// A linked server's decision on a connecting client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// HTTP status and body, if the client is rejected.
    pub rejection: Option<(u16, Bytes)>,
    /// Headers to add to the HTTP response.
    pub headers: Vec<(String, String)>,
    /// Token by which the server recognizes the client once it has connected.
    pub token: String,
}

/// Verdict requests that one server has not replied to yet.
#[derive(Debug, Default)]
pub(super) struct PendingVerdicts {
    senders: Mutex<HashMap<u64, oneshot::Sender<Verdict>>>,
    next_id: AtomicU64,
}

impl PendingVerdicts {
    /// Registers a request and returns its id and a receiver, which fails if the server is lost
    /// first.
    pub(super) fn register(&self) -> (u64, oneshot::Receiver<Verdict>) {
        let (tx, rx) = oneshot::channel();
        let request_id = self.next_id.fetch_add(1, Relaxed);
        self.with_senders(|senders| {
            // Drop requests whose caller has given up.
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

    /// Fails all pending requests.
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

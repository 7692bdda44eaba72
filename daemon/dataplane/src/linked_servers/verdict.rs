//! Verdicts: a linked server's decision on whether a client may connect.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A linked server's decision on a connecting client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectVerdict {
    /// HTTP status and body, if the client is rejected.
    pub http_rejection: Option<(u16, Bytes)>,
    /// Headers to add to the HTTP response.
    pub response_headers: Vec<(String, String)>,
    /// Token by which the server recognizes the client once it has connected.
    pub client_token: String,
}

/// Verdict requests that one server has not replied to yet.
#[derive(Debug, Default)]
pub(super) struct PendingConnectVerdicts {
    verdict_senders: Mutex<HashMap<u64, oneshot::Sender<ConnectVerdict>>>,
    next_request_id: AtomicU64,
}

impl PendingConnectVerdicts {
    /// Registers a request and returns its id and a receiver, which fails if the server is lost
    /// first.
    pub(super) fn register(&self) -> (u64, oneshot::Receiver<ConnectVerdict>) {
        let (tx, rx) = oneshot::channel();
        let request_id = self.next_request_id.fetch_add(1, Relaxed);
        self.with_locked_senders(|senders| {
            // Drop requests whose caller has given up.
            senders.retain(|_, tx| !tx.is_closed());
            senders.insert(request_id, tx);
        });
        (request_id, rx)
    }

    pub(super) fn resolve(&self, request_id: u64, verdict: ConnectVerdict) {
        if let Some(answer) = self.with_locked_senders(|senders| senders.remove(&request_id)) {
            let _ = answer.send(verdict);
        }
    }

    /// Fails all pending requests.
    pub(super) fn cancel_all(&self) {
        self.with_locked_senders(HashMap::clear);
    }

    fn with_locked_senders<T>(
        &self,
        act: impl FnOnce(&mut HashMap<u64, oneshot::Sender<ConnectVerdict>>) -> T,
    ) -> T {
        act(&mut self.verdict_senders.lock())
    }
}

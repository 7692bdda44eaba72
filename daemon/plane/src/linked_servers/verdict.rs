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
    pub refusal: Option<(u16, Bytes)>,
    /// Headers of the answer.
    pub headers: Vec<(String, String)>,
    /// By what the application knows the client again.
    pub token: String,
}

/// Questions that one backend has yet to answer.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    asked: Mutex<HashMap<u64, oneshot::Sender<Verdict>>>,
    next: AtomicU64,
}

impl Verdicts {
    /// A question, and its answer. That fails if the backend goes before.
    pub(super) fn ask(&self) -> (u64, oneshot::Receiver<Verdict>) {
        let (answer, answered) = oneshot::channel();
        let question = self.next.fetch_add(1, Relaxed);
        self.with(|asked| {
            // Those that nobody waits for any more.
            asked.retain(|_, answer| !answer.is_closed());
            asked.insert(question, answer);
        });
        (question, answered)
    }

    pub(super) fn answer(&self, question: u64, verdict: Verdict) {
        if let Some(answer) = self.with(|asked| asked.remove(&question)) {
            let _ = answer.send(verdict);
        }
    }

    /// Nothing more is answered.
    pub(super) fn give_up(&self) {
        self.with(HashMap::clear);
    }

    fn with<T>(&self, act: impl FnOnce(&mut HashMap<u64, oneshot::Sender<Verdict>>) -> T) -> T {
        act(&mut self.asked.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

//! Concurrent lookups of a session share one read, which is repeated if the session changes.

use std::sync::Arc;

use tidings_common::singleflight::Singleflight;
use tidings_storage::CachedMongoSession;

/// Maximum concurrent reads of distinct sessions. Further ones fail with a transient error.
const MAX_IN_FLIGHT_READS: usize = 16_384;

/// Maximum number of times that a read is repeated because the session changed during it.
const MAX_STALE_READ_RETRIES: usize = 3;

type ReadResult = Result<Option<CachedMongoSession>, SessionReadError>;

/// Error from reading a session from MongoDB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SessionReadError {
    pub(super) message: String,
    /// Whether a retry may succeed without the document changing.
    pub(super) is_transient: bool,
}

/// In-flight reads, by document id.
#[derive(Clone, Default)]
pub(super) struct ReadCoalescer(Singleflight<Arc<str>, ReadResult>);

impl SessionReadError {
    fn transient(message: &str) -> Self {
        let message = message.to_owned();
        Self {
            message,
            is_transient: true,
        }
    }
}

impl ReadCoalescer {
    /// Reads a document with `read`, or waits for the read that is already in flight.
    ///
    /// The second argument of `read` is `true` when it is repeated after an invalidation. The read
    /// runs in its own task, so cancelling one caller does not affect the others.
    pub(super) async fn read_coalesced<F>(
        &self,
        document: &str,
        read: impl Fn(Arc<str>, bool) -> F + Send + 'static,
    ) -> ReadResult
    where
        F: Future<Output = ReadResult> + Send,
    {
        let document: Arc<str> = document.into();
        let role = self.0.try_join(document.clone(), MAX_IN_FLIGHT_READS);
        let role =
            role.ok_or_else(|| SessionReadError::transient("too many sessions are being read"))?;
        let waiter = role.spawn_if_leader(|mut leader| async move {
            let mut found = read(document.clone(), false).await;
            for _ in 0..MAX_STALE_READ_RETRIES {
                match leader.finish_unless_stale(found) {
                    Ok(()) => return,
                    Err(stale) => leader = stale,
                }
                found = read(document.clone(), true).await;
            }
            leader.finish(found);
        });
        // The task always sends a result unless it panics.
        let result = waiter.wait().await;
        result.unwrap_or_else(|| Err(SessionReadError::transient("a session could not be read")))
    }

    /// Marks the in-flight read of a changed session as stale. Returns whether there was one.
    pub(super) fn mark_read_stale(&self, document: &str) -> bool {
        self.0.mark_stale(document)
    }

    /// Marks all in-flight reads as stale.
    pub(super) fn mark_all_reads_stale(&self) {
        self.0.mark_all_stale();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_one_read() {
        let (flights, reads) = (ReadCoalescer::default(), Arc::new(AtomicUsize::new(0)));
        let go = Arc::new(Notify::new());
        let request = || {
            let (reads, go) = (reads.clone(), go.clone());
            flights.read_coalesced("a", move |_, _| {
                reads.fetch_add(1, SeqCst);
                let go = go.clone();
                async move {
                    go.notified().await;
                    Ok(None)
                }
            })
        };
        let all = futures_util::future::join_all((0..1000).map(|_| request()));
        let (outcomes, ()) = tokio::join!(all, async { go.notify_one() });
        assert!(outcomes.iter().all(|outcome| *outcome == Ok(None)));
        assert_eq!(reads.load(SeqCst), 1);
        go.notify_one();
        assert_eq!(request().await, Ok(None));
        assert_eq!(reads.load(SeqCst), 2, "a later call starts a new read");
    }

    #[tokio::test]
    async fn stale_read_is_repeated_a_bounded_number_of_times() {
        let (flights, reads) = (ReadCoalescer::default(), Arc::new(AtomicUsize::new(0)));
        assert!(!flights.mark_read_stale("a"));
        let (handle, count) = (flights.clone(), reads.clone());
        let result = flights.read_coalesced("a", move |document, repeated| {
            let is_first = count.fetch_add(1, SeqCst) == 0;
            assert_eq!(repeated, !is_first);
            if is_first {
                assert!(handle.mark_read_stale(&document));
            }
            async move {
                match is_first {
                    true => Err(SessionReadError::transient("from before")),
                    false => Ok(None),
                }
            }
        });
        assert_eq!(result.await, Ok(None));
        assert_eq!(reads.load(SeqCst), 2);
        let (handle, count) = (flights.clone(), reads.clone());
        let result = flights.read_coalesced("b", move |_, _| {
            handle.mark_all_reads_stale();
            count.fetch_add(1, SeqCst);
            async { Ok(None) }
        });
        assert_eq!(result.await, Ok(None));
        assert_eq!(reads.load(SeqCst), 2 + 1 + MAX_STALE_READ_RETRIES);
    }
}

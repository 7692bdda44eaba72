//! Futures that run to completion even if their caller stops waiting.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tidings_dataplane::handler::BoxFuture;
use tokio::runtime::Handle;

/// Polls a future in place. If dropped before completion, spawns the rest as a background task.
pub(super) struct SpawnOnDropFuture<T: Send + 'static>(Option<BoxFuture<T>>);

impl<T: Send + 'static> SpawnOnDropFuture<T> {
    pub(super) fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for SpawnOnDropFuture<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(work) = &mut self.0 else {
            return Poll::Pending;
        };
        let output = ready!(work.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for SpawnOnDropFuture<T> {
    fn drop(&mut self) {
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test]
    async fn work_completes_after_caller_drops_it() {
        let (resume_tx, resume_rx) = oneshot::channel::<()>();
        let (done_tx, done_rx) = oneshot::channel();
        let mut work = SpawnOnDropFuture::new(async move {
            resume_rx.await.expect("the test resumes the work");
            done_tx.send("done").expect("the test is waiting");
        });
        let first_poll = poll_fn(|cx| Poll::Ready(Pin::new(&mut work).poll(cx)));
        assert!(first_poll.await.is_pending());
        drop(work);
        resume_tx.send(()).expect("the work is still waiting");
        let done_rx = timeout(Duration::from_secs(5), done_rx).await;
        assert_eq!(done_rx.expect("the work completes"), Ok("done"));
    }

    #[tokio::test]
    async fn completed_work_is_not_respawned() {
        let mut work = SpawnOnDropFuture::new(async { "done" });
        assert_eq!((&mut work).await, "done");
        assert!(work.0.is_none());
    }
}

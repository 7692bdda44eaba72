//! Work that is done to its end, whether or not its caller waits for it.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::runtime::Handle;

use crate::handler::BoxFuture;

/// Done by whoever waits for it. If the caller leaves, a task of its own does what is left.
pub(super) struct Finish<T: Send + 'static>(Option<BoxFuture<T>>);

impl<T: Send + 'static> Finish<T> {
    pub(super) fn new(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for Finish<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(work) = &mut self.0 else {
            return Poll::Pending;
        };
        let done = ready!(work.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(done)
    }
}

impl<T: Send + 'static> Drop for Finish<T> {
    fn drop(&mut self) {
        if let Some(rest) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test]
    async fn what_has_begun_is_finished_though_its_caller_has_left() {
        let (go, may_go) = oneshot::channel::<()>();
        let (tell, told) = oneshot::channel();
        let mut work = Finish::new(async move {
            may_go.await.expect("it is told to go on");
            tell.send("done").expect("the test waits");
        });
        let begun = poll_fn(|cx| Poll::Ready(Pin::new(&mut work).poll(cx)));
        assert!(begun.await.is_pending());
        drop(work);
        go.send(()).expect("it still waits");
        let told = timeout(Duration::from_secs(5), told).await;
        assert_eq!(told.expect("it goes on"), Ok("done"));
    }

    #[tokio::test]
    async fn nothing_is_left_of_what_was_finished() {
        let mut work = Finish::new(async { "done" });
        assert_eq!((&mut work).await, "done");
        assert!(work.0.is_none());
    }
}

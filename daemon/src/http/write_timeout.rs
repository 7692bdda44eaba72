//! Ends an HTTP connection whose client has stopped reading. hyper has no timeout for that, and
//! would hold the response forever.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tidings_dataplane::{handler::BoxFuture, memory_budget::MemoryBudget};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Time for which a write may make no progress, unless memory is short.
const WRITE_TIMEOUT: Duration = Duration::from_secs(75);

/// A stream whose blocked writes time out.
pub(super) struct WriteTimeout<S> {
    stream: S,
    budget: Arc<MemoryBudget>,
    /// Runs while a write is blocked.
    timer: Option<BoxFuture<()>>,
}

impl<S: Unpin> WriteTimeout<S> {
    pub(super) fn new(stream: S, budget: Arc<MemoryBudget>) -> Self {
        Self {
            stream,
            budget,
            timer: None,
        }
    }

    pub(super) fn into_inner(self) -> S {
        self.stream
    }

    fn poll_timed(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let result = match written {
            Poll::Ready(result) => result,
            Poll::Pending => {
                let timer = self.timer.get_or_insert_with(|| {
                    let budget = self.budget.clone();
                    Box::pin(async move { budget.wait_for_write_timeout(WRITE_TIMEOUT).await })
                });
                std::task::ready!(timer.as_mut().poll(cx));
                Err(io::ErrorKind::TimedOut.into())
            }
        };
        self.timer = None;
        Poll::Ready(result)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.poll_timed(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.poll_timed(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

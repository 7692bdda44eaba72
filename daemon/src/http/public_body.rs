//! The body of a response on the public listener.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, SizeHint};
use tidings_protocol::poll_body::PollBody;

/// A body of known length.
pub(crate) enum PublicBody {
    Full(Full<Bytes>),
    /// Packets that are encoded as the client reads them.
    Packets(PollBody),
}

impl Body for PublicBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Full(body) => Pin::new(body).poll_frame(cx),
            Self::Packets(body) => Poll::Ready(body.next().map(|chunk| Ok(Frame::data(chunk)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(body) => body.size_hint(),
            Self::Packets(body) => SizeHint::with_exact(body.remaining_bytes() as u64),
        }
    }
}

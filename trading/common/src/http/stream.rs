//! Streaming HTTP responses, written from a blocking thread.

use std::{
    io::{self, BufWriter, Write},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    Response,
    body::Frame,
    header::{CONTENT_TYPE, HeaderValue},
};
use tokio::{runtime::Handle, sync::mpsc};

use super::HttpResponse;

const CHUNK_SIZE: usize = 64 << 10;
/// Number of chunks buffered for the client. A full buffer applies backpressure to the writer.
const MAX_QUEUED_CHUNKS: usize = 4;
/// Maximum time that the writer blocks, so that a stalled client cannot hold a thread forever.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Writing end of a streamed response. Sending `None` marks a clean end.
pub struct BodyWriter(mpsc::Sender<Option<Bytes>>);

/// Streams what `write` produces on a blocking thread. On failure the connection is reset, so that
/// the client cannot mistake a partial body for a complete one.
pub fn streaming_response(
    content_type: &'static str,
    write: impl FnOnce(&mut BufWriter<BodyWriter>) -> io::Result<()> + Send + 'static,
) -> HttpResponse {
    let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_SIZE, BodyWriter(sender));
        write(&mut out)?;
        out.flush()?;
        out.get_ref().send_chunk(None)
    });
    let frames = futures_util::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| match chunk {
            Some(chunk) => chunk.map(|chunk| Ok(Frame::data(chunk))),
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

impl BodyWriter {
    fn send_chunk(&self, chunk: Option<Bytes>) -> io::Result<()> {
        let sent = Handle::current().block_on(self.0.send_timeout(chunk, WRITE_TIMEOUT));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send_chunk(Some(Bytes::copy_from_slice(bytes)))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

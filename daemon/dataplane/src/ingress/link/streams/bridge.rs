//! Copies one stream to and from the socket pair through which a shard serves it.

use std::{
    future::poll_fn,
    mem::{self, MaybeUninit},
    pin::Pin,
    task::{Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWriteExt, ReadBuf},
    net::{
        UnixStream,
        unix::{ReadHalf, WriteHalf},
    },
    sync::{Notify, mpsc},
};

use super::frame::Frame;

/// The credit with which each direction of a stream starts.
const WINDOW_BYTES: usize = 256 << 10;

/// Maximum payload of a frame to the server.
const MAX_PAYLOAD_BYTES: usize = 16 << 10;

/// Time for which output waits for credit after the shard has closed its end.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);

/// The state that a stream's task shares with the reader of the connection. Input flows from the
/// server to the shard, and output the other way.
pub(super) struct Bridge {
    id: u32,
    /// Encoded frames for the server.
    frames_tx: mpsc::Sender<Vec<u8>>,
    state: Mutex<State>,
    input_changed: Notify,
    output_credit_changed: Notify,
    closed: Notify,
}

struct State {
    /// Bytes that wait for the shard. Bounded by `WINDOW_BYTES`.
    input: Vec<u8>,
    is_input_ended: bool,
    /// Bytes that the server may still send.
    input_credit: usize,
    /// Bytes that the server still accepts.
    output_credit: usize,
}

impl Bridge {
    pub(super) fn new(id: u32, frames_tx: mpsc::Sender<Vec<u8>>) -> Self {
        Self {
            id,
            frames_tx,
            state: Mutex::new(State {
                input: Vec::new(),
                is_input_ended: false,
                input_credit: WINDOW_BYTES,
                output_credit: WINDOW_BYTES,
            }),
            input_changed: Notify::new(),
            output_credit_changed: Notify::new(),
            closed: Notify::new(),
        }
    }

    /// Queues bytes for the shard. Returns `false` if they exceed the server's credit.
    pub(super) fn push_input(&self, bytes: &[u8]) -> bool {
        let mut state = self.state.lock();
        let Some(credit) = state.input_credit.checked_sub(bytes.len()) else {
            return false;
        };
        state.input_credit = credit;
        state.input.extend_from_slice(bytes);
        self.input_changed.notify_one();
        true
    }

    pub(super) fn end_input(&self) {
        self.state.lock().is_input_ended = true;
        self.input_changed.notify_one();
    }

    pub(super) fn add_output_credit(&self, bytes: u32) {
        let mut state = self.state.lock();
        state.output_credit = state.output_credit.saturating_add(bytes as usize);
        self.output_credit_changed.notify_one();
    }

    /// Stops the output. Queued input still reaches the shard.
    pub(super) fn close(&self) {
        self.end_input();
        self.closed.notify_one();
    }

    /// Copies in both directions until the stream is closed. The socket stays open until then, so
    /// that a draining shard waits until the server has the last bytes.
    pub(super) async fn run(&self, mut socket: UnixStream) {
        let (reader, writer) = socket.split();
        let output = async {
            tokio::select! {
                biased;
                () = self.closed.notified() => {}
                () = self.copy_output(reader) => self.closed.notified().await,
            }
        };
        tokio::join!(self.copy_input(writer), output);
    }

    /// Sends a frame to the server, waiting while the connection is congested.
    pub(super) async fn send(&self, frame: Frame<'_>) {
        // If the connection is gone, the stream is about to be closed.
        let _ = self.frames_tx.send(frame.encode(self.id)).await;
    }

    async fn copy_input(&self, mut socket: WriteHalf<'_>) {
        let mut consumed = 0;
        loop {
            let (input, is_ended) = {
                let mut state = self.state.lock();
                (mem::take(&mut state.input), state.is_input_ended)
            };
            if socket.write_all(&input).await.is_err() || is_ended {
                let _ = socket.shutdown().await;
                return;
            }
            consumed += input.len();
            drop(input);
            if consumed >= WINDOW_BYTES / 2 {
                self.state.lock().input_credit += consumed;
                self.send(Frame::Credit(mem::take(&mut consumed) as u32))
                    .await;
            }
            self.input_changed.notified().await;
        }
    }

    /// Without credit the socket is not read, so the shard sees a slow reader.
    async fn copy_output(&self, mut socket: ReadHalf<'_>) {
        loop {
            if self.state.lock().output_credit == 0 {
                // Boxed, because few streams ever need it.
                if Box::pin(self.wait_for_credit(&socket)).await {
                    continue;
                }
                break;
            }
            let Some(frame) = self.read_data_frame(&mut socket).await else {
                break;
            };
            let _ = self.frames_tx.send(frame).await;
        }
        self.send(Frame::End).await;
    }

    /// Waits for a `credit` frame. Returns `false` if the shard has long given up on the client.
    async fn wait_for_credit(&self, socket: &ReadHalf<'_>) -> bool {
        let abandoned = async {
            tidings_util::os::wait_for_hangup(socket.as_ref()).await;
            tokio::time::sleep(LINGER_TIMEOUT).await;
        };
        tokio::select! {
            () = self.output_credit_changed.notified() => true,
            () = abandoned => false,
        }
    }

    /// Reads within the credit, and returns the encoded frame or `None` at the end of the output.
    async fn read_data_frame(&self, socket: &mut ReadHalf<'_>) -> Option<Vec<u8>> {
        poll_fn(|cx| {
            // On the stack, so that an idle stream has no buffer.
            let mut buffer = [MaybeUninit::uninit(); MAX_PAYLOAD_BYTES];
            let limit = self.state.lock().output_credit.min(MAX_PAYLOAD_BYTES);
            let mut buffer = ReadBuf::uninit(&mut buffer[..limit]);
            let read = ready!(Pin::new(&mut *socket).poll_read(cx, &mut buffer));
            let bytes = buffer.filled();
            self.state.lock().output_credit -= bytes.len();
            let has_data = read.is_ok() && !bytes.is_empty();
            Poll::Ready(has_data.then(|| Frame::Data(bytes).encode(self.id)))
        })
        .await
    }
}

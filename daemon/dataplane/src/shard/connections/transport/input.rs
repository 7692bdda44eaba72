//! Input from a transport: the messages of streams, and polls and POSTs.

use std::{
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use tidings_protocol::{
    poll_response::{PollResponse, PostResponse, PostResponseWrittenReceiver, Rejection},
    reason::Reason,
    request_stamp::RequestStamp,
};
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::{ClientTransport, TransportState};
use crate::{
    shard::connections::state_machine::PacketSource,
    transport::{
        outbox::Outbox,
        reader::{DecoderPool, MESSAGE_TOO_BIG_CLOSE_CODE, WsMessage},
        websocket::{StreamReadResult, WebSocket},
    },
};

/// Input that was received but not yet handled.
pub(crate) enum UnreadInput {
    /// A message and the id of the WebSocket that it arrived on.
    Message(u64, WsMessage),
    /// The remaining packets of a POST.
    Post(PendingPost),
}

/// A POST that has not been fully handled.
pub(crate) struct PendingPost {
    pub(crate) body: Utf8Bytes,
    /// Byte offset of the first unhandled packet.
    pub(crate) next_packet_offset: usize,
    /// Receives the response.
    pub(crate) response_tx: oneshot::Sender<PostResponse>,
}

/// The result of one read from a stream.
pub(crate) struct StreamRead {
    pub(crate) via: PacketSource,
    pub(crate) input: StreamInput,
    /// Whether the stream has output, or has become writable.
    pub(crate) needs_flush: bool,
    /// Size of the stream's outbox before and after the read, which may queue pongs.
    pub(crate) outbox_bytes: (usize, usize),
}

/// Result of one read from a stream.
pub(crate) enum StreamInput {
    /// Nothing; the reader task will be woken.
    Pending,
    /// The messages that the read has completed, if any.
    Messages(Vec<WsMessage>),
    /// The stream must be closed.
    Ended(Reason),
}

/// A stream's message, ready to be handled.
pub(crate) struct DecodedMessage {
    pub(crate) via: PacketSource,
    pub(crate) content: MessageContent,
    /// Whether messages have inflated to so much that reading must pause briefly.
    pub(crate) must_pause: bool,
}

/// The meaning of a stream's message.
pub(crate) enum MessageContent {
    Text(Utf8Bytes),
    Binary(Bytes),
    /// The client has closed the stream.
    Close,
    /// The client has violated the protocol, and a close frame is queued.
    Invalid {
        is_too_large: bool,
    },
}

impl UnreadInput {
    /// Returns whether the client is waiting for a response to this input.
    pub(crate) fn awaits_response(&self) -> bool {
        matches!(self, Self::Post(_))
    }

    /// Drops the input of a closing connection, without making its request fail.
    pub(crate) fn discard(self) {
        if let Self::Post(post) = self {
            let _ = post
                .response_tx
                .send(PostResponse::ok_with_written_signal().0);
        }
    }
}

impl ClientTransport {
    /// Reads once from the stream `id`, unless it is gone. A pause does not apply to a probe.
    pub(crate) fn read_stream(
        &mut self,
        id: u64,
        outbox: &mut Outbox,
        is_paused: bool,
        decoders: &mut DecoderPool,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Option<StreamRead> {
        let is_read_only = matches!(self.0, TransportState::Sse(_));
        let (websocket, outbox, via) = self.find_stream(id, outbox)?;
        let mut received = Vec::new();
        let before = outbox.queued_bytes();
        let unblocked = websocket.poll_write_unblocked(cx);
        let input = if is_paused && via == PacketSource::CurrentTransport {
            // `wake_reader` is called when the pause ends.
            StreamInput::Pending
        } else if is_read_only {
            // All that such a client sends is the end of its TCP stream or TLS session.
            match websocket.poll_read(cx, buffer) {
                Poll::Pending => StreamInput::Pending,
                Poll::Ready(_) => StreamInput::Ended(Reason::TransportClose),
            }
        } else if websocket.decode_read_ahead(decoders, outbox, &mut received) {
            StreamInput::Messages(received)
        } else {
            match websocket.poll_read(cx, buffer) {
                Poll::Pending => StreamInput::Pending,
                Poll::Ready(StreamReadResult::BytesRead(len)) => {
                    websocket.decode_received_bytes(
                        &buffer[..len],
                        decoders,
                        outbox,
                        &mut received,
                    );
                    StreamInput::Messages(received)
                }
                Poll::Ready(StreamReadResult::EndOfStream) => {
                    StreamInput::Ended(Reason::TransportClose)
                }
            }
        };
        Some(StreamRead {
            via,
            input,
            needs_flush: unblocked || !outbox.is_empty(),
            outbox_bytes: (before, outbox.queued_bytes()),
        })
    }

    /// Inflates a message of the stream `id`, or starts the close that it calls for. Returns `None`
    /// if the stream is gone.
    pub(crate) fn decode_message(
        &mut self,
        id: u64,
        message: WsMessage,
        outbox: &mut Outbox,
        decoders: &mut DecoderPool,
    ) -> Option<DecodedMessage> {
        let (websocket, stream_outbox, via) = self.find_stream(id, outbox)?;
        let mut must_pause = false;
        let content = match message {
            WsMessage::Text(text) => MessageContent::Text(text),
            WsMessage::Binary(bytes) => MessageContent::Binary(bytes),
            WsMessage::Compressed(message) => {
                let inflated = decoders.inflate(&message, decoders.max_message_bytes());
                must_pause =
                    via == PacketSource::CurrentTransport && decoders.take_inflation_pause();
                self.decode_message(id, inflated, outbox, decoders)?.content
            }
            WsMessage::Close => {
                websocket.mark_closed_by_peer();
                MessageContent::Close
            }
            WsMessage::Invalid(code, detail) => {
                websocket.queue_close_frame(stream_outbox, code, detail);
                MessageContent::Invalid {
                    is_too_large: code == MESSAGE_TOO_BIG_CLOSE_CODE,
                }
            }
        };
        Some(DecodedMessage {
            via,
            content,
            must_pause,
        })
    }

    /// Returns whether the stream `id` is the transport rather than a probe.
    pub(crate) fn is_current_stream(&self, id: u64) -> bool {
        self.stream().is_some_and(|it| it.id == id)
    }

    /// Makes a stream's reader task continue after a pause.
    pub(crate) fn wake_reader(&mut self) {
        if let Some(websocket) = self.stream_mut() {
            websocket.wake_reader_task();
        }
    }

    /// Returns the memory of a message that has partly arrived.
    pub(crate) fn partial_input_bytes(&self) -> usize {
        let probe = || Some(&self.polling()?.probe.as_ref()?.websocket);
        self.stream()
            .or_else(probe)
            .map_or(0, WebSocket::partial_message_bytes)
    }

    /// Keeps a long poll until there is output.
    pub(crate) fn hold_poll(
        &mut self,
        reply: oneshot::Sender<PollResponse>,
        ping_timeout: Duration,
    ) {
        if let Some(polling) = self.polling_mut() {
            polling.pending_poll = Some(reply);
            if let Some(window) = &mut polling.window {
                window.on_poll(ping_timeout, Instant::now());
            }
        }
    }

    /// Records the stamp of a poll. Returns `false` if it repeats the previous poll.
    pub(crate) fn try_record_poll(&mut self, stamp: RequestStamp) -> bool {
        self.polling_mut()
            .is_none_or(|it| it.repeats.get_or_insert_default().polls.try_record(stamp))
    }

    /// Records the stamp of a POST. Returns `false` if it repeats the previous POST.
    pub(crate) fn try_record_post(&mut self, stamp: RequestStamp) -> bool {
        self.polling_mut()
            .is_none_or(|it| it.repeats.get_or_insert_default().posts.try_record(stamp))
    }

    /// Answers the pending poll, if any, as if the connection were already gone.
    pub(crate) fn reject_pending_poll(&mut self) {
        if let Some(poll) = self.polling_mut().and_then(|it| it.pending_poll.take()) {
            let _ = poll.send(PollResponse::Rejected(Rejection::UnknownSid));
        }
    }

    /// Returns whether the client has aborted its pending poll.
    pub(crate) fn is_poll_aborted(&self) -> bool {
        let poll = self.polling().and_then(|it| it.pending_poll.as_ref());
        poll.is_some_and(oneshot::Sender::is_closed)
    }

    /// Makes the next poll response wait until a POST's response has been written.
    pub(crate) fn on_post_answered(&mut self, written_rx: PostResponseWrittenReceiver) {
        if let Some(polling) = self.polling_mut() {
            polling.post_response_written_rx = Some(written_rx);
        }
    }

    /// Looks up a stream by id, with its outbox and its current role. The previous packet may have
    /// turned a probe into the transport.
    fn find_stream<'a>(
        &'a mut self,
        id: u64,
        outbox: &'a mut Outbox,
    ) -> Option<(&'a mut WebSocket, &'a mut Outbox, PacketSource)> {
        let (websocket, outbox, via) = match &mut self.0 {
            TransportState::Stream(websocket) => {
                (&mut **websocket, outbox, PacketSource::CurrentTransport)
            }
            TransportState::Sse(stream) => {
                (&mut stream.socket, outbox, PacketSource::CurrentTransport)
            }
            TransportState::OpeningSse(_) => return None,
            TransportState::Polling(polling) => {
                let probe = polling.probe.as_deref_mut()?;
                (
                    &mut probe.websocket,
                    &mut probe.outbox,
                    PacketSource::UpgradeProbe,
                )
            }
        };
        (websocket.id == id).then_some((websocket, outbox, via))
    }
}

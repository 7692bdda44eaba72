//! Makes tungstenite give up a read buffer that has grown for a large message.
//!
//! Tungstenite has no call that shrinks its buffer. On reaching the buffer's end, it reuses the
//! buffer unless a message still refers to it; only then does it allocate a small one.

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Message;

/// Size of a message above which its buffer is not reused.
const MAX_RETAINED_BUFFER_BYTES: usize = 1 << 20;

/// Holds the latest large message until tungstenite has moved to another buffer.
#[derive(Default)]
pub(super) struct ReadBufferShrinker(Option<Bytes>);

impl ReadBufferShrinker {
    /// Must see every message, since an idle link receives only pongs.
    pub(super) fn on_message(&mut self, message: &Message) {
        self.0.take_if(|held| held.is_unique());
        if let Message::Binary(bytes) = message
            && bytes.len() > MAX_RETAINED_BUFFER_BYTES
        {
            self.0 = Some(bytes.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use tidings_test_support::assert_memory_bound_with_base;
    use tokio_tungstenite::tungstenite::{WebSocket, protocol::Role};

    use super::*;

    #[test]
    fn buffer_is_freed_after_a_large_message() {
        const MESSAGE_BYTES: usize = 4 * MAX_RETAINED_BUFFER_BYTES;
        let mut sender = WebSocket::from_raw_socket(Cursor::new(Vec::new()), Role::Client, None);
        sender
            .send(Message::binary(vec![0; MESSAGE_BYTES]))
            .unwrap();
        // Enough to use up the spare capacity behind the large message.
        for _ in 0..200 {
            sender.send(Message::binary(vec![0; 1000])).unwrap();
        }
        let stream = Cursor::new(sender.into_inner().into_inner());
        let mut receiver = WebSocket::from_raw_socket(stream, Role::Server, None);
        let mut shrinker = ReadBufferShrinker::default();
        assert_memory_bound_with_base(MESSAGE_BYTES / 2 * 3, 0, &[], || {
            while let Ok(message) = receiver.read() {
                shrinker.on_message(&message);
            }
            // Fits within the bound only if the buffer is gone.
            vec![1_u8; MESSAGE_BYTES]
        });
    }
}

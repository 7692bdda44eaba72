//! Input from clients.
//!
//! `websocket` and `polling` read it from the transports. `packets` acts on it, and
//! `backpressure` pauses it.

mod backpressure;
mod packets;
mod polling;
mod websocket;

use crate::shard::{connections::UnreadInput, keys::ConnectionKey, state::ShardState};

impl ShardState {
    /// Passes buffered input to the code for its transport.
    fn process_unread_input(&mut self, key: ConnectionKey, input: UnreadInput) {
        match input {
            UnreadInput::Message(websocket, message) => {
                self.handle_websocket_message(key, websocket, message)
            }
            UnreadInput::Post(post) => self.process_post_packets(key, post),
        }
    }
}

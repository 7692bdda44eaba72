//! Buffers a socket's output until its CONNECT is answered.

use std::sync::Arc;

use crate::{
    event::Emit,
    protocol::frame::{Frame, total_ws_len},
};

/// Maximum bytes of events buffered for a socket during its CONNECT or a snapshot.
pub(crate) const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// Output buffered for a socket until its CONNECT is answered, in order.
#[derive(Default)]
pub(crate) struct ConnectBuffer {
    items: Vec<BufferedItem>,
    bytes: usize,
    /// A DISCONNECT from the linked server, to be sent after `items`.
    disconnect: Option<Frame>,
}

/// An entry of a `ConnectBuffer`.
pub(crate) enum BufferedItem {
    /// An emit to one of the socket's rooms.
    Emit(Arc<Emit>),
    /// A packet that the linked server sent directly to the socket.
    Frames(Vec<Frame>),
}

impl ConnectBuffer {
    /// Buffers an item and returns the buffer's size in bytes.
    pub(crate) fn push(&mut self, item: BufferedItem) -> usize {
        self.bytes += total_ws_len(match &item {
            BufferedItem::Emit(emit) => emit.body.plain_frames(),
            BufferedItem::Frames(frames) => frames,
        });
        self.items.push(item);
        self.bytes
    }

    /// Stores a linked server's DISCONNECT, to be sent after all items.
    pub(crate) fn set_disconnect(&mut self, packet: Frame) {
        self.disconnect = Some(packet);
    }

    /// Returns the items in order, and the DISCONNECT that follows them, if any.
    pub(crate) fn into_parts(self) -> (Vec<BufferedItem>, Option<Frame>) {
        (self.items, self.disconnect)
    }
}

//! Buffers a socket's output until its CONNECT is answered.

use std::sync::Arc;

use tidings_protocol::frame::{Frame, total_websocket_len};

use crate::{event::EncodedEmit, transport::queue_charge::QueueCharge};

/// Output buffered for a socket until its CONNECT is answered, in order.
#[derive(Default)]
pub(crate) struct PreConnectBuffer {
    items: Vec<BufferedItem>,
    total_bytes: usize,
    charge: QueueCharge,
    /// A DISCONNECT from the linked server, to be sent after `items`.
    deferred_disconnect: Option<Frame>,
}

/// An entry of a `PreConnectBuffer`.
pub(crate) enum BufferedItem {
    /// An emit to one of the socket's rooms.
    Emit(Arc<EncodedEmit>),
    /// A packet that the linked server sent directly to the socket.
    DirectFrames(Vec<Frame>),
}

impl PreConnectBuffer {
    /// Buffers an item.
    pub(crate) fn push(&mut self, item: BufferedItem) {
        self.total_bytes += total_websocket_len(match &item {
            BufferedItem::Emit(emit) => emit.encoded_event.frames_without_recovery(),
            BufferedItem::DirectFrames(frames) => frames,
        });
        self.items.push(item);
        self.charge
            .set(self.items.capacity() * size_of::<BufferedItem>());
    }

    pub(crate) fn emits(&self) -> impl Iterator<Item = &Arc<EncodedEmit>> {
        self.items.iter().filter_map(|item| match item {
            BufferedItem::Emit(emit) => Some(emit),
            BufferedItem::DirectFrames(_) => None,
        })
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// Stores a linked server's DISCONNECT, to be sent after all items.
    pub(crate) fn defer_disconnect(&mut self, packet: Frame) {
        self.deferred_disconnect = Some(packet);
    }

    pub(crate) fn has_deferred_disconnect(&self) -> bool {
        self.deferred_disconnect.is_some()
    }

    /// Returns the items in order, and the DISCONNECT that follows them, if any.
    pub(crate) fn into_parts(self) -> (Vec<BufferedItem>, Option<Frame>) {
        (self.items, self.deferred_disconnect)
    }
}

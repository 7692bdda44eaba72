//! The events that a socket holds back. They pass its three buffers in order.

use std::sync::Arc;

use super::{
    BufferedItem, connect_buffer::PreConnectBuffer, removal_buffer::RemovalBuffer,
    snapshot_buffer::SnapshotBuffer,
};
use crate::event::EncodedEmit;

/// A socket's buffers. Each exists only while it is needed, which keeps idle sockets small.
pub(crate) struct HeldEvents {
    /// Holds all output until the CONNECT is answered.
    pub(crate) for_connect: Option<Box<PreConnectBuffer>>,
    /// Holds emits while subscriptions load their snapshots or earlier events.
    pub(crate) for_snapshots: Option<Box<SnapshotBuffer>>,
    /// Holds output, with its offsets, while the recovery record lacks a removal.
    pub(crate) for_removals: Option<Box<RemovalBuffer>>,
}

impl HeldEvents {
    pub(crate) fn until_connected() -> Self {
        Self {
            for_connect: Some(Box::default()),
            for_snapshots: None,
            for_removals: None,
        }
    }

    /// Holds an emit that the cursor must not pass yet. Returns `false` if it may go on.
    #[inline]
    pub(crate) fn try_hold(&mut self, emit: &Arc<EncodedEmit>) -> bool {
        match (&mut self.for_connect, &mut self.for_snapshots) {
            (Some(buffer), _) => buffer.push(BufferedItem::Emit(emit.clone())),
            (None, Some(buffer)) if buffer.must_buffer_emit(emit) => buffer.push(emit.clone()),
            _ => return false,
        }
        true
    }

    /// Completes a snapshot, and returns the emits that no longer wait.
    pub(crate) fn release(&mut self, snapshot_id: u64) -> Vec<Arc<EncodedEmit>> {
        let emits = self
            .for_snapshots
            .as_mut()
            .map(|it| it.complete_snapshot(snapshot_id));
        self.for_snapshots.take_if(|it| !it.has_pending_snapshots());
        emits.unwrap_or_default()
    }

    /// Returns whether an emit that arrived now might be held.
    pub(crate) fn is_active(&self) -> bool {
        self.for_connect.is_some() || self.for_snapshots.is_some() || self.awaits_removal_commit()
    }

    /// Returns whether output must wait until a removal is committed.
    pub(crate) fn awaits_removal_commit(&self) -> bool {
        self.for_removals
            .as_ref()
            .is_some_and(|it| it.delays_output())
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.for_connect.as_ref().map_or(0, |it| it.total_bytes())
            + self.for_snapshots.as_ref().map_or(0, |it| it.total_bytes())
            + self.for_removals.as_ref().map_or(0, |it| it.total_bytes())
    }
}

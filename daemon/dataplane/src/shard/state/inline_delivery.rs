//! Fast path for a single small emit: the caller's thread delivers it while the shard is parked,
//! which is faster than waking the shard.
//!
//! The state is available only while all of the shard's tasks are idle, so to them the emit looks
//! like one from the mailbox.
//!
//! **Invariant:** an inline emit overtakes no command. None leaves the mailbox while the state is
//! parked.

use std::sync::{Arc, Mutex};

use super::ShardState;
use crate::{event::EncodedEmit, locks::lock, protocol::frame::total_websocket_len};

/// Maximum recipients and bytes of an inline delivery. Small, because a waking shard must wait for
/// it.
const MAX_INLINE_RECIPIENTS: usize = 4;
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Holds a shard's state while its thread is parked.
#[derive(Default)]
pub struct ParkedShardState(Mutex<Option<Box<ShardState>>>);

impl ParkedShardState {
    /// Stores the state as the shard's thread parks.
    pub(in crate::shard) fn park(&self, mut state: Box<ShardState>) {
        state.loop_status.set_thread_parked(true);
        *lock(&self.0) = Some(state);
    }

    /// Takes the state back as the thread wakes. Returns `None` if an inline delivery panicked and
    /// left it inconsistent.
    pub(in crate::shard) fn unpark(&self) -> Option<Box<ShardState>> {
        let mut state = self.0.lock().ok()?.take()?;
        state.loop_status.set_thread_parked(false);
        Some(state)
    }

    /// Delivers and writes a small emit if the shard is parked and idle. Returns `false` if the
    /// emit must go through the mailbox. Never blocks.
    pub(crate) fn try_deliver_inline(&self, emit: &Arc<EncodedEmit>) -> bool {
        let Ok(mut parked) = self.0.try_lock() else {
            return false;
        };
        let fits = |state: &&mut ShardState| state.is_idle() && state.can_deliver_inline(emit);
        let Some(state) = parked.as_deref_mut().filter(fits) else {
            return false;
        };
        state.run_step_and_flush(|state| {
            state.deliver_emit(emit);
            let dirty = state.delivery.begin_flush(&state.counters);
            state.flush_connections(&dirty);
            state.delivery.end_flush(dirty, &state.metrics);
        });
        true
    }
}

impl ShardState {
    fn is_idle(&self) -> bool {
        !self.has_pending_commands() && self.delivery.is_idle()
    }

    fn can_deliver_inline(&self, emit: &EncodedEmit) -> bool {
        let rooms = emit.rooms.iter().chain(&emit.excluded_rooms);
        // A room without members may be a socket id.
        let members = rooms.map(|room| self.rooms.members(emit.namespace_id, room).len().max(1));
        total_websocket_len(emit.encoded_event.frames_without_recovery()) <= MAX_INLINE_BYTES
            && members.take(MAX_INLINE_RECIPIENTS + 1).sum::<usize>() <= MAX_INLINE_RECIPIENTS
    }
}

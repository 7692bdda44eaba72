//! A shard that sleeps lends its state out. Whoever has a single emit for a few of its clients writes it to them, and
//! lets the shard sleep: to wake a thread takes longer than that.
//!
//! The state is away only while all tasks of the shard wait. So for them such an emit is like one from the mailbox.
//!
//! **Invariant:** an emit that is delivered here overtakes no command. None leaves the mailbox while the state is lent.

use std::sync::{Arc, Mutex};

use super::state::ShardState;
use crate::{event::Emit, locks::lock, protocol::frame::total_ws_len};

/// Members of an emit's rooms, and its bytes, up to which it is delivered so. A shard that wakes waits for that.
const MAX_INLINE_MEMBERS: usize = 4;
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Where a shard's state is while its thread sleeps.
#[derive(Default)]
pub struct ParkedState(Mutex<Option<Box<ShardState>>>);

impl ParkedState {
    /// The shard goes to sleep.
    pub(super) fn park(&self, mut state: Box<ShardState>) {
        state.is_parked = true;
        *lock(&self.0) = Some(state);
    }

    /// It wakes. None if a borrower has panicked, and left the state half changed.
    pub(super) fn unpark(&self) -> Option<Box<ShardState>> {
        let mut state = self.0.lock().ok()?.take()?;
        state.is_parked = false;
        Some(state)
    }

    /// Delivers an emit and writes it, if the shard sleeps and that is little work; else it is for the mailbox. Never
    /// waits.
    pub(crate) fn try_deliver(&self, emit: &Arc<Emit>) -> bool {
        let Ok(mut parked) = self.0.try_lock() else {
            return false;
        };
        let fits = |state: &&mut ShardState| state.is_idle() && state.fits_inline(emit);
        let Some(state) = parked.as_deref_mut().filter(fits) else {
            return false;
        };
        state.step(|state| {
            state.emit(emit);
            let dirty = state.begin_flush();
            state.flush_slice(&dirty);
            state.end_flush(dirty);
        });
        true
    }
}

impl ShardState {
    fn is_idle(&self) -> bool {
        !self.has_commands() && !self.flushing && self.dirty.is_empty()
    }

    fn fits_inline(&self, emit: &Emit) -> bool {
        let rooms = emit.rooms.iter().chain(&emit.except);
        // A room without members may be a socket's id.
        let members = rooms.map(|room| self.rooms.members(emit.namespace, room).len().max(1));
        total_ws_len(emit.body.plain_frames()) <= MAX_INLINE_BYTES
            && members.take(MAX_INLINE_MEMBERS + 1).sum::<usize>() <= MAX_INLINE_MEMBERS
    }
}

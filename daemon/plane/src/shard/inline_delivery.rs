//! A shard that sleeps lends its state out. Whoever has a single emit for a few of its clients writes it to them, and
//! lets the shard sleep: to wake a thread takes longer than that.
//!
//! The state is away only while all tasks of the shard wait. So for them such an emit is like one from the mailbox.
//!
//! **Invariant:** an emit that is delivered here overtakes no command. None leaves the mailbox while the state is lent.

use std::sync::{Arc, Mutex};

use super::state::State;
use crate::{event::Emit, locks::lock, protocol::frame::bytes_of};

/// Members of an emit's rooms, and its bytes, up to which it is delivered so. A shard that wakes waits for that.
const FEW: usize = 4;
const SHORT: usize = 16 << 10;

/// Where a shard's state is while its thread sleeps.
#[derive(Default)]
pub struct Loan(Mutex<Option<Box<State>>>);

impl Loan {
    /// The shard goes to sleep.
    pub(super) fn give(&self, mut state: Box<State>) {
        state.is_lent = true;
        *lock(&self.0) = Some(state);
    }

    /// It wakes. None if a borrower has panicked, and left the state half changed.
    pub(super) fn take_back(&self) -> Option<Box<State>> {
        let mut state = self.0.lock().ok()?.take()?;
        state.is_lent = false;
        Some(state)
    }

    /// Delivers an emit and writes it, if the shard sleeps and that is little work; else it is for the mailbox. Never
    /// waits.
    pub(crate) fn deliver(&self, emit: &Arc<Emit>) -> bool {
        let Ok(mut lent) = self.0.try_lock() else {
            return false;
        };
        let fits = |state: &&mut State| state.has_nothing_to_do() && state.is_little(emit);
        let Some(state) = lent.as_deref_mut().filter(fits) else {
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

impl State {
    fn has_nothing_to_do(&self) -> bool {
        !self.has_commands() && !self.flushing && self.dirty.is_empty()
    }

    fn is_little(&self, emit: &Emit) -> bool {
        let rooms = emit.rooms.iter().chain(&emit.except);
        // A room without members may be a socket's id.
        let members = rooms.map(|room| self.rooms.members(emit.namespace, room).len().max(1));
        bytes_of(emit.body.plain()) <= SHORT && members.take(FEW + 1).sum::<usize>() <= FEW
    }
}

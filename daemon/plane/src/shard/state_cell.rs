//! What a shard owns, as the tasks of its thread have it.

use std::{
    cell::{Ref, RefCell, RefMut},
    rc::{Rc, Weak},
};

use super::state::ShardState;

/// Empty only while the thread sleeps, and so no task of it runs.
type StateSlot = RefCell<Option<Box<ShardState>>>;

const STATE_MISSING_MESSAGE: &str = "a shard takes its state back before its tasks run";

thread_local! {
    /// That of the shard whose thread this is.
    static CURRENT_STATE: RefCell<Weak<StateSlot>> = const { RefCell::new(Weak::new()) };
}

/// A shard's state on its own thread. No borrow outlives a poll.
#[derive(Clone)]
pub struct StateCell(Rc<StateSlot>);

impl StateCell {
    /// Makes this thread the home of a state.
    pub(super) fn new(state: ShardState) -> Self {
        let slot = Rc::new(RefCell::new(Some(Box::new(state))));
        CURRENT_STATE.set(Rc::downgrade(&slot));
        Self(slot)
    }

    /// That of this thread, if it is a shard's.
    pub(super) fn current() -> Option<Self> {
        CURRENT_STATE.with_borrow(Weak::upgrade).map(Self)
    }

    /// To look at.
    pub fn borrow(&self) -> Ref<'_, ShardState> {
        Ref::map(self.0.borrow(), |state| {
            state.as_deref().expect(STATE_MISSING_MESSAGE)
        })
    }

    /// To work with.
    pub fn borrow_mut(&self) -> RefMut<'_, ShardState> {
        let slot = self.0.borrow_mut();
        RefMut::map(slot, |state| {
            state.as_deref_mut().expect(STATE_MISSING_MESSAGE)
        })
    }

    /// Leaves another in its place, or none.
    pub(super) fn replace(&self, state: Option<Box<ShardState>>) -> Option<Box<ShardState>> {
        self.0.replace(state)
    }
}

impl ShardState {
    /// This, for a task of the shard's own; none at its end, and for a thread that it is lent to.
    pub(crate) fn state_cell(&self) -> Option<StateCell> {
        StateCell::current().filter(|_| !self.is_parked)
    }
}

//! Shares a shard's state among the tasks on its thread.

use std::{
    cell::{Ref, RefCell, RefMut},
    rc::{Rc, Weak},
};

use super::ShardState;

/// Storage for a shard's state. Empty only while the thread is parked, when none of its tasks run.
type OptionalStateRefCell = RefCell<Option<Box<ShardState>>>;

const STATE_MISSING_MESSAGE: &str = "a shard takes its state back before its tasks run";

thread_local! {
    /// The state of the shard that runs on this thread.
    static CURRENT_STATE: RefCell<Weak<OptionalStateRefCell>> = const { RefCell::new(Weak::new()) };
}

/// A cloneable, single-threaded handle to a shard's state. Never hold a borrow across an await.
#[derive(Clone)]
pub struct ShardStateCell(Rc<OptionalStateRefCell>);

impl ShardStateCell {
    /// Wraps `state` and registers it as the current thread's.
    pub(in crate::shard) fn new(state: ShardState) -> Self {
        let slot = Rc::new(RefCell::new(Some(Box::new(state))));
        CURRENT_STATE.set(Rc::downgrade(&slot));
        Self(slot)
    }

    /// Returns the current thread's state, if it is a shard's thread.
    pub(in crate::shard) fn current() -> Option<Self> {
        CURRENT_STATE.with_borrow(Weak::upgrade).map(Self)
    }

    /// Borrows the state immutably.
    pub fn borrow(&self) -> Ref<'_, ShardState> {
        Ref::map(self.0.borrow(), |state| {
            state.as_deref().expect(STATE_MISSING_MESSAGE)
        })
    }

    /// Borrows the state mutably.
    pub fn borrow_mut(&self) -> RefMut<'_, ShardState> {
        let slot = self.0.borrow_mut();
        RefMut::map(slot, |state| {
            state.as_deref_mut().expect(STATE_MISSING_MESSAGE)
        })
    }

    /// Swaps the state in or out, as the thread unparks or parks.
    pub(in crate::shard) fn replace(
        &self,
        state: Option<Box<ShardState>>,
    ) -> Option<Box<ShardState>> {
        self.0.replace(state)
    }
}

impl ShardState {
    /// Returns a handle for spawning a task on this shard. Returns `None` during shutdown or an
    /// inline delivery.
    pub(crate) fn state_cell(&self) -> Option<ShardStateCell> {
        ShardStateCell::current().filter(|_| !self.loop_status.is_thread_parked())
    }
}

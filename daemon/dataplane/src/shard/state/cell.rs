//! Shares a shard's state among the tasks on its thread.

use std::{
    cell::{Ref, RefCell, RefMut},
    rc::{Rc, Weak},
};

use super::ShardState;

thread_local! {
    /// The state of the shard that runs on this thread.
    static CURRENT_STATE: RefCell<Weak<RefCell<ShardState>>> = const { RefCell::new(Weak::new()) };
}

/// A cloneable, single-threaded handle to a shard's state. Never hold a borrow across an await.
#[derive(Clone)]
pub struct ShardStateCell(Rc<RefCell<ShardState>>);

impl ShardStateCell {
    /// Wraps `state` and registers it as the current thread's.
    pub(in crate::shard) fn new(state: ShardState) -> Self {
        let cell = Rc::new(RefCell::new(state));
        CURRENT_STATE.set(Rc::downgrade(&cell));
        Self(cell)
    }

    /// Returns the current thread's state, if it is a shard's thread.
    pub(crate) fn current() -> Option<Self> {
        CURRENT_STATE.with_borrow(Weak::upgrade).map(Self)
    }

    /// Borrows the state immutably.
    pub fn borrow(&self) -> Ref<'_, ShardState> {
        self.0.borrow()
    }

    /// Borrows the state mutably.
    pub fn borrow_mut(&self) -> RefMut<'_, ShardState> {
        self.0.borrow_mut()
    }
}

//! What a shard owns, as the tasks of its thread have it.

use std::{
    cell::{Ref, RefCell, RefMut},
    rc::{Rc, Weak},
};

use super::state::State;

/// Empty only while the thread sleeps, and so no task of it runs.
type Place = RefCell<Option<Box<State>>>;

const AWAKE: &str = "a shard takes its state back before its tasks run";

thread_local! {
    /// That of the shard whose thread this is.
    static OWN: RefCell<Weak<Place>> = const { RefCell::new(Weak::new()) };
}

/// A shard's state on its own thread. No borrow outlives a poll.
#[derive(Clone)]
pub struct Shared(Rc<Place>);

impl Shared {
    /// Makes this thread the home of a state.
    pub(super) fn new(state: State) -> Self {
        let place = Rc::new(RefCell::new(Some(Box::new(state))));
        OWN.set(Rc::downgrade(&place));
        Self(place)
    }

    /// That of this thread, if it is a shard's.
    pub(super) fn of_this_thread() -> Option<Self> {
        OWN.with_borrow(Weak::upgrade).map(Self)
    }

    /// To look at.
    pub fn borrow(&self) -> Ref<'_, State> {
        Ref::map(self.0.borrow(), |state| state.as_deref().expect(AWAKE))
    }

    /// To work with.
    pub fn borrow_mut(&self) -> RefMut<'_, State> {
        let place = self.0.borrow_mut();
        RefMut::map(place, |state| state.as_deref_mut().expect(AWAKE))
    }

    /// Leaves another in its place, or none.
    pub(super) fn replace(&self, state: Option<Box<State>>) -> Option<Box<State>> {
        self.0.replace(state)
    }
}

impl State {
    /// This, for a task of the shard's own; none at its end, and for a thread that it is lent to.
    pub(crate) fn shared(&self) -> Option<Shared> {
        Shared::of_this_thread().filter(|_| !self.is_lent)
    }
}

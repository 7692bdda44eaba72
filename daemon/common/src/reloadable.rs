//! Values that a configuration reload can replace while other threads read them.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

/// A shared value with lock-free reads that is replaced atomically. Cheap to clone; all clones see
/// the same value.
#[derive(Debug)]
pub struct Reloadable<T>(Arc<ArcSwap<T>>);

impl<T> Reloadable<T> {
    /// Creates a handle with an initial value.
    pub fn new(value: T) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(value)))
    }

    /// Borrows the current value. Drop the guard promptly, and do not hold it across an `await`.
    pub fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Returns the current value as an `Arc`, which may be held for any length of time.
    pub fn load_full(&self) -> Arc<T> {
        self.0.load_full()
    }

    /// Replaces the value. Later loads see the new one.
    pub fn replace(&self, value: T) {
        self.0.store(Arc::new(value));
    }
}

// Not derived, because that would require `T: Clone`.
impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_is_visible_to_clones_but_not_to_snapshots() {
        let one = Reloadable::new(1);
        let (other, snapshot) = (one.clone(), one.load_full());
        one.replace(2);
        assert_eq!((**other.load(), *snapshot), (2, 1));
    }
}

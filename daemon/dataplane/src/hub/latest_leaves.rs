//! PURE: the rooms that were left in the current millisecond.
//!
//! Stored commands are ordered by their milliseconds, with joins first. A join does not wait for an
//! earlier leave with which it shares only offline clients, and so could be undone by it.

use std::collections::HashSet;

use crate::shard::target::SocketAction;

#[derive(Debug, Default)]
pub(crate) struct LatestLeaves {
    at_ms: u64,
    rooms: HashSet<String>,
}

impl LatestLeaves {
    /// Records an action. Returns whether it is a join that must wait for the next millisecond.
    pub(crate) fn record(&mut self, action: &SocketAction, now_ms: u64) -> bool {
        if now_ms != self.at_ms {
            self.at_ms = now_ms;
            self.rooms.clear();
        }
        if let SocketAction::Leave(rooms) = action {
            self.rooms.extend(rooms.iter().cloned());
        }
        action.is_join() && action.rooms().iter().any(|it| self.rooms.contains(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_join_in_the_millisecond_of_its_leave_waits() {
        let mut leaves = LatestLeaves::default();
        let join = |room: &str| SocketAction::Join(vec![room.into()]);
        assert!(!leaves.record(&join("a"), 1));
        assert!(!leaves.record(&SocketAction::Leave(vec!["a".into()]), 1));
        assert!(!leaves.record(&join("b"), 1));
        assert!(leaves.record(&join("a"), 1));
        assert!(!leaves.record(&join("a"), 2));
    }
}

//! PURE: decides whether some of the log's voters form a quorum.

use tidings_history::{RosterMember, RosterStatus};

/// Returns whether the voters that `is_counted` selects form a quorum of `roster`.
pub fn is_quorum(roster: &RosterStatus, is_counted: impl Fn(&RosterMember) -> bool) -> bool {
    roster.voters.iter().filter(|it| is_counted(it)).count() as u64 >= roster.quorum_size
}

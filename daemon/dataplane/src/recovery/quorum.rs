//! PURE: decides whether some of the log's voters form a quorum.

use std::sync::Arc;

use tidings_history::{RosterMember, RosterStatus};

/// Returns whether the voters that `is_counted` selects form a quorum of `roster`.
pub fn is_quorum(roster: &RosterStatus, is_counted: impl Fn(&RosterMember) -> bool) -> bool {
    roster.voters.iter().filter(|it| is_counted(it)).count() as u64 >= roster.quorum_size
}

/// Names the voters that `is_counted` does not select. One that this node has never seen is named by its id.
pub(crate) fn missing_voters(
    roster: &RosterStatus,
    is_counted: impl Fn(&RosterMember) -> bool,
) -> impl Iterator<Item = Arc<str>> {
    let missing = roster.voters.iter().filter(move |it| !is_counted(it));
    missing.map(|it| {
        it.name
            .clone()
            .unwrap_or_else(|| format!("{:016x}", it.id.0).into())
    })
}

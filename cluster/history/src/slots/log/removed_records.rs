//! The records that a log has recently deleted or evicted (rule *fork*).
//!
//! A record's first write names no earlier one, so only this list tells a late duplicate of it from
//! a new client. The duplicate would bring the record back without its rooms.

use std::collections::VecDeque;

use tidings_cluster::hash::stable_hash;

/// Number of records that each slot remembers, at 8 bytes each.
const MAX_REMOVED_RECORDS: usize = 64;

/// Hashes of private session ids, oldest first. They are neither stored nor copied to other nodes.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct RemovedRecords(VecDeque<u64>);

impl RemovedRecords {
    pub(super) fn insert(&mut self, pid: &[u8]) {
        if self.0.len() == MAX_REMOVED_RECORDS {
            self.0.pop_front();
        }
        self.0.push_back(stable_hash(pid));
    }

    pub(in super::super) fn contains(&self, pid: &[u8]) -> bool {
        self.0.contains(&stable_hash(pid))
    }
}

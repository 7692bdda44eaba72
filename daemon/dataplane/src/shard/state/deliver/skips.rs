//! Passes and saves the log entries that skip a socket, which its client's cursor does not cover.

use crate::{
    event::EncodedEmit,
    shard::{
        keys::{SocketIndex, SocketKey},
        state::ShardState,
    },
};

/// Number of records that a shard writes per second for their skips alone. One emit can skip all
/// sockets.
const MAX_WRITES_PER_SWEEP: usize = 128;

impl ShardState {
    /// Passes an entry for the members that it excludes, behind their buffered events. Holds it for
    /// those that only pending rooms exclude.
    pub(super) fn skip_excluded_members(&mut self, emit: &EncodedEmit, members: Vec<SocketIndex>) {
        if members.is_empty() {
            return;
        }
        let Some(placeholder) = emit.to_placeholder() else {
            return;
        };
        for index in members {
            let undecided = self
                .sockets
                .get_by_index(index)
                .filter(|it| it.held.for_snapshots.is_some() && it.held.for_connect.is_none())
                .and_then(|_| self.member(self.sockets.key_of(index)).undecided_emit(emit));
            self.deliver_to_socket(index, undecided.as_ref().unwrap_or(&placeholder));
        }
    }

    pub(in crate::shard::state) fn schedule_write_of_skips(&mut self, key: SocketKey) {
        // A removal that is being applied counts on the next write.
        let may_write = self
            .sockets
            .get(key)
            .is_some_and(|it| it.held.for_removals.is_none());
        let Some(skips) = self.sockets.recovery_state_mut(key).map(|it| &mut it.skips) else {
            return;
        };
        if skips.is_full() && may_write {
            self.write_recovery_record(key);
        } else if skips.has_unsaved() && !std::mem::replace(&mut skips.is_listed, true) {
            self.recovery_tracker.sockets_with_skips.push(key);
        }
    }

    /// Writes the records of the sockets whose skips no event has followed. Call once a second.
    pub(in crate::shard::state) fn write_lasting_skips(&mut self) {
        let mut write_count = 0;
        for key in std::mem::take(&mut self.recovery_tracker.sockets_with_skips) {
            let Some(skips) = self.sockets.recovery_state_mut(key).map(|it| &mut it.skips) else {
                continue;
            };
            skips.is_listed = false;
            if skips.has_unsaved() && skips.sweep() && write_count < MAX_WRITES_PER_SWEEP {
                write_count += 1;
                self.write_recovery_record(key);
            } else {
                self.schedule_write_of_skips(key);
            }
        }
    }
}

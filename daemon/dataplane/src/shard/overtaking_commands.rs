//! PURE: the commands that a returning node has fetched, and so applied ahead of the frames that
//! its peers held during the outage. Those frames must not undo them.

use std::collections::HashMap;

use super::keys::SocketKey;

#[derive(Default)]
pub(crate) struct OvertakingCommands {
    newest_ms: u64,
    expires_ms: u64,
    by_membership: HashMap<(SocketKey, String), LatestCommands>,
}

#[derive(Default)]
struct LatestCommands {
    join_ms: u64,
    leave_ms: u64,
}

impl LatestCommands {
    /// Notes a command. Returns `false` if a later one has the opposite effect.
    fn record(&mut self, is_join: bool, issued_ms: u64) -> bool {
        let (same_ms, opposite_ms) = match is_join {
            true => (&mut self.join_ms, self.leave_ms),
            false => (&mut self.leave_ms, self.join_ms),
        };
        *same_ms = issued_ms.max(*same_ms);
        issued_ms >= opposite_ms
    }
}

impl OvertakingCommands {
    /// Notes a fetched command's time. All is forgotten once the last command has expired.
    pub(crate) fn record_period(&mut self, issued_ms: u64, expires_ms: u64) {
        self.newest_ms = self.newest_ms.max(issued_ms);
        self.expires_ms = self.expires_ms.max(expires_ms);
    }

    /// Notes that a fetched join or leave has selected a socket.
    pub(super) fn record(&mut self, key: SocketKey, room: &str, is_join: bool, issued_ms: u64) {
        self.by_membership
            .entry((key, room.to_owned()))
            .or_default()
            .record(is_join, issued_ms);
    }

    /// Returns whether a command is no newer than the fetched ones.
    pub(super) fn has_overtaken(&self, issued_ms: u64) -> bool {
        issued_ms <= self.newest_ms
    }

    /// Notes a frame's join or leave, and returns whether it still applies.
    pub(super) fn admit(
        &mut self,
        key: SocketKey,
        room: &str,
        is_join: bool,
        issued_ms: u64,
    ) -> bool {
        let latest = self.by_membership.get_mut(&(key, room.to_owned()));
        latest.is_none_or(|it| it.record(is_join, issued_ms)) || !self.has_overtaken(issued_ms)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.newest_ms == 0
    }

    pub(super) fn sweep(&mut self, now_ms: u64) {
        if now_ms > self.expires_ms {
            *self = Self::default();
        }
    }
}

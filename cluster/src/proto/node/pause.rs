//! Handles a pause of this process, after which the silence of peers says nothing about them.

use super::Node;
use crate::proto::GossipMember;

/// Gap between two ticks that indicates that the process was suspended.
const PROCESS_PAUSE_THRESHOLD_MS: u64 = 1000;
/// Time after a pause in which no peer is declared dead: what failure detection otherwise takes.
const LISTENING_PERIOD_MS: u64 = 2000;

impl Node {
    /// Records a tick, and the pause before it, if any.
    pub(super) fn record_tick(&mut self, now_ms: u64) {
        if self.is_tick_overdue(now_ms) {
            self.unpaused_since_ms = now_ms;
            self.listening_until_ms = now_ms + self.remaining_listening_ms();
        }
        self.last_tick_at_ms = Some(now_ms);
    }

    /// Returns the end of the listening period, if the process was paused recently.
    pub(crate) fn listening_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        // Other tasks may wake up before the one that ticks.
        match self.is_tick_overdue(now_ms) {
            true => Some(now_ms + self.remaining_listening_ms()),
            false => (now_ms < self.listening_until_ms).then_some(self.listening_until_ms),
        }
    }

    /// After a pause, marks the current peers as alive in gossip's view, unless they have left.
    /// Returns the time at which the view must be read again.
    pub(crate) fn excuse_silence_after_pause(
        &self,
        members: &mut [GossipMember],
        has_left: impl Fn(&GossipMember) -> bool,
        now_ms: u64,
    ) -> Option<u64> {
        let deadline_ms = self.listening_deadline_ms(now_ms)?;
        for member in members {
            let slot = self.members.slot_of_peer(&member.name, member.generation);
            member.is_alive |= slot.is_some() && !has_left(member);
        }
        Some(deadline_ms)
    }

    /// Returns how long to listen after the current pause. A pause interrupts a listening period and
    /// does not restart it, or a node that keeps stalling would never notice a crash.
    fn remaining_listening_ms(&self) -> u64 {
        match self
            .listening_until_ms
            .saturating_sub(self.last_tick_at_ms.unwrap_or(0))
        {
            0 => LISTENING_PERIOD_MS,
            remaining_ms => remaining_ms,
        }
    }

    fn is_tick_overdue(&self, now_ms: u64) -> bool {
        self.last_tick_at_ms
            .is_some_and(|at_ms| now_ms >= at_ms + PROCESS_PAUSE_THRESHOLD_MS)
    }
}

//! Batches changes to this node's rooms, so that concurrent joins share their packets.
//!
//! A *round* announces all pending changes to all peers. Later changes wait until every peer has
//! acknowledged it. A single join therefore leaves at once, and rounds grow with the load.
//!
//! A round costs two packets per peer, and on a fast network it ends before the next join. A token
//! bucket therefore paces the rounds of a busy node.

/// Time after which a round no longer holds changes back, so that a failing peer does not keep
/// them from the others.
pub(crate) const ROUND_TIMEOUT_MS: u64 = 100;

/// The longest pause between paced rounds, and so the most that pacing delays a join.
const MAX_INTERVAL_MS: u64 = 10;

/// Number of rounds that may follow each other without a pause.
const BURST: u64 = 4;

/// Decides up to which change the links may send.
#[derive(Debug, Default)]
pub(crate) struct AnnouncementRounds {
    released_seq: u64,
    /// The last change of the latest round.
    round_end_seq: u64,
    round_deadline_ms: u64,
    bucket_full_at_ms: u64,
    next_token_at_ms: u64,
    /// The token for which a tick has been requested.
    requested_tick_ms: u64,
}

/// The outcome of [`AnnouncementRounds::release`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// More changes may be sent.
    Released,
    /// Changes wait for a token. Returned once per token, with the time at which to call again.
    RetryAt(u64),
    Unchanged,
}

impl AnnouncementRounds {
    /// Returns the sequence number up to which changes may be sent.
    pub(crate) fn released_seq(&self) -> u64 {
        self.released_seq
    }

    /// Releases the changes up to `last_seq`, unless a round is in flight or no token is left. A
    /// token takes one millisecond per peer to return.
    pub(crate) fn release(
        &mut self,
        last_seq: u64,
        acked_seq: u64,
        peer_count: u32,
        now_ms: u64,
    ) -> Release {
        if last_seq == self.released_seq || self.is_in_flight(acked_seq, now_ms) {
            return Release::Unchanged;
        }
        let token_at_ms = self.next_token_at_ms;
        if now_ms < token_at_ms {
            return match std::mem::replace(&mut self.requested_tick_ms, token_at_ms) {
                requested if requested == token_at_ms => Release::Unchanged,
                _ => Release::RetryAt(token_at_ms),
            };
        }
        let interval_ms = u64::from(peer_count).min(MAX_INTERVAL_MS);
        self.bucket_full_at_ms = self.bucket_full_at_ms.max(now_ms) + interval_ms;
        // The cap matters after peers have left, when the bucket holds the debt of longer intervals.
        self.next_token_at_ms = self
            .bucket_full_at_ms
            .saturating_sub((BURST - 1) * interval_ms)
            .min(now_ms + interval_ms);
        if acked_seq >= self.round_end_seq {
            (self.round_end_seq, self.round_deadline_ms) = (last_seq, now_ms + ROUND_TIMEOUT_MS);
        }
        self.released_seq = last_seq;
        Release::Released
    }

    /// Returns the next time at which a timeout or a token may release changes.
    pub(crate) fn next_due_ms(&self, last_seq: u64, acked_seq: u64, now_ms: u64) -> Option<u64> {
        match self.is_in_flight(acked_seq, now_ms) {
            true => Some(self.round_deadline_ms),
            false => (last_seq != self.released_seq).then_some(self.next_token_at_ms),
        }
    }

    fn is_in_flight(&self, acked_seq: u64, now_ms: u64) -> bool {
        acked_seq < self.round_end_seq && now_ms < self.round_deadline_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Joins a room every millisecond for a second, with instant acknowledgements. Returns the
    /// times of the rounds.
    fn rounds_of_busy_node(peer_count: u32) -> Vec<u64> {
        let mut rounds = AnnouncementRounds::default();
        let is_released = |now_ms: &u64| {
            rounds.release(*now_ms, rounds.released_seq(), peer_count, *now_ms) == Release::Released
        };
        (1..=1000).filter(is_released).collect()
    }

    #[test]
    fn overdue_round_holds_nothing_back_until_it_is_acknowledged() {
        let mut rounds = AnnouncementRounds::default();
        let mut release = |last_seq, acked_seq, now_ms| {
            rounds.release(last_seq, acked_seq, 1, now_ms) == Release::Released
        };
        assert!(release(1, 0, 0));
        assert!(!release(2, 0, ROUND_TIMEOUT_MS - 1));
        assert!(release(2, 0, ROUND_TIMEOUT_MS) && release(3, 0, ROUND_TIMEOUT_MS));
        assert!(release(4, 1, ROUND_TIMEOUT_MS) && !release(5, 3, ROUND_TIMEOUT_MS));
        assert_eq!(rounds.released_seq(), 4);
    }

    #[test]
    fn busy_node_pauses_a_millisecond_per_peer_and_at_most_ten() {
        assert_eq!(rounds_of_busy_node(0).len(), 1000);
        assert_eq!(rounds_of_busy_node(5)[..7], [1, 2, 3, 4, 6, 11, 16]);
        for peer_count in [11, 64] {
            let rounds = rounds_of_busy_node(peer_count);
            assert_eq!(rounds.len(), 103);
            assert!(rounds.windows(2).all(|it| it[1] - it[0] <= 10));
        }
    }
}

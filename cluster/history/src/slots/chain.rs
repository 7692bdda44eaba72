//! The epoch chain of a log, which identifies its branch.

use super::{EpochId, Position};

/// Maximum number of epochs in a chain.
pub(crate) const MAX_CHAIN_EPOCHS: usize = 256;

/// The epochs of one branch, each with its first sequence number. The last epoch may still be open.
///
/// An epoch has a single opener, which fixes the preceding log once. Two chains that share an epoch
/// are therefore identical up to its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochChain(pub Vec<(EpochId, u64)>);

/// An [`EpochId::loss_marker`] in a chain.
pub(super) struct Loss {
    pub marker: EpochId,
    /// First sequence number that may be lost.
    pub seq: u64,
    /// Time before which the lost entries were appended, in Unix milliseconds.
    pub at_ms: u64,
}

impl EpochChain {
    pub(crate) fn last_epoch(&self) -> Option<EpochId> {
        self.0.last().map(|(epoch, _)| *epoch)
    }

    pub(crate) fn contains_epoch(&self, epoch: EpochId) -> bool {
        self.0.iter().any(|(own, _)| *own == epoch)
    }

    /// Appends an epoch that starts at `start`, and drops the oldest beyond `MAX_CHAIN_EPOCHS`.
    ///
    /// The next epoch inherits the dropped one's start, unless that would hide a loss.
    pub(crate) fn push_epoch(&mut self, epoch: EpochId, start: u64) {
        self.0.push((epoch, start));
        while self.0.len() > MAX_CHAIN_EPOCHS {
            let (dropped, dropped_start) = self.0.remove(0);
            let is_loss = dropped.loss_time_ms(self.0[0].0).is_some();
            self.0[0].1 = if is_loss { self.0[1].1 } else { dropped_start };
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= MAX_CHAIN_EPOCHS
    }

    /// Returns whether an epoch is too old for the chain to tell if it is on this branch.
    pub(super) fn may_have_dropped(&self, epoch: EpochId) -> bool {
        self.is_full() && epoch < self.0[0].0
    }

    /// Returns whether the last epoch is an [`EpochId::loss_marker`].
    pub(super) fn ends_with_loss(&self) -> bool {
        matches!(self.0[..], [.., (epoch, _), (last, _)] if epoch.loss_time_ms(last).is_some())
    }

    /// Returns whether an epoch above `epoch` directly follows a loss marker.
    pub(super) fn resumes_after_loss(&self, epoch: EpochId) -> bool {
        self.0
            .array_windows()
            .any(|[(lost, _), (marker, _), (next, _)]| {
                *next > epoch && lost.loss_time_ms(*marker).is_some()
            })
    }

    /// Returns the losses that start above `seq`, newest first.
    pub(super) fn losses_after(&self, seq: u64) -> impl Iterator<Item = Loss> {
        let later = self
            .0
            .windows(2)
            .rev()
            .take_while(move |pair| pair[1].1 > seq);
        later.filter_map(|pair| {
            let (marker, seq) = pair[1];
            let at_ms = pair[0].0.loss_time_ms(marker)?;
            Some(Loss { marker, seq, at_ms })
        })
    }

    /// Returns the sequence number from which the chain knows of every loss.
    pub(crate) fn lowest_seq(&self) -> u64 {
        self.0.first().map_or(0, |(_, start)| *start)
    }

    /// Returns an epoch's first and last sequence number, given that the log ends at `end`.
    pub(crate) fn epoch_seq_range(&self, epoch: EpochId, end: u64) -> Option<(u64, u64)> {
        let at = self.0.iter().rposition(|(own, _)| *own == epoch)?;
        let last = self.0.get(at + 1).map_or(end, |(_, next)| next - 1);
        Some((self.0[at].1, last))
    }

    /// Returns the epoch that contains `seq`, or the latest epoch if that one will soon drop out of
    /// the chain.
    pub(crate) fn epoch_for_seq(&self, seq: u64) -> Option<EpochId> {
        let recent = &self.0[self.0.len().saturating_sub(MAX_CHAIN_EPOCHS / 2)..];
        let at = recent.iter().rfind(|(_, start)| *start <= seq);
        at.or(recent.last()).map(|(epoch, _)| *epoch)
    }

    /// Returns whether a position is on this branch, given that the log is readable up to `end`.
    ///
    /// The sequence number may precede the position's epoch, since everything before an epoch is
    /// fixed.
    pub(crate) fn contains_position(&self, position: Position, end: u64) -> bool {
        let extent = self.epoch_seq_range(position.epoch, end);
        extent.is_some_and(|(_, last)| position.seq <= last)
    }

    /// Returns the sequence number up to which two logs are identical, or `None` if their chains
    /// share no epoch.
    pub(crate) fn common_prefix_end(&self, end: u64, other: &Self, other_end: u64) -> Option<u64> {
        let mut newest_first = self.0.iter().enumerate().rev();
        newest_first.find_map(|(index, (epoch, _))| {
            let (own_start, own) = self.epoch_seq_range(*epoch, end)?;
            let (its_start, its) = other.epoch_seq_range(*epoch, other_end)?;
            // Two nodes may have given logs of different lengths the same loss marker.
            let is_marker = index > 0 && self.0[index - 1].0.loss_time_ms(*epoch).is_some();
            (own_start == its_start || !is_marker).then_some(own.min(its))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch_id(counter: u64) -> EpochId {
        EpochId {
            counter,
            random_tiebreaker: 7,
        }
    }

    fn position_at(counter: u64, seq: u64) -> Position {
        Position {
            epoch: epoch_id(counter),
            seq,
        }
    }

    fn chain_from_epochs(epochs: &[(u64, u64)]) -> EpochChain {
        EpochChain(
            epochs
                .iter()
                .map(|(it, start)| (epoch_id(*it), *start))
                .collect(),
        )
    }

    #[test]
    fn chain_contains_positions_up_to_end_of_their_epoch() {
        let chain = chain_from_epochs(&[(1, 1), (2, 4), (3, 4)]);
        let on_branch = [
            position_at(1, 0),
            position_at(1, 3),
            position_at(2, 2),
            position_at(2, 3),
            position_at(3, 1),
            position_at(3, 5),
        ];
        let off_branch = [
            position_at(1, 4),
            position_at(2, 4),
            position_at(3, 6),
            position_at(4, 5),
        ];
        assert!(
            on_branch
                .iter()
                .all(|position| chain.contains_position(*position, 5))
        );
        assert!(
            !off_branch
                .iter()
                .any(|position| chain.contains_position(*position, 5))
        );
    }

    #[test]
    fn common_prefix_ends_with_last_shared_epoch() {
        let one = chain_from_epochs(&[(1, 1), (2, 4)]);
        assert_eq!(
            one.common_prefix_end(9, &chain_from_epochs(&[(1, 1), (2, 4), (3, 8)]), 20),
            Some(7)
        );
        assert_eq!(
            one.common_prefix_end(5, &chain_from_epochs(&[(1, 1), (2, 4), (3, 8)]), 20),
            Some(5)
        );
        assert_eq!(
            one.common_prefix_end(9, &chain_from_epochs(&[(1, 1), (3, 3)]), 20),
            Some(2)
        );
        assert_eq!(
            one.common_prefix_end(9, &chain_from_epochs(&[(3, 3)]), 20),
            None
        );
        assert_eq!(EpochChain::default().common_prefix_end(0, &one, 9), None);
    }

    #[test]
    fn common_prefix_ends_before_a_loss_that_two_logs_marked_separately() {
        let [short, long] = [10, 20].map(|lost_seq| {
            let mut chain = chain_from_epochs(&[(1, 1)]);
            chain.push_epoch(epoch_id(1).loss_marker(5000).unwrap(), lost_seq);
            chain.push_epoch(epoch_id(lost_seq), lost_seq + 100);
            chain
        });
        assert_eq!(short.common_prefix_end(200, &long, 200), Some(9));
    }

    #[test]
    fn seq_maps_to_its_epoch_unless_epoch_is_old() {
        let mut chain = chain_from_epochs(&[(1, 1), (2, 4)]);
        assert_eq!(
            (chain.epoch_for_seq(3), chain.epoch_for_seq(4)),
            (Some(epoch_id(1)), Some(epoch_id(2)))
        );
        for counter in 3..MAX_CHAIN_EPOCHS as u64 {
            chain.push_epoch(epoch_id(counter), 10);
        }
        assert_eq!(chain.epoch_for_seq(3), chain.last_epoch());
        assert_eq!(EpochChain::default().epoch_for_seq(3), None);
    }

    #[test]
    fn oldest_epoch_is_dropped_beyond_limit() {
        let mut chain = EpochChain::default();
        for counter in 1..=MAX_CHAIN_EPOCHS as u64 + 1 {
            chain.push_epoch(epoch_id(counter), counter);
        }
        assert!(
            !chain.contains_position(position_at(1, 0), 100)
                && chain.contains_position(position_at(2, 1), 100)
        );
        assert_eq!((chain.0.len(), chain.lowest_seq()), (MAX_CHAIN_EPOCHS, 1));
    }

    #[test]
    fn chain_starts_after_a_loss_that_it_has_dropped() {
        let mut chain = chain_from_epochs(&[(1, 1)]);
        chain.push_epoch(epoch_id(1).loss_marker(5000).unwrap(), 10);
        for counter in 2..2 * MAX_CHAIN_EPOCHS as u64 {
            chain.push_epoch(epoch_id(counter), 98 + counter);
            let knows_loss = chain.losses_after(0).count() == 1;
            assert_eq!(chain.lowest_seq(), if knows_loss { 1 } else { 100 });
        }
        assert_eq!(chain.lowest_seq(), 100);
    }
}

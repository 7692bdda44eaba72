//! PURE: finds the slots that stay without an owner, or with several, for longer than a failover takes.

/// Time for which a slot may have no owner or several.
const UNSETTLED_LIMIT_MS: u64 = 20_000;
/// Time with one owner after which a slot counts as settled, so that one that flaps does not.
const SETTLE_TIME_MS: u64 = 5000;
const SAMPLE_INTERVAL_MS: u64 = 1000;

/// The slots that have not had exactly one owner for 20 s, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsettledSlots {
    /// Number of slots that no live node claims.
    pub without_owner: u64,
    /// Number of slots that several live nodes claim.
    pub with_several_owners: u64,
}

#[derive(Debug)]
pub(crate) struct OwnershipMonitor {
    slots: Vec<SlotHistory>,
    sampled_at_ms: u64,
}

#[derive(Clone, Debug, Default)]
struct SlotHistory {
    unsettled_ms: u64,
    /// The last sample without exactly one owner: its time, and the number of owners.
    last_fault: (u64, usize),
}

impl OwnershipMonitor {
    pub(crate) fn new(slot_count: usize) -> Self {
        Self {
            slots: vec![SlotHistory::default(); slot_count],
            sampled_at_ms: 0,
        }
    }

    /// Takes a sample of each slot's number of owners, if one is due. While this node is not ready or
    /// has no quorum, it does not expect owners.
    pub(crate) fn sample(
        &mut self,
        owner_counts: impl Iterator<Item = usize>,
        expects_owners: bool,
        now_ms: u64,
    ) -> Option<UnsettledSlots> {
        // A pause of this process does not count.
        let elapsed_ms = (now_ms - self.sampled_at_ms).min(2 * SAMPLE_INTERVAL_MS);
        if elapsed_ms < SAMPLE_INTERVAL_MS {
            return None;
        }
        self.sampled_at_ms = now_ms;
        let mut found = UnsettledSlots::default();
        for (slot, count) in self.slots.iter_mut().zip(owner_counts) {
            if count != 1 {
                slot.unsettled_ms += elapsed_ms;
                slot.last_fault = (now_ms, count);
            }
            if !expects_owners || now_ms >= slot.last_fault.0 + SETTLE_TIME_MS {
                slot.unsettled_ms = 0;
            }
            match slot.last_fault.1 {
                _ if slot.unsettled_ms < UNSETTLED_LIMIT_MS => {}
                0 => found.without_owner += 1,
                _ => found.with_several_owners += 1,
            }
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples once a second, and returns the last result.
    fn observe(
        monitor: &mut OwnershipMonitor,
        counts: [usize; 3],
        expects_owners: bool,
        seconds: std::ops::Range<u64>,
    ) -> (u64, u64) {
        let samples: Vec<_> = seconds
            .filter_map(|it| monitor.sample(counts.into_iter(), expects_owners, 1000 * it))
            .collect();
        let last = samples.last().unwrap();
        (last.without_owner, last.with_several_owners)
    }

    #[test]
    fn each_slot_is_timed_separately() {
        let monitor = &mut OwnershipMonitor::new(3);
        assert_eq!(observe(monitor, [0, 1, 1], true, 0..15), (0, 0));
        assert_eq!(observe(monitor, [1, 0, 2], true, 15..34), (0, 0));
        assert_eq!(observe(monitor, [1, 0, 2], true, 34..35), (1, 1));
        assert_eq!(observe(monitor, [1, 1, 1], true, 35..40), (0, 0));
    }

    #[test]
    fn slot_that_flaps_is_reported() {
        let monitor = &mut OwnershipMonitor::new(3);
        for second in 0..40 {
            observe(
                monitor,
                [1 + second as usize % 2, 1, 1],
                true,
                second + 1..second + 2,
            );
        }
        assert_eq!(observe(monitor, [1; 3], true, 41..42), (0, 1));
    }

    #[test]
    fn time_without_a_quorum_or_in_a_pause_does_not_count() {
        let monitor = &mut OwnershipMonitor::new(3);
        assert_eq!(observe(monitor, [0; 3], false, 0..60), (0, 0));
        assert_eq!(observe(monitor, [0; 3], true, 60..62), (0, 0));
        assert_eq!(observe(monitor, [0; 3], true, 200..202), (0, 0));
    }
}

//! Expiring amounts, the parts that make up a count.

/// One expiring part of a counter's value: its remaining lifetime in milliseconds, and its amount.
pub(crate) type AmountWithTtl = (u32, u32);

/// One expiring part of a counter's value: its expiry time on this node's clock, and its amount.
pub(super) type ExpiringAmount = (u64, u32);

/// Maximum number of expiring amounts in one transmitted counter value.
pub(crate) const MAX_AMOUNTS_PER_COUNTER: usize = 16;

/// Converts lifetimes to expiry times, sorted by expiry.
pub(super) fn ttls_to_expiry_times(parts: &[AmountWithTtl], now_ms: u64) -> Vec<ExpiringAmount> {
    let unexpired = parts.iter().filter(|(ttl, amount)| *ttl > 0 && *amount > 0);
    let expiring = unexpired.map(|(ttl, amount)| (now_ms + u64::from(*ttl), *amount));
    coalesce_expiring_amounts(expiring.collect())
}

/// Converts expiry times to remaining lifetimes, dropping expired parts.
pub(super) fn expiry_times_to_ttls(parts: &[ExpiringAmount], now_ms: u64) -> Vec<AmountWithTtl> {
    let unexpired = parts.iter().filter(|(until_ms, _)| *until_ms > now_ms);
    let ttl = |until_ms| u32::try_from(until_ms - now_ms).unwrap_or(u32::MAX);
    unexpired
        .map(|(until_ms, amount)| (ttl(*until_ms), *amount))
        .collect()
}

/// Returns the expiry time of the longest-lived part.
pub(super) fn latest_expiry_time_ms(parts: &[ExpiringAmount]) -> Option<u64> {
    parts.iter().map(|part| part.0).max()
}

/// Sorts parts and merges neighbors until at most `MAX_AMOUNTS_PER_COUNTER` remain. A merged part
/// takes the latest expiry, so a limit may apply slightly longer but never shorter.
pub(super) fn coalesce_expiring_amounts(mut parts: Vec<ExpiringAmount>) -> Vec<ExpiringAmount> {
    parts.sort_unstable();
    parts.dedup_by(|later, earlier| {
        let is_same = later.0 == earlier.0;
        if is_same {
            earlier.1 = earlier.1.saturating_add(later.1);
        }
        is_same
    });
    let group_size = parts.len().div_ceil(MAX_AMOUNTS_PER_COUNTER).max(1);
    let merged = parts.chunks(group_size).filter_map(|group| {
        let amount = group.iter().fold(0_u32, |sum, it| sum.saturating_add(it.1));
        Some((group.last()?.0, amount))
    });
    merged.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};
    use proptest::{collection, prop_assert, prop_assert_eq};

    proptest! {
        #[test]
        fn coalescing_never_shortens_expiry(
            parts in collection::vec((0..50_u64, 0..9_u32), 0..80), at in 0..50_u64,
        ) {
            let coalesced = coalesce_expiring_amounts(parts.clone());
            prop_assert!(coalesced.len() <= MAX_AMOUNTS_PER_COUNTER);
            let sum = |parts: &[ExpiringAmount], after| -> u32 {
                parts.iter().filter(|it| it.0 >= after).map(|it| it.1).sum()
            };
            prop_assert_eq!(sum(&parts, 0), sum(&coalesced, 0));
            prop_assert!(sum(&parts, at) <= sum(&coalesced, at));
        }

        #[test]
        fn ttls_round_trip(ttl in 1..u32::MAX, amount in 1..u32::MAX, now_ms in any::<u32>()) {
            let now_ms = u64::from(now_ms);
            let absolute = ttls_to_expiry_times(&[(ttl, amount)], now_ms);
            prop_assert_eq!(expiry_times_to_ttls(&absolute, now_ms), vec![(ttl, amount)]);
            prop_assert_eq!(expiry_times_to_ttls(&absolute, now_ms + u64::from(ttl)), vec![]);
        }
    }
}

//! The counter keys that this node owns: each node's contribution, and which nodes need an answer.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::parts::{self, AmountWithTtl, ExpiringAmount};
use super::table::CounterTable;
use crate::hash::stable_hash;

#[derive(Debug)]
pub(super) struct OwnedCounters {
    counters_by_key: CounterTable<OwnedCounter>,
    /// Keys whose counts must be sent to at least one contributing node.
    changed_keys: VecDeque<Bytes>,
}

#[derive(Debug)]
struct OwnedCounter {
    key_hash: u64,
    contributions: Vec<NodeContribution>,
    is_queued_for_sending: bool,
}

/// One node's count for a key. Identified by node name, not generation, so that a count after a
/// restart replaces the earlier one.
#[derive(Debug)]
struct NodeContribution {
    node_name: Arc<str>,
    expiring_amounts: Vec<ExpiringAmount>,
    /// Whether the contributing node must be sent the other nodes' counts.
    needs_remote_counts: bool,
    /// Whether an answer is already in the outbox for the contributing node. It will carry the
    /// latest values.
    are_remote_counts_queued: bool,
}

impl OwnedCounters {
    pub(super) fn new(max_keys: usize) -> Self {
        Self {
            counters_by_key: CounterTable::new(max_keys),
            changed_keys: VecDeque::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counters_by_key.is_empty()
    }

    /// Records a node's count. All other contributors then need an answer, and so does the reporter
    /// if it is new or requested one.
    pub(super) fn record_node_count(
        &mut self,
        from: &Arc<str>,
        key: Bytes,
        expiring_amounts: Vec<ExpiringAmount>,
        needs_answer: bool,
    ) {
        let expires_at_ms = parts::latest_expiry_time_ms(&expiring_amounts).unwrap_or_default();
        let expires_at_ms =
            expires_at_ms.max(self.counters_by_key.expires_at_ms(&key).unwrap_or_default());
        if expires_at_ms == 0 {
            // A withdrawal of an unknown key.
            return;
        }
        let key_hash = stable_hash(&key);
        let row = self
            .counters_by_key
            .upsert_with_expiry(key.clone(), expires_at_ms, || OwnedCounter {
                key_hash,
                // Most keys are counted on one node.
                contributions: Vec::with_capacity(1),
                is_queued_for_sending: false,
            });
        let known = row
            .contributions
            .iter()
            .position(|contribution| contribution.node_name == *from);
        for contribution in row
            .contributions
            .iter_mut()
            .filter(|contribution| contribution.node_name != *from)
        {
            contribution.needs_remote_counts = true;
        }
        match known {
            Some(at) if expiring_amounts.is_empty() => {
                row.contributions.swap_remove(at);
            }
            Some(at) => {
                row.contributions[at].expiring_amounts = expiring_amounts;
                row.contributions[at].needs_remote_counts |= needs_answer;
            }
            None if expiring_amounts.is_empty() => {}
            None => row.contributions.push(NodeContribution {
                node_name: from.clone(),
                expiring_amounts,
                needs_remote_counts: true,
                are_remote_counts_queued: false,
            }),
        }
        if row.contributions.is_empty() {
            self.counters_by_key.remove(&key);
        } else if !row.is_queued_for_sending {
            row.is_queued_for_sending = true;
            self.changed_keys.push_back(key);
        }
    }

    /// Schedules sending the other nodes' counts for every key to the contributor `name`, or to all
    /// contributors if it is `None`. For one contributor, its previous outbox is assumed lost.
    pub(super) fn schedule_resending_all_counts(&mut self, name: Option<&Arc<str>>) {
        for (key, row) in self.counters_by_key.iter_mut() {
            let mut is_affected = false;
            for contribution in &mut row.contributions {
                if name.is_none_or(|name| *name == contribution.node_name) {
                    contribution.needs_remote_counts = true;
                    contribution.are_remote_counts_queued &= name.is_none();
                    is_affected = true;
                }
            }
            if is_affected && !row.is_queued_for_sending {
                row.is_queued_for_sending = true;
                self.changed_keys.push_back(key.clone());
            }
        }
    }

    /// Takes the pairs of reachable node and counter key for which the node must be sent the other
    /// nodes' counts. Keys that this node no longer owns are skipped.
    pub(super) fn take_pending_count_replies(
        &mut self,
        is_own: impl Fn(u64) -> bool,
        is_reachable: impl Fn(&str) -> bool,
    ) -> Vec<(Arc<str>, Bytes)> {
        let mut pending = Vec::new();
        for key in std::mem::take(&mut self.changed_keys) {
            let Some(row) = self.counters_by_key.get_mut(&key) else {
                continue;
            };
            row.is_queued_for_sending = false;
            if !is_own(row.key_hash) {
                continue;
            }
            for contribution in row
                .contributions
                .iter_mut()
                .filter(|contribution| contribution.needs_remote_counts)
            {
                contribution.needs_remote_counts = false;
                if !contribution.are_remote_counts_queued && is_reachable(&contribution.node_name) {
                    contribution.are_remote_counts_queued = true;
                    pending.push((contribution.node_name.clone(), key.clone()));
                }
            }
        }
        pending
    }

    /// Returns the counts of all nodes except `name`, or `None` if `name` no longer contributes to
    /// the key.
    pub(super) fn counts_excluding_node(
        &mut self,
        key: &Bytes,
        name: &str,
        now_ms: u64,
    ) -> Option<Vec<AmountWithTtl>> {
        let row = self.counters_by_key.get_mut(key)?;
        row.contributions
            .iter_mut()
            .find(|contribution| *contribution.node_name == *name)?
            .are_remote_counts_queued = false;
        let others = row
            .contributions
            .iter()
            .filter(|contribution| *contribution.node_name != *name);
        let all = others.flat_map(|contribution| contribution.expiring_amounts.iter().copied());
        let unexpired = all.filter(|(until_ms, _)| *until_ms > now_ms).collect();
        Some(parts::expiry_times_to_ttls(
            &parts::coalesce_expiring_amounts(unexpired),
            now_ms,
        ))
    }

    /// Removes expired keys.
    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        self.counters_by_key.remove_expired(now_ms);
    }
}

//! Cluster-wide counters, for limits that apply across nodes.
//!
//! Each key (a user's events, an address's connections) has one owner: the ready node chosen by
//! rendezvous hashing. Every node *reports* its count to the owner, which *answers* each
//! contributing node with the counts of all the others. Reports and answers are coalesced into one
//! exchange per 100 ms.
//!
//! Amounts expire. Their lifetimes are sent as relative milliseconds, so clocks need not agree. The
//! owner keeps a node's amounts until they expire, even if that node dies.

mod owned;
mod parts;
mod table;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::rules::{EnabledRules, Rule};
use super::wire::{ControlFrame, CounterReportEntry, MAX_COUNTERS_PER_FRAME};
use crate::hash::{splitmix64_finalize, stable_hash};
use owned::OwnedCounters;
pub(crate) use parts::AmountWithTtl;
use parts::ExpiringAmount;
pub(crate) use parts::MAX_AMOUNTS_PER_COUNTER;
use table::CounterTable;

/// Maximum length of a counter key. Counters with longer keys are not shared with other nodes.
pub(crate) const MAX_KEY_BYTES: usize = 1024;
/// Maximum number of keys that a node counts, and of keys that it owns. The earliest to expire are
/// evicted first.
const MAX_COUNTER_KEYS: usize = 1 << 18;
const COUNT_EXCHANGE_INTERVAL_MS: u64 = 100;
/// Time after a change of the counters' owner nodes during which owners send no sums. All nodes
/// must first learn of the change and report to the new owners, or the sums would briefly be too
/// low.
const REBALANCE_GRACE_MS: u64 = 1000;
/// Time for which a count that was reset to zero is remembered, if its original expiry is unknown.
const WITHDRAWN_COUNT_TTL_MS: u64 = 600_000;

/// One node's part of the cluster-wide counters: its own counts, the counters for which it adds up
/// all nodes' counts as their owner, and the frames waiting to be sent.
#[derive(Debug)]
pub(crate) struct ClusterCounters {
    node_name: Arc<str>,
    /// Nodes among which the counter keys are distributed, each with the hash of its name.
    owner_nodes: Vec<(u64, Arc<str>)>,
    local_counts: CounterTable<LocalCount>,
    /// Keys of `local_counts` to report to their owners at the next exchange.
    changed_keys: VecDeque<Bytes>,
    owned_counters: OwnedCounters,
    /// Pending reports and answers for each linked node.
    outboxes_by_peer: BTreeMap<Arc<str>, PeerCounterOutbox>,
    last_exchange_at_ms: u64,
    /// End of the grace period after a change of owners, during which no sums are sent.
    rebalance_grace_until_ms: u64,
    enabled_rules: EnabledRules,
}

/// This node's count for one key.
#[derive(Debug, Default)]
struct LocalCount {
    key_hash: u64,
    expiring_amounts: Vec<ExpiringAmount>,
    /// Name hash of the owner that the count was last reported to.
    last_reported_owner_hash: Option<u64>,
    /// Whether the next report must request the other nodes' counts.
    needs_remote_counts: bool,
    is_queued_for_report: bool,
    /// Name hash of the owner whose outbox holds this key. The count itself is read when the frame
    /// is built.
    pending_report_owner_hash: Option<u64>,
}

/// Counter keys waiting to be sent to one peer: as reports of this node's count, or as answers with
/// the other nodes' counts.
#[derive(Debug, Default)]
struct PeerCounterOutbox {
    keys_to_report: VecDeque<Bytes>,
    keys_needing_remote_counts: VecDeque<Bytes>,
}

impl ClusterCounters {
    pub(crate) fn new(node_name: Arc<str>, enabled_rules: EnabledRules) -> Self {
        Self {
            owner_nodes: vec![(stable_hash(node_name.as_bytes()), node_name.clone())],
            local_counts: CounterTable::new(MAX_COUNTER_KEYS),
            changed_keys: VecDeque::new(),
            owned_counters: OwnedCounters::new(MAX_COUNTER_KEYS),
            outboxes_by_peer: BTreeMap::new(),
            last_exchange_at_ms: 0,
            rebalance_grace_until_ms: 0,
            node_name,
            enabled_rules,
        }
    }

    /// Returns whether this node has no count of its own and owns no counter.
    pub(crate) fn is_empty(&self) -> bool {
        self.local_counts.is_empty() && self.owned_counters.is_empty()
    }

    /// Sets this node's count for a key. Empty `parts` withdraw the count; the withdrawal is
    /// remembered for as long as another node may hold an earlier report.
    pub(crate) fn set_local_count(&mut self, key: Bytes, parts: &[AmountWithTtl], now_ms: u64) {
        if key.len() > MAX_KEY_BYTES {
            return;
        }
        let parts = parts::ttls_to_expiry_times(parts, now_ms);
        let previous_expiry_ms = match self.local_counts.expires_at_ms(&key) {
            Some(expires_at_ms) if self.enabled_rules.is_enabled(Rule::RememberZeroedCounts) => {
                expires_at_ms
            }
            Some(_) => now_ms + 2 * COUNT_EXCHANGE_INTERVAL_MS,
            None if parts.is_empty() => now_ms + WITHDRAWN_COUNT_TTL_MS,
            None => 0,
        };
        let expires_at_ms = parts::latest_expiry_time_ms(&parts)
            .unwrap_or_default()
            .max(previous_expiry_ms);
        let key_hash = stable_hash(&key);
        let local = self
            .local_counts
            .upsert_with_expiry(key.clone(), expires_at_ms, || LocalCount {
                key_hash,
                needs_remote_counts: true,
                ..LocalCount::default()
            });
        local.expiring_amounts = parts;
        if !local.is_queued_for_report {
            local.is_queued_for_report = true;
            self.changed_keys.push_back(key);
        }
    }

    /// Sets the nodes that own keys, which must not be empty. Keys whose owner changed are reported
    /// to the new owner.
    pub(crate) fn set_owners(&mut self, owners: BTreeSet<Arc<str>>, now_ms: u64) {
        if self.owner_nodes.iter().map(|it| &it.1).eq(owners.iter()) {
            return;
        }
        self.owner_nodes = owners
            .into_iter()
            .map(|name| (stable_hash(name.as_bytes()), name))
            .collect();
        if self.enabled_rules.is_enabled(Rule::ReportCountToNewOwner) {
            let owners = &self.owner_nodes;
            let moved = |local: &LocalCount| {
                local.last_reported_owner_hash != Some(owner_of_key(owners, local.key_hash).0)
            };
            queue_count_reports(&mut self.local_counts, &mut self.changed_keys, moved);
        }
        self.owned_counters.schedule_resending_all_counts(None);
        self.rebalance_grace_until_ms = now_ms + REBALANCE_GRACE_MS;
    }

    /// Handles a new link to a node by resending all counter reports and answers for it, as frames
    /// on an earlier link may have been lost.
    pub(crate) fn on_link_up(&mut self, name: &Arc<str>) {
        self.outboxes_by_peer
            .insert(name.clone(), PeerCounterOutbox::default());
        let name_hash = stable_hash(name.as_bytes());
        for (_, local) in self.local_counts.iter_mut() {
            local.pending_report_owner_hash = local
                .pending_report_owner_hash
                .filter(|queued_for| *queued_for != name_hash);
        }
        if self.enabled_rules.is_enabled(Rule::ResendCountsOnNewLink) {
            let owners = &self.owner_nodes;
            let is_owned_by_peer =
                |local: &LocalCount| owner_of_key(owners, local.key_hash).0 == name_hash;
            queue_count_reports(
                &mut self.local_counts,
                &mut self.changed_keys,
                is_owned_by_peer,
            );
            self.owned_counters
                .schedule_resending_all_counts(Some(name));
        }
    }

    /// Discards the outbox of a node whose link is gone.
    pub(crate) fn on_link_down(&mut self, name: &str) {
        self.outboxes_by_peer.remove(name);
    }

    /// Applies a node's report of its counts.
    pub(crate) fn on_count_report(
        &mut self,
        from: &Arc<str>,
        entries: Vec<CounterReportEntry>,
        now_ms: u64,
    ) {
        for CounterReportEntry {
            key,
            needs_remote_counts,
            expiring_amounts,
        } in entries
        {
            let parts = parts::ttls_to_expiry_times(&expiring_amounts, now_ms);
            self.owned_counters
                .record_node_count(from, copy_key(key), parts, needs_remote_counts);
        }
    }

    /// Returns whether to accept the other nodes' counts for `key` from the node `from`: it must
    /// own the key, and this node must have a count for it.
    pub(crate) fn accepts_remote_counts_from(&self, from: &str, key: &Bytes) -> bool {
        let local = self.local_counts.get(key);
        local.is_some_and(|local| *owner_of_key(&self.owner_nodes, local.key_hash).1 == *from)
    }

    /// Queues the changed counters for the nodes that need them, at most once every 100 ms. Returns
    /// the other nodes' counts for the changed keys that this node both owns and counts.
    pub(crate) fn exchange_counts(&mut self, now_ms: u64) -> Vec<(Bytes, Vec<AmountWithTtl>)> {
        if now_ms < self.last_exchange_at_ms + COUNT_EXCHANGE_INTERVAL_MS {
            return Vec::new();
        }
        self.last_exchange_at_ms = now_ms;
        for key in std::mem::take(&mut self.changed_keys) {
            let Some(local) = self.local_counts.get_mut(&key) else {
                continue;
            };
            local.is_queued_for_report = false;
            let (owner, owner_name) = owner_of_key(&self.owner_nodes, local.key_hash);
            if local.last_reported_owner_hash != Some(*owner) {
                local.last_reported_owner_hash = Some(*owner);
                local.needs_remote_counts = true;
            }
            if *owner_name == self.node_name {
                let needs_answer = std::mem::take(&mut local.needs_remote_counts);
                self.owned_counters.record_node_count(
                    &self.node_name,
                    key,
                    local.expiring_amounts.clone(),
                    needs_answer,
                );
            } else if local.pending_report_owner_hash != Some(*owner)
                && let Some(outbox) = self.outboxes_by_peer.get_mut(owner_name)
            {
                local.pending_report_owner_hash = Some(*owner);
                outbox.keys_to_report.push_back(key);
            }
        }
        self.local_counts.remove_expired(now_ms);
        self.owned_counters.remove_expired(now_ms);
        if now_ms < self.rebalance_grace_until_ms {
            return Vec::new();
        }
        self.queue_remote_count_replies(now_ms)
    }

    fn queue_remote_count_replies(&mut self, now_ms: u64) -> Vec<(Bytes, Vec<AmountWithTtl>)> {
        let (owners, own_name) = (&self.owner_nodes, &self.node_name);
        let is_own = |hash| owner_of_key(owners, hash).1 == *own_name;
        let outboxes = &self.outboxes_by_peer;
        let is_reachable = |name: &str| *name == **own_name || outboxes.contains_key(name);
        let mut own = Vec::new();
        for (name, key) in self
            .owned_counters
            .take_pending_count_replies(is_own, is_reachable)
        {
            if name == self.node_name {
                let parts = self
                    .owned_counters
                    .counts_excluding_node(&key, &name, now_ms);
                own.extend(parts.map(|parts| (key, parts)));
            } else if let Some(outbox) = self.outboxes_by_peer.get_mut(&name) {
                outbox.keys_needing_remote_counts.push_back(key);
            }
        }
        own
    }

    /// Returns whether a counter report or answer is queued for a node.
    pub(crate) fn has_pending_frame(&self, name: &str) -> bool {
        self.outboxes_by_peer.get(name).is_some_and(|outbox| {
            !outbox.keys_to_report.is_empty() || !outbox.keys_needing_remote_counts.is_empty()
        })
    }

    /// Builds the next counter report or answer for the link to a node.
    pub(crate) fn next_frame(&mut self, name: &str, now_ms: u64) -> Option<ControlFrame> {
        let outbox = self.outboxes_by_peer.get_mut(name)?;
        let name_hash = stable_hash(name.as_bytes());
        let mut entries = Vec::new();
        while entries.len() < MAX_COUNTERS_PER_FRAME
            && let Some(key) = outbox.keys_to_report.pop_front()
        {
            let Some(local) = self.local_counts.get_mut(&key) else {
                continue;
            };
            local.pending_report_owner_hash = local
                .pending_report_owner_hash
                .filter(|queued_for| *queued_for != name_hash);
            if local.last_reported_owner_hash != Some(name_hash) {
                continue;
            }
            entries.push(CounterReportEntry {
                needs_remote_counts: std::mem::take(&mut local.needs_remote_counts),
                expiring_amounts: parts::expiry_times_to_ttls(&local.expiring_amounts, now_ms),
                key,
            });
        }
        if !entries.is_empty() {
            return Some(ControlFrame::CounterReport { entries });
        }
        let mut entries = Vec::new();
        while entries.len() < MAX_COUNTERS_PER_FRAME
            && let Some(key) = outbox.keys_needing_remote_counts.pop_front()
        {
            let parts = self
                .owned_counters
                .counts_excluding_node(&key, name, now_ms);
            entries.extend(parts.map(|parts| (key, parts)));
        }
        (!entries.is_empty()).then_some(ControlFrame::RemoteCounts { entries })
    }
}

/// Returns the owner of a key, by rendezvous hashing (Thaler, Ravishankar 1996), so that few keys
/// move when a node joins or leaves. `owners` is never empty.
fn owner_of_key(owners: &[(u64, Arc<str>)], key: u64) -> &(u64, Arc<str>) {
    owners
        .iter()
        .max_by_key(|(name, _)| splitmix64_finalize(name ^ key))
        .expect("this node owns keys when no other does")
}

/// Queues the matching keys for the next exchange, each with a request for the other nodes' counts.
fn queue_count_reports(
    local: &mut CounterTable<LocalCount>,
    changed: &mut VecDeque<Bytes>,
    filter: impl Fn(&LocalCount) -> bool,
) {
    for (key, local) in local.iter_mut().filter(|(_, local)| filter(local)) {
        local.needs_remote_counts = true;
        if !local.is_queued_for_report {
            local.is_queued_for_report = true;
            changed.push_back(key.clone());
        }
    }
}

/// Copies a key, so that it does not pin the frame that it arrived in.
fn copy_key(key: Bytes) -> Bytes {
    Bytes::copy_from_slice(&key)
}

#[cfg(test)]
mod tests;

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

use super::rules::{Rule, Rules};
use super::wire::{ControlFrame, MAX_ENTRIES_PER_FRAME, ReportEntry};
use crate::hash::{mix64, stable_hash};
use owned::OwnedCounters;
use parts::ExpiringAmount;
pub(crate) use parts::MAX_PARTS;
pub(crate) use parts::TtlAmount;
use table::ExpiringMap;

/// Maximum key length. Longer keys are not exchanged.
pub(crate) const MAX_KEY_BYTES: usize = 1024;
/// Maximum number of keys that a node counts, and of keys that it owns. The earliest to expire are
/// evicted first.
const MAX_KEYS: usize = 1 << 18;
const EXCHANGE_INTERVAL_MS: u64 = 100;
/// Time after a change of owners during which no answers are sent. All nodes must first learn of
/// the change and report to the new owners, or the sums would briefly be too low.
const REBALANCE_GRACE_MS: u64 = 1000;
/// Time for which a withdrawn count is remembered if its original expiry is unknown.
const WITHDRAWN_TTL_MS: u64 = 600_000;

/// This node's counts, the keys that it owns, and the pending reports and answers.
#[derive(Debug)]
pub(crate) struct Counters {
    name: Arc<str>,
    /// Nodes that own keys, with the hashes of their names.
    owners: Vec<(u64, Arc<str>)>,
    local: ExpiringMap<LocalCount>,
    /// Keys of `local` to report at the next exchange.
    changed: VecDeque<Bytes>,
    owned: OwnedCounters,
    /// Pending reports and answers for each linked node.
    outboxes: BTreeMap<Arc<str>, Outbox>,
    exchanged_at_ms: u64,
    /// No answers are sent before this time.
    grace_until_ms: u64,
    rules: Rules,
}

/// This node's count for one key.
#[derive(Debug, Default)]
struct LocalCount {
    hash: u64,
    parts: Vec<ExpiringAmount>,
    /// Name hash of the owner that the count was last reported to.
    reported_to: Option<u64>,
    /// Whether the next report must request the other nodes' counts.
    needs_answer: bool,
    is_queued: bool,
    /// Name hash of the node whose outbox holds this key. The value is read when the frame is
    /// built.
    queued_for: Option<u64>,
}

/// Keys with a pending report or answer on one link.
#[derive(Debug, Default)]
struct Outbox {
    reports: VecDeque<Bytes>,
    answers: VecDeque<Bytes>,
}

impl Counters {
    pub(crate) fn new(name: Arc<str>, rules: Rules) -> Self {
        Self {
            owners: vec![(stable_hash(name.as_bytes()), name.clone())],
            local: ExpiringMap::new(MAX_KEYS),
            changed: VecDeque::new(),
            owned: OwnedCounters::new(MAX_KEYS),
            outboxes: BTreeMap::new(),
            exchanged_at_ms: 0,
            grace_until_ms: 0,
            name,
            rules,
        }
    }

    /// Returns whether this node neither counts nor owns any key.
    pub(crate) fn is_empty(&self) -> bool {
        self.local.is_empty() && self.owned.is_empty()
    }

    /// Sets this node's count for a key. Empty `parts` withdraw the count; the withdrawal is
    /// remembered for as long as another node may hold an earlier report.
    pub(crate) fn set_count(&mut self, key: Bytes, parts: &[TtlAmount], now_ms: u64) {
        if key.len() > MAX_KEY_BYTES {
            return;
        }
        let parts = parts::to_absolute(parts, now_ms);
        let previous_expiry_ms = match self.local.expires_at_ms(&key) {
            Some(expires_at_ms) if self.rules.is_enabled(Rule::RememberWithdrawn) => expires_at_ms,
            Some(_) => now_ms + 2 * EXCHANGE_INTERVAL_MS,
            None if parts.is_empty() => now_ms + WITHDRAWN_TTL_MS,
            None => 0,
        };
        let expires_at_ms = parts::last_expiry_ms(&parts)
            .unwrap_or_default()
            .max(previous_expiry_ms);
        let hash = stable_hash(&key);
        let local = self.local.entry(key.clone(), expires_at_ms, || LocalCount {
            hash,
            needs_answer: true,
            ..LocalCount::default()
        });
        local.parts = parts;
        if !local.is_queued {
            local.is_queued = true;
            self.changed.push_back(key);
        }
    }

    /// Sets the nodes that own keys, which must not be empty. Keys whose owner changed are reported
    /// to the new owner.
    pub(crate) fn set_owners(&mut self, owners: BTreeSet<Arc<str>>, now_ms: u64) {
        if self.owners.iter().map(|it| &it.1).eq(owners.iter()) {
            return;
        }
        self.owners = owners
            .into_iter()
            .map(|name| (stable_hash(name.as_bytes()), name))
            .collect();
        if self.rules.is_enabled(Rule::ReportToNewOwner) {
            let owners = &self.owners;
            let moved = |local: &LocalCount| local.reported_to != Some(owner(owners, local.hash).0);
            queue_reports(&mut self.local, &mut self.changed, moved);
        }
        self.owned.mark_all_for_answer(None);
        self.grace_until_ms = now_ms + REBALANCE_GRACE_MS;
    }

    /// Handles a new link to a node by resending everything, as frames on an earlier link may have
    /// been lost.
    pub(crate) fn link_up(&mut self, name: &Arc<str>) {
        self.outboxes.insert(name.clone(), Outbox::default());
        let name_hash = stable_hash(name.as_bytes());
        for (_, local) in self.local.iter_mut() {
            local.queued_for = local
                .queued_for
                .filter(|queued_for| *queued_for != name_hash);
        }
        if self.rules.is_enabled(Rule::ReportOnLink) {
            let owners = &self.owners;
            let is_owned_by_peer = |local: &LocalCount| owner(owners, local.hash).0 == name_hash;
            queue_reports(&mut self.local, &mut self.changed, is_owned_by_peer);
            self.owned.mark_all_for_answer(Some(name));
        }
    }

    /// Discards the outbox of a node whose link is gone.
    pub(crate) fn link_down(&mut self, name: &str) {
        self.outboxes.remove(name);
    }

    /// Applies a node's report of its counts.
    pub(crate) fn on_report(&mut self, from: &Arc<str>, entries: Vec<ReportEntry>, now_ms: u64) {
        for ReportEntry {
            key,
            needs_answer,
            parts,
        } in entries
        {
            let parts = parts::to_absolute(&parts, now_ms);
            self.owned
                .report(from, detach_key(key), parts, needs_answer);
        }
    }

    /// Returns whether an answer for `key` is valid: `from` owns the key, and this node counts it.
    pub(crate) fn accepts_answer_from(&self, from: &str, key: &Bytes) -> bool {
        let local = self.local.get(key);
        local.is_some_and(|local| *owner(&self.owners, local.hash).1 == *from)
    }

    /// Queues the changed keys for the nodes that need them, at most once every 100 ms. Returns the
    /// answers for this node itself, for keys that it owns.
    pub(crate) fn exchange(&mut self, now_ms: u64) -> Vec<(Bytes, Vec<TtlAmount>)> {
        if now_ms < self.exchanged_at_ms + EXCHANGE_INTERVAL_MS {
            return Vec::new();
        }
        self.exchanged_at_ms = now_ms;
        for key in std::mem::take(&mut self.changed) {
            let Some(local) = self.local.get_mut(&key) else {
                continue;
            };
            local.is_queued = false;
            let (owner, owner_name) = owner(&self.owners, local.hash);
            if local.reported_to != Some(*owner) {
                local.reported_to = Some(*owner);
                local.needs_answer = true;
            }
            if *owner_name == self.name {
                let needs_answer = std::mem::take(&mut local.needs_answer);
                self.owned
                    .report(&self.name, key, local.parts.clone(), needs_answer);
            } else if local.queued_for != Some(*owner)
                && let Some(outbox) = self.outboxes.get_mut(owner_name)
            {
                local.queued_for = Some(*owner);
                outbox.reports.push_back(key);
            }
        }
        self.local.expire(now_ms);
        self.owned.expire(now_ms);
        if now_ms < self.grace_until_ms {
            return Vec::new();
        }
        self.queue_answers(now_ms)
    }

    fn queue_answers(&mut self, now_ms: u64) -> Vec<(Bytes, Vec<TtlAmount>)> {
        let (owners, own_name) = (&self.owners, &self.name);
        let is_own = |hash| owner(owners, hash).1 == *own_name;
        let outboxes = &self.outboxes;
        let is_reachable = |name: &str| *name == **own_name || outboxes.contains_key(name);
        let mut own = Vec::new();
        for (name, key) in self.owned.take_pending_answers(is_own, is_reachable) {
            if name == self.name {
                let parts = self.owned.build_answer(&key, &name, now_ms);
                own.extend(parts.map(|parts| (key, parts)));
            } else if let Some(outbox) = self.outboxes.get_mut(&name) {
                outbox.answers.push_back(key);
            }
        }
        own
    }

    /// Returns whether a report or answer is queued for a node.
    pub(crate) fn has_pending(&self, name: &str) -> bool {
        self.outboxes
            .get(name)
            .is_some_and(|outbox| !outbox.reports.is_empty() || !outbox.answers.is_empty())
    }

    /// Builds the next frame for the link to a node.
    pub(crate) fn next_frame(&mut self, name: &str, now_ms: u64) -> Option<ControlFrame> {
        let outbox = self.outboxes.get_mut(name)?;
        let name_hash = stable_hash(name.as_bytes());
        let mut entries = Vec::new();
        while entries.len() < MAX_ENTRIES_PER_FRAME
            && let Some(key) = outbox.reports.pop_front()
        {
            let Some(local) = self.local.get_mut(&key) else {
                continue;
            };
            local.queued_for = local
                .queued_for
                .filter(|queued_for| *queued_for != name_hash);
            if local.reported_to != Some(name_hash) {
                continue;
            }
            entries.push(ReportEntry {
                needs_answer: std::mem::take(&mut local.needs_answer),
                parts: parts::to_relative(&local.parts, now_ms),
                key,
            });
        }
        if !entries.is_empty() {
            return Some(ControlFrame::CounterReport { entries });
        }
        let mut entries = Vec::new();
        while entries.len() < MAX_ENTRIES_PER_FRAME
            && let Some(key) = outbox.answers.pop_front()
        {
            let parts = self.owned.build_answer(&key, name, now_ms);
            entries.extend(parts.map(|parts| (key, parts)));
        }
        (!entries.is_empty()).then_some(ControlFrame::CounterAnswer { entries })
    }
}

/// Returns the owner of a key, by rendezvous hashing (Thaler, Ravishankar 1996), so that few keys
/// move when a node joins or leaves. `owners` is never empty.
fn owner(owners: &[(u64, Arc<str>)], key: u64) -> &(u64, Arc<str>) {
    owners
        .iter()
        .max_by_key(|(name, _)| mix64(name ^ key))
        .expect("this node owns keys when no other does")
}

/// Queues the matching keys for the next exchange, each with a request for the other nodes' counts.
fn queue_reports(
    local: &mut ExpiringMap<LocalCount>,
    changed: &mut VecDeque<Bytes>,
    filter: impl Fn(&LocalCount) -> bool,
) {
    for (key, local) in local.iter_mut().filter(|(_, local)| filter(local)) {
        local.needs_answer = true;
        if !local.is_queued {
            local.is_queued = true;
            changed.push_back(key.clone());
        }
    }
}

/// Copies a key, so that it does not pin the frame that it arrived in.
fn detach_key(key: Bytes) -> Bytes {
    Bytes::copy_from_slice(&key)
}

#[cfg(test)]
mod tests;

//! Sums over all nodes, for limits that hold across the cluster.
//!
//! A key (a user's events, an address's connections) has one owner: the ready node whose name
//! hashes highest with it. Each node reports what it counts to the owner, which tells every other
//! node that counts the key what all but that one have. Both are coalesced to one exchange per
//! 100 ms. Amounts end by time, told in milliseconds from now, so that clocks need not agree. What
//! a node counted stays with the owner until then, also when that node dies.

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

/// Longer keys are not exchanged.
pub(crate) const MAX_KEY_BYTES: usize = 1024;
/// Keys that a node counts, and keys that it owns, at most; those that end first go first.
const MAX_KEYS: usize = 1 << 18;
/// How often counts are exchanged.
const EXCHANGE_INTERVAL_MS: u64 = 100;
/// How long after a change of owners nobody is told: first all must have heard of it by gossip and
/// have reported to the new ones, or the sums would be too low for a moment.
const REBALANCE_GRACE_MS: u64 = 1000;
/// How long a count that was withdrawn is remembered if it is not known when it would have ended.
const WITHDRAWN_TTL_MS: u64 = 600_000;

/// What this node counts, what it owns, and what is to be said of both.
#[derive(Debug)]
pub(crate) struct Counters {
    name: Arc<str>,
    /// Nodes that own keys, with the hashes of their names.
    owners: Vec<(u64, Arc<str>)>,
    local: ExpiringMap<LocalCount>,
    /// Keys of `mine` to be reported at the next exchange.
    changed: VecDeque<Bytes>,
    owned: OwnedCounters,
    /// What is to be said on the link to each node that has one.
    outboxes: BTreeMap<Arc<str>, Outbox>,
    exchanged_at_ms: u64,
    /// Until when nobody is told.
    grace_until_ms: u64,
    rules: Rules,
}

/// What this node counts of a key.
#[derive(Debug, Default)]
struct LocalCount {
    hash: u64,
    parts: Vec<ExpiringAmount>,
    /// The hash of the owner's name that it was reported to.
    reported_to: Option<u64>,
    /// Whether the owner must be asked for the others'.
    needs_answer: bool,
    is_queued: bool,
    /// The hash of the name of the node for whose link it waits, and will be said as it is then.
    queued_for: Option<u64>,
}

/// Keys of which there is something to say on one link.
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

    /// Whether nothing is counted, here or for others.
    pub(crate) fn is_empty(&self) -> bool {
        self.local.is_empty() && self.owned.is_empty()
    }

    /// What this node counts of a key has changed to this. Without parts it is withdrawn, which is
    /// remembered as long as an earlier report may be kept elsewhere.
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

    /// The nodes that own keys, by name and sorted; this one's if there is none. What has another
    /// owner now is reported to it.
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

    /// There is a new link to a node: what was said on an earlier one may be lost.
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

    /// There is no link to a node any more.
    pub(crate) fn link_down(&mut self, name: &str) {
        self.outboxes.remove(name);
    }

    /// A node reports what it counts.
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

    /// Whether an answer to this key by that node counts: it is the owner, and this node counts the
    /// key.
    pub(crate) fn accepts_answer_from(&self, from: &str, key: &Bytes) -> bool {
        let local = self.local.get(key);
        local.is_some_and(|local| *owner(&self.owners, local.hash).1 == *from)
    }

    /// Every 100 ms: sorts what has changed by whom it must be told. Returns what this node itself
    /// must be told, as the owner.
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

    /// Whether there is something to say on the link to a node.
    pub(crate) fn has_pending(&self, name: &str) -> bool {
        self.outboxes
            .get(name)
            .is_some_and(|outbox| !outbox.reports.is_empty() || !outbox.answers.is_empty())
    }

    /// The next frame on the link to a node.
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

/// The owner of a key: rendezvous hashing (Thaler, Ravishankar 1996), so that few keys move when a
/// node comes or goes. There is always one.
fn owner(owners: &[(u64, Arc<str>)], key: u64) -> &(u64, Arc<str>) {
    owners
        .iter()
        .max_by_key(|(name, _)| mix64(name ^ key))
        .expect("this node owns keys when no other does")
}

/// Has keys reported at the next exchange, with the wish to be told of the others.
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

/// A copy of its own: a key must not keep the frame that it came in.
fn detach_key(key: Bytes) -> Bytes {
    Bytes::copy_from_slice(&key)
}

#[cfg(test)]
mod tests;

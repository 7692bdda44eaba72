//! The counter keys that this node owns: each node's contribution, and which nodes need an answer.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::parts::{self, ExpiringAmount, TtlAmount};
use super::table::ExpiringMap;
use crate::hash::stable_hash;

#[derive(Debug)]
pub(super) struct OwnedCounters {
    keys: ExpiringMap<OwnedCounter>,
    /// Keys for which some node needs an answer.
    changed: VecDeque<Bytes>,
}

#[derive(Debug, Default)]
struct OwnedCounter {
    hash: u64,
    contributions: Vec<Contribution>,
    is_queued: bool,
}

/// One node's count for a key. Identified by node name, not generation, so that a count after a
/// restart replaces the earlier one.
#[derive(Debug)]
struct Contribution {
    name: Arc<str>,
    parts: Vec<ExpiringAmount>,
    /// Whether this node must be sent the other nodes' counts.
    needs_answer: bool,
    /// Whether an answer is already in this node's outbox. It will carry the latest values.
    is_answer_queued: bool,
}

impl OwnedCounters {
    pub(super) fn new(max_keys: usize) -> Self {
        Self {
            keys: ExpiringMap::new(max_keys),
            changed: VecDeque::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Records a node's count. All other contributors then need an answer, and so does the reporter
    /// if it is new or requested one.
    pub(super) fn report(
        &mut self,
        from: &Arc<str>,
        key: Bytes,
        parts: Vec<ExpiringAmount>,
        needs_answer: bool,
    ) {
        let expires_at_ms = parts::last_expiry_ms(&parts).unwrap_or_default();
        let expires_at_ms = expires_at_ms.max(self.keys.expires_at_ms(&key).unwrap_or_default());
        if expires_at_ms == 0 {
            // A withdrawal of an unknown key.
            return;
        }
        let hash = stable_hash(&key);
        let row = self
            .keys
            .entry(key.clone(), expires_at_ms, || OwnedCounter {
                hash,
                ..OwnedCounter::default()
            });
        let known = row
            .contributions
            .iter()
            .position(|contribution| contribution.name == *from);
        for contribution in row
            .contributions
            .iter_mut()
            .filter(|contribution| contribution.name != *from)
        {
            contribution.needs_answer = true;
        }
        match known {
            Some(at) if parts.is_empty() => {
                row.contributions.swap_remove(at);
            }
            Some(at) => {
                row.contributions[at].parts = parts;
                row.contributions[at].needs_answer |= needs_answer;
            }
            None if parts.is_empty() => {}
            None => row.contributions.push(Contribution {
                name: from.clone(),
                parts,
                needs_answer: true,
                is_answer_queued: false,
            }),
        }
        if row.contributions.is_empty() {
            self.keys.remove(&key);
        } else if !row.is_queued {
            row.is_queued = true;
            self.changed.push_back(key);
        }
    }

    /// Marks all keys of one node, or of all nodes, as needing an answer. For one node, its
    /// previous outbox is assumed lost.
    pub(super) fn mark_all_for_answer(&mut self, name: Option<&Arc<str>>) {
        for (key, row) in self.keys.iter_mut() {
            let mut is_affected = false;
            for contribution in &mut row.contributions {
                if name.is_none_or(|name| *name == contribution.name) {
                    contribution.needs_answer = true;
                    contribution.is_answer_queued &= name.is_none();
                    is_affected = true;
                }
            }
            if is_affected && !row.is_queued {
                row.is_queued = true;
                self.changed.push_back(key.clone());
            }
        }
    }

    /// Takes the node and key pairs that need an answer and whose node is reachable. Keys that this
    /// node no longer owns are skipped.
    pub(super) fn take_pending_answers(
        &mut self,
        is_own: impl Fn(u64) -> bool,
        is_reachable: impl Fn(&str) -> bool,
    ) -> Vec<(Arc<str>, Bytes)> {
        let mut pending = Vec::new();
        for key in std::mem::take(&mut self.changed) {
            let Some(row) = self.keys.get_mut(&key) else {
                continue;
            };
            row.is_queued = false;
            if !is_own(row.hash) {
                continue;
            }
            for contribution in row
                .contributions
                .iter_mut()
                .filter(|contribution| contribution.needs_answer)
            {
                contribution.needs_answer = false;
                if !contribution.is_answer_queued && is_reachable(&contribution.name) {
                    contribution.is_answer_queued = true;
                    pending.push((contribution.name.clone(), key.clone()));
                }
            }
        }
        pending
    }

    /// Returns the counts of all nodes except `name`, or `None` if `name` no longer contributes to
    /// the key.
    pub(super) fn build_answer(
        &mut self,
        key: &Bytes,
        name: &str,
        now_ms: u64,
    ) -> Option<Vec<TtlAmount>> {
        let row = self.keys.get_mut(key)?;
        row.contributions
            .iter_mut()
            .find(|contribution| *contribution.name == *name)?
            .is_answer_queued = false;
        let others = row
            .contributions
            .iter()
            .filter(|contribution| *contribution.name != *name);
        let all = others.flat_map(|contribution| contribution.parts.iter().copied());
        let unexpired = all.filter(|(until_ms, _)| *until_ms > now_ms).collect();
        Some(parts::to_relative(&parts::coalesce(unexpired), now_ms))
    }

    /// Removes expired keys.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.keys.expire(now_ms);
    }
}

//! PURE: the peers that this node knows of, but that cannot report their logs. Any of them may have
//! run standalone, and may hold a history that no other node knows of.

use std::{collections::BTreeMap, sync::Arc};

use crate::slots::LAST_REPLICA_GRACE_MS;

/// Time after which a wait is worth a warning. Nodes that start together wait briefly for each other.
const LONG_WAIT_MS: u64 = 3000;

/// Why a peer cannot report its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The peer is alive, and has not loaded its history yet.
    Loading,
    /// The peer seems dead, has stopped, or has withdrawn from its slots.
    Down,
}

/// A change in the wait that is logged as a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReport {
    /// Slots have been waiting for a while.
    Waiting,
    /// The slots now open without a peer that is still absent.
    GaveUp,
}

/// Tracks how long each absent peer is awaited.
#[derive(Debug, Default)]
pub(crate) struct AbsentPeers {
    /// Time at which each peer was first found down.
    down_since_ms: BTreeMap<Arc<str>, u64>,
    loading: Vec<Arc<str>>,
    /// Time since which slots have been waiting, and whether that was reported.
    wait: Option<(u64, bool)>,
}

impl AbsentPeers {
    /// Replaces the absent peers.
    pub(crate) fn update(&mut self, peers: &BTreeMap<Arc<str>, Absence>, now_ms: u64) {
        let loading = peers.iter().filter(|(_, it)| **it == Absence::Loading);
        self.loading = loading.map(|(name, _)| name.clone()).collect();
        let down = peers.iter().filter(|(_, it)| **it == Absence::Down);
        let since_ms = |name| self.down_since_ms.get(name).copied().unwrap_or(now_ms);
        self.down_since_ms = down.map(|(it, _)| (it.clone(), since_ms(it))).collect();
    }

    /// Returns the end of the wait for the absent peers, or `None` if there are none.
    pub(crate) fn awaited_until_ms(&self) -> Option<u64> {
        if !self.loading.is_empty() {
            return Some(u64::MAX);
        }
        Some(self.down_since_ms.values().max()? + LAST_REPLICA_GRACE_MS)
    }

    pub(crate) fn names(&self) -> Vec<Arc<str>> {
        let names = self.down_since_ms.keys().chain(&self.loading);
        names.cloned().collect()
    }

    /// Records whether any slot is waiting, and returns what to report.
    pub(crate) fn observe_wait(&mut self, is_waiting: bool, now_ms: u64) -> Option<WaitReport> {
        let Some(until_ms) = self.awaited_until_ms() else {
            self.wait = None;
            return None;
        };
        if now_ms >= until_ms {
            return self.wait.take().map(|_| WaitReport::GaveUp);
        }
        if !is_waiting {
            return None;
        }
        let (since_ms, was_reported) = self.wait.get_or_insert((now_ms, false));
        let is_due = !*was_reported && now_ms >= *since_ms + LONG_WAIT_MS;
        *was_reported |= is_due;
        is_due.then_some(WaitReport::Waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::{Absence::*, *};

    #[test]
    fn wait_begins_when_a_peer_goes_down_and_has_no_end_while_it_loads() {
        let mut absent = AbsentPeers::default();
        let mut update = |now_ms, peers: &[(&str, Absence)]| {
            let peers = peers.iter().map(|(name, it)| ((*name).into(), *it));
            absent.update(&peers.collect(), now_ms);
            absent.awaited_until_ms()
        };
        assert_eq!(update(0, &[]), None);
        assert_eq!(update(1000, &[("a", Down)]), Some(16_000));
        assert_eq!(update(2000, &[("a", Down)]), Some(16_000));
        assert_eq!(update(3000, &[("a", Loading)]), Some(u64::MAX));
        assert_eq!(update(4000, &[("a", Down)]), Some(19_000));
        assert_eq!(update(5000, &[("a", Down), ("b", Down)]), Some(20_000));
        assert_eq!(update(6000, &[]), None);
    }

    #[test]
    fn long_wait_and_its_failure_are_reported_once_and_only_if_slots_waited() {
        let reports = |is_waiting| {
            let mut absent = AbsentPeers::default();
            absent.update(&[("a".into(), Down)].into(), 0);
            let report = |s: u64| Some((s, absent.observe_wait(is_waiting && s < 15, s * 1000)?));
            (0..30).filter_map(report).collect::<Vec<_>>()
        };
        let expected = [(3, WaitReport::Waiting), (15, WaitReport::GaveUp)];
        assert_eq!(reports(true), expected);
        assert_eq!(reports(false), []);
    }
}

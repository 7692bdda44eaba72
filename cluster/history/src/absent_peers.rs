//! PURE: the peers that gossip knows of, but that cannot report their logs. Any of them may have run
//! standalone, and may hold a history that no other node knows of.

use std::{collections::BTreeMap, sync::Arc};

use crate::slots::LAST_REPLICA_GRACE_MS;

/// Why a peer cannot report its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// It is alive, and has not loaded its history yet.
    Loading,
    /// It seems dead, has stopped, or has withdrawn from its slots.
    Down,
}

/// Tracks how long each absent peer is awaited.
#[derive(Debug, Default)]
pub(crate) struct AbsentPeers {
    /// Time at which each peer was first found down.
    down_since_ms: BTreeMap<Arc<str>, u64>,
    is_any_loading: bool,
}

impl AbsentPeers {
    /// Replaces the absent peers.
    pub(crate) fn update(&mut self, peers: &BTreeMap<Arc<str>, Absence>, now_ms: u64) {
        self.is_any_loading = peers.values().any(|it| *it == Absence::Loading);
        let down = peers.iter().filter(|(_, it)| **it == Absence::Down);
        let since_ms = |name| self.down_since_ms.get(name).copied().unwrap_or(now_ms);
        self.down_since_ms = down.map(|(it, _)| (it.clone(), since_ms(it))).collect();
    }

    /// Returns the end of the wait for the absent peers, or `None` if there are none.
    pub(crate) fn awaited_until_ms(&self) -> Option<u64> {
        if self.is_any_loading {
            return Some(u64::MAX);
        }
        Some(self.down_since_ms.values().max()? + LAST_REPLICA_GRACE_MS)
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
}

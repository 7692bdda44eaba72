//! PURE: which rooms are recoverable on other nodes. Their settings differ during a rollout.

use std::{collections::BTreeMap, sync::Arc};

use tidings_config::RoomSet;

/// A namespace and the text of a [`RoomSet`].
pub(crate) type RoomPattern = (String, String);

/// The recoverable rooms of the peers that have reported theirs.
#[derive(Debug, Default)]
pub(crate) struct PeerRoomClasses {
    /// Live and silent peers, grouped by their settings. Outside a rollout there is one group.
    groups: Vec<PeerGroup>,
    /// Rooms that were recoverable on a node that has since stopped or changed, and until when.
    former: BTreeMap<RoomPattern, (RoomSet, u64)>,
}

#[derive(Debug)]
struct PeerGroup {
    sets: Vec<(String, RoomSet)>,
    peers: Vec<Arc<str>>,
}

impl PeerRoomClasses {
    pub(crate) fn set_peer(&mut self, peer: &Arc<str>, patterns: Vec<RoomPattern>, now_ms: u64) {
        let parse = |(namespace, text): RoomPattern| Some((namespace, RoomSet::parse(&text)?));
        let sets: Vec<_> = patterns.into_iter().filter_map(parse).collect();
        if self
            .groups
            .iter()
            .any(|it| it.sets == sets && it.peers.contains(peer))
        {
            return;
        }
        self.remove_peer(peer, now_ms);
        match self.groups.iter_mut().find(|it| it.sets == sets) {
            Some(group) => group.peers.push(peer.clone()),
            None => self.groups.push(PeerGroup {
                sets,
                peers: vec![peer.clone()],
            }),
        }
    }

    pub(crate) fn remove_peer(&mut self, peer: &str, now_ms: u64) {
        for group in &mut self.groups {
            group.peers.retain(|it| **it != *peer);
        }
        let emptied = self.groups.extract_if(.., |it| it.peers.is_empty());
        for (namespace, set) in emptied.flat_map(|it| it.sets) {
            self.former
                .insert((namespace, set.to_string()), (set, now_ms));
        }
    }

    /// Returns the rooms that were once recoverable, for peers that have started since.
    pub(crate) fn former_patterns(&self) -> Vec<(RoomPattern, u64)> {
        let former = self.former.iter();
        former
            .map(|(pattern, (_, until_ms))| (pattern.clone(), *until_ms))
            .collect()
    }

    /// Adds a peer's `former_patterns`, and forgets those that ended before `oldest_ms`.
    pub(crate) fn merge_former_patterns(
        &mut self,
        patterns: Vec<(RoomPattern, u64)>,
        oldest_ms: u64,
    ) {
        for (pattern, until_ms) in patterns {
            if let Some(set) = RoomSet::parse(&pattern.1) {
                let (_, known_ms) = self.former.entry(pattern).or_insert((set, 0));
                *known_ms = until_ms.max(*known_ms);
            }
        }
        self.former
            .retain(|_, (_, until_ms)| *until_ms >= oldest_ms);
    }

    /// Returns whether a peer disagrees with `is_recoverable`. A peer that had the room as
    /// recoverable still counts after it has gone, because it may return with its clients.
    pub(crate) fn is_disputed(&self, namespace: &str, room: &str, is_recoverable: bool) -> bool {
        match is_recoverable {
            true => self.has_differing_peer(namespace, room, true),
            false => self.was_recoverable_since(namespace, room, 0),
        }
    }

    fn has_differing_peer(&self, namespace: &str, room: &str, is_recoverable: bool) -> bool {
        self.groups.iter().any(|group| {
            let mut sets = group.sets.iter();
            sets.any(|(name, it)| name == namespace && it.contains(room)) != is_recoverable
        })
    }

    /// Returns whether a room has been recoverable on a peer at any time since `since_ms`.
    pub(crate) fn was_recoverable_since(&self, namespace: &str, room: &str, since_ms: u64) -> bool {
        self.has_differing_peer(namespace, room, false)
            || self.former.iter().any(|((name, _), (set, until_ms))| {
                *until_ms >= since_ms && name == namespace && set.contains(room)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_recoverable_orders() -> PeerRoomClasses {
        let mut classes = PeerRoomClasses::default();
        classes.set_peer(&"a".into(), vec![("/".into(), "orders:{user}".into())], 0);
        classes
    }

    #[test]
    fn room_is_disputed_while_a_peer_differs_or_may_return() {
        let mut classes = with_recoverable_orders();
        assert!(classes.is_disputed("/", "orders:ann", false));
        assert!(!classes.is_disputed("/", "orders:ann", true));
        assert!(!classes.is_disputed("/other", "orders:ann", false));
        classes.set_peer(&"b".into(), Vec::new(), 0);
        assert!(classes.is_disputed("/", "orders:ann", true));
        classes.remove_peer("a", 0);
        assert!(classes.is_disputed("/", "orders:ann", false));
        classes.merge_former_patterns(Vec::new(), 1);
        assert!(!classes.is_disputed("/", "orders:ann", false));
    }

    #[test]
    fn former_rooms_are_passed_on_until_they_expire() {
        let (mut witness, mut restarted) = (with_recoverable_orders(), PeerRoomClasses::default());
        witness.remove_peer("a", 50);
        restarted.merge_former_patterns(witness.former_patterns(), 0);
        assert!(restarted.was_recoverable_since("/", "orders:ann", 50));
        assert!(!restarted.was_recoverable_since("/", "orders:ann", 51));
        restarted.merge_former_patterns(witness.former_patterns(), 51);
        assert!(restarted.former_patterns().is_empty());
    }
}

//! PURE: the states of the sockets on all nodes.
//!
//! A state outlasts its connection by the grace period, so that a recovery causes no event. While a
//! socket moves, two nodes can publish its state, and the newer one counts.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use super::{EntryStatus, LEAVE_GRACE_PERIOD, NamespacedRoom, StateEntry};

/// Typical memory of a state, apart from its JSON.
const STATE_BYTES: usize = 400;

/// The name of a peer, or `None` for this node.
type Publisher = Option<Arc<str>>;

#[derive(Debug, Default)]
pub(super) struct States {
    by_room: HashMap<NamespacedRoom, BTreeMap<Arc<str>, SocketState>>,
    /// The states that no node published any more, by the end of their grace period.
    expiry_queue: VecDeque<(Instant, NamespacedRoom, Arc<str>)>,
    pub(super) memory_bytes: usize,
}

#[derive(Debug)]
struct SocketState {
    current: Arc<StateEntry>,
    published: Vec<(Publisher, Arc<StateEntry>)>,
    /// Applies only while `published` is empty.
    expires_at: Instant,
}

impl States {
    pub(super) fn in_room(&self, room: &NamespacedRoom) -> impl Iterator<Item = &Arc<StateEntry>> {
        let states = self.by_room.get(room).into_iter().flatten();
        states.map(|(_, state)| &state.current)
    }

    /// Applies a node's change, and returns what the room's members must be told.
    pub(super) fn apply(
        &mut self,
        publisher: &Publisher,
        entry: &Arc<StateEntry>,
        status: EntryStatus,
        now: Instant,
    ) -> Option<Arc<StateEntry>> {
        let sockets = self.by_room.get_mut(&entry.room);
        let Some(state) = sockets.and_then(|it| it.get_mut(&entry.socket)) else {
            return (status == EntryStatus::Published).then(|| self.insert(publisher, entry, now));
        };
        state.published.retain(|(other, _)| other != publisher);
        if status == EntryStatus::Published {
            state.published.push((publisher.clone(), entry.clone()));
        }
        let published = state.published.iter().map(|(_, it)| it);
        match published.max_by_key(|it| it.state.as_ref().map(|state| state.set_at_us)) {
            Some(newest) if *newest == state.current => None,
            Some(newest) => {
                self.memory_bytes += newest.state_bytes();
                self.memory_bytes -= state.current.state_bytes();
                state.current = newest.clone();
                Some(newest.clone())
            }
            None if entry.state.is_none() => self.remove(&entry.room, &entry.socket),
            None => {
                state.expires_at = now + LEAVE_GRACE_PERIOD;
                let expiry = (state.expires_at, entry.room.clone(), entry.socket.clone());
                self.expiry_queue.push_back(expiry);
                None
            }
        }
    }

    /// Removes a state whose grace period is over, and returns it without its value.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<Arc<StateEntry>> {
        while let Some((_, room, socket)) = self.expiry_queue.pop_front_if(|it| it.0 <= now) {
            let state = self.by_room.get(&room).and_then(|it| it.get(&socket));
            if state.is_some_and(|it| it.published.is_empty() && it.expires_at <= now) {
                return self.remove(&room, &socket);
            }
        }
        None
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.expiry_queue.front().map(|(at, ..)| *at)
    }

    fn insert(
        &mut self,
        publisher: &Publisher,
        entry: &Arc<StateEntry>,
        now: Instant,
    ) -> Arc<StateEntry> {
        self.memory_bytes += STATE_BYTES + entry.state_bytes();
        let state = SocketState {
            current: entry.clone(),
            published: vec![(publisher.clone(), entry.clone())],
            expires_at: now,
        };
        let sockets = self.by_room.entry(entry.room.clone()).or_default();
        sockets.insert(entry.socket.clone(), state);
        entry.clone()
    }

    fn remove(&mut self, room: &NamespacedRoom, socket: &str) -> Option<Arc<StateEntry>> {
        let sockets = self.by_room.get_mut(room)?;
        let last = sockets.remove(socket)?.current;
        if sockets.is_empty() {
            self.by_room.remove(room);
        }
        self.memory_bytes -= STATE_BYTES + last.state_bytes();
        Some(Arc::new(StateEntry {
            state: None,
            ..Arc::unwrap_or_clone(last)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::MemberState;

    fn entry(set_at_us: Option<u64>) -> Arc<StateEntry> {
        Arc::new(StateEntry {
            room: ("/".into(), "r".into()),
            socket: "s".into(),
            user: "ann".into(),
            state: set_at_us.map(|set_at_us| MemberState {
                json: set_at_us.to_string().into(),
                set_at_us,
            }),
        })
    }

    #[test]
    fn state_moves_between_nodes_without_an_event() {
        let (mut states, start) = (States::default(), Instant::now());
        let (peer, state) = (Some("b".into()), entry(Some(1)));
        let mut apply = |node, status| states.apply(node, &state, status, start);
        assert_eq!(apply(&peer, EntryStatus::Published), Some(state.clone()));
        assert_eq!(apply(&peer, EntryStatus::Lost), None);
        assert_eq!(apply(&None, EntryStatus::Published), None);
        let later = start + LEAVE_GRACE_PERIOD;
        assert_eq!(states.pop_expired(later), None);

        states.apply(&None, &state, EntryStatus::Withdrawn, later);
        assert_eq!(states.pop_expired(later), None);
        let ended = states.pop_expired(later + LEAVE_GRACE_PERIOD);
        assert_eq!(ended, Some(entry(None)));
        assert!(states.by_room.is_empty() && states.memory_bytes == 0);
    }

    #[test]
    fn newest_state_of_two_nodes_counts() {
        let (mut states, now) = (States::default(), Instant::now());
        let peer = Some("b".into());
        let mut apply = |node, at, status| states.apply(node, &entry(at), status, now);
        apply(&peer, Some(20), EntryStatus::Published);
        assert_eq!(apply(&None, Some(1), EntryStatus::Published), None);
        let older = apply(&peer, Some(20), EntryStatus::Lost);
        assert_eq!(older, Some(entry(Some(1))));
        let cleared = apply(&None, None, EntryStatus::Withdrawn);
        assert_eq!(cleared, Some(entry(None)));
        assert_eq!(states.memory_bytes, 0);
    }
}

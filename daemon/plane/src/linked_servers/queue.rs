//! PURE: what waits for a backend, and what it was given and has not dealt with yet.
//!
//! What it was given stays until the backend says that it has dealt with it: if it is lost before,
//! another gets it.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use super::message::{ClientNumber, ToBackend};

/// The part of all bytes that one client may have waiting.
const SHARE: usize = 8;

/// Words in order.
#[derive(Debug, Default)]
pub(super) struct Queue {
    given: VecDeque<Waiting>,
    waiting: VecDeque<Waiting>,
    /// Bytes of clients' packets in both.
    bytes: usize,
    by_client: HashMap<ClientNumber, usize>,
    /// Clients that wait for room.
    held_back: HashSet<ClientNumber>,
}

#[derive(Debug)]
struct Waiting {
    word: Arc<ToBackend>,
    since: Instant,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.given.is_empty() && self.waiting.is_empty()
    }

    /// Words that are not dealt with.
    pub(super) fn len(&self) -> usize {
        self.given.len() + self.waiting.len()
    }

    /// Bytes of clients' packets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a client may say more, given so many bytes for all; else [`Queue::have_room`] will name it.
    pub(super) fn has_room_for(&mut self, client: ClientNumber, limit: usize) -> bool {
        let has_room = limit == 0 || self.bytes_of(client) <= limit / SHARE && self.bytes <= limit;
        if !has_room {
            self.held_back.insert(client);
        }
        has_room
    }

    /// Takes out the clients that waited for room and have it: once half of it is free, so that they do not
    /// come back with each word.
    pub(super) fn have_room(&mut self, limit: usize) -> Vec<ClientNumber> {
        if self.held_back.is_empty() || self.bytes > limit / 2 {
            return Vec::new();
        }
        let by_client = &self.by_client;
        let has_room = |client: &ClientNumber| {
            let own = by_client.get(client).copied().unwrap_or_default();
            own <= limit / SHARE / 2
        };
        self.held_back.extract_if(has_room).collect()
    }

    fn bytes_of(&self, client: ClientNumber) -> usize {
        self.by_client.get(&client).copied().unwrap_or_default()
    }

    pub(super) fn push(&mut self, word: Arc<ToBackend>, since: Instant) {
        if let (Some(client), len @ 1..) = (word.client(), word.len()) {
            self.bytes += len;
            *self.by_client.entry(client).or_default() += len;
        }
        self.waiting.push_back(Waiting { word, since });
    }

    /// Gives all that waits.
    pub(super) fn take(&mut self) -> Vec<Arc<ToBackend>> {
        let words = self.waiting.iter().map(|it| it.word.clone()).collect();
        self.given.append(&mut self.waiting);
        words
    }

    /// The first of what was given are dealt with; since when each waited.
    pub(super) fn end(&mut self, count: u64) -> Vec<Instant> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let ended: Vec<_> = self.given.drain(..count.min(self.given.len())).collect();
        ended.iter().for_each(|it| self.uncount(&it.word));
        ended.into_iter().map(|it| it.since).collect()
    }

    /// Takes out some of all, in order.
    pub(super) fn remove(&mut self, is_one: impl Fn(&ToBackend) -> bool) -> Vec<Arc<ToBackend>> {
        let mut removed = Vec::new();
        for queue in [&mut self.given, &mut self.waiting] {
            let all = std::mem::take(queue);
            for it in all {
                match is_one(&it.word) {
                    true => removed.push(it.word),
                    false => queue.push_back(it),
                }
            }
        }
        removed.iter().for_each(|word| self.uncount(word));
        removed
    }

    /// Forgets what has waited since before that.
    pub(super) fn forget(&mut self, before: Instant) {
        for queue in [&mut self.given, &mut self.waiting] {
            let old = queue.iter().take_while(|it| it.since < before).count();
            let old: Vec<_> = queue.drain(..old).collect();
            for it in old {
                uncount(&mut self.bytes, &mut self.by_client, &it.word);
            }
        }
    }

    fn uncount(&mut self, word: &ToBackend) {
        uncount(&mut self.bytes, &mut self.by_client, word);
    }
}

fn uncount(bytes: &mut usize, by_client: &mut HashMap<ClientNumber, usize>, word: &ToBackend) {
    let (Some(client), len @ 1..) = (word.client(), word.len()) else {
        return;
    };
    *bytes -= len;
    if let Some(own) = by_client.get_mut(&client) {
        *own -= len;
        if *own == 0 {
            by_client.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::{prop_assert_eq, proptest};

    use super::{super::message::Packet, *};

    fn said(client: ClientNumber, len: usize) -> ToBackend {
        let text = "x".repeat(len);
        let attachments = Vec::new();
        ToBackend::Packet(client, Packet { text, attachments })
    }

    fn texts(words: &[Arc<ToBackend>]) -> Vec<(Option<ClientNumber>, usize)> {
        words
            .iter()
            .map(|word| (word.client(), word.len()))
            .collect()
    }

    #[test]
    fn what_was_not_dealt_with_is_left_in_order() {
        let now = Instant::now();
        let mut queue = Queue::default();
        for len in 1..=3 {
            queue.push(Arc::new(said(7, len)), now);
        }
        queue.push(Arc::new(said(8, 9)), now);
        assert_eq!(queue.take().len(), 4);
        queue.push(Arc::new(said(7, 4)), now);
        assert_eq!(queue.end(1), [now]);
        let left = queue.remove(|word| word.client() == Some(7));
        assert_eq!(texts(&left), [(Some(7), 2), (Some(7), 3), (Some(7), 4)]);
        assert_eq!(queue.bytes(), 9);
        assert!(queue.take().is_empty());
        assert_eq!(queue.end(u64::MAX).len(), 1);
        assert!(queue.is_empty());
    }

    #[test]
    fn one_client_cannot_take_the_room_of_all() {
        let now = Instant::now();
        let mut queue = Queue::default();
        let limit = 80;
        queue.push(Arc::new(said(1, 10)), now);
        assert!(queue.has_room_for(1, limit));
        queue.push(Arc::new(said(1, 1)), now);
        assert!(!queue.has_room_for(1, limit));
        assert!(queue.has_room_for(2, limit));
        assert!(queue.has_room_for(1, 0), "no limit");
        queue.take();
        assert!(queue.have_room(limit).is_empty());
        queue.end(1);
        assert_eq!(queue.have_room(limit), [1]);
        assert!(queue.have_room(limit).is_empty(), "it was named");
    }

    #[test]
    fn all_wait_for_one_that_is_behind() {
        let mut queue = Queue::default();
        let limit = 80;
        for client in 1..=9 {
            queue.push(Arc::new(said(client, 9)), Instant::now());
        }
        assert!(!queue.has_room_for(10, limit), "they are too much together");
        queue.take();
        queue.end(4);
        assert!(queue.have_room(limit).is_empty(), "not half of it is free");
        queue.end(1);
        assert_eq!(queue.have_room(limit), [10]);
    }

    #[test]
    fn what_is_old_is_forgotten() {
        let began = Instant::now();
        let mut queue = Queue::default();
        for at in 0..4 {
            queue.push(Arc::new(said(at, 5)), began + Duration::from_secs(at));
            if at == 1 {
                queue.take();
            }
        }
        queue.forget(began + Duration::from_secs(3));
        assert_eq!(texts(&queue.take()), [(Some(3), 5)]);
        assert_eq!(queue.bytes(), 5);
    }

    proptest! {
        /// Bytes are counted exactly, whatever is done.
        #[test]
        fn counts_are_those_of_what_is_there(steps in proptest::collection::vec((0u8..4, 0u64..3, 0usize..5), 0..60)) {
            let now = Instant::now();
            let mut queue = Queue::default();
            for (what, client, len) in steps {
                match what {
                    0 => queue.push(Arc::new(said(client, len)), now),
                    1 => drop(queue.take()),
                    2 => drop(queue.end(client)),
                    _ => drop(queue.remove(|word| word.client() == Some(client))),
                }
                let all = queue.given.iter().chain(&queue.waiting);
                prop_assert_eq!(queue.bytes(), all.map(|it| it.word.len()).sum::<usize>());
                prop_assert_eq!(queue.bytes(), queue.by_client.values().sum::<usize>());
            }
        }
    }
}

//! Coalesces concurrent requests: the first caller for a key does the work, and the others share
//! its result.
//!
//! Results are not kept. A caller with a cache fills it before [`Leader::finish`], so that a key
//! stays in flight until it is cached.

use std::{borrow::Borrow, collections::HashMap, hash::Hash, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::watch;

/// The requests in flight, by key. Clones share them.
#[derive(Clone, Debug)]
pub struct Singleflight<K, V>(Arc<Mutex<HashMap<K, Flight<V>>>>);

#[derive(Debug)]
struct Flight<V> {
    result_rx: watch::Receiver<Option<V>>,
    /// Whether the source changed after the work began, so that the result may be outdated.
    is_stale: bool,
}

/// A caller's part in a request.
#[derive(Debug)]
#[must_use = "dropping a leader abandons its request"]
pub enum Role<K: Eq + Hash, V> {
    /// The key was free, so the caller must do the work.
    Leader(Leader<K, V>),
    /// Another caller is doing the work.
    Waiter(Waiter<V>),
}

/// The exclusive claim on a key. Dropping the claim frees the key, and its waiters get no result.
#[derive(Debug)]
pub struct Leader<K: Eq + Hash, V> {
    flights: Singleflight<K, V>,
    /// `None` once the key is free, after which it may have another leader.
    key: Option<K>,
    result_tx: watch::Sender<Option<V>>,
}

/// Receives the result of a request. Dropping a waiter does not affect the request.
#[derive(Debug)]
pub struct Waiter<V>(watch::Receiver<Option<V>>);

impl<K, V> Default for Singleflight<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Eq + Hash, V> Singleflight<K, V> {
    /// Joins the request for `key`, or begins one.
    pub fn join(&self, key: K) -> Role<K, V> {
        self.join_locked(&mut self.0.lock(), key)
    }

    /// Like [`Self::join`], but returns `None` instead of exceeding `max_keys` requests.
    pub fn try_join(&self, key: K, max_keys: usize) -> Option<Role<K, V>> {
        let mut flights = self.0.lock();
        let fits = flights.len() < max_keys || flights.contains_key(&key);
        fits.then(|| self.join_locked(&mut flights, key))
    }

    /// Marks the request for `key` as stale; see [`Leader::finish_unless_stale`]. Returns whether
    /// there is one.
    pub fn mark_stale<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        let mut flights = self.0.lock();
        flights.get_mut(key).map(|it| it.is_stale = true).is_some()
    }

    /// Marks all requests in flight as stale.
    pub fn mark_all_stale(&self) {
        for flight in self.0.lock().values_mut() {
            flight.is_stale = true;
        }
    }

    fn join_locked(&self, flights: &mut HashMap<K, Flight<V>>, key: K) -> Role<K, V> {
        if let Some(flight) = flights.get(&key) {
            return Role::Waiter(Waiter(flight.result_rx.clone()));
        }
        let (result_tx, result_rx) = watch::channel(None);
        let flight = Flight {
            result_rx,
            is_stale: false,
        };
        flights.insert(key.clone(), flight);
        Role::Leader(Leader {
            flights: Self(self.0.clone()),
            key: Some(key),
            result_tx,
        })
    }
}

impl<K: Eq + Hash, V> Role<K, V> {
    /// Runs `work` in its own task if the caller is the leader. The request then goes on even if
    /// all callers are cancelled.
    pub fn spawn_if_leader<F>(self, work: impl FnOnce(Leader<K, V>) -> F) -> Waiter<V>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        match self {
            Self::Waiter(waiter) => waiter,
            Self::Leader(leader) => {
                let waiter = Waiter(leader.result_tx.subscribe());
                tokio::spawn(work(leader));
                waiter
            }
        }
    }
}

impl<K: Eq + Hash, V> Leader<K, V> {
    /// Frees the key, and then gives `result` to the waiters.
    pub fn finish(mut self, result: V) {
        self.free_key();
        self.result_tx.send_replace(Some(result));
    }

    /// Like [`Self::finish`], unless the request was marked as stale. In that case, clears the mark
    /// and returns the claim, so that the caller can repeat the work.
    pub fn finish_unless_stale(mut self, result: V) -> Result<(), Self> {
        if !self.free_key_unless_stale() {
            return Err(self);
        }
        self.finish(result);
        Ok(())
    }

    fn free_key(&mut self) {
        if let Some(key) = self.key.take() {
            self.flights.0.lock().remove(&key);
        }
    }

    /// Checks and frees under one lock, so that no mark is accepted and then ignored.
    fn free_key_unless_stale(&mut self) -> bool {
        let mut flights = self.flights.0.lock();
        let flight = self.key.as_ref().and_then(|key| flights.get_mut(key));
        if flight.is_some_and(|it| std::mem::take(&mut it.is_stale)) {
            return false;
        }
        if let Some(key) = self.key.take() {
            flights.remove(&key);
        }
        true
    }
}

impl<K: Eq + Hash, V> Drop for Leader<K, V> {
    fn drop(&mut self) {
        self.free_key();
    }
}

impl<V: Clone> Waiter<V> {
    /// Returns the result, or `None` if the leader was dropped without one. Cancel-safe.
    pub async fn wait(mut self) -> Option<V> {
        let result = self.0.wait_for(Option::is_some).await;
        result.ok().and_then(|result| result.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Flights = Singleflight<char, u32>;

    fn lead(flights: &Flights, key: char) -> Leader<char, u32> {
        match flights.join(key) {
            Role::Leader(leader) => leader,
            Role::Waiter(_) => panic!("{key} is in flight"),
        }
    }

    fn follow(flights: &Flights, key: char) -> Waiter<u32> {
        match flights.join(key) {
            Role::Leader(_) => panic!("{key} is free"),
            Role::Waiter(waiter) => waiter,
        }
    }

    #[tokio::test]
    async fn waiters_share_the_result_for_their_key() {
        let flights = Flights::default();
        let (a, b) = (lead(&flights, 'a'), lead(&flights, 'b'));
        let waiters = ['a', 'b', 'a'].map(|key| follow(&flights, key));
        a.finish(1);
        b.finish(2);
        assert!(flights.0.lock().is_empty());
        for (waiter, expected) in waiters.into_iter().zip([1, 2, 1]) {
            assert_eq!(waiter.wait().await, Some(expected));
        }
    }

    #[tokio::test]
    async fn spawned_work_runs_once_and_outlives_its_caller() {
        let flights = Flights::default();
        let request = |result| {
            flights
                .join('a')
                .spawn_if_leader(|leader| async move { leader.finish(result) })
        };
        drop(request(1));
        assert_eq!(request(2).wait().await, Some(1));
        assert_eq!(request(3).wait().await, Some(3));
    }

    #[tokio::test]
    async fn dropped_leader_frees_the_key_and_wakes_its_waiters() {
        let flights = Flights::default();
        let (leader, waiter) = (lead(&flights, 'a'), follow(&flights, 'a'));
        drop(leader);
        assert_eq!(waiter.wait().await, None);
        assert!(flights.0.lock().is_empty());
    }

    #[test]
    fn finishing_leader_does_not_remove_its_successor() {
        let flights = Flights::default();
        let mut first = lead(&flights, 'a');
        assert!(first.free_key_unless_stale());
        let _second = lead(&flights, 'a');
        first.finish(1);
        follow(&flights, 'a');
    }

    #[test]
    fn limit_applies_only_to_new_keys() {
        let flights = Flights::default();
        let leader = lead(&flights, 'a');
        assert!(flights.try_join('b', 1).is_none());
        assert!(matches!(flights.try_join('a', 1), Some(Role::Waiter(_))));
        leader.finish(1);
        assert!(matches!(flights.try_join('b', 1), Some(Role::Leader(_))));
    }

    #[tokio::test]
    async fn stale_results_are_withheld() {
        let flights = Flights::default();
        let (leader, waiter) = (lead(&flights, 'a'), follow(&flights, 'a'));
        assert!(flights.mark_stale(&'a'));
        let leader = leader.finish_unless_stale(1).unwrap_err();
        flights.mark_all_stale();
        let leader = leader.finish_unless_stale(2).unwrap_err();
        assert!(!flights.mark_stale(&'b'));
        leader.finish_unless_stale(3).unwrap();
        assert_eq!(waiter.wait().await, Some(3));
        assert!(!flights.mark_stale(&'a'));
    }
}

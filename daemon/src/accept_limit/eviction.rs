//! PURE: connections that have not said anything yet. They give way to new ones when there is no place
//! left, the one that was silent for longest first: silence must not keep callers away.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::locks::lock;

/// What a connection is given for its first byte in any case.
const MOMENT: Duration = Duration::from_secs(1);

/// The silent connections of a listener; clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct AllSilent(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    last: u64,
    /// In the order in which they came, with when that was.
    silent: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
}

/// One silent connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Silent {
    all: AllSilent,
    number: u64,
    told: oneshot::Receiver<()>,
}

impl AllSilent {
    /// A connection came in.
    pub(super) fn enter(&self, now: Instant) -> Silent {
        let (tell, told) = oneshot::channel();
        let mut state = lock(&self.0);
        state.last += 1;
        let number = state.last;
        state.silent.insert(number, (now, tell));
        drop(state);
        Silent {
            all: self.clone(),
            number,
            told,
        }
    }

    /// Has the oldest go, unless it has only come; says whether there was one.
    pub(super) fn make_way(&self, now: Instant) -> bool {
        let mut state = lock(&self.0);
        let oldest = state.silent.first_entry();
        let oldest =
            oldest.filter(|oldest| now.saturating_duration_since(oldest.get().0) >= MOMENT);
        oldest.is_some_and(|oldest| oldest.remove().1.send(()).is_ok())
    }
}

impl Silent {
    /// Returns when this one has to go. Cancel-safe.
    pub(super) async fn must_go(&mut self) {
        if (&mut self.told).await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        lock(&self.all.0).silent.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn the_oldest_that_is_silent_gives_way() {
        let all = AllSilent::default();
        let start = Instant::now();
        let (one, mut two) = (all.enter(start), all.enter(start));
        let mut three = all.enter(start + MOMENT);
        drop(one);
        assert!(!all.make_way(start), "they have only come");
        assert!(all.make_way(start + MOMENT) && !all.make_way(start + MOMENT));
        assert!(two.must_go().now_or_never().is_some());
        assert!(three.must_go().now_or_never().is_none());
        assert!(all.make_way(start + 2 * MOMENT));
    }
}

//! Waits for input on many connections, at a cost that does not grow with their number.

use std::{
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use anyhow::Result;
use rustix::{
    buffer::spare_capacity,
    event::{PollFd, PollFlags, Timespec, epoll, poll},
};

/// Maximum number of connections that one wait returns.
const MAX_EVENTS: usize = 256;

/// A level-triggered epoll instance.
pub(crate) struct Poller(OwnedFd);

impl Poller {
    pub(crate) fn watch(connections: &[impl AsFd]) -> Result<Self> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (index, connection) in (0..).zip(connections) {
            let index = epoll::EventData::new_u64(index);
            epoll::add(&poller, connection, index, epoll::EventFlags::IN)?;
        }
        Ok(Self(poller))
    }

    /// Returns the indexes of connections that have input, or none after `timeout`.
    pub(crate) fn wait_for_readable(&self, timeout: Duration) -> Result<Vec<usize>> {
        // `epoll_wait` rounds its timeout to milliseconds, which is too coarse for pacing.
        if !timeout.is_zero() {
            let mut poller = [PollFd::new(&self.0, PollFlags::IN)];
            poll(&mut poller, Some(&Timespec::try_from(timeout)?))?;
        }
        let mut events = Vec::with_capacity(MAX_EVENTS);
        epoll::wait(
            &self.0,
            spare_capacity(&mut events),
            Some(&Timespec::default()),
        )?;
        let index = |event: epoll::Event| { event.data }.u64() as usize;
        Ok(events.into_iter().map(index).collect())
    }
}

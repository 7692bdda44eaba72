//! Replaces `poller.rs` where there is no epoll, so that the workspace compiles there.

use std::{os::fd::AsFd, time::Duration};

use anyhow::{Result, bail};

pub(crate) enum Poller {}

impl Poller {
    pub(crate) fn watch(_connections: &[impl AsFd]) -> Result<Self> {
        bail!("the load generator needs Linux")
    }

    pub(crate) fn wait_for_readable(&self, _timeout: Duration) -> Result<Vec<usize>> {
        match *self {}
    }
}

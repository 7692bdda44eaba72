//! A backend's HTTP connections, as its HTTP client keeps them: whoever has answered is asked next.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{
    http_emitter::{PATIENCE, Poster},
    source::Emits,
    stats::Times,
};

/// One connection or more.
pub(crate) struct Posters(Vec<Poster>);

impl Posters {
    pub(crate) fn connect(emits: &Emits) -> Result<Self> {
        let connect = |_| Poster::connect(&emits.emit_url, &emits.emit_header, emits.stream);
        Ok(Self(
            (0..emits.connections).map(connect).collect::<Result<_>>()?,
        ))
    }

    /// Emits that were sent and are not answered.
    pub(crate) fn unanswered(&self) -> u64 {
        self.0.iter().map(|poster| poster.unanswered).sum()
    }

    /// Sends a body with so many emits in it without waiting for its answer, which counts from `since`.
    pub(crate) fn send(&mut self, body: &str, emits: u64, since: u64) -> Result<()> {
        let idlest = self.0.iter_mut().min_by_key(|poster| poster.unanswered);
        idlest.map_or(Ok(()), |poster| poster.send(body, emits, since))
    }

    /// Waits for `time` at most for something to read, and takes the answers that are whole then. Tells whether anything
    /// came.
    pub(crate) fn receive(&mut self, time: Duration) -> Result<bool> {
        let fds = self
            .0
            .iter()
            .map(|poster| PollFd::new(poster, PollFlags::IN));
        let mut fds: Vec<_> = fds.collect();
        let came = poll(&mut fds, Some(&Timespec::try_from(time)?))? > 0;
        let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        drop(fds);
        let mut ready = self.0.iter_mut().zip(ready).filter(|(_, ready)| *ready);
        ready.try_for_each(|(poster, _)| poster.read())?;
        Ok(came)
    }

    /// Waits until everything is answered.
    pub(crate) fn settle(&mut self) -> Result<()> {
        while self.unanswered() > 0 {
            ensure!(self.receive(PATIENCE)?, "an emit was not answered");
        }
        Ok(())
    }

    /// How long answers took since it was asked last.
    pub(crate) fn took(&mut self) -> Times {
        let mut all = Times::default();
        for poster in &mut self.0 {
            all.add(&std::mem::take(&mut poster.took));
        }
        all
    }
}

//! A pool of HTTP connections for emits. Like a backend's HTTP client, it uses the least busy
//! connection.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::{
    http_emitter::{HttpEmitter, RESPONSE_TIMEOUT},
    source::EmitOptions,
    stats::LatencyHistogram,
};

/// One or more connections to the emit URL.
pub(crate) struct EmitterPool(Vec<HttpEmitter>);

impl EmitterPool {
    pub(crate) fn connect(emits: &EmitOptions) -> Result<Self> {
        let connect = |_| HttpEmitter::connect(&emits.emit_url, &emits.emit_header, emits.stream);
        Ok(Self(
            (0..emits.connections).map(connect).collect::<Result<_>>()?,
        ))
    }

    /// Returns the number of emits sent that have no response yet.
    pub(crate) fn emits_in_flight(&self) -> u64 {
        self.0.iter().map(|emitter| emitter.emits_in_flight).sum()
    }

    /// Sends a body on the least busy connection; see `HttpEmitter::send`.
    pub(crate) fn send(&mut self, body: &str, emits: u64, due_at: u64) -> Result<()> {
        let least_loaded = self
            .0
            .iter_mut()
            .min_by_key(|emitter| emitter.emits_in_flight);
        least_loaded.map_or(Ok(()), |emitter| emitter.send(body, emits, due_at))
    }

    /// Waits up to `time` for data, and records all complete responses. Returns whether any
    /// connection was readable.
    pub(crate) fn poll_responses(&mut self, time: Duration) -> Result<bool> {
        let fds = self
            .0
            .iter()
            .map(|emitter| PollFd::new(emitter, PollFlags::IN));
        let mut fds: Vec<_> = fds.collect();
        let was_readable = poll(&mut fds, Some(&Timespec::try_from(time)?))? > 0;
        let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        drop(fds);
        let mut ready = self.0.iter_mut().zip(ready).filter(|(_, ready)| *ready);
        ready.try_for_each(|(emitter, _)| emitter.read_responses())?;
        Ok(was_readable)
    }

    /// Waits until every emit has a response.
    pub(crate) fn wait_for_responses(&mut self) -> Result<()> {
        while self.emits_in_flight() > 0 {
            ensure!(
                self.poll_responses(RESPONSE_TIMEOUT)?,
                "an emit was not answered"
            );
        }
        Ok(())
    }

    /// Returns the response times recorded since the last call.
    pub(crate) fn take_response_times(&mut self) -> LatencyHistogram {
        let mut all = LatencyHistogram::default();
        for emitter in &mut self.0 {
            all.merge(&std::mem::take(&mut emitter.response_times));
        }
        all
    }
}

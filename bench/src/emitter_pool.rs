//! A pool of HTTP connections for emits. Like a backend's HTTP client, it uses the least busy
//! connection.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{
    http_emitter::{HttpEmitter, RESPONSE_TIMEOUT},
    poller::Poller,
    source::EmitOptions,
    stats::LatencyHistogram,
};

/// One or more connections to the emit URL.
pub(crate) struct EmitterPool {
    emitters: Vec<HttpEmitter>,
    poller: Poller,
}

impl EmitterPool {
    pub(crate) fn connect(emits: &EmitOptions) -> Result<Self> {
        let connect = |_| HttpEmitter::connect(&emits.emit_url, &emits.emit_header, emits.stream);
        let emitters: Vec<_> = (0..emits.connections).map(connect).collect::<Result<_>>()?;
        let poller = Poller::watch(&emitters)?;
        Ok(Self { emitters, poller })
    }

    /// Returns the number of emits sent that have no response yet.
    pub(crate) fn emits_in_flight(&self) -> u64 {
        self.emitters
            .iter()
            .map(|emitter| emitter.emits_in_flight)
            .sum()
    }

    /// Sends a body on the least busy connection; see `HttpEmitter::send`.
    pub(crate) fn send(&mut self, body: &str, emits: u64, due_at: u64) -> Result<()> {
        let least_loaded = self
            .emitters
            .iter_mut()
            .min_by_key(|emitter| emitter.emits_in_flight);
        least_loaded.map_or(Ok(()), |emitter| emitter.send(body, emits, due_at))
    }

    /// Waits up to `time` for data, and records all complete responses. Returns whether any
    /// connection was readable.
    pub(crate) fn poll_responses(&mut self, time: Duration) -> Result<bool> {
        let readable = self.poller.wait_for_readable(time)?;
        for index in &readable {
            self.emitters[*index].read_responses()?;
        }
        Ok(!readable.is_empty())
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
        for emitter in &mut self.emitters {
            all.merge(&std::mem::take(&mut emitter.response_times));
        }
        all
    }
}

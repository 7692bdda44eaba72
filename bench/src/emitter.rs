//! Sends emits at a fixed rate, or as fast as the server and the clients keep up.

use std::{
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

use crate::{
    clock,
    emitter_pool::EmitterPool,
    fleet::Fleet,
    http_emitter::RESPONSE_TIMEOUT,
    source::{EmitOptions, EmitSource},
    stats::LatencyHistogram,
    target::TargetOptions,
};

/// Interval at which the delivery count is polled under backpressure.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Time without events after which no more conflated events are expected. Far longer than typical
/// conflation intervals.
const CONFLATION_QUIET_PERIOD: Duration = Duration::from_secs(1);

/// A run of emits, sent in batches. Ends after `batches` batches or `duration`, whichever comes
/// first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst {
    /// Time between batches, regardless of responses (open loop). `None` sends as fast as possible.
    pub(crate) interval: Option<Duration>,
    pub(crate) batches: u64,
    pub(crate) duration: Duration,
}

/// Results of a burst.
#[derive(Default)]
pub(crate) struct BurstStats {
    /// Emits that the server accepted.
    pub(crate) count: u64,
    /// Number of deliveries expected without conflation.
    pub(crate) deliveries: u64,
    /// Time from an emit's due time to its response.
    pub(crate) response_times: LatencyHistogram,
    /// Longest delay between an emit's due time and its sending, whether caused by the emitter or
    /// the server. Latencies include this delay, since they are measured from the due time.
    pub(crate) max_lag: Duration,
}

/// Plays the backend: generates emits and posts them to the server.
pub(crate) struct Emitter {
    pool: EmitterPool,
    pub(crate) source: EmitSource,
    /// Total number of events received by all clients.
    progress: Arc<AtomicU64>,
    body: String,
}

impl Burst {
    /// Creates a burst of `per_second` emits per second in batches of `batch`. A rate of 0 is
    /// unpaced.
    pub(crate) fn new(per_second: f64, batch: u64, duration: Duration) -> Self {
        let batches = per_second / batch as f64;
        match Duration::try_from_secs_f64(batches.recip()) {
            Ok(interval) => Self {
                interval: Some(interval),
                batches: (batches * duration.as_secs_f64()).round() as u64,
                duration: Duration::MAX,
            },
            Err(_) => Self {
                interval: None,
                batches: u64::MAX,
                duration,
            },
        }
    }
}

impl Emitter {
    pub(crate) fn new(emits: &EmitOptions, options: &TargetOptions, fleet: &Fleet) -> Result<Self> {
        Ok(Self {
            pool: EmitterPool::connect(emits)?,
            source: EmitSource::new(emits, options),
            progress: fleet.progress.clone(),
            body: String::new(),
        })
    }

    /// Runs a burst while polling the fleet. Then keeps polling until all events are delivered, a
    /// client is lost, or `grace` has passed; with conflation, until no event has arrived for
    /// `CONFLATION_QUIET_PERIOD`.
    ///
    /// Returns the results and the time of the last delivery.
    pub(crate) fn run(
        &mut self,
        fleet: &mut Fleet,
        burst: Burst,
        is_conflated: bool,
        grace: Duration,
    ) -> Result<(BurstStats, Instant)> {
        let before = fleet.stats.events;
        let stats = thread::scope(|scope| {
            let emitting = scope.spawn(|| self.emit_all(burst));
            let served = fleet.serve_until(Duration::MAX, |_| emitting.is_finished());
            let stats = emitting.join().unwrap_or_else(|panic| resume_unwind(panic));
            served.and(stats)
        })?;
        let expected = before + stats.deliveries;
        let (mut events, mut last) = (fleet.stats.events, Instant::now());
        fleet.serve_until(grace, |fleet| {
            if fleet.stats.events != events {
                (events, last) = (fleet.stats.events, Instant::now());
            }
            match is_conflated {
                true => last.elapsed() >= CONFLATION_QUIET_PERIOD,
                false => events >= expected || fleet.losses().is_some(),
            }
        })?;
        Ok((stats, last))
    }

    /// Sends the whole burst and waits for all responses. Slow responses do not slow a paced burst.
    fn emit_all(&mut self, burst: Burst) -> Result<BurstStats> {
        let mut stats = BurstStats::default();
        let (start, before) = (Instant::now(), self.progress.load(Ordering::Relaxed));
        let mut due = clock::now();
        let mut batches = 0;
        while batches < burst.batches && start.elapsed() < burst.duration {
            if let Some(interval) = burst.interval {
                self.wait_until(due)?;
                let late = Duration::from_nanos(clock::now().saturating_sub(due));
                stats.max_lag = stats.max_lag.max(late);
                self.emit(due, &mut stats)?;
                due += interval.as_nanos() as u64;
            } else {
                self.wait_for_capacity(before + stats.deliveries)?;
                self.emit(clock::now(), &mut stats)?;
            }
            batches += 1;
        }
        self.pool.wait_for_responses()?;
        stats.response_times = self.pool.take_response_times();
        Ok(stats)
    }

    fn emit(&mut self, due: u64, stats: &mut BurstStats) -> Result<()> {
        self.body.clear();
        stats.deliveries += self.source.append_next_body(due, &mut self.body);
        let batch = self.source.emits.batch;
        stats.count += batch;
        self.pool.send(&self.body, batch, due)
    }

    /// Reads responses until `due`. Polls at least once, even if `due` has passed.
    fn wait_until(&mut self, due: u64) -> Result<()> {
        loop {
            let left = due.saturating_sub(clock::now());
            let was_readable = self.pool.receive(Duration::from_nanos(left))?;
            if left == 0 || (!was_readable && clock::now() >= due) {
                return Ok(());
            }
        }
    }

    /// Applies backpressure to an unpaced burst: reads responses until the emits in flight and the
    /// undelivered share of `sent` events are both within their limits.
    fn wait_for_capacity(&mut self, sent: u64) -> Result<()> {
        let EmitOptions {
            batch,
            in_flight,
            undelivered,
            ..
        } = self.source.emits;
        let (mut before, mut since) = ((0, 0), Instant::now());
        self.pool.receive(Duration::ZERO)?;
        loop {
            let delivered = self.progress.load(Ordering::Relaxed);
            let in_flight_now = self.pool.in_flight();
            if in_flight_now + batch <= in_flight.max(batch) && delivered + undelivered >= sent {
                return Ok(());
            }
            if (delivered, in_flight_now) != before {
                (before, since) = ((delivered, in_flight_now), Instant::now());
            }
            if since.elapsed() > RESPONSE_TIMEOUT {
                bail!(
                    "clients got {delivered} of {sent} events and then nothing, {in_flight_now} emits have no answer"
                );
            }
            self.pool.receive(PROGRESS_POLL_INTERVAL)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paced_burst_is_bounded_by_count_and_unpaced_by_time() {
        let time = Duration::from_secs(10);
        let paced = Burst::new(100.0, 2, time);
        assert_eq!(
            (paced.interval, paced.batches),
            (Some(Duration::from_millis(20)), 500)
        );
        let unpaced = Burst::new(0.0, 2, time);
        assert_eq!((unpaced.interval, unpaced.duration), (None, time));
    }
}

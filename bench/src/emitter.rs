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
    fleet::ClientFleet,
    http_emitter::RESPONSE_TIMEOUT,
    source::{EmitGenerator, EmitOptions},
    stats::LatencyHistogram,
    target::TargetOptions,
};

/// Interval at which the delivery count is polled under backpressure.
const DELIVERY_COUNT_POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Time without events after which no more conflated events are expected. Far longer than typical
/// conflation intervals.
const CONFLATION_QUIET_PERIOD: Duration = Duration::from_secs(1);

/// A run of emits, sent in batches. Ends after `max_batches` batches or `max_duration`, whichever
/// comes first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EmitBurstPlan {
    /// Time between batches, regardless of responses (open loop). `None` sends as fast as possible.
    pub(crate) batch_interval: Option<Duration>,
    pub(crate) max_batches: u64,
    pub(crate) max_duration: Duration,
}

/// Results of a burst.
#[derive(Default)]
pub(crate) struct BurstStats {
    /// Emits that the server accepted.
    pub(crate) accepted_emits: u64,
    /// Number of deliveries expected without conflation.
    pub(crate) expected_deliveries: u64,
    /// Time from an emit's due time to its response.
    pub(crate) response_times: LatencyHistogram,
    /// Longest delay between an emit's due time and its sending, whether caused by the emitter or
    /// the server. Latencies include this delay, since they are measured from the due time.
    pub(crate) max_send_lag: Duration,
}

/// The simulated backend, which generates emits and posts them to the server under test.
pub(crate) struct Emitter {
    connection_pool: EmitterPool,
    pub(crate) emit_generator: EmitGenerator,
    /// Total number of events received by all clients.
    received_event_count: Arc<AtomicU64>,
    body_buffer: String,
}

impl EmitBurstPlan {
    /// Creates a burst of `per_second` emits per second in batches of `batch`. A rate of 0 is
    /// unpaced.
    pub(crate) fn new(per_second: f64, batch: u64, max_duration: Duration) -> Self {
        let batches = per_second / batch as f64;
        match Duration::try_from_secs_f64(batches.recip()) {
            Ok(interval) => Self {
                batch_interval: Some(interval),
                max_batches: (batches * max_duration.as_secs_f64()).round() as u64,
                max_duration: Duration::MAX,
            },
            Err(_) => Self {
                batch_interval: None,
                max_batches: u64::MAX,
                max_duration,
            },
        }
    }
}

impl Emitter {
    pub(crate) fn new(
        emits: &EmitOptions,
        options: &TargetOptions,
        fleet: &ClientFleet,
    ) -> Result<Self> {
        Ok(Self {
            connection_pool: EmitterPool::connect(emits)?,
            emit_generator: EmitGenerator::new(emits, options),
            received_event_count: fleet.received_event_count.clone(),
            body_buffer: String::new(),
        })
    }

    /// Runs a burst while polling the fleet. Then keeps polling until all events are delivered, a
    /// client is lost, or `grace` has passed; with conflation, until no event has arrived for
    /// `CONFLATION_QUIET_PERIOD`.
    ///
    /// Returns the results and the time of the last delivery.
    pub(crate) fn run_burst(
        &mut self,
        fleet: &mut ClientFleet,
        burst: EmitBurstPlan,
        is_conflated: bool,
        grace: Duration,
    ) -> Result<(BurstStats, Instant)> {
        let before = fleet.stats.received_events;
        let stats = thread::scope(|scope| {
            let emitting = scope.spawn(|| self.send_burst(burst));
            let served = fleet.poll_until(Duration::MAX, |_| emitting.is_finished());
            let stats = emitting.join().unwrap_or_else(|panic| resume_unwind(panic));
            served.and(stats)
        })?;
        let expected = before + stats.expected_deliveries;
        let (mut events, mut last) = (fleet.stats.received_events, Instant::now());
        fleet.poll_until(grace, |fleet| {
            if fleet.stats.received_events != events {
                (events, last) = (fleet.stats.received_events, Instant::now());
            }
            match is_conflated {
                true => last.elapsed() >= CONFLATION_QUIET_PERIOD,
                false => events >= expected || fleet.disconnect_summary().is_some(),
            }
        })?;
        Ok((stats, last))
    }

    /// Sends the whole burst and waits for all responses. Slow responses do not slow a paced burst.
    fn send_burst(&mut self, burst: EmitBurstPlan) -> Result<BurstStats> {
        let mut stats = BurstStats::default();
        let (start, before) = (
            Instant::now(),
            self.received_event_count.load(Ordering::Relaxed),
        );
        let mut due = clock::monotonic_nanos();
        let mut batches = 0;
        while batches < burst.max_batches && start.elapsed() < burst.max_duration {
            if let Some(interval) = burst.batch_interval {
                self.read_responses_until(due)?;
                let late = Duration::from_nanos(clock::monotonic_nanos().saturating_sub(due));
                stats.max_send_lag = stats.max_send_lag.max(late);
                self.send_batch(due, &mut stats)?;
                due += interval.as_nanos() as u64;
            } else {
                self.wait_for_capacity(before + stats.expected_deliveries)?;
                self.send_batch(clock::monotonic_nanos(), &mut stats)?;
            }
            batches += 1;
        }
        self.connection_pool.wait_for_responses()?;
        stats.response_times = self.connection_pool.take_response_times();
        Ok(stats)
    }

    fn send_batch(&mut self, due: u64, stats: &mut BurstStats) -> Result<()> {
        self.body_buffer.clear();
        stats.expected_deliveries += self
            .emit_generator
            .append_next_body(due, &mut self.body_buffer);
        let batch = self.emit_generator.emit_options.batch;
        stats.accepted_emits += batch;
        self.connection_pool.send(&self.body_buffer, batch, due)
    }

    /// Reads responses until `due`. Polls at least once, even if `due` has passed.
    fn read_responses_until(&mut self, due: u64) -> Result<()> {
        loop {
            let left = due.saturating_sub(clock::monotonic_nanos());
            let was_readable = self
                .connection_pool
                .poll_responses(Duration::from_nanos(left))?;
            if left == 0 || (!was_readable && clock::monotonic_nanos() >= due) {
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
        } = self.emit_generator.emit_options;
        let (mut before, mut since) = ((0, 0), Instant::now());
        self.connection_pool.poll_responses(Duration::ZERO)?;
        loop {
            let delivered = self.received_event_count.load(Ordering::Relaxed);
            let in_flight_now = self.connection_pool.emits_in_flight();
            let awaits_response = in_flight_now + batch > in_flight.max(batch);
            if !awaits_response && delivered + undelivered >= sent {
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
            // A response ends the wait by itself. Polling for it would preempt the server.
            self.connection_pool.poll_responses(match awaits_response {
                true => RESPONSE_TIMEOUT,
                false => DELIVERY_COUNT_POLL_INTERVAL,
            })?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_ends_at_batch_limit_if_paced_else_at_time_limit() {
        let time = Duration::from_secs(10);
        let paced = EmitBurstPlan::new(100.0, 2, time);
        assert_eq!(
            (paced.batch_interval, paced.max_batches),
            (Some(Duration::from_millis(20)), 500)
        );
        let unpaced = EmitBurstPlan::new(0.0, 2, time);
        assert_eq!((unpaced.batch_interval, unpaced.max_duration), (None, time));
    }
}

//! Emits at a stated pace, or as fast as the server and the clients take them.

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
    emitter_pool::Posters,
    fleet::Fleet,
    http_emitter::PATIENCE,
    source::{Emits, Source},
    stats::Times,
    target::Subject,
};

/// How often the number of deliveries is looked at while waiting for it.
const LOOK: Duration = Duration::from_micros(50);
/// Silence after which no conflated event is expected any more; far above usual intervals.
const QUIET: Duration = Duration::from_secs(1);

/// A stretch of emits, in batches of one or more. It is over after so many batches or so long, whichever comes first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst {
    /// From one batch to the next, whatever became of the one before; none is as fast as it goes.
    pub(crate) every: Option<Duration>,
    pub(crate) batches: u64,
    pub(crate) time: Duration,
}

/// What a burst did.
#[derive(Default)]
pub(crate) struct Emitted {
    /// Emits that the server accepted.
    pub(crate) count: u64,
    /// Events that clients get of them, if none is replaced by a newer one.
    pub(crate) deliveries: u64,
    /// From when an emit was due to its answer.
    pub(crate) answers: Times,
    /// How much later than due the latest emit left, the emitter's own fault or the server's. It
    /// is part of all latencies, which count from when the emit was due.
    pub(crate) late: Duration,
}

/// The backend: its connections, and what it sends.
pub(crate) struct Emitter {
    posters: Posters,
    pub(crate) source: Source,
    /// Events that all clients together have received.
    progress: Arc<AtomicU64>,
    body: String,
}

impl Burst {
    /// So many emits each second, `batch` at a time; 0 is as fast as it goes.
    pub(crate) fn new(per_second: f64, batch: u64, time: Duration) -> Self {
        let batches = per_second / batch as f64;
        match Duration::try_from_secs_f64(batches.recip()) {
            Ok(every) => Self {
                every: Some(every),
                batches: (batches * time.as_secs_f64()).round() as u64,
                time: Duration::MAX,
            },
            Err(_) => Self {
                every: None,
                batches: u64::MAX,
                time,
            },
        }
    }
}

impl Emitter {
    pub(crate) fn new(emits: &Emits, subject: &Subject, fleet: &Fleet) -> Result<Self> {
        Ok(Self {
            posters: Posters::connect(emits)?,
            source: Source::new(emits, subject),
            progress: fleet.progress.clone(),
            body: String::new(),
        })
    }

    /// Runs a burst while the fleet is served, and then serves on until every client has every event, some are lost, or
    /// it has been waited for long enough; where events are conflated, until none has come for a while. Also tells when
    /// the last event came.
    pub(crate) fn run(
        &mut self,
        fleet: &mut Fleet,
        burst: Burst,
        is_conflated: bool,
        grace: Duration,
    ) -> Result<(Emitted, Instant)> {
        let before = fleet.tally.events;
        let emitted = thread::scope(|scope| {
            let emitting = scope.spawn(|| self.emit_all(burst));
            let served = fleet.serve_until(Duration::MAX, |_| emitting.is_finished());
            let emitted = emitting.join().unwrap_or_else(|panic| resume_unwind(panic));
            served.and(emitted)
        })?;
        let expected = before + emitted.deliveries;
        let (mut events, mut last) = (fleet.tally.events, Instant::now());
        fleet.serve_until(grace, |fleet| {
            if fleet.tally.events != events {
                (events, last) = (fleet.tally.events, Instant::now());
            }
            match is_conflated {
                true => last.elapsed() >= QUIET,
                false => events >= expected || fleet.losses().is_some(),
            }
        })?;
        Ok((emitted, last))
    }

    /// Emits until the burst is over and every emit is answered. A pace holds however late the
    /// answers are.
    fn emit_all(&mut self, burst: Burst) -> Result<Emitted> {
        let mut emitted = Emitted::default();
        let (start, before) = (Instant::now(), self.progress.load(Ordering::Relaxed));
        let mut due = clock::now();
        let mut batches = 0;
        while batches < burst.batches && start.elapsed() < burst.time {
            if let Some(every) = burst.every {
                self.wait_until(due)?;
                let late = Duration::from_nanos(clock::now().saturating_sub(due));
                emitted.late = emitted.late.max(late);
                self.emit(due, &mut emitted)?;
                due += every.as_nanos() as u64;
            } else {
                self.wait_for_room(before + emitted.deliveries)?;
                self.emit(clock::now(), &mut emitted)?;
            }
            batches += 1;
        }
        self.posters.settle()?;
        emitted.answers = self.posters.took();
        Ok(emitted)
    }

    fn emit(&mut self, due: u64, emitted: &mut Emitted) -> Result<()> {
        self.body.clear();
        emitted.deliveries += self.source.next(due, &mut self.body);
        let batch = self.source.emits.batch;
        emitted.count += batch;
        self.posters.send(&self.body, batch, due)
    }

    /// Takes answers until the time has come, and at least what is there.
    fn wait_until(&mut self, due: u64) -> Result<()> {
        loop {
            let left = due.saturating_sub(clock::now());
            let came = self.posters.receive(Duration::from_nanos(left))?;
            if left == 0 || (!came && clock::now() >= due) {
                return Ok(());
            }
        }
    }

    /// Takes answers until few enough emits are without one, and few enough of the events that were `sent` are missing.
    fn wait_for_room(&mut self, sent: u64) -> Result<()> {
        let Emits {
            batch,
            in_flight,
            undelivered,
            ..
        } = self.source.emits;
        let (mut before, mut since) = ((0, 0), Instant::now());
        self.posters.receive(Duration::ZERO)?;
        loop {
            let got = self.progress.load(Ordering::Relaxed);
            let unanswered = self.posters.unanswered();
            if unanswered + batch <= in_flight.max(batch) && got + undelivered >= sent {
                return Ok(());
            }
            if (got, unanswered) != before {
                (before, since) = ((got, unanswered), Instant::now());
            }
            if since.elapsed() > PATIENCE {
                bail!(
                    "clients got {got} of {sent} events and then nothing, {unanswered} emits have no answer"
                );
            }
            self.posters.receive(LOOK)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paced_burst_has_a_count_and_a_flat_one_a_time() {
        let time = Duration::from_secs(10);
        let paced = Burst::new(100.0, 2, time);
        assert_eq!(
            (paced.every, paced.batches),
            (Some(Duration::from_millis(20)), 500)
        );
        let flat = Burst::new(0.0, 2, time);
        assert_eq!((flat.every, flat.time), (None, time));
    }
}

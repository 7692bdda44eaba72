//! Emits to rooms: what one costs the server, and how long it takes.

use std::{
    panic::resume_unwind,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::{connected, merged};
use crate::{
    emitter::{Burst, Emitter},
    fleet::Fleet,
    probes::{self, Probes},
    process::Reading,
    source::{Emits, Source},
    stats::{Faults, Times},
    target::{Subject, seconds},
};

/// Serving this much longer shows deliveries that nobody should have got.
const SURPLUS_WATCH: Duration = Duration::from_millis(200);

/// Arguments of `emit`.
#[derive(Debug, Args)]
pub(crate) struct Emit {
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    emits: Emits,
    /// Emits each second; 0 is as fast as it goes.
    #[arg(long, default_value_t = 50.0)]
    rate: f64,
    /// Seconds to measure.
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    /// Seconds of the same load before that.
    #[arg(long, default_value = "2", value_parser = seconds)]
    warm_up: Duration,
    /// Clients need only get the newest event of each room. Else they must get all.
    #[arg(long)]
    conflated: bool,
    #[command(flatten)]
    probes: Probes,
}

impl Emit {
    /// Connects, warms up, measures.
    pub(crate) fn measure(&self) -> Result<Value> {
        let Self {
            subject,
            probes,
            conflated,
            ..
        } = self;
        let (mut fleet, connect) = connected(subject)?;
        let mut probing = (probes.probes > 0)
            .then(|| probes.connect(subject))
            .transpose()?;
        let mut emitter = Emitter::new(&self.emits, subject, &fleet)?;
        let burst = |time| Burst::new(self.rate, self.emits.batch, time);
        let (warm, _) = emitter.run(&mut fleet, burst(self.warm_up), *conflated, subject.grace)?;
        let (events, bytes) = (fleet.tally.events, fleet.tally.bytes);
        // What is missing would leak into what is measured.
        ensure!(
            *conflated || events == warm.deliveries,
            "{events} of {} warm-up events arrived",
            warm.deliveries
        );
        fleet.tally.latency = Times::default();

        let before = Reading::take(subject.pids())?;
        let stop = &AtomicBool::new(false);
        let (emitted, last) = thread::scope(|scope| {
            let asking = probing
                .as_mut()
                .map(|fleet| scope.spawn(move || probes.ask(fleet, stop, subject.grace)));
            let emitted = emitter.run(&mut fleet, burst(self.seconds), *conflated, subject.grace);
            stop.store(true, Ordering::Relaxed);
            let asked =
                asking.map(|asking| asking.join().unwrap_or_else(|panic| resume_unwind(panic)));
            asked.transpose().and(emitted)
        })?;
        let spent = before.spent(last)?;
        fleet.serve_for(SURPLUS_WATCH)?;

        let (verdict, is_valid) = judge(&fleet, &emitter.source, *conflated);
        let (probed, is_answered) = probing.as_ref().map_or((Value::Null, true), probes::report);
        let (emits, deliveries) = (emitted.count, fleet.tally.events - events);
        let report = json!({
            "scenario": "emit",
            "valid": is_valid && is_answered,
            "clients": subject.clients,
            "emits": emits,
            "emits_per_second": emits as f64 / spent.seconds,
            "deliveries": deliveries,
            "deliveries_per_second": deliveries as f64 / spent.seconds,
            "deliveries_unconflated": emitted.deliveries,
            "bytes_per_delivery": (fleet.tally.bytes - bytes) as f64 / deliveries as f64,
            "cpu_us_per_emit": spent.each(emits),
            "cpu_us_per_delivery": spent.each(deliveries),
            "user_us_per_delivery": spent.user_each(deliveries),
            "latency_us": fleet.tally.latency.quantiles(),
            "answer_us": emitted.answers.quantiles(),
            "late_us": emitted.late.as_secs_f64() * 1e6,
            "probes": probed,
            "ack_us": probing.map_or(Value::Null, |fleet| fleet.tally.acks.quantiles()),
            "connect": connect,
        });
        Ok(merged(merged(report, verdict), spent.report()))
    }
}

/// Whether each client received what it had to: every event of its rooms once and in order, or the newest of each and
/// never an older one after it.
fn judge(fleet: &Fleet, source: &Source, is_conflated: bool) -> (Value, bool) {
    let Faults {
        out_of_order,
        repeated,
        foreign,
    } = fleet.tally.faults;
    let newest_missing: usize = fleet
        .clients()
        .map(|client| client.newest_missing(&source.newest))
        .sum();
    let inexact = fleet
        .clients()
        .filter(|client| client.got != source.sent_to(client.rooms()))
        .count();
    let lost = fleet.losses();
    let is_exact = inexact == 0 && repeated == 0;
    let is_valid = lost.is_none()
        && (out_of_order, foreign, newest_missing) == (0, 0, 0)
        && (is_conflated || is_exact);
    let report = json!({
        "lost": lost,
        "out_of_order": out_of_order,
        "repeated": repeated,
        "foreign": foreign,
        "newest_missing": newest_missing,
        "inexact_clients": inexact,
    });
    (report, is_valid)
}

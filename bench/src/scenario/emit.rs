//! The `emit` scenario: measures the CPU cost and latency of emits to rooms.

use std::{
    panic::resume_unwind,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::{connect_fleet, merge_reports};
use crate::{
    emitter::{EmitBurstPlan, Emitter},
    fleet::ClientFleet,
    probes::{self, LatencyProbeOptions},
    process::CpuSample,
    source::{EmitGenerator, EmitOptions},
    stats::{DeliveryFaults, LatencyHistogram},
    target::{TargetOptions, parse_seconds},
};

/// Extra time to keep polling, to detect deliveries that should not have happened.
const EXTRA_DELIVERY_WATCH_PERIOD: Duration = Duration::from_millis(200);

/// Arguments of `emit`.
#[derive(Debug, Args)]
pub(crate) struct EmitScenario {
    #[command(flatten)]
    target: TargetOptions,
    #[command(flatten)]
    emits: EmitOptions,
    /// Emits per second; 0 sends as fast as possible.
    #[arg(long, default_value_t = 50.0)]
    rate: f64,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    seconds: Duration,
    /// Duration of the warm-up under the same load, in seconds.
    #[arg(long, default_value = "2", value_parser = parse_seconds)]
    warm_up: Duration,
    /// Require only the newest event of each room to be delivered, instead of every event.
    #[arg(long)]
    conflated: bool,
    #[command(flatten)]
    probes: LatencyProbeOptions,
}

impl EmitScenario {
    /// Connects, warms up, measures, and returns the report.
    pub(crate) fn measure(&self) -> Result<Value> {
        let Self {
            target,
            probes,
            conflated,
            ..
        } = self;
        let (mut fleet, connect) = connect_fleet(target)?;
        let mut probe_fleet = (probes.probes > 0)
            .then(|| probes.connect_clients(target))
            .transpose()?;
        let mut emitter = Emitter::new(&self.emits, target, &fleet)?;
        let burst = |time| EmitBurstPlan::new(self.rate, self.emits.batch, time);
        let (warm, _) =
            emitter.run_burst(&mut fleet, burst(self.warm_up), *conflated, target.grace)?;
        let (events, bytes) = (fleet.stats.received_events, fleet.stats.received_bytes);
        let wire_bytes = fleet.stats.wire_bytes;
        // Late warm-up events would be counted in the measurement.
        ensure!(
            *conflated || events == warm.expected_deliveries,
            "{events} of {} warm-up events arrived",
            warm.expected_deliveries
        );
        fleet.stats.delivery_latency = LatencyHistogram::default();

        let before = CpuSample::take(target.server_pids())?;
        let stop = &AtomicBool::new(false);
        let (emitted, last) = thread::scope(|scope| {
            let probe_thread = probe_fleet.as_mut().map(|fleet| {
                scope.spawn(move || probes.send_probes_until_stopped(fleet, stop, target.grace))
            });
            let emitted =
                emitter.run_burst(&mut fleet, burst(self.seconds), *conflated, target.grace);
            stop.store(true, Ordering::Relaxed);
            let probe_result = probe_thread.map(|probe_thread| {
                probe_thread
                    .join()
                    .unwrap_or_else(|panic| resume_unwind(panic))
            });
            probe_result.transpose().and(emitted)
        })?;
        let cpu = before.cpu_used_until(last)?;
        fleet.poll_for(EXTRA_DELIVERY_WATCH_PERIOD)?;

        let (delivery_report, is_valid) =
            verify_deliveries(&fleet, &emitter.emit_generator, *conflated);
        let (probe_report, probes_ok) = probe_fleet
            .as_ref()
            .map_or((Value::Null, true), probes::build_probe_report);
        let (emits, deliveries) = (emitted.accepted_emits, fleet.stats.received_events - events);
        let report = json!({
            "scenario": "emit",
            "valid": is_valid && probes_ok,
            "clients": target.clients,
            "emits": emits,
            "emits_per_second": emits as f64 / cpu.elapsed_secs,
            "deliveries": deliveries,
            "deliveries_per_second": deliveries as f64 / cpu.elapsed_secs,
            "deliveries_unconflated": emitted.expected_deliveries,
            "bytes_per_delivery": (fleet.stats.received_bytes - bytes) as f64 / deliveries as f64,
            "wire_bytes_per_delivery": (fleet.stats.wire_bytes - wire_bytes) as f64 / deliveries as f64,
            "cpu_us_per_emit": cpu.server_cpu_micros_per_item(emits),
            "cpu_us_per_delivery": cpu.server_cpu_micros_per_item(deliveries),
            "user_us_per_delivery": cpu.server_user_micros_per_item(deliveries),
            "latency_us": fleet.stats.delivery_latency.quantiles(),
            "answer_us": emitted.response_times.quantiles(),
            "late_us": emitted.max_send_lag.as_secs_f64() * 1e6,
            "probes": probe_report,
            "ack_us": probe_fleet.map_or(Value::Null, |fleet| fleet.stats.probe_ack_latency.quantiles()),
            "connect": connect,
        });
        Ok(merge_reports(
            merge_reports(report, delivery_report),
            cpu.json_report(),
        ))
    }
}

/// Checks that each client received every event of its rooms once and in order. With conflation,
/// checks that it received the newest and never an older one after a newer. Returns the report and
/// whether the run is valid.
fn verify_deliveries(
    fleet: &ClientFleet,
    source: &EmitGenerator,
    is_conflated: bool,
) -> (Value, bool) {
    let DeliveryFaults {
        out_of_order_events,
        duplicates,
        unexpected_events,
    } = fleet.stats.delivery_faults;
    let newest_missing: usize = fleet
        .clients()
        .map(|client| client.count_rooms_missing_newest_event(&source.next_seq_by_room))
        .sum();
    let inexact = fleet
        .clients()
        .filter(|client| {
            client.received_events_digest != source.sent_digest_for_rooms(client.rooms())
        })
        .count();
    let lost = fleet.disconnect_summary();
    let is_exact = inexact == 0 && duplicates == 0;
    let is_valid = lost.is_none()
        && (out_of_order_events, unexpected_events, newest_missing) == (0, 0, 0)
        && (is_conflated || is_exact);
    let report = json!({
        "lost": lost,
        "out_of_order": out_of_order_events,
        "repeated": duplicates,
        "foreign": unexpected_events,
        "newest_missing": newest_missing,
        "inexact_clients": inexact,
    });
    (report, is_valid)
}

//! Probe clients, which measure acknowledgement latency while the server is under load.
//!
//! They have their own thread and fleet, so that the latency reflects the server and not the load
//! generator's own reading.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use crate::{clock, fleet::ClientFleet, target::TargetOptions};

/// Longest wait before the probe thread checks its stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The probe request: subscribe to a room that receives no emits.
const PROBE_EVENT: &str = r#"["subscribe:probe",{}]"#;

/// Number and rate of probe clients.
#[derive(Clone, Debug, Args)]
pub(crate) struct LatencyProbeOptions {
    /// Number of extra clients that receive no emits and repeatedly request an acknowledgement
    /// during the measurement.
    #[arg(long, default_value_t = 0)]
    pub(crate) probes: usize,
    /// Interval between a probe's requests. A request also waits for the previous acknowledgement.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    probe_interval_ms: u64,
}

impl LatencyProbeOptions {
    /// Connects the probe clients, numbered after the regular clients.
    pub(crate) fn connect_clients(&self, options: &TargetOptions) -> Result<ClientFleet> {
        let mut probe_options = options.clone();
        (probe_options.clients, probe_options.subscribe) = (self.probes, None);
        let mut fleet = ClientFleet::new(&probe_options, options.clients)?;
        fleet.connect_all(false)?;
        Ok(fleet)
    }

    /// Sends probes until `stop` is set and each client has sent one. Then waits up to `grace` for
    /// the pending acknowledgements.
    pub(crate) fn send_probes_until_stopped(
        &self,
        fleet: &mut ClientFleet,
        stop: &AtomicBool,
        grace: Duration,
    ) -> Result<()> {
        let (start, interval) = (clock::monotonic_nanos(), self.probe_interval_ms * 1_000_000);
        // Stagger the probes over the interval.
        let spread =
            (0..self.probes as u64).map(|index| start + interval * index / self.probes as u64);
        let mut due: Vec<u64> = spread.collect();
        // A client's due time leaves the first interval once it has sent a probe.
        let is_done = |due: &[u64]| {
            stop.load(Ordering::Relaxed) && due.iter().all(|due| *due >= start + interval)
        };
        while !is_done(&due) && fleet.disconnect_summary().is_none() {
            let mut wait = STOP_POLL_INTERVAL;
            for (index, due) in due.iter_mut().enumerate() {
                let Some(last_ack_at) = fleet
                    .clients()
                    .nth(index)
                    .and_then(|client| client.last_ack_at())
                else {
                    continue;
                };
                let now = clock::monotonic_nanos();
                if *due > now {
                    wait = wait.min(Duration::from_nanos(*due - now));
                    continue;
                }
                // A probe delayed by the previous acknowledgement is measured from its due time.
                // Otherwise measure from now: this thread's oversleeping is not the server's fault.
                fleet.send_latency_probe(
                    index,
                    PROBE_EVENT,
                    if last_ack_at > *due { *due } else { now },
                );
                *due += interval;
            }
            fleet.poll_once(wait)?;
        }
        fleet.poll_until(grace, |fleet| {
            count_pending_acks(fleet) == 0 || fleet.disconnect_summary().is_some()
        })
    }
}

/// Builds the JSON report on the latency probes. Also returns whether every probe was acknowledged
/// without error.
pub(crate) fn build_probe_report(fleet: &ClientFleet) -> (Value, bool) {
    let (missing, refused, lost) = (
        count_pending_acks(fleet),
        fleet.stats.error_ack_count,
        fleet.disconnect_summary(),
    );
    let is_valid = (missing, refused) == (0, 0) && lost.is_none();
    let acks = fleet.stats.probe_ack_latency.count();
    (
        json!({"acks": acks, "refused": refused, "missing": missing, "lost": lost}),
        is_valid,
    )
}

/// Counts the probes that are waiting for an acknowledgement.
fn count_pending_acks(fleet: &ClientFleet) -> usize {
    fleet
        .clients()
        .filter(|client| client.last_ack_at().is_none())
        .count()
}

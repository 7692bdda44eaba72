//! Other clients, who ask something of the server while it is busy. They have a thread and a fleet
//! of their own, so that what they wait for is the server and not the generator's own reading.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use crate::{clock, fleet::Fleet, target::TargetOptions};

/// The longest sleep of a thread that must also notice that it is to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// What they ask: to join a room to which nothing is sent.
const PROBE_EVENT: &str = r#"["subscribe:probe",{}]"#;

/// How many ask, and how often.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProbeOptions {
    /// Further clients that subscribe to nothing, and each ask something of the server over and
    /// over while it is measured.
    #[arg(long, default_value_t = 0)]
    pub(crate) probes: usize,
    /// Time from one event of a probe to its next, unless that waits for the acknowledgement.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    probe_interval_ms: u64,
}

impl ProbeOptions {
    /// Connects them, beside the clients of `subject`.
    pub(crate) fn connect(&self, options: &TargetOptions) -> Result<Fleet> {
        let mut probe_options = options.clone();
        (probe_options.clients, probe_options.subscribe) = (self.probes, None);
        let mut fleet = Fleet::new(&probe_options, options.clients)?;
        fleet.connect_all(false)?;
        Ok(fleet)
    }

    /// Asks until told to stop, and waits for the acknowledgements that are due.
    pub(crate) fn run(&self, fleet: &mut Fleet, stop: &AtomicBool, grace: Duration) -> Result<()> {
        let (start, interval) = (clock::now(), self.probe_interval_ms * 1_000_000);
        // Spread over the interval, so that they do not ask all at once.
        let spread =
            (0..self.probes as u64).map(|index| start + interval * index / self.probes as u64);
        let mut due: Vec<u64> = spread.collect();
        while !stop.load(Ordering::Relaxed) && fleet.losses().is_none() {
            let mut wait = STOP_POLL_INTERVAL;
            for (index, due) in due.iter_mut().enumerate() {
                let Some(last_ack_at) = fleet
                    .clients()
                    .nth(index)
                    .and_then(|client| client.last_ack_at())
                else {
                    continue;
                };
                let now = clock::now();
                if *due > now {
                    wait = wait.min(Duration::from_nanos(*due - now));
                    continue;
                }
                // What waits for the acknowledgement before counts from when it was due. The thread's own oversleeping
                // is not the server's fault.
                fleet.send_probe(
                    index,
                    PROBE_EVENT,
                    if last_ack_at > *due { *due } else { now },
                );
                *due += interval;
            }
            fleet.poll_once(wait)?;
        }
        fleet.serve_until(grace, |fleet| {
            pending_acks(fleet) == 0 || fleet.losses().is_some()
        })
    }
}

/// What they saw, and whether every event was acknowledged as it should be.
pub(crate) fn report(fleet: &Fleet) -> (Value, bool) {
    let (missing, refused, lost) = (pending_acks(fleet), fleet.stats.error_acks, fleet.losses());
    let is_valid = (missing, refused) == (0, 0) && lost.is_none();
    let acks = fleet.stats.ack_latency.count();
    (
        json!({"acks": acks, "refused": refused, "missing": missing, "lost": lost}),
        is_valid,
    )
}

/// How many wait for an acknowledgement.
fn pending_acks(fleet: &Fleet) -> usize {
    fleet
        .clients()
        .filter(|client| client.last_ack_at().is_none())
        .count()
}

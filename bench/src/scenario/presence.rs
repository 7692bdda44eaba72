//! The `presence` scenario: measures what it costs when all clients join a presence room at once.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use crate::{fleet::ClientFleet, process::CpuSample, target::TargetOptions};

/// Time without events after which no more are expected. Longer than the intervals of batches.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// Arguments of `presence`.
#[derive(Debug, Args)]
pub(crate) struct PresenceScenario {
    #[command(flatten)]
    target: TargetOptions,
}

impl PresenceScenario {
    /// Connects and subscribes all clients, waits for their events, and returns the report.
    pub(crate) fn measure(&self) -> Result<Value> {
        let mut fleet = ClientFleet::new(&self.target, 0)?;
        let before = CpuSample::take(self.target.server_pids())?;
        fleet.connect_all(false)?;
        let (mut events, mut last_event_at) = (0, Instant::now());
        fleet.poll_until(self.target.grace, |fleet| {
            if fleet.stats.received_events != events {
                (events, last_event_at) = (fleet.stats.received_events, Instant::now());
            }
            last_event_at.elapsed() >= QUIET_PERIOD
        })?;
        let cpu = before.cpu_used_until(last_event_at)?;
        let lost = fleet.disconnect_summary();
        let is_complete =
            last_event_at.elapsed() >= QUIET_PERIOD && events >= self.target.clients as u64;
        Ok(json!({
            "scenario": "presence",
            "valid": lost.is_none() && is_complete,
            "lost": lost,
            "events": events,
            "wire_bytes": fleet.stats.wire_bytes,
            "cpu_us": cpu.server_cpu_micros_per_item(1),
            "seconds": cpu.elapsed_secs,
        }))
    }
}

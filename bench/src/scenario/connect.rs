//! Everybody connects, authenticates and subscribes: what that costs, and how long it takes.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use super::merge_reports;
use crate::{fleet::Fleet, process::CpuSample, target::TargetOptions};

/// Serving this much longer shows clients that are thrown out again.
const DISCONNECT_WATCH_PERIOD: Duration = Duration::from_millis(500);

/// Arguments of `connect`. With --concurrency as large as --clients everybody comes at once.
#[derive(Debug, Args)]
pub(crate) struct ConnectScenario {
    #[command(flatten)]
    target: TargetOptions,
    /// A client that is refused or lost on its way tries again after 100 to 1000 ms, and again,
    /// until --connect-timeout. Else the run has failed.
    #[arg(long)]
    retry: bool,
}

impl ConnectScenario {
    /// Connects.
    pub(crate) fn measure(&self) -> Result<Value> {
        let mut fleet = Fleet::new(&self.target, 0)?;
        let before = CpuSample::take(self.target.pids())?;
        let refused = fleet.connect_all(self.retry)?;
        let cpu = before.delta_until(Instant::now())?;
        fleet.serve_for(DISCONNECT_WATCH_PERIOD)?;
        let (ready, clients, lost) = (fleet.stats.ready, self.target.clients, fleet.losses());
        let report = json!({
            "scenario": "connect",
            "valid": ready == clients && lost.is_none(),
            "clients": clients,
            "ready": ready,
            "refused": refused.count,
            "refusal": refused.first_reason,
            "lost": lost,
            "cpu_us_per_client": cpu.cpu_us_per(ready as u64),
            "ready_us": fleet.stats.time_to_ready.quantiles(),
        });
        Ok(merge_reports(report, cpu.report()))
    }
}

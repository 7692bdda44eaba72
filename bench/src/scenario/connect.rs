//! The `connect` scenario: measures the CPU cost and latency of connecting, authenticating and
//! subscribing.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use super::merge_reports;
use crate::{fleet::ClientFleet, process::CpuSample, target::TargetOptions};

/// Extra time to keep polling, to detect clients that the server drops right after they connect.
const DISCONNECT_WATCH_PERIOD: Duration = Duration::from_millis(500);

/// Arguments of `connect`. Set --concurrency to the value of --clients to connect all at once.
#[derive(Debug, Args)]
pub(crate) struct ConnectScenario {
    #[command(flatten)]
    target: TargetOptions,
    /// Reconnect a rejected or lost client after 100 to 1000 ms, until --connect-timeout. Without
    /// this, the run fails.
    #[arg(long)]
    retry: bool,
}

impl ConnectScenario {
    /// Runs the scenario and returns its report.
    pub(crate) fn measure(&self) -> Result<Value> {
        let mut fleet = ClientFleet::new(&self.target, 0)?;
        let before = CpuSample::take(self.target.server_pids())?;
        let refused = fleet.connect_all(self.retry)?;
        let cpu = before.cpu_used_until(Instant::now())?;
        fleet.poll_for(DISCONNECT_WATCH_PERIOD)?;
        let (ready, clients, lost) = (
            fleet.stats.ready_clients,
            self.target.clients,
            fleet.disconnect_summary(),
        );
        let report = json!({
            "scenario": "connect",
            "valid": ready == clients && lost.is_none(),
            "clients": clients,
            "ready": ready,
            "refused": refused.count,
            "refusal": refused.first_reason,
            "lost": lost,
            "cpu_us_per_client": cpu.server_cpu_micros_per_item(ready as u64),
            "ready_us": fleet.stats.time_to_ready.quantiles(),
        });
        Ok(merge_reports(report, cpu.json_report()))
    }
}

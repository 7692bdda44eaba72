//! Benchmark scenarios. Each connects a fleet, runs one workload, and returns a JSON report.

use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};

use crate::{fleet::ClientFleet, process::CpuSample, target::TargetOptions};

pub(crate) mod connect;
pub(crate) mod emit;
pub(crate) mod idle;
pub(crate) mod jetstream;
pub(crate) mod presence;

/// Connects all clients without retries. Returns the fleet and a report of what connecting cost.
fn connect_fleet(options: &TargetOptions) -> Result<(ClientFleet, Value)> {
    let before = CpuSample::take(options.server_pids())?;
    let mut fleet = ClientFleet::new(options, 0)?;
    fleet.connect_all(false)?;
    let cpu = before.cpu_used_until(Instant::now())?;
    let cost = json!({"seconds": cpu.elapsed_secs, "cpu_us_per_client": cpu.server_cpu_micros_per_item(options.clients as u64)});
    Ok((fleet, cost))
}

/// Merges two JSON objects.
fn merge_reports(mut report: Value, more: Value) -> Value {
    if let (Value::Object(report), Value::Object(more)) = (&mut report, more) {
        report.extend(more);
    }
    report
}

//! The `idle` scenario: measures resident memory per connection, before and after a flood of emits
//! to all clients.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use super::connect_fleet;
use crate::{
    emitter::{EmitBurstPlan, Emitter},
    process::read_memory_kib,
    source::EmitOptions,
    stats::DeliveryFaults,
    target::{TargetOptions, parse_seconds},
};

/// Arguments of `idle`.
#[derive(Debug, Args)]
pub(crate) struct IdleScenario {
    #[command(flatten)]
    target: TargetOptions,
    #[command(flatten)]
    emits: EmitOptions,
    /// Seconds to stay idle before memory is measured.
    #[arg(long, default_value = "5", value_parser = parse_seconds)]
    settle: Duration,
    /// Number of emits to all clients in the flood; 0 skips the flood.
    #[arg(long, default_value_t = 100)]
    flood: u64,
    /// Seconds to stay idle after the flood before memory is measured again.
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    flood_settle: Duration,
}

impl IdleScenario {
    /// Measures memory after connecting and again after the flood, and returns the report.
    pub(crate) fn measure(&self) -> Result<Value> {
        let Self { target, flood, .. } = self;
        let empty = read_memory_kib(target.pid, "VmRSS")?;
        let kib_per_client = |field| {
            Ok::<_, anyhow::Error>(
                (read_memory_kib(target.pid, field)? - empty) / target.clients as f64,
            )
        };
        let (mut fleet, connect) = connect_fleet(target)?;
        fleet.poll_for(self.settle)?;
        let before = kib_per_client("VmRSS")?;
        let mut after = Value::Null;
        if *flood > 0 {
            let mut emitter = Emitter::new(&self.emits, target, &fleet)?;
            let burst = EmitBurstPlan {
                batch_interval: None,
                max_batches: *flood,
                max_duration: Duration::MAX,
            };
            emitter.run_burst(&mut fleet, burst, false, target.grace)?;
            fleet.poll_for(self.flood_settle)?;
            after = json!({"kib_per_connection": kib_per_client("VmRSS")?, "peak_kib_per_connection": kib_per_client("VmHWM")?});
        }
        let (lost, faults) = (fleet.disconnect_summary(), fleet.stats.delivery_faults);
        let is_exact = fleet
            .clients()
            .all(|client| client.received_events_digest.count == *flood);
        Ok(json!({
            "scenario": "idle",
            "valid": lost.is_none() && is_exact && faults == DeliveryFaults::default(),
            "clients": target.clients,
            "lost": lost,
            "empty_kib": empty,
            "kib_per_connection": before,
            "after_flood": after,
            "connect": connect,
        }))
    }
}

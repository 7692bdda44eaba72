//! Many clients that say nothing: what a connection costs in resident memory, before and after a
//! flood has gone through all of them.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use super::connected;
use crate::{
    emitter::{Burst, Emitter},
    process::memory_kib,
    source::Emits,
    stats::Faults,
    target::{Subject, seconds},
};

/// Arguments of `idle`.
#[derive(Debug, Args)]
pub(crate) struct Idle {
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    emits: Emits,
    /// Seconds of silence before memory is read.
    #[arg(long, default_value = "5", value_parser = seconds)]
    settle: Duration,
    /// Emits to all clients in the flood; 0 skips it.
    #[arg(long, default_value_t = 100)]
    flood: u64,
    /// Seconds of silence after the flood before memory is read again.
    #[arg(long, default_value = "10", value_parser = seconds)]
    flood_settle: Duration,
}

impl Idle {
    /// Connects, waits, reads; then floods, waits, reads.
    pub(crate) fn measure(&self) -> Result<Value> {
        let Self { subject, flood, .. } = self;
        let empty = memory_kib(subject.pid, "VmRSS")?;
        let each = |field| {
            Ok::<_, anyhow::Error>(
                (memory_kib(subject.pid, field)? - empty) / subject.clients as f64,
            )
        };
        let (mut fleet, connect) = connected(subject)?;
        fleet.serve_for(self.settle)?;
        let before = each("VmRSS")?;
        let mut after = Value::Null;
        if *flood > 0 {
            let mut emitter = Emitter::new(&self.emits, subject, &fleet)?;
            let burst = Burst {
                every: None,
                batches: *flood,
                time: Duration::MAX,
            };
            emitter.run(&mut fleet, burst, false, subject.grace)?;
            fleet.serve_for(self.flood_settle)?;
            after = json!({"kib_per_connection": each("VmRSS")?, "peak_kib_per_connection": each("VmHWM")?});
        }
        let (lost, faults) = (fleet.losses(), fleet.tally.faults);
        let is_exact = fleet.clients().all(|client| client.got.count == *flood);
        Ok(json!({
            "scenario": "idle",
            "valid": lost.is_none() && is_exact && faults == Faults::default(),
            "clients": subject.clients,
            "lost": lost,
            "empty_kib": empty,
            "kib_per_connection": before,
            "after_flood": after,
            "connect": connect,
        }))
    }
}

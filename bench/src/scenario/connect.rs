//! Everybody connects, authenticates and subscribes: what that costs, and how long it takes.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};

use super::merged;
use crate::{fleet::Fleet, process::Reading, target::Subject};

/// Serving this much longer shows clients that are thrown out again.
const WATCH: Duration = Duration::from_millis(500);

/// Arguments of `connect`. With --concurrency as large as --clients everybody comes at once.
#[derive(Debug, Args)]
pub(crate) struct Connect {
    #[command(flatten)]
    subject: Subject,
    /// A client that is refused or lost on its way tries again after 100 to 1000 ms, and again,
    /// until --connect-timeout. Else the run has failed.
    #[arg(long)]
    retry: bool,
}

impl Connect {
    /// Connects.
    pub(crate) fn measure(&self) -> Result<Value> {
        let mut fleet = Fleet::new(&self.subject, 0)?;
        let before = Reading::take(self.subject.pids())?;
        let refused = fleet.gather(self.retry)?;
        let spent = before.spent(Instant::now())?;
        fleet.serve_for(WATCH)?;
        let (ready, clients, lost) = (fleet.tally.ready, self.subject.clients, fleet.losses());
        let report = json!({
            "scenario": "connect",
            "valid": ready == clients && lost.is_none(),
            "clients": clients,
            "ready": ready,
            "refused": refused.count,
            "refusal": refused.reason,
            "lost": lost,
            "cpu_us_per_client": spent.each(ready as u64),
            "ready_us": fleet.tally.ready_after.quantiles(),
        });
        Ok(merged(report, spent.report()))
    }
}

//! What is measured. Each scenario connects a fleet, does one thing, and returns its report.

use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};

use crate::{fleet::Fleet, process::Reading, target::Subject};

pub(crate) mod connect;
pub(crate) mod emit;
pub(crate) mod idle;

/// Connects the clients, each of which must get through at once; also tells what that cost.
fn connected(subject: &Subject) -> Result<(Fleet, Value)> {
    let before = Reading::take(subject.pids())?;
    let mut fleet = Fleet::new(subject, 0)?;
    fleet.gather(false)?;
    let spent = before.spent(Instant::now())?;
    let cost =
        json!({"seconds": spent.seconds, "cpu_us_per_client": spent.each(subject.clients as u64)});
    Ok((fleet, cost))
}

/// Both objects as one.
fn merged(mut report: Value, more: Value) -> Value {
    if let (Value::Object(report), Value::Object(more)) = (&mut report, more) {
        report.extend(more);
    }
    report
}

//! The `validate` command, which places an order of each type at each broker and reports the
//! environment in which each ran.

use std::{collections::BTreeMap, fmt::Write, fs, path::PathBuf, time::Instant};

use clap::Args;
use serde::Serialize;

use super::{CliError, EX_USAGE, node_check, staging};
use crate::broker::{AccountSnapshot, Broker};

mod stop_signal;
mod trial_order;

use stop_signal::StopSignal;
use trial_order::TrialOrder;

#[derive(Args)]
pub(super) struct ValidateArgs {
    /// Environment file with the broker credentials (see docs/brokers.md)
    #[arg(long, value_name = "FILE", default_value = ".env.staging")]
    env_file: PathBuf,
    /// Stock to buy and sell
    #[arg(long, default_value = "AAPL")]
    symbol: String,
    /// Also trade on live accounts, with real money
    #[arg(long)]
    live: bool,
    /// Base name of the report files, NAME.md and NAME.json
    #[arg(long, value_name = "NAME", default_value = "validation")]
    report: PathBuf,
}

/// Result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Passed,
    Failed,
    Skipped,
}

/// One row of the validation report.
#[derive(Debug, Serialize)]
struct ReportRow {
    broker: &'static str,
    what: &'static str,
    /// `exchange`, `paper` or `live`; `node` for a gateway check; `None` if nothing ran.
    environment: Option<&'static str>,
    outcome: Outcome,
    detail: String,
    ms: u128,
}

/// Returns the order types to try at a broker. `pair` is an OCO order.
fn order_types_for(broker: &str) -> &'static [&'static str] {
    match broker {
        "schwab" => &["market", "limit", "pair"],
        _ => &["market", "limit", "stop", "stop_limit", "bracket", "pair"],
    }
}

pub(super) async fn validate(options: ValidateArgs) -> Result<(), CliError> {
    let variables = staging::read_env_file(&options.env_file)?;
    // Check the report directory before placing any order.
    let dir = options.report.parent();
    let dir = dir.filter(|dir| !dir.as_os_str().is_empty());
    if let Some(dir) = dir.filter(|dir| !dir.is_dir()) {
        return Err(CliError(
            EX_USAGE,
            format!("directory {} does not exist", dir.display()),
        ));
    }
    let stop = StopSignal::install()?;
    let mut rows = Vec::new();
    for (name, staged) in staging::brokers_from_env(&variables, true) {
        let more = match staged {
            Ok(broker) => validate_broker(&options, name, &*broker, &stop).await,
            Err(reason) => {
                let skip = |what| row(name, what, None, Outcome::Skipped, &reason);
                order_types_for(name)
                    .iter()
                    .map(|what| skip(what))
                    .collect()
            }
        };
        for row in &more {
            outln!("{}", format_row(row));
        }
        rows.extend(more);
    }
    if stop.is_requested() {
        outln!("stopped: the remaining checks were skipped");
    }
    for found in node_check::check_variables(&variables).await {
        let outcome = match found.passed {
            Some(true) => Outcome::Passed,
            Some(false) => Outcome::Failed,
            None => Outcome::Skipped,
        };
        let env_name = found.passed.map(|_| "node");
        let row = row("node", found.subject, env_name, outcome, &found.detail);
        outln!("{}", format_row(&row));
        rows.push(row);
    }
    let notes = unused_variable_notes(&variables);
    notes.iter().for_each(|note| outln!("{note}"));
    let text = render_markdown(&rows, &notes);
    let json = serde_json::to_string_pretty(&rows).map_err(|error| error.to_string())?;
    for (end, text) in [("md", text), ("json", json)] {
        let path = options.report.with_extension(end);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        outln!("written to {}", path.display());
    }
    if stop.is_requested() {
        return Err("stopped".to_owned().into());
    }
    match rows.iter().any(|row| row.outcome == Outcome::Failed) {
        true => Err("some checks failed".to_owned().into()),
        false => Ok(()),
    }
}

fn row(
    broker: &'static str,
    what: &'static str,
    environment: Option<&'static str>,
    outcome: Outcome,
    detail: &str,
) -> ReportRow {
    ReportRow {
        broker,
        what,
        environment,
        outcome,
        detail: detail.to_owned(),
        ms: 0,
    }
}

fn format_row(row: &ReportRow) -> String {
    let sign = match row.outcome {
        Outcome::Passed => "✓",
        Outcome::Failed => "✗",
        Outcome::Skipped => "–",
    };
    let env_name = row.environment.unwrap_or("not run");
    format!(
        "{sign} {:<7} {:<10} {env_name:<9} {}",
        row.broker, row.what, row.detail
    )
}

fn render_markdown(rows: &[ReportRow], notes: &[String]) -> String {
    let mut text =
        "# Validation\n\nA row counts only for the environment that it names: `exchange` is a \
         simulation on this machine and says nothing about the broker.\n\n| broker | order | \
         environment | outcome | ms | detail |\n|---|---|---|---|---:|---|\n"
            .to_owned();
    for row in rows {
        let outcome = format!("{:?}", row.outcome).to_lowercase();
        let env_name = row.environment.unwrap_or("–");
        let detail = row.detail.replace('|', "\\|");
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "| {} | {} | {env_name} | {outcome} | {} | {detail} |",
            row.broker, row.what, row.ms
        );
    }
    for note in notes {
        let _ = write!(text, "\n{note}\n");
    }
    text
}

/// Returns notes about variables that are set but unused.
fn unused_variable_notes(variables: &BTreeMap<String, String>) -> Vec<String> {
    let redis = variables.contains_key("REDIS_URL");
    let redis = redis.then(|| "REDIS_URL is set but not used.".to_owned());
    redis.into_iter().collect()
}

/// Tries all order types at one broker. Anything bought is sold again.
async fn validate_broker(
    options: &ValidateArgs,
    name: &'static str,
    broker: &dyn Broker,
    stop: &StopSignal,
) -> Vec<ReportRow> {
    let all = |outcome, environment, reason: &str| {
        let rows = order_types_for(name).iter();
        rows.map(|what| row(name, what, environment, outcome, reason))
            .collect()
    };
    if stop.is_requested() {
        return all(Outcome::Skipped, None, "stopped");
    }
    let funds = match broker.account_snapshot().await {
        Ok(funds) => funds,
        Err(error) => return all(Outcome::Failed, None, &error.to_string()),
    };
    let env_name = environment_name(&funds);
    if env_name == "live" && !options.live {
        let reason = format!(
            "{} is a live account: pass --live to trade on it",
            funds.account_number
        );
        return all(Outcome::Skipped, None, &reason);
    }
    let (mut rows, mut price) = (Vec::new(), None);
    for what in order_types_for(name) {
        if stop.is_requested() {
            rows.push(row(name, what, None, Outcome::Skipped, "stopped"));
            continue;
        }
        let started_at = Instant::now();
        let trial = TrialOrder::new(broker, &options.symbol, stop);
        let result = match trial.run(what, &mut price).await {
            Err(reason) => Err(format!("{reason}; {}", trial.clean_up().await)),
            result => result,
        };
        let (outcome, detail) = match result {
            Ok(detail) => (Outcome::Passed, detail),
            Err(reason) => (Outcome::Failed, reason),
        };
        rows.push(ReportRow {
            ms: started_at.elapsed().as_millis(),
            ..row(name, what, Some(env_name), outcome, &detail)
        });
    }
    rows
}

pub(super) fn environment_name(funds: &AccountSnapshot) -> &'static str {
    match (funds.is_simulated, funds.is_live) {
        (true, _) => "exchange",
        (false, false) => "paper",
        (false, true) => "live",
    }
}

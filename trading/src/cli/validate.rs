//! The `validate` command, which places an order of each type at each broker and reports the
//! environment in which each ran.

use std::{collections::BTreeMap, fmt::Write, fs, path::PathBuf, time::Instant};

use clap::Args;
use serde::Serialize;
use time::OffsetDateTime;

use super::{
    CliError, USAGE_ERROR_EXIT_CODE, node_check,
    staging::{self, VariableError},
};
use crate::broker::{AccountSnapshot, Broker};

mod stop_signal;
mod trial_order;

use stop_signal::StopSignal;
use trial_order::TrialOrderRunner;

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
enum CheckOutcome {
    Passed,
    Failed,
    Skipped,
}

/// One row of the validation report.
#[derive(Debug, Serialize)]
struct ValidationReportRow {
    broker: &'static str,
    #[serde(rename = "what")]
    check_name: &'static str,
    /// Where the check ran: `exchange` (simulated), `paper` or `live`; `node` for a gateway check;
    /// `None` if nothing ran.
    environment: Option<&'static str>,
    outcome: CheckOutcome,
    detail: String,
    #[serde(rename = "ms")]
    duration_ms: u128,
}

/// Returns the order types to try at a broker. `pair` is an OCO order.
fn trial_order_types_for_broker(broker: &str) -> &'static [&'static str] {
    match broker {
        "schwab" => &["market", "limit", "pair"],
        _ => &["market", "limit", "stop", "stop_limit", "bracket", "pair"],
    }
}

pub(super) async fn run_validate_command(options: ValidateArgs) -> Result<(), CliError> {
    let variables = staging::read_env_file(&options.env_file)?;
    // Check the report directory before placing any order.
    let dir = options.report.parent();
    let dir = dir.filter(|dir| !dir.as_os_str().is_empty());
    if let Some(dir) = dir.filter(|dir| !dir.is_dir()) {
        return Err(CliError(
            USAGE_ERROR_EXIT_CODE,
            format!("directory {} does not exist", dir.display()),
        ));
    }
    let stop = StopSignal::install_handlers().map_err(|error| error.to_string())?;
    let (mut rows, mut has_broker_variables) = (Vec::new(), false);
    for (name, staged) in staging::brokers_from_env(&variables, true) {
        has_broker_variables |= !staging::broker_variables(&variables, name).is_empty();
        let more = match staged {
            Ok(broker) => validate_broker(&options, name, &*broker, &stop).await,
            Err(error) => {
                let reason = error.to_string();
                let outcome = match error {
                    VariableError::Missing(_) => CheckOutcome::Skipped,
                    VariableError::Malformed(_) => CheckOutcome::Failed,
                };
                trial_order_types_for_broker(name)
                    .iter()
                    .map(|what| build_report_row(name, what, None, outcome, &reason))
                    .collect()
            }
        };
        for row in &more {
            outln!("{}", format_row(row));
        }
        rows.extend(more);
    }
    if stop.is_stop_requested() {
        outln!("stopped: the remaining checks were skipped");
    }
    let has_run_order = rows.iter().any(|row| row.environment.is_some());
    for found in node_check::check_gateway_env_vars(&variables).await {
        let outcome = match found.has_passed {
            Some(true) => CheckOutcome::Passed,
            Some(false) => CheckOutcome::Failed,
            None => CheckOutcome::Skipped,
        };
        let env_name = found.has_passed.map(|_| "node");
        let row = build_report_row("node", found.report_label, env_name, outcome, &found.detail);
        outln!("{}", format_row(&row));
        rows.push(row);
    }
    let notes = env_var_notes(&variables);
    notes.iter().for_each(|note| outln!("{note}"));
    let text = render_markdown(&rows, &notes);
    let json = serde_json::to_string_pretty(&rows).map_err(|error| error.to_string())?;
    for (end, text) in [("md", text), ("json", json)] {
        let path = options.report.with_extension(end);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        outln!("written to {}", path.display());
    }
    if stop.is_stop_requested() {
        return Err("stopped".to_owned().into());
    }
    match rows.iter().any(|row| row.outcome == CheckOutcome::Failed) {
        true => Err("some checks failed".to_owned().into()),
        false if has_broker_variables && !has_run_order => {
            Err("no order ran; the report says why".to_owned().into())
        }
        false => Ok(()),
    }
}

fn build_report_row(
    broker: &'static str,
    check_name: &'static str,
    environment: Option<&'static str>,
    outcome: CheckOutcome,
    detail: &str,
) -> ValidationReportRow {
    ValidationReportRow {
        broker,
        check_name,
        environment,
        outcome,
        detail: detail.to_owned(),
        duration_ms: 0,
    }
}

fn format_row(row: &ValidationReportRow) -> String {
    let sign = match row.outcome {
        CheckOutcome::Passed => "✓",
        CheckOutcome::Failed => "✗",
        CheckOutcome::Skipped => "–",
    };
    let env_name = row.environment.unwrap_or("not run");
    format!(
        "{sign} {:<7} {:<10} {env_name:<9} {}",
        row.broker, row.check_name, row.detail
    )
}

fn render_markdown(rows: &[ValidationReportRow], notes: &[String]) -> String {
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
            row.broker, row.check_name, row.duration_ms
        );
    }
    for note in notes {
        let _ = write!(text, "\n{note}\n");
    }
    text
}

/// Returns notes about variables that are set but unused, or that only a real broker needs.
fn env_var_notes(variables: &BTreeMap<String, String>) -> Vec<String> {
    let redis = variables.contains_key("REDIS_URL");
    let redis = redis.then(|| "REDIS_URL is set but not used.".to_owned());
    let is_set = |name: &str| variables.get(name).is_some_and(|it| !it.is_empty());
    let ibkr = ["IBKR_KEY_ID", "IBKR_IP"]
        .into_iter()
        .filter(|name| is_set("IBKR_CREDENTIAL") && !is_set(name))
        .map(|name| format!("{name} is not set, but IBKR needs it."));
    redis.into_iter().chain(ibkr).collect()
}

/// Tries all order types at one broker. Anything bought is sold again.
async fn validate_broker(
    options: &ValidateArgs,
    name: &'static str,
    broker: &dyn Broker,
    stop: &StopSignal,
) -> Vec<ValidationReportRow> {
    let all = |outcome, environment, reason: &str| {
        let rows = trial_order_types_for_broker(name).iter();
        rows.map(|what| build_report_row(name, what, environment, outcome, reason))
            .collect()
    };
    if stop.is_stop_requested() {
        return all(CheckOutcome::Skipped, None, "stopped");
    }
    let funds = match broker.fetch_account_snapshot().await {
        Ok(funds) => funds,
        Err(error) => return all(CheckOutcome::Failed, None, &error.to_string()),
    };
    let env_name = environment_name(&funds);
    if env_name == "live" && !options.live {
        let reason = format!(
            "{} is a live account: pass --live to trade on it",
            funds.account_number
        );
        return all(CheckOutcome::Skipped, None, &reason);
    }
    // If the hours are unknown, the orders show whether the market is open.
    if let Ok(Some(hours)) = broker.fetch_current_market_hours().await
        && let Some(wait) = hours.market_closed_message(OffsetDateTime::now_utc())
    {
        let reason = format!("the market is closed, and an order {wait}: try again then");
        return all(CheckOutcome::Skipped, None, &reason);
    }
    let (mut rows, mut price) = (Vec::new(), None);
    for what in trial_order_types_for_broker(name) {
        if stop.is_stop_requested() {
            rows.push(build_report_row(
                name,
                what,
                None,
                CheckOutcome::Skipped,
                "stopped",
            ));
            continue;
        }
        let started_at = Instant::now();
        let trial = TrialOrderRunner::new(broker, &options.symbol, stop);
        let (outcome, detail) = match trial.run(what, &mut price).await {
            Ok(detail) => (CheckOutcome::Passed, detail),
            Err(error) => (
                CheckOutcome::Failed,
                format!("{error}; {}", trial.clean_up().await),
            ),
        };
        rows.push(ValidationReportRow {
            duration_ms: started_at.elapsed().as_millis(),
            ..build_report_row(name, what, Some(env_name), outcome, &detail)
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

//! The command that places orders of all kinds at all brokers, with a report that says where each
//! of them ran.

use std::{collections::BTreeMap, fmt::Write, fs, path::PathBuf, time::Instant};

use clap::Args;
use serde::Serialize;

use super::{EX_USAGE, Failed, node_check, staging};
use crate::broker::{Broker, Funds};

mod stop_signal;
mod trial_order;

use stop_signal::Stop;
use trial_order::Try;

#[derive(Args)]
pub(super) struct Validate {
    /// The variables of the environment; `docs/brokers.md` names them
    #[arg(long, value_name = "FILE", default_value = ".env.staging")]
    env_file: PathBuf,
    /// What is bought and sold
    #[arg(long, default_value = "AAPL")]
    symbol: String,
    /// Also trade where it is about real money
    #[arg(long)]
    live: bool,
    /// Where the report goes: NAME.md and NAME.json
    #[arg(long, value_name = "NAME", default_value = "validation")]
    report: PathBuf,
}

/// What came of something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Passed,
    Failed,
    Skipped,
}

/// A line of the report.
#[derive(Debug, Serialize)]
struct Row {
    broker: &'static str,
    what: &'static str,
    /// `exchange`, `paper` or `live`, or `node` for what is no order; none, if nothing ran.
    environment: Option<&'static str>,
    outcome: Outcome,
    detail: String,
    ms: u128,
}

/// Which kinds of orders are tried at a broker. A pair closes what is held, with a profit or by a stop.
fn kinds(broker: &str) -> &'static [&'static str] {
    match broker {
        "schwab" => &["market", "limit", "pair"],
        _ => &["market", "limit", "stop", "stop_limit", "bracket", "pair"],
    }
}

pub(super) async fn validate(options: Validate) -> Result<(), Failed> {
    let variables = staging::read(&options.env_file)?;
    // Later it would be too late.
    let folder = options.report.parent();
    let folder = folder.filter(|folder| !folder.as_os_str().is_empty());
    if let Some(folder) = folder.filter(|folder| !folder.is_dir()) {
        return Err(Failed(
            EX_USAGE,
            format!("there is no folder {}", folder.display()),
        ));
    }
    let stop = Stop::listen()?;
    let mut rows = Vec::new();
    for (name, staged) in staging::brokers(&variables, true) {
        let more = match staged {
            Ok(broker) => at_broker(&options, name, &*broker, &stop).await,
            Err(why) => {
                let skip = |what| row(name, what, None, Outcome::Skipped, &why);
                kinds(name).iter().map(|what| skip(what)).collect()
            }
        };
        for row in &more {
            say!("{}", line(row));
        }
        rows.extend(more);
    }
    if stop.is_asked() {
        say!("stopped: the rest was not tried");
    }
    for found in node_check::look(&variables).await {
        let outcome = match found.is_good {
            Some(true) => Outcome::Passed,
            Some(false) => Outcome::Failed,
            None => Outcome::Skipped,
        };
        let place = found.is_good.map(|_| "node");
        let row = row("node", found.what, place, outcome, &found.detail);
        say!("{}", line(&row));
        rows.push(row);
    }
    let notes = notes(&variables);
    notes.iter().for_each(|note| say!("{note}"));
    let text = markdown(&rows, &notes);
    let json = serde_json::to_string_pretty(&rows).map_err(|error| error.to_string())?;
    for (end, text) in [("md", text), ("json", json)] {
        let path = options.report.with_extension(end);
        fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        say!("written to {}", path.display());
    }
    if stop.is_asked() {
        return Err("stopped".to_owned().into());
    }
    match rows.iter().any(|row| row.outcome == Outcome::Failed) {
        true => Err("not all went well".to_owned().into()),
        false => Ok(()),
    }
}

fn row(
    broker: &'static str,
    what: &'static str,
    environment: Option<&'static str>,
    outcome: Outcome,
    detail: &str,
) -> Row {
    Row {
        broker,
        what,
        environment,
        outcome,
        detail: detail.to_owned(),
        ms: 0,
    }
}

fn line(row: &Row) -> String {
    let sign = match row.outcome {
        Outcome::Passed => "✓",
        Outcome::Failed => "✗",
        Outcome::Skipped => "–",
    };
    let place = row.environment.unwrap_or("not run");
    format!(
        "{sign} {:<7} {:<10} {place:<9} {}",
        row.broker, row.what, row.detail
    )
}

fn markdown(rows: &[Row], notes: &[String]) -> String {
    let mut text = "# Validation\n\nA row counts only for the environment that it names: `exchange` is play money on this \
                    machine and says nothing about the broker.\n\n\
                    | broker | order | environment | outcome | ms | detail |\n|---|---|---|---|---:|---|\n"
        .to_owned();
    for row in rows {
        let outcome = format!("{:?}", row.outcome).to_lowercase();
        let place = row.environment.unwrap_or("–");
        let detail = row.detail.replace('|', "\\|");
        // A text takes all that is written to it.
        let _ = writeln!(
            text,
            "| {} | {} | {place} | {outcome} | {} | {detail} |",
            row.broker, row.what, row.ms
        );
    }
    for note in notes {
        let _ = write!(text, "\n{note}\n");
    }
    text
}

/// What is said of variables that nothing needs.
fn notes(variables: &BTreeMap<String, String>) -> Vec<String> {
    let redis = variables.contains_key("REDIS_URL");
    let redis = redis.then(|| "REDIS_URL is set, and nothing needs it.".to_owned());
    redis.into_iter().collect()
}

/// All kinds of orders at one broker. What is bought is sold again.
async fn at_broker(
    options: &Validate,
    name: &'static str,
    broker: &dyn Broker,
    stop: &Stop,
) -> Vec<Row> {
    let all = |outcome, environment, why: &str| {
        let rows = kinds(name).iter();
        rows.map(|what| row(name, what, environment, outcome, why))
            .collect()
    };
    if stop.is_asked() {
        return all(Outcome::Skipped, None, "stopped");
    }
    let funds = match broker.funds().await {
        Ok(funds) => funds,
        Err(failure) => return all(Outcome::Failed, None, &failure.to_string()),
    };
    let place = environment(&funds);
    if place == "live" && !options.live {
        let why = format!("{} is about real money: --live trades there", funds.number);
        return all(Outcome::Skipped, None, &why);
    }
    let (mut rows, mut price) = (Vec::new(), None);
    for what in kinds(name) {
        if stop.is_asked() {
            rows.push(row(name, what, None, Outcome::Skipped, "stopped"));
            continue;
        }
        let begun = Instant::now();
        let tried = Try::new(broker, &options.symbol, stop);
        let done = match tried.order(what, &mut price).await {
            Err(why) => Err(format!("{why}; {}", tried.clean().await)),
            done => done,
        };
        let (outcome, detail) = match done {
            Ok(detail) => (Outcome::Passed, detail),
            Err(why) => (Outcome::Failed, why),
        };
        rows.push(Row {
            ms: begun.elapsed().as_millis(),
            ..row(name, what, Some(place), outcome, &detail)
        });
    }
    rows
}

pub(super) fn environment(funds: &Funds) -> &'static str {
    match (funds.is_play, funds.is_live) {
        (true, _) => "exchange",
        (false, false) => "paper",
        (false, true) => "live",
    }
}

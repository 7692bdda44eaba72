//! `tidings cluster rebalance`: starts a rebalance on the local node, and follows it to its end.

use std::{process::ExitCode, time::Duration};

use tidings_dataplane::rebalance::{Availability, Outcome};

use super::{
    CliError,
    admin::{self, TargetNode},
    args::RebalanceArgs,
    output::{escape_lines, format_table},
    print_output, write_output,
};
use crate::{
    auth::admin_rpc::REBALANCE_PATH,
    http::bodies::rebalance::{RebalanceBody, StartRebalanceRequest, StoppedRebalanceBody},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the command. Its exit code is 1 if the nodes remain uneven.
pub(super) fn run(args: &RebalanceArgs) -> Result<ExitCode, CliError> {
    let target = &args.target;
    if args.stop {
        let output =
            admin::query_node_and_format_response(target, "DELETE", REBALANCE_PATH, format_stop);
        return print_output(&output?);
    }
    let node = TargetNode::resolve(target)?;
    let request = serde_json::to_value(StartRebalanceRequest { rate: args.rate }).ok();
    admin::send_request(&node, "POST", REBALANCE_PATH, request)?;
    let mut last_line = String::new();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let response = admin::send_request(&node, "GET", REBALANCE_PATH, None)?;
        let progress: RebalanceBody = admin::parse_response(&response)?;
        if let Some(outcome) = &progress.outcome {
            write_output(&admin::format_response(target, &response, format_result)?)?;
            return Ok(match outcome == Outcome::Balanced.name() {
                true => ExitCode::SUCCESS,
                false => ExitCode::FAILURE,
            });
        }
        let line = format_progress(&progress);
        if !target.json && !progress.nodes.is_empty() && line != last_line {
            eprintln!("{}", escape_lines(&line));
            last_line = line;
        }
    }
}

fn format_stop(response: &StoppedRebalanceBody) -> String {
    match response.was_running {
        true => "the rebalance is stopping\n".to_owned(),
        false => "no rebalance is running\n".to_owned(),
    }
}

fn format_progress(progress: &RebalanceBody) -> String {
    let nodes = progress.nodes.iter();
    let loads: Vec<_> = nodes
        .map(|node| match node.state == Availability::Ready.name() {
            true => format!("{} {}", node.name, node.clients),
            false => format!("{} {}", node.name, node.state),
        })
        .collect();
    format!(
        "{} reconnects; clients: {}",
        progress.reconnects,
        loads.join(", ")
    )
}

fn format_result(result: &RebalanceBody) -> String {
    let nodes = result.nodes.iter();
    let rows: Vec<_> = nodes
        .map(|node| {
            let [before, clients, share] =
                [node.before, node.clients, node.share].map(|it| it.to_string());
            [
                node.name.clone(),
                node.state.clone(),
                before,
                clients,
                share,
            ]
        })
        .collect();
    format!(
        "{}{} after {} reconnects: {}\n",
        format_table(["NODE", "STATE", "BEFORE", "CLIENTS", "SHARE"], &rows),
        result.outcome.as_deref().unwrap_or_default(),
        result.reconnects,
        result.message.as_deref().unwrap_or_default(),
    )
}

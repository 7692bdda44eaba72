//! `tidings tail`: prints the cluster's activity until it is interrupted.

use std::{
    io::{self, Write},
    process::ExitCode,
    time::{Duration, UNIX_EPOCH},
};

use serde_json::{Value, json};
use tidings_common::log_line::escape;

use super::{CliError, admin, args::TailArgs};
use crate::app::admin_rpc::TAIL_PATH;

/// Polls the node and prints its lines. Returns only if the node or the output is gone.
pub(super) fn run(args: &TailArgs) -> Result<ExitCode, CliError> {
    let node = admin::TargetNode::resolve(&args.target)?;
    let mut request = json!({ "user": args.user, "room": args.room, "payloads": args.payloads });
    let mut unreachable_nodes: Vec<Value> = Vec::new();
    loop {
        let response = admin::send_request(&node, "POST", TAIL_PATH, Some(request.clone()))?;
        request["watch"] = response["watch"].clone();
        let already_reported = std::mem::take(&mut unreachable_nodes);
        for line in response["lines"].as_array().into_iter().flatten() {
            if line["kind"] == "unreachable" {
                unreachable_nodes.push(line["node"].clone());
                if already_reported.contains(&line["node"]) {
                    continue;
                }
            }
            let text = match args.target.json {
                true => line.to_string(),
                false => format_line(line),
            };
            writeln!(io::stdout(), "{}", escape(&text)).map_err(CliError::WriteOutput)?;
        }
    }
}

fn format_line(line: &Value) -> String {
    let text = |name: &str| line[name].as_str();
    let at = UNIX_EPOCH + Duration::from_millis(line["atMs"].as_u64().unwrap_or_default());
    let (node, kind) = (
        text("node").unwrap_or_default(),
        text("kind").unwrap_or_default(),
    );
    let mut parts = vec![format!(
        "{} {node} {kind:10}",
        humantime::format_rfc3339_millis(at)
    )];
    parts.extend(
        text("namespace")
            .filter(|it| *it != "/")
            .map(|it| format_field("namespace", it)),
    );
    for name in ["user", "socket", "event"] {
        parts.extend(text(name).map(|it| format_field(name, it)));
    }
    let rooms = line["rooms"].as_array().into_iter().flatten();
    parts.extend(
        rooms
            .filter_map(Value::as_str)
            .map(|it| format_field("room", it)),
    );
    let more = if line["partial"] == true { "+" } else { "" };
    parts.extend(
        line["recipients"]
            .as_u64()
            .map(|it| format!("recipients={it}{more}")),
    );
    parts.extend(text("detail").map(|it| format!("({it})")));
    parts.extend(text("payload").map(str::to_owned));
    parts.join(" ")
}

/// Quotes a value with whitespace, so that a stray space in a name is visible.
fn format_field(name: &str, value: &str) -> String {
    match value.contains(char::is_whitespace) {
        true => format!("{name}={value:?}"),
        false => format!("{name}={value}"),
    }
}

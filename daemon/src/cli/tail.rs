//! `tidings tail`: prints the cluster's activity until it is interrupted.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use serde_json::Value;
use tidings_common::{
    log_line::escape,
    tail::{Kind, Line},
};
use tidings_util::timestamp::format_rfc3339;

use super::{CliError, admin, args::TailArgs};
use crate::{
    auth::admin_rpc::TAIL_PATH,
    http::bodies::{TailBody, TailRequest},
    json::to_json,
};

/// Polls the node and prints its lines. Returns only if the node or the output is gone.
pub(super) fn run(args: &TailArgs) -> Result<ExitCode, CliError> {
    let node = admin::TargetNode::resolve(&args.target)?;
    let mut request = TailRequest {
        user: args.user.as_deref(),
        room: args.room.as_deref(),
        payloads: args.payloads,
        watch: None,
    };
    let mut unreachable_nodes: Vec<String> = Vec::new();
    loop {
        let response = admin::send_request(&node, "POST", TAIL_PATH, Some(to_json(&request)))?;
        let response: TailBody<Value> = admin::parse_response(&response)?;
        request.watch = Some(response.watch);
        let already_reported = std::mem::take(&mut unreachable_nodes);
        for json in &response.lines {
            let line: Line = admin::parse_response(json)?;
            if line.kind == Kind::Unreachable {
                unreachable_nodes.push(line.node.clone());
                if already_reported.contains(&line.node) {
                    continue;
                }
            }
            let text = match args.target.json {
                true => json.to_string(),
                false => format_line(&line),
            };
            writeln!(io::stdout(), "{}", escape(&text)).map_err(CliError::WriteOutput)?;
        }
    }
}

fn format_line(line: &Line) -> String {
    let at = format_rfc3339(line.at_ms);
    let kind = to_json(line.kind);
    let kind = kind.as_str().unwrap_or_default();
    let mut parts = vec![format!("{at} {} {kind:10}", line.node)];
    let namespace = line.namespace.as_deref().filter(|it| *it != "/");
    parts.extend(namespace.map(|it| format_field("namespace", it)));
    for (name, value) in [
        ("user", &line.user),
        ("socket", &line.socket),
        ("event", &line.event),
    ] {
        parts.extend(value.as_ref().map(|it| format_field(name, it)));
    }
    parts.extend(line.rooms.iter().map(|it| format_field("room", it)));
    let more = if line.partial { "+" } else { "" };
    parts.extend(line.recipients.map(|it| format!("recipients={it}{more}")));
    parts.extend(line.detail.as_ref().map(|it| format!("({it})")));
    parts.extend(line.payload.clone());
    parts.join(" ")
}

/// Quotes a value with whitespace, so that a stray space in a name is visible.
fn format_field(name: &str, value: &str) -> String {
    match value.contains(char::is_whitespace) {
        true => format!("{name}={value:?}"),
        false => format!("{name}={value}"),
    }
}

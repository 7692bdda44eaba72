//! `tidings cluster`: key generation and cluster status.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use serde_json::Value;
use tidings_cluster::ClusterKey;

use super::{CliError, admin, args::ClusterCommand, output::format_table};
use crate::{
    app::{admin_rpc, channel_summary::describe_differing_channels},
    files,
};

/// Error from `tidings cluster key`.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterKeyError {
    /// Generating the key failed.
    #[error(transparent)]
    GenerateKey(#[from] tidings_cluster::KeyError),
    /// Writing the key failed. An existing file is never overwritten.
    #[error("cannot write {}: {error}{}", file.display(), existing_key_file_hint(error))]
    WriteKeyFile { file: PathBuf, error: io::Error },
}

/// Runs a `tidings cluster` subcommand and returns its output.
pub(super) fn run(command: ClusterCommand) -> Result<String, CliError> {
    match command {
        ClusterCommand::Key { file: None } => {
            Ok(ClusterKey::generate().map_err(ClusterKeyError::from)?)
        }
        ClusterCommand::Key { file: Some(file) } => {
            let text = ClusterKey::generate().map_err(ClusterKeyError::from)?;
            let written =
                files::create_private_file(&file).and_then(|mut it| it.write_all(text.as_bytes()));
            written.map_err(|error| ClusterKeyError::WriteKeyFile {
                file: file.clone(),
                error,
            })?;
            Ok(format!(
                "wrote {}\nCopy it to every node, make it readable only by the daemon, and set \
                 cluster.key. Anyone who has this key can join the cluster.\n",
                file.display()
            ))
        }
        ClusterCommand::Status(target) => admin::query_node_and_format_response(
            &target,
            "GET",
            admin_rpc::CLUSTER_STATUS_PATH,
            format_status,
        ),
        ClusterCommand::Slots(target) => admin::query_node_and_format_response(
            &target,
            "GET",
            admin_rpc::CLUSTER_SLOTS_PATH,
            format_slot_ownership,
        ),
        ClusterCommand::Forget { id, target } => {
            let slots =
                admin::send_request_to_running_node(&target, "GET", admin_rpc::CLUSTER_SLOTS_PATH)?;
            if let Some(warning) = live_node_warning(&slots, &id) {
                eprintln!("{warning}");
            }
            let path = admin_rpc::FORGET_NODE_PATH_PREFIX.to_owned() + &id;
            admin::query_node_and_format_response(&target, "POST", &path, |response| {
                let id = response["forgotten"].as_str().unwrap_or_default();
                match response["wasCounted"].as_bool() {
                    Some(false) => {
                        format!(
                            "{id} was not a quorum member; check the id with `tidings cluster \
                             slots`\n"
                        )
                    }
                    _ => format!("{id} was removed from the quorum\n"),
                }
            })
        }
    }
}

/// Returns a warning if the node to forget is a live peer, given the status of the slots.
fn live_node_warning(slots: &Value, id: &str) -> Option<String> {
    let id = id.to_ascii_lowercase();
    let node = slots["counted"]
        .as_array()?
        .iter()
        .find(|node| node["id"] == id)?;
    let name = node["name"].as_str().unwrap_or(&id);
    (node["alive"] == true && slots["node"] != id).then(|| {
        format!(
            "warning: {name} is alive. It gives up its replicas and rejoins under a new id; forget \
             no other node until it has. To remove a running node, stop it instead"
        )
    })
}

fn existing_key_file_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AlreadyExists => "; refusing to overwrite a key that nodes may be using",
        _ => "",
    }
}

/// Formats slot ownership as a table with one row per quorum member.
fn format_slot_ownership(response: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let owned_by = |id: &Value| {
        let slots = response["slots"].as_array().into_iter().flatten();
        slots.filter(|slot| slot["owner"] == *id).count()
    };
    let nodes = response["counted"].as_array().into_iter().flatten();
    let rows: Vec<_> = nodes
        .map(|node| {
            let state = match (node["ready"] == true, node["alive"] == true) {
                (true, _) => "ready",
                (false, true) => "alive",
                (false, false) => "away",
            };
            let slots = owned_by(&node["id"]).to_string();
            [
                text(&node["id"]),
                text(&node["name"]),
                state.to_owned(),
                slots,
            ]
        })
        .collect();
    let mut output = format_table(["ID", "NODE", "STATE", "SLOTS"], &rows);
    let unowned = owned_by(&Value::Null);
    if unowned > 0 {
        output += &format!("{unowned} slots have no owner\n");
    }
    let under_replicated = response["figures"]["underCopiedSlots"]
        .as_f64()
        .unwrap_or_default();
    if under_replicated > 0.0 {
        output += &format!("{under_replicated} slots of this node are under-replicated\n");
    }
    output
}

/// Formats the cluster status as a table with one row per node.
fn format_status(response: &Value) -> String {
    let own = &response["node"];
    if response["clustered"] != true {
        let name = own["name"].as_str().unwrap_or_default();
        return format!("{name} is a standalone node: cluster.key is not set\n");
    }
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    };
    let yes_or_no = |value: &Value| if *value == true { "yes" } else { "no" }.to_owned();
    let mut rows = vec![[
        format!("{} (this node)", text(&own["name"])),
        text(&own["address"]),
        text(&own["version"]),
        text(&own["state"]),
        text(&own["connections"]),
        "-".to_owned(),
        text(&own["rooms"]),
        yes_or_no(&own["acknowledgedByAll"]),
        "-".to_owned(),
    ]];
    for peer in response["peers"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default()
    {
        let state = match (peer["alive"] == true, peer["state"] == "left") {
            (true, _) | (_, true) => text(&peer["state"]),
            (false, false) => "dead".to_owned(),
        };
        let link = match (peer["linked"] == true, peer["heard"] == true) {
            (true, true) => peer["roundTripMs"]
                .as_f64()
                .map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms")),
            (true, false) => "outbound only".to_owned(),
            (false, true) => "inbound only".to_owned(),
            (false, false) => "none".to_owned(),
        };
        let link = match peer["relayedVia"].as_str() {
            Some(via) => format!("{link} via {via}"),
            None => link,
        };
        // The last known values of a dead node are outdated.
        let if_alive = |cell: String| match peer["alive"] == true {
            true => cell,
            false => "-".to_owned(),
        };
        rows.push([
            text(&peer["name"]),
            text(&peer["address"]),
            text(&peer["version"]),
            state,
            if_alive(text(&peer["connections"])),
            link,
            if_alive(text(&peer["rooms"])),
            if_alive(yes_or_no(&peer["inStep"])),
            text(&peer["waitingBytes"]),
        ]);
    }
    let mut output = format_table(
        [
            "NODE", "ADDRESS", "VERSION", "STATE", "CLIENTS", "LINK", "ROOMS", "IN STEP", "WAITING",
        ],
        &rows,
    );
    for difference in describe_differing_channels(response) {
        output += &format!("{difference}\n");
    }
    output
}

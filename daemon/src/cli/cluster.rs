//! `tidings cluster`: key generation, cluster status, and changes of membership.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

use serde::Serialize;
use tidings_cluster::{
    ClusterKey,
    link_quality::{MAX_SUPPORTED_LOSS, MAX_SUPPORTED_ROUND_TRIP},
};
use tidings_common::{files, version::join_commit};

use super::{
    CliError, admin,
    args::{ClusterCommand, TargetNodeArgs},
    output::format_table,
    print_output, rebalance,
};
use crate::{
    auth::admin_rpc,
    http::bodies::{
        cluster::{CLEANLY_STOPPED_PEER_STATE, ClusterBody, PeerBody},
        slots::{RemovedMemberBody, SlotsBody},
    },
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

/// The result of `tidings cluster reset`.
#[derive(Serialize)]
struct ResetOutput {
    /// The former store, unless there was none.
    copy: Option<PathBuf>,
}

/// Runs a `tidings cluster` subcommand.
pub(super) fn run(command: ClusterCommand) -> Result<ExitCode, CliError> {
    let output = match command {
        ClusterCommand::Rebalance(args) => return rebalance::run(&args),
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
        ClusterCommand::Reset(target) => reset(&target),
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
            if let Some(warning) = live_node_warning(&admin::parse_response(&slots)?, &id) {
                tidings_common::stderr::print_lines(tracing::Level::WARN, &warning);
            }
            let path = admin_rpc::FORGET_NODE_PATH_PREFIX.to_owned() + &id;
            admin::query_node_and_format_response(&target, "POST", &path, format_removal)
        }
    };
    print_output(&output?)
}

/// Moves a stopped node's store aside, so that the node starts blank.
fn reset(target: &TargetNodeArgs) -> Result<String, CliError> {
    let node = admin::TargetNode::resolve(target)?;
    let settings = &node.settings()?.node;
    let store = settings.store_dir();
    let moved = admin::check_data_dir(&settings.data_dir)
        .and_then(|()| Ok(tidings_storage::set_store_aside(&store)?));
    let output = ResetOutput {
        copy: moved.map_err(admin::AdminError::from)?,
    };
    Ok(admin::format_output(target, &output, |it| match &it.copy {
        None => format!("{} does not exist; the node is blank\n", store.display()),
        Some(copy) => format!(
            "moved the history, sessions, users and keys to {}\nStart the node, which then joins \
             the cluster of its seeds. To undo this, stop it, reset it again, and rename that \
             directory to {}.\n",
            copy.display(),
            store.display()
        ),
    }))
}

fn format_removal(removed: &RemovedMemberBody) -> String {
    let id = &removed.node_id;
    match removed.was_in_roster {
        false => {
            format!("{id} was not a quorum member; check the id with `tidings cluster slots`\n")
        }
        true => format!("{id} was removed from the quorum\n"),
    }
}

/// Returns a warning if the node to forget is a live peer, given the status of the slots.
fn live_node_warning(slots: &SlotsBody, id: &str) -> Option<String> {
    let id = id.to_ascii_lowercase();
    let node = slots.roster.iter().find(|node| node.id == id)?;
    let name = node.name.as_deref().unwrap_or(&id);
    (node.is_alive && slots.node_id != id).then(|| {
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
fn format_slot_ownership(response: &SlotsBody) -> String {
    let owned_by = |id: Option<&str>| {
        let slots = response.slots.iter();
        slots.filter(|slot| slot.owner.as_deref() == id).count()
    };
    let nodes = response.roster.iter();
    let rows: Vec<_> = nodes
        .map(|node| {
            let state = match (node.is_ready, node.is_alive) {
                (true, _) => "ready",
                (false, true) => "alive",
                (false, false) => "away",
            };
            let slots = owned_by(Some(&node.id)).to_string();
            [
                node.id.clone(),
                node.name.as_deref().unwrap_or("-").to_owned(),
                state.to_owned(),
                slots,
            ]
        })
        .collect();
    let mut output = format_table(["ID", "NODE", "STATE", "SLOTS"], &rows);
    let unowned = owned_by(None);
    if unowned > 0 {
        output += &format!("{unowned} slots have no owner\n");
    }
    let under_replicated = response.under_replicated_slots().unwrap_or_default();
    if under_replicated > 0.0 {
        output += &format!("{under_replicated} slots of this node are under-replicated\n");
    }
    output
}

/// Formats the cluster status as a table with one row per node.
fn format_status(response: &ClusterBody) -> String {
    let own = &response.node;
    let (true, Some(membership)) = (response.is_clustered, &own.membership) else {
        return format!(
            "{} is a standalone node: cluster.key is not set\n",
            own.name
        );
    };
    let mut rows = vec![[
        format!("{} (this node)", own.name),
        membership.address.clone(),
        join_commit(&own.version, own.commit.as_deref()),
        membership.state.clone(),
        own.connections.to_string(),
        "-".to_owned(),
        "-".to_owned(),
        membership.rooms.to_string(),
        yes_or_no(membership.is_acknowledged_by_all),
        "-".to_owned(),
    ]];
    rows.extend(response.peers.iter().flatten().map(peer_row));
    let mut output = format_table(
        [
            "NODE", "ADDRESS", "VERSION", "STATE", "CLIENTS", "LINK", "LOSS", "ROOMS", "IN STEP",
            "WAITING",
        ],
        &rows,
    );
    let missing = describe_missing_nodes(response).into_iter();
    for problem in &response.join_problems {
        output += &format!("not ready: {problem}\n");
    }
    let refusals = response.refusals.iter().cloned();
    for warning in missing
        .chain(refusals)
        .chain(describe_unsupported_links(response))
    {
        output += &format!("warning: {warning}\n");
    }
    for difference in describe_differing_channels(response) {
        output += &format!("{difference}\n");
    }
    output
}

fn peer_row(peer: &PeerBody) -> [String; 10] {
    let state = match peer.is_alive || peer.state == CLEANLY_STOPPED_PEER_STATE {
        true => peer.state.clone(),
        false => "dead".to_owned(),
    };
    let link = match (peer.has_outbound_link, peer.has_inbound_link) {
        (true, true) => peer
            .round_trip_ms
            .map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms")),
        (true, false) => "outbound only".to_owned(),
        (false, true) => "inbound only".to_owned(),
        (false, false) => "none".to_owned(),
    };
    let link = match &peer.relayed_via {
        Some(via) => format!("{link} via {via}"),
        None => link,
    };
    // The last known values of a dead node are outdated.
    let if_alive = |cell: String| match peer.is_alive {
        true => cell,
        false => "-".to_owned(),
    };
    [
        peer.name.clone(),
        peer.address.clone(),
        join_commit(&peer.version, peer.commit.as_deref()),
        state,
        if_alive(peer.connections.to_string()),
        link,
        peer.packet_loss
            .map_or_else(|| "-".to_owned(), format_percentage),
        if_alive(peer.rooms.to_string()),
        if_alive(yes_or_no(peer.are_rooms_synced)),
        peer.queued_bytes.to_string(),
    ]
}

fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

pub(super) fn format_percentage(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Returns a sentence about the missing nodes, with the ids that `tidings cluster forget` takes.
pub(super) fn describe_missing_nodes(status: &ClusterBody) -> Option<String> {
    // A node without a cluster links to nobody, and its own count is among its problems.
    let is_blank = status.id.is_none() && !status.join_problems.is_empty();
    let missing = status
        .missing
        .as_ref()
        .filter(|it| it.count > 0 && !is_blank)?;
    let mut sentence = format!(
        "the cluster lacks {} of its {} nodes",
        missing.count, missing.expected
    );
    for member in &missing.members {
        let name = member.name.as_deref().unwrap_or("a member");
        sentence += &format!("; {name} (id {}) is away", member.id);
    }
    Some(sentence)
}

/// Returns a sentence for each loss or round trip that is outside the supported range.
pub(super) fn describe_unsupported_links(status: &ClusterBody) -> Vec<String> {
    let mut sentences = Vec::new();
    for peer in status.peers.iter().flatten() {
        let name = &peer.name;
        if let Some(loss) = peer.packet_loss.filter(|_| peer.has_high_loss) {
            let [loss, max] = [loss, MAX_SUPPORTED_LOSS].map(format_percentage);
            sentences.push(format!(
                "the link to {name} loses {loss} of its packets; up to {max} is supported"
            ));
        }
        if let Some(ms) = peer.round_trip_ms.filter(|_| peer.has_high_round_trip) {
            let max = MAX_SUPPORTED_ROUND_TRIP.as_millis();
            sentences.push(format!(
                "the round trip to {name} takes {ms:.0} ms; up to {max} ms is supported"
            ));
        }
    }
    sentences
}

/// Returns a sentence for each channel that differs on a peer.
pub(super) fn describe_differing_channels(status: &ClusterBody) -> Vec<String> {
    let mut sentences = Vec::new();
    for peer in status.peers.iter().flatten() {
        for channel in peer.differing_channels.iter().flatten() {
            let (peer, name) = (&peer.name, &channel.name);
            let [here, there] =
                [&channel.here, &channel.there].map(|it| it.as_deref().unwrap_or("missing"));
            sentences.push(match here == there {
                true => format!("channel {name} differs: it has other settings on {peer}"),
                false => format!("channel {name} differs: it is {here} here and {there} on {peer}"),
            });
        }
    }
    sentences
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_responses_with_missing_and_unknown_fields() {
        let status = json!({
            "clustered": true,
            "node": { "name": "a", "state": "ready", "unknown": 1 },
            "peers": [{ "name": "b", "alive": true, "linked": true, "unknown": 1 }],
        });
        let output = format_status(&admin::parse_response(&status).unwrap());
        for cell in ["a (this node)", "ready", "outbound only"] {
            assert!(output.contains(cell), "{output}");
        }
        let removed = json!({ "forgotten": "b", "wasCounted": true, "unknown": 1 });
        let removed = admin::parse_response(&removed).unwrap();
        assert_eq!(format_removal(&removed), "b was removed from the quorum\n");
    }
}

//! PURE: a short summary of a node's channels, which nodes gossip to find differences between them.
//!
//! A summary is a JSON object with the class and a digest of each channel. Releases must agree on
//! the digest, so a new setting may enter it only where it differs from its default.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings_cluster::proto::RoomKey;
use tidings_config::Channel;

/// Size at which the remaining channels share one entry, so that a summary fits a gossip message.
const MAX_SUMMARY_BYTES: usize = 16 << 10;
/// Upper bound of an entry's size without its name.
const ENTRY_OVERHEAD_BYTES: usize = 40;
const REMAINING_CHANNELS_NAME: &str = "(others)";

/// The class and digest of each channel, by name.
type Summary = BTreeMap<String, (String, u64)>;

/// A channel that differs between two nodes, with its class on each, or `None` where it is missing.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChannelDifference {
    pub(crate) name: String,
    pub(crate) here: Option<String>,
    pub(crate) there: Option<String>,
}

/// Returns the summary of `channels`.
pub(crate) fn summarize_channels(channels: &BTreeMap<String, Channel>) -> String {
    let (mut summary, mut size_bytes) = (Summary::new(), 0);
    for (name, channel) in channels {
        size_bytes += name.len() + ENTRY_OVERHEAD_BYTES;
        let (key, class) = match size_bytes <= MAX_SUMMARY_BYTES {
            true => (name.as_str(), channel.class.name()),
            false => (REMAINING_CHANNELS_NAME, "mixed"),
        };
        let (_, digest) = summary
            .entry(key.to_owned())
            .or_insert((class.to_owned(), 0));
        *digest ^= channel_digest(name, channel);
    }
    json!(summary).to_string()
}

/// Lists the channels that differ between two summaries. Returns `None` if a summary is unreadable.
pub(crate) fn differing_channels(here: &str, there: &str) -> Option<Vec<ChannelDifference>> {
    let parse = |text| serde_json::from_str::<Summary>(text).ok();
    let (here, there) = (parse(here)?, parse(there)?);
    let names: BTreeSet<_> = here.keys().chain(there.keys()).collect();
    let differing = names
        .into_iter()
        .filter(|name| here.get(*name) != there.get(*name));
    let differences = differing.map(|name| {
        let [here, there] = [&here, &there].map(|side| side.get(name).map(|(class, _)| class));
        ChannelDifference {
            name: name.clone(),
            here: here.cloned(),
            there: there.cloned(),
        }
    });
    Some(differences.collect())
}

fn channel_digest(name: &str, channel: &Channel) -> u64 {
    let rooms: Vec<_> = channel.rooms.iter().map(ToString::to_string).collect();
    let params = channel.params.iter().map(|(name, rule)| {
        let chars: String = (' '..='~').filter(|it| rule.chars.contains(*it)).collect();
        json!([
            name,
            chars,
            rule.max_len,
            rule.converts_to_uppercase,
            rule.claim
        ])
    });
    let retention = channel.retention();
    let durations = [
        Some(channel.interval),
        Some(channel.presence_interval),
        retention.window,
    ];
    let settings = json!([
        [name, channel.namespace, channel.class.name()],
        rooms,
        params.collect::<Vec<_>>(),
        durations.map(|duration| duration.map(|it| it.as_millis() as u64)),
        [retention.max_entries, retention.max_bytes],
        [channel.presence, channel.presence_claims],
        [channel.require.to_string(), channel.guests],
        channel.client_events,
        [channel.snapshot.is_some(), channel.stored.is_some()],
    ]);
    RoomKey::from_name(settings.to_string().as_bytes()).0
}

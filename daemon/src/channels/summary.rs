//! PURE: a short summary of a node's channels, which nodes gossip to find differences between them.
//!
//! Its base is a JSON object with the class and a digest of each channel. The supplement has digests
//! of the other settings, and is compared once gossip has brought both. Versions must agree on each
//! part, so a new setting enters the supplement, and only where it differs from its default.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings_cluster::{SettingsSummary, proto::RoomKey};
use tidings_config::{Channel, ParamRule, SnapshotQuery, StoredList};

/// Size at which the remaining channels share one entry, so that a summary fits a gossip message.
const MAX_SUMMARY_BYTES: usize = 16 << 10;
/// Upper bound of an entry's size without its name.
const ENTRY_OVERHEAD_BYTES: usize = 40;
const REMAINING_CHANNELS_NAME: &str = "(others)";

/// The class and digest of each channel, by name.
type Summary = BTreeMap<String, (String, u64)>;

/// The supplementary digest of each channel that has one, by name.
type Supplement = BTreeMap<String, u64>;

/// One channel's share of each part of a summary.
struct ChannelDigest {
    base: u64,
    supplement: Option<u64>,
}

/// A channel that differs between two nodes, with its class on each, or `None` where it is missing.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChannelDifference {
    pub(crate) name: String,
    pub(crate) here: Option<String>,
    pub(crate) there: Option<String>,
}

/// Returns the summary of `channels`.
pub(crate) fn summarize_channels(channels: &BTreeMap<String, Channel>) -> SettingsSummary {
    let mut supplements = Supplement::new();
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
        let ChannelDigest { base, supplement } = channel_digest(name, channel);
        *digest ^= base;
        if let Some(supplement) = supplement {
            *supplements.entry(key.to_owned()).or_default() ^= supplement;
        }
    }
    SettingsSummary {
        base: json!(summary).to_string().into(),
        supplement: Some(json!(supplements).to_string().into()),
    }
}

/// Lists the channels that differ between two summaries. Returns `None` if a summary is unreadable.
pub(crate) fn differing_channels(
    here: &SettingsSummary,
    there: &SettingsSummary,
) -> Option<Vec<ChannelDifference>> {
    let parse_supplement =
        |it: &SettingsSummary| serde_json::from_str::<Supplement>(it.supplement.as_ref()?).ok();
    let (more_here, more_there) = parse_supplement(here)
        .zip(parse_supplement(there))
        .unwrap_or_default();
    let parse = |it: &SettingsSummary| serde_json::from_str::<Summary>(&it.base).ok();
    let (here, there) = (parse(here)?, parse(there)?);
    let names: BTreeSet<_> = here.keys().chain(there.keys()).collect();
    let differing = names.into_iter().filter(|name| {
        here.get(*name) != there.get(*name) || more_here.get(*name) != more_there.get(*name)
    });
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

fn channel_digest(name: &str, channel: &Channel) -> ChannelDigest {
    // Without `..`, so that a new setting stops the build here.
    let Channel {
        rooms,
        class,
        interval,
        per_event,
        window,
        max_entries,
        max_bytes,
        presence,
        presence_interval,
        presence_claims,
        presence_state,
        require,
        guests,
        // Settings that only permit others make no difference between two running nodes.
        open: _,
        history,
        client_events,
        namespace,
        params,
        snapshot,
        stored,
    } = channel;
    let params = params.iter().map(|(name, rule)| {
        let ParamRule {
            chars: _,
            separators: _,
            max_len,
            converts_to_uppercase,
            claim,
        } = rule;
        let chars: String = (' '..='~')
            .filter(|it| rule.char_set().contains(*it))
            .collect();
        json!([name, chars, max_len, converts_to_uppercase, claim])
    });
    let durations = [Some(*interval), Some(*presence_interval), *window];
    let base = json!([
        [name, namespace, class.name()],
        to_strings(rooms),
        params.collect::<Vec<_>>(),
        durations.map(|duration| duration.map(|it| it.as_millis() as u64)),
        [max_entries, max_bytes],
        [presence, presence_claims],
        [require.to_string(), guests],
        client_events,
        [snapshot.is_some(), stored.is_some()],
    ]);
    let changed = [
        history.then(|| json!("history")),
        per_event.then(|| json!("per_event")),
        presence_state.then(|| json!("presence_state")),
        snapshot.as_ref().map(describe_snapshot),
        stored.as_ref().map(describe_stored_list),
    ];
    let changed: Vec<_> = changed.into_iter().flatten().collect();
    let hash = |settings: Value| RoomKey::from_name(settings.to_string().as_bytes()).0;
    ChannelDigest {
        base: hash(base),
        supplement: (!changed.is_empty()).then(|| hash(json!([name, changed]))),
    }
}

fn describe_snapshot(query: &SnapshotQuery) -> Value {
    let SnapshotQuery {
        collection,
        filter,
        shared: _,
        fields,
        sort,
        limit,
        single,
    } = query;
    let (filter, sort) = (to_strings(filter), to_strings(sort));
    json!(["snapshot", collection, filter, fields, sort, limit, single])
}

fn describe_stored_list(list: &StoredList) -> Value {
    let StoredList {
        collection,
        filter,
        shared: _,
        field,
        at_connect,
    } = list;
    json!(["stored", collection, to_strings(filter), field, at_connect])
}

fn to_strings(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supplementary_settings_differ_only_between_nodes_that_report_them() {
        let summarize = |change: fn(&mut Channel)| {
            let mut channel = Channel {
                snapshot: Some(SnapshotQuery::default()),
                stored: Some(StoredList::default()),
                ..Channel::default()
            };
            change(&mut channel);
            summarize_channels(&[("a".to_owned(), channel)].into())
        };
        let count = |here: &SettingsSummary, there: &SettingsSummary| {
            differing_channels(here, there).unwrap().len()
        };
        let plain = summarize(|_| ());
        let incomplete = SettingsSummary {
            supplement: None,
            ..plain.clone()
        };
        for changed in [
            summarize(|it| it.history = true),
            summarize(|it| it.per_event = true),
            summarize(|it| it.snapshot.as_mut().unwrap().limit += 1),
            summarize(|it| it.stored.as_mut().unwrap().filter.clear()),
        ] {
            assert_eq!([count(&changed, &plain), count(&plain, &changed)], [1, 1]);
            assert_eq!(
                [count(&changed, &changed), count(&changed, &incomplete)],
                [0, 0]
            );
            assert_eq!(changed.base, plain.base);
        }
    }
}

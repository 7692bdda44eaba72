//! Warnings about snapshots and change streams.

use crate::{ChangeStreamSettings, Config, defaults::built_in_snapshot_query};

const WHOLE_DOCUMENTS: &str =
    "sends whole documents to clients, even fields that Mongoose hides with `select: false`";

/// Returns a warning for each snapshot and stream that does not list its fields.
pub(super) fn whole_document_warnings(config: &Config) -> impl Iterator<Item = String> {
    let snapshots = config.channels.iter().filter_map(|(name, channel)| {
        channel
            .snapshot
            .as_ref()
            .filter(|it| it.fields.is_empty())?;
        // In the file, the setting would replace all built-in channels.
        let setting = match channel.snapshot == built_in_snapshot_query(name) {
            true => format!(
                "the environment variable TIDINGS_CHANNELS__{}__SNAPSHOT__FIELDS, or see \
                 docs/mongodb.md, Built-in channels",
                name.to_ascii_uppercase()
            ),
            false => "its `fields`".to_owned(),
        };
        Some(format!(
            "channels.{name}.snapshot {WHOLE_DOCUMENTS}: list those to send in {setting}"
        ))
    });
    let streams = config.mongodb.streams.iter();
    snapshots.chain(streams.filter(|it| it.fields.is_empty()).map(|stream| {
        let name = &stream.name;
        format!("the stream {name} {WHOLE_DOCUMENTS}: list those to send in its `fields`")
    }))
}

/// Returns a warning for each pair of streams that can emit to the same room.
pub(super) fn shared_room_warnings(streams: &[ChangeStreamSettings]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (at, stream) in streams.iter().enumerate() {
        for earlier in streams[..at].iter().filter(|it| can_share_room(it, stream)) {
            let remedy = match earlier.collection == stream.collection {
                true => {
                    "pause writes to the collection, and merge them into one stream with `events`"
                }
                false => "if the order matters, use one collection and one stream with `events`",
            };
            warnings.push(format!(
                "the streams {} and {} can share a room, where their events can arrive out of \
                 order: {remedy}",
                earlier.name, stream.name
            ));
        }
    }
    warnings
}

fn can_share_room(one: &ChangeStreamSettings, other: &ChangeStreamSettings) -> bool {
    let rooms = one.room.as_ref().zip(other.room.as_ref());
    one.namespace == other.namespace && rooms.is_some_and(|(one, other)| one.overlaps(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str, env: &[(&str, &str)]) -> Config {
        let text = format!(
            "listen.public = '127.0.0.1:8080'
             namespaces = [{{ name = '/' }}, {{ name = '/other' }}]
             [mongodb]\nuri = 'mongodb://db/app'\n{text}"
        );
        let env = env.iter().map(|&(name, value)| (name.into(), value.into()));
        Config::from_toml_and_env(&text, &env.collect()).unwrap()
    }

    fn stream(name: &str, rest: &str) -> String {
        format!("[[mongodb.streams]]\nname = '{name}'\ncollection = 'c'\nevent = 'e'\n{rest}\n")
    }

    #[test]
    fn remedy_for_built_in_snapshots_ends_the_warnings() {
        let remedies = [
            ("TIDINGS_CHANNELS__PORTFOLIO__SNAPSHOT__FIELDS", "cash"),
            ("TIDINGS_CHANNELS__TRADES__SNAPSHOT__FIELDS", "_id,status"),
        ];
        let warnings = load("", &[]).warnings().join("\n");
        assert!(remedies.iter().all(|(name, _)| warnings.contains(name)));
        assert_eq!(load("", &remedies).warnings(), [""; 0]);
        assert_eq!(load("snapshots = false", &[]).warnings(), [""; 0]);
    }

    #[test]
    fn warns_about_own_snapshots_and_streams_without_fields() {
        let snapshot = "[channels.c]\nrooms = ['r']\n[channels.c.snapshot]\ncollection = 'c'\n";
        for table in [snapshot, &stream("s", "room = 'r'")] {
            let text = format!("snapshots = false\n{table}");
            assert!(load(&text, &[]).warnings()[0].contains(WHOLE_DOCUMENTS));
            assert_eq!(load(&(text + "fields = ['a']"), &[]).warnings(), [""; 0]);
        }
    }

    #[test]
    fn warns_about_streams_that_can_share_a_room() {
        for (other, expected) in [
            ("room = 'r:{owner.id}'", true),
            ("room = 'r:ann'", true),
            ("room = 's:{userId}'", false),
            ("room = 'r:{userId}'\nnamespace = '/other'", false),
        ] {
            let text = stream("a", "room = 'r:{userId}'") + &stream("b", other);
            let warnings = load(&text, &[]).warnings().join("\n");
            assert_eq!(warnings.contains("a and b can share"), expected, "{other}");
        }
    }

    #[test]
    fn manual_writes_out_the_built_in_channels() {
        let page = include_str!("../../../../docs/mongodb.md");
        let (_, rest) = page.split_once("test=mongodb-built-in\n").unwrap();
        let (tables, _) = rest.split_once("```").unwrap();
        assert_eq!(load(tables, &[]).channels, load("", &[]).channels);
    }
}

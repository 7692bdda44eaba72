//! Generates `docs/settings.md` from the declarations of the settings.

use tidings_test_support::golden::assert_matches_generated_page;

use super::*;

const PAGE_HEADER: &str = "\
# Settings

<!-- Generated. To update: UPDATE_GOLDEN=1 cargo test -p tidings-config settings_page -->

[Configuration](configuration.md) explains how to set these, and `tidings config` prints each one's format.
A change needs a restart, unless the setting [reloads](configuration.md#reloading).
Numbers, durations and sizes must be above zero, unless their row says otherwise.
The trader has [its own settings](trading.md).
";

const CHANNELS_INTRO: &str = "What clients can subscribe to.";

const PARAMS_INTRO: &str = "Rules for the value that a client supplies for {VARIABLE}.";

/// Endings of the descriptions of allowed values whose range includes zero.
const ZERO_ENDINGS: [&str; 4] = [
    "0 for no limit",
    "0 for not set",
    "0 or more",
    "\"0s\" for none",
];

/// Beginnings of the other descriptions that name a range or a choice, and not only a format.
const RANGE_OR_CHOICE_BEGINNINGS: [&str; 9] = [
    "\"",
    "1 to ",
    "a list of HS256",
    "a list of secrets",
    "a non-empty list",
    "a secret of",
    "a size from",
    "off, ",
    "true, ",
];

/// Keys whose declared default is only a placeholder, by table.
const REQUIRED_KEYS: [(&str, &[&str]); 8] = [
    ("[auth.forward]", &["url"]),
    ("[[mongodb.streams]]", &["name", "collection", "room"]),
    ("[[mongodb.streams.events]]", &["name"]),
    ("[[hooks]]", &["url", "events"]),
    ("[[namespaces]]", &["name"]),
    ("[channels.NAME]", &["rooms"]),
    ("[channels.NAME.snapshot]", &["collection"]),
    ("[channels.NAME.stored]", &["collection", "field"]),
];

#[test]
fn settings_page_is_current() {
    let mut config = Config::default();
    // The default is this machine's host name.
    config.node.name.clear();
    let channel = Channel {
        // Only a conflated channel has an interval.
        interval: default_conflation_interval(),
        ..Channel::default()
    };
    let sections = SECTIONS.iter().map(|section| {
        let table = format!("[{}]", section.name);
        render_table(&table, section.help, section.keys, &config)
    });
    let tables = [
        render_table(
            "[auth.jwt]",
            JWT_HELP,
            JwtSettings::KEYS,
            &JwtSettings::default(),
        ),
        render_table(
            "[auth.forward]",
            FORWARD_AUTH_HELP,
            ForwardAuthSettings::KEYS,
            &ForwardAuthSettings::default(),
        ),
        render_table(
            "[[mongodb.streams]]",
            STREAMS_HELP,
            ChangeStreamSettings::KEYS,
            &ChangeStreamSettings::default(),
        ),
        render_table(
            "[[mongodb.streams.events]]",
            STREAM_EVENTS_HELP,
            StreamEvent::KEYS,
            &StreamEvent::default(),
        ),
        render_table("[[hooks]]", HOOKS_HELP, Hook::KEYS, &Hook::default()),
        render_table(
            "[[namespaces]]",
            NAMESPACES_HELP,
            &NAMESPACE_KEYS,
            &config.namespaces[0],
        ),
        render_table("[channels.NAME]", CHANNELS_INTRO, Channel::KEYS, &channel),
        render_table(
            "[channels.NAME.params.VARIABLE]",
            PARAMS_INTRO,
            &CHANNEL_PARAM_KEYS,
            &ParamRule::default(),
        ),
        render_table(
            "[channels.NAME.snapshot]",
            SNAPSHOT_HELP,
            SnapshotQuery::KEYS,
            &SnapshotQuery::default(),
        ),
        render_table(
            "[channels.NAME.stored]",
            STORED_SUBSCRIPTIONS_HELP,
            StoredList::KEYS,
            &StoredList::default(),
        ),
    ];
    let body: String = sections.chain(tables).collect();
    assert_eq!(
        body.matches("\n| `").count(),
        render_annotated_default_config()
            .matches(" Allowed: ")
            .count(),
        "the page and `tidings config` must list the same settings"
    );
    assert_matches_generated_page("settings", &format!("{PAGE_HEADER}{body}"));
}

fn default_conflation_interval() -> std::time::Duration {
    let text = "[channels.c]\nrooms = ['r']\nclass = 'conflated'";
    let config = Config::from_toml_and_env(text, &std::collections::BTreeMap::new()).unwrap();
    config.channels["c"].interval
}

fn render_table<T>(table: &str, help: &str, keys: &[ConfigKey<T>], defaults: &T) -> String {
    // `ReloadPlan` replaces these tables as a whole, so their keys have no `reload` function.
    let reloads_whole = table == "[tls]" || table.starts_with("[channels.NAME.");
    // The other sentences help in a settings file, and the guides have them too.
    let summary = help.split_inclusive(". ").next().unwrap_or(help).trim_end();
    let mut text = format!("\n## `{table}`\n\n{summary}\n\n");
    text += "| setting | default | meaning |\n|---|---|---|\n";
    for key in keys {
        let reloads = reloads_whole || key.reload.is_some();
        text += &format!(
            "| `{}`{} | {} | {} |\n",
            key.name,
            if reloads { " (reloads)" } else { "" },
            render_default(table, key, defaults),
            render_meaning(key),
        );
    }
    text
}

fn render_default<T>(table: &str, key: &ConfigKey<T>, defaults: &T) -> String {
    let mut required = REQUIRED_KEYS.iter();
    if required.any(|(name, keys)| *name == table && keys.contains(&key.name)) {
        return "required".to_owned();
    }
    // An override that is not set prints as zero.
    let must_be_positive = key.allowed_values.contains("above 0");
    match (key.to_toml)(defaults).to_string().as_str() {
        "\"\"" | "[]" | "{}" => "unset".to_owned(),
        "0" | "\"0s\"" if must_be_positive => "unset".to_owned(),
        value => format!("`{value}`"),
    }
}

fn render_meaning<T>(key: &ConfigKey<T>) -> String {
    // `tidings config` prints no values for optional tables, so their help texts name the default.
    let mut text = match key.help.split_once(" The default is ") {
        Some((help, value)) if !value.contains(' ') => help.to_owned(),
        _ => key.help.to_owned(),
    };
    let allowed = key.allowed_values.trim_end_matches(", or \"\" for none");
    let is_range_or_choice = RANGE_OR_CHOICE_BEGINNINGS
        .iter()
        .any(|it| allowed.starts_with(it));
    if let Some(zero) = ZERO_ENDINGS.iter().find(|it| allowed.ends_with(**it)) {
        text += &format!("<br>May be {zero}.");
    } else if is_range_or_choice && !allowed.contains("above 0") {
        text += &format!("<br>Allowed: {allowed}.");
    }
    text.replace('|', "\\|").replace('*', "\\*")
}

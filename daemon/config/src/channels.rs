//! Settings of `[[namespaces]]` and `[channels.*]`, the tables with user-chosen names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::defaults::{DEFAULT_CONFLATION_INTERVAL, MAIN_NAMESPACE};
use super::keys::{ConfigKey, key};
use super::problem::{Problem, Problems};
use super::value_type;
use super::{
    Channel, Class, Namespace, Param, Retention, RoomTemplate, Snapshot, Stored, USER_VARIABLE,
};

/// A channel's settings as written, before validation and before defaults are filled in.
#[derive(Clone)]
pub(super) struct ChannelBuilder {
    rooms: Vec<RoomTemplate>,
    class: Class,
    interval: Option<Duration>,
    keeps: Retention,
    presence: bool,
    namespace: String,
    pub(super) params: BTreeMap<String, Param>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) stored: Option<Stored>,
}

/// Keys of a `[[namespaces]]` entry.
pub(super) const NAMESPACE_KEYS: [ConfigKey<Namespace>; 2] = [
    key!(
        value_type::NAMESPACE,
        name,
        "Name of the namespace. Clients that specify none connect to \"/\"."
    ),
    key!(
        value_type::BOOLEAN,
        linked,
        "Whether a linked Socket.IO server accepts this namespace's clients and handles their \
         events. The name of a linked namespace may contain * as a wildcard."
    ),
];

/// Builds a [`ConfigKey`] for an optional channel setting, displayed as `$default` when unset.
macro_rules! maybe {
    (@ $name:ident) => { stringify!($name) };
    (@ $table:ident.$name:ident) => { stringify!($name) };
    ($kind:path, ($($field:tt)+), $default:expr, $why:literal) => {
        ConfigKey {
            name: maybe!(@ $($field)+),
            help: $why,
            category: $kind.category,
            allowed: $kind.allowed,
            set: |draft: &mut ChannelBuilder, raw| {
                draft.$($field)+ = Some(($kind.read)(raw)?);
                Ok(())
            },
            show: |draft| ($kind.show)(&draft.$($field)+.unwrap_or($default)),
            differs: |one, other| one.$($field)+ != other.$($field)+,
            secret: false,
        }
    };
}

/// Keys of a `[channels.NAME]` table. `params`, `snapshot` and `stored` are parsed separately.
pub(super) const CHANNEL_KEYS: [ConfigKey<ChannelBuilder>; 8] = [
    key!(
        value_type::ROOMS,
        rooms,
        "Rooms that `subscribe:NAME` joins. {user} is the session's user. The client supplies \
         every other variable, as one value or as a list ({symbol}: `symbol` or `symbols`)."
    ),
    key!(
        value_type::CLASS,
        class,
        "Delivery guarantee. \"live\": each event at most once. \"conflated\": only the latest \
         value, at most once per interval. \"recoverable\": each event exactly once and in order, \
         even across a reconnect."
    ),
    maybe!(
        value_type::DURATION,
        (interval),
        DEFAULT_CONFLATION_INTERVAL,
        "Minimum time between two values of a room. Only for class \"conflated\"."
    ),
    maybe!(
        value_type::DURATION,
        (keeps.window),
        Duration::ZERO,
        "How long events of a recoverable room are retained; defaults to recovery.window. Clients \
         cannot recover after recovery.window, whatever this is set to."
    ),
    maybe!(
        value_type::POSITIVE,
        (keeps.max_entries),
        0,
        "Maximum number of events retained per recoverable room; defaults to \
         recovery.entries_per_room."
    ),
    maybe!(
        value_type::SIZE,
        (keeps.max_bytes),
        0,
        "Maximum bytes retained per recoverable room; by default only recovery.memory limits them."
    ),
    key!(
        value_type::BOOLEAN,
        presence,
        "Whether room members are notified when users join and leave. Not available for class \
         \"conflated\"."
    ),
    key!(
        value_type::NAMESPACE,
        namespace,
        "Namespace in which the channel is available; must be one of [[namespaces]]."
    ),
];

/// Keys of a `params.VARIABLE` table.
pub(super) const PARAM_KEYS: [ConfigKey<Param>; 3] = [
    key!(
        value_type::CHARS,
        chars,
        "Characters allowed in the client's value."
    ),
    ConfigKey {
        name: "max",
        ..key!(
            value_type::POSITIVE,
            max_len,
            "Maximum length of the value, in characters."
        )
    },
    ConfigKey {
        name: "case",
        ..key!(
            value_type::CASE,
            upper,
            "\"upper\" converts the value to upper case first, so that a and A are the same room."
        )
    },
];

impl Default for ChannelBuilder {
    fn default() -> Self {
        Self {
            rooms: Vec::new(),
            class: Class::Live,
            interval: None,
            keeps: Retention::default(),
            presence: false,
            namespace: MAIN_NAMESPACE.into(),
            params: BTreeMap::new(),
            snapshot: None,
            stored: None,
        }
    }
}

impl From<&Channel> for ChannelBuilder {
    fn from(channel: &Channel) -> Self {
        Self {
            rooms: channel.rooms.clone(),
            class: channel.class,
            interval: (!channel.interval.is_zero()).then_some(channel.interval),
            keeps: channel.retention,
            presence: channel.presence,
            namespace: channel.namespace.clone(),
            params: channel.params.clone(),
            snapshot: channel.snapshot.clone(),
            stored: channel.stored.clone(),
        }
    }
}

impl ChannelBuilder {
    /// Validates the settings of channel `name`, adding any errors to `problems`, and builds it.
    pub(super) fn build(mut self, name: &str, problems: &mut Problems) -> Channel {
        self.check_rooms(name, problems);
        self.check_interval(name, problems);
        self.check_retention(name, problems);
        self.check_presence(name, problems);
        self.check_params(name, problems);
        if let Some(snapshot) = &self.snapshot {
            snapshot.check(name, &self, problems);
        }
        if let Some(stored) = &self.stored {
            stored.check(name, &self, problems);
        }
        for room in &self.rooms {
            for variable in room.client_variables() {
                self.params.entry(variable.to_owned()).or_default();
            }
        }
        let interval = match self.class {
            Class::Conflated => self.interval.unwrap_or(DEFAULT_CONFLATION_INTERVAL),
            Class::Live | Class::Recoverable => Duration::ZERO,
        };
        Channel {
            rooms: self.rooms,
            class: self.class,
            interval,
            retention: self.keeps,
            params: self.params,
            presence: self.presence,
            namespace: self.namespace,
            snapshot: self.snapshot,
            stored: self.stored,
        }
    }

    /// Maps a lower-cased name from an environment variable to the room variable it refers to.
    pub(super) fn resolve_variable_name(&self, lowered: &str) -> String {
        let mut names = self.rooms.iter().flat_map(RoomTemplate::client_variables);
        let found = names.find(|name| name.to_ascii_lowercase() == lowered);
        found.unwrap_or(lowered).to_owned()
    }

    /// Returns the room variables that clients supply, which is all but `{user}`.
    pub(super) fn client_variables(&self) -> BTreeSet<&str> {
        let rooms = self.rooms.iter();
        rooms.flat_map(RoomTemplate::client_variables).collect()
    }

    fn check_rooms(&self, name: &str, problems: &mut Problems) {
        let key = format!("channels.{name}.rooms");
        if self.rooms.is_empty() {
            let message = "a channel needs at least one room, such as [\"news\"]";
            problems.add_conflict(&key, "[]", &[], message);
        }
    }

    fn check_interval(&self, name: &str, problems: &mut Problems) {
        let (Some(interval), Class::Live | Class::Recoverable) = (self.interval, self.class) else {
            return;
        };
        let message = format!(
            "only a channel of class \"conflated\" has an interval; this one is \"{}\"",
            self.class.name()
        );
        let value = (value_type::DURATION.show)(&interval).to_string();
        let class = format!("channels.{name}.class");
        problems.add_conflict(
            &format!("channels.{name}.interval"),
            value,
            &[&class],
            message,
        );
    }

    /// Rejects retention settings on a channel that is not recoverable.
    fn check_retention(&self, name: &str, problems: &mut Problems) {
        if self.class == Class::Recoverable {
            return;
        }
        let message = format!(
            "only a channel of class \"recoverable\" retains events; this one is \"{}\"",
            self.class.name()
        );
        let class = format!("channels.{name}.class");
        for key in CHANNEL_KEYS
            .iter()
            .filter(|key| self.has_retention_setting(key.name))
        {
            let value = (key.show)(self).to_string();
            let key = format!("channels.{name}.{}", key.name);
            problems.add_conflict(&key, value, &[&class], message.clone());
        }
    }

    /// Rejects presence on a conflated channel: conflation would drop all but the last join or
    /// leave.
    fn check_presence(&self, name: &str, problems: &mut Problems) {
        if self.presence && self.class == Class::Conflated {
            let message = "presence is not available for class \"conflated\", which delivers only the \
                 latest event and would drop joins and leaves";
            let class = format!("channels.{name}.class");
            let key = format!("channels.{name}.presence");
            problems.add_conflict(&key, "true", &[&class], message);
        }
    }

    /// Returns whether `key` is a retention setting and was set explicitly.
    pub(super) fn has_retention_setting(&self, key: &str) -> bool {
        match key {
            "window" => self.keeps.window.is_some(),
            "max_entries" => self.keeps.max_entries.is_some(),
            "max_bytes" => self.keeps.max_bytes.is_some(),
            _ => false,
        }
    }

    fn check_params(&self, name: &str, problems: &mut Problems) {
        let rooms = format!("channels.{name}.rooms");
        let known: Vec<_> = self
            .rooms
            .iter()
            .flat_map(RoomTemplate::client_variables)
            .collect();
        for param in self
            .params
            .keys()
            .filter(|param| !known.contains(&param.as_str()))
        {
            if problems.has_problem_for(&rooms) {
                return;
            }
            let message = match param.as_str() {
                USER_VARIABLE => {
                    "{user} is the session's user and cannot be supplied by clients".to_owned()
                }
                _ if known.is_empty() => "the channel's rooms have no variables".to_owned(),
                _ => format!(
                    "no such variable in the channel's rooms: {}",
                    known.join(", ")
                ),
            };
            let key = format!("channels.{name}.params.{param}");
            problems.add(Problem {
                key,
                value: None,
                source: None,
                message,
            });
        }
    }
}

impl Class {
    /// Configuration names of the classes, in declaration order.
    pub(super) const NAMES: [(&str, Self); 3] = [
        ("live", Self::Live),
        ("conflated", Self::Conflated),
        ("recoverable", Self::Recoverable),
    ];

    /// Returns the name of this class in the configuration.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// Returns whether `name` is a valid channel name. It is used in event names and as a TOML key.
pub(super) fn is_channel_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
}

//! Settings of `[[namespaces]]` and `[channels.*]`, the tables with user-chosen names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::defaults::{DEFAULT_CONFLATION_INTERVAL, MAIN_NAMESPACE};
use super::keys::{ConfigKey, key, settings};
use super::problem::{ProblemCollector, SettingProblem};
use super::value_type;
use super::{
    DeliveryClass, Namespace, ParamRule, RequiredClaims, RetentionLimits, RoomTemplate,
    SnapshotQuery, StoredList, USER_TEMPLATE_VARIABLE,
};

// A setting is `reloadable` if a change leaves the guarantees of existing rooms as they are.
settings! {
    /// A type of subscription: the rooms that `subscribe:<name>` joins, and their delivery guarantee.
    Channel {
        /// Rooms that `subscribe:NAME` joins. {user} is the session's user. The client supplies
        /// every other variable, as one value or as a list ({symbol}: `symbol` or `symbols`).
        rooms: Vec<RoomTemplate> = Vec::new(), ROOM_TEMPLATE_LIST_TYPE;
        /// Delivery guarantee. "recoverable": each event exactly once and in order, even across a
        /// reconnect. "live": only the events sent while the client is connected. "conflated": only
        /// the latest value, at most once per interval. docs/guarantees.md lists the exceptions.
        class: DeliveryClass = DeliveryClass::Recoverable, DELIVERY_CLASS_TYPE;
        /// Minimum time between two values of a room. Only for class "conflated".
        interval: Duration = Duration::ZERO, POSITIVE_DURATION_TYPE, reloadable;
        /// Whether a room has one value per event name, instead of one in all. Only for class
        /// "conflated".
        per_event: bool = false, BOOLEAN_TYPE;
        /// How long events of a recoverable room are retained; defaults to recovery.window. Clients
        /// cannot recover after recovery.window, whatever this is set to.
        window: Option<Duration> = None, POSITIVE_DURATION_OVERRIDE_TYPE, reloadable;
        /// Maximum number of events retained per recoverable room; defaults to
        /// recovery.entries_per_room.
        max_entries: Option<usize> = None, POSITIVE_INTEGER_OVERRIDE_TYPE, reloadable;
        /// Maximum bytes retained per recoverable room; by default only recovery.memory limits
        /// them.
        max_bytes: Option<usize> = None, BYTE_SIZE_OVERRIDE_TYPE, reloadable;
        /// Whether room members are notified when users join and leave. Not available for class
        /// "conflated".
        presence: bool = false, BOOLEAN_TYPE;
        /// If set, the joins and leaves of a room are sent as one presence:update per interval.
        presence_interval: Duration = Duration::ZERO, DURATION_OR_OFF_TYPE;
        /// Claims of each user that presence events include.
        presence_claims: Vec<String> = Vec::new(), CLAIM_NAME_LIST_TYPE, reloadable;
        /// Whether each member's connection may set a small JSON state, which the others see.
        presence_state: bool = false, BOOLEAN_TYPE;
        /// Claims that a subscriber must have, such as a role.
        require: RequiredClaims = RequiredClaims::default(), REQUIRED_CLAIMS_TYPE, reloadable;
        /// Whether clients without a login may connect to the namespace and subscribe to this
        /// channel. They get no broadcasts.
        guests: bool = false, BOOLEAN_TYPE, reloadable;
        /// Whether a subscriber may choose any value for a variable that no claim restricts. Such
        /// a channel needs this, `guests` or a subscribe hook. Claims and hooks still apply.
        open: bool = false, BOOLEAN_TYPE, reloadable;
        /// Whether a subscriber of this recoverable channel may ask for events from before it
        /// joined.
        history: bool = false, BOOLEAN_TYPE, reloadable;
        /// Events that members may send to each other, such as "typing". They are not stored.
        client_events: Vec<String> = Vec::new(), CLIENT_EVENT_LIST_TYPE, reloadable;
        /// Namespace in which the channel is available; must be one of [[namespaces]].
        namespace: String = MAIN_NAMESPACE.into(), NAMESPACE_NAME_TYPE;
    } and {
        /// Validation rule for each room template variable that the client supplies, by its name.
        params: BTreeMap<String, ParamRule> = BTreeMap::new();
        /// MongoDB query whose result is returned with the subscription.
        snapshot: Option<SnapshotQuery> = None;
        /// Location in MongoDB of a per-user list of values to subscribe to, such as a watchlist.
        stored: Option<StoredList> = None;
    }
}

/// Keys of a `[[namespaces]]` entry.
pub(super) const NAMESPACE_KEYS: [ConfigKey<Namespace>; 2] = [
    key!(
        value_type::NAMESPACE_NAME_TYPE,
        name,
        "Name of the namespace. Clients that specify none connect to \"/\"."
    ),
    key!(
        value_type::BOOLEAN_TYPE,
        linked,
        "Whether a linked Socket.IO server accepts this namespace's clients and handles their \
         events. The name of a linked namespace may contain * as a wildcard."
    ),
];

/// Keys of a `params.VARIABLE` table.
pub(super) const CHANNEL_PARAM_KEYS: [ConfigKey<ParamRule>; 4] = [
    key!(
        value_type::CHARACTER_SET_OVERRIDE_TYPE,
        chars,
        "Characters allowed in the value. By default, \"A-Za-z0-9_.@:=^/-\" without the pattern's \
         separators, such as the colon of chat:{id}. A claim's values may have any by default."
    ),
    ConfigKey {
        name: "max",
        ..key!(
            value_type::POSITIVE_INTEGER_TYPE,
            max_len,
            "Maximum length of the value, in characters."
        )
    },
    ConfigKey {
        name: "case",
        ..key!(
            value_type::CASE_CONVERSION_TYPE,
            converts_to_uppercase,
            "\"upper\" converts the value to upper case first, so that a and A are the same room."
        )
    },
    key!(
        value_type::OPTIONAL_TEXT_TYPE,
        claim,
        "Claim that holds the allowed value, or a list of them, in place of max and case. A client \
         that gives no value is subscribed to all."
    ),
];

impl Channel {
    /// Returns the channel's overrides of the history limits.
    pub fn retention(&self) -> RetentionLimits {
        RetentionLimits {
            window: self.window,
            max_entries: self.max_entries,
            max_bytes: self.max_bytes,
        }
    }

    /// Validates the channel called `name`, and fills in the defaults that depend on other settings.
    pub(super) fn build(mut self, name: &str, problems: &mut ProblemCollector) -> Self {
        self.check_rooms(name, problems);
        self.check_conflation_interval(name, problems);
        self.check_retention(name, problems);
        self.check_presence(name, problems);
        self.check_params(name, problems);
        if let Some(snapshot) = &self.snapshot {
            snapshot.validate(name, &self, problems);
        }
        if let Some(stored) = &self.stored {
            stored.validate(name, &self, problems);
        }
        self.add_param_rules();
        self.interval = match self.class {
            DeliveryClass::Conflated if self.interval.is_zero() => DEFAULT_CONFLATION_INTERVAL,
            DeliveryClass::Conflated => self.interval,
            DeliveryClass::Live | DeliveryClass::Recoverable => Duration::ZERO,
        };
        self
    }

    /// Gives each variable a rule, with the separators of its templates.
    fn add_param_rules(&mut self) {
        let mut separators = BTreeMap::<_, BTreeSet<_>>::new();
        for room in &self.rooms {
            for variable in room.client_supplied_variables() {
                let found = separators.entry(variable).or_default();
                found.extend(room.separators_of(variable));
            }
        }
        for (variable, separators) in separators {
            let rule = self.params.entry(variable.to_owned()).or_default();
            if rule.claim.is_none() {
                rule.separators = String::from_iter(separators);
            }
        }
    }

    /// Returns whether a client chooses the value of `variable`, and no claim restricts it.
    pub(super) fn is_free_variable(&self, variable: &str) -> bool {
        let rule = self.params.get(variable);
        rule.is_some_and(|it| it.claim.is_none())
    }

    /// Returns the variables whose values a client chooses, and no claim restricts.
    pub(super) fn free_variables(&self) -> Vec<&str> {
        let variables = self.client_supplied_variables().into_iter();
        variables.filter(|it| self.is_free_variable(it)).collect()
    }

    /// Returns the room variable whose lower-cased name is `lowered`, or `lowered` itself if there
    /// is none. Needed because environment variable names carry no case.
    pub(super) fn restore_variable_name_case(&self, lowered: &str) -> String {
        let mut names = self
            .rooms
            .iter()
            .flat_map(RoomTemplate::client_supplied_variables);
        let found = names.find(|name| name.to_ascii_lowercase() == lowered);
        found.unwrap_or(lowered).to_owned()
    }

    /// Returns the room variables that clients supply, which is all but `{user}`.
    pub(super) fn client_supplied_variables(&self) -> BTreeSet<&str> {
        let rooms = self.rooms.iter();
        rooms
            .flat_map(RoomTemplate::client_supplied_variables)
            .collect()
    }

    fn check_rooms(&self, name: &str, problems: &mut ProblemCollector) {
        let key = format!("channels.{name}.rooms");
        if self.rooms.is_empty() {
            let message = "a channel needs at least one room, such as [\"news\"]";
            problems.add_conflict(&key, "[]", &[], message);
        }
        for room in &self.rooms {
            let mut variables = room.client_supplied_variables();
            if let Some(it) = variables.find(|it| it.eq_ignore_ascii_case(USER_TEMPLATE_VARIABLE)) {
                let message = format!(
                    "a client would choose {{{it}}}; write {{user}} for the logged-in user, or \
                     choose another name"
                );
                problems.add_conflict(&key, format!("\"{room}\""), &[], message);
            }
        }
    }

    fn check_conflation_interval(&self, name: &str, problems: &mut ProblemCollector) {
        if self.interval.is_zero() || self.class == DeliveryClass::Conflated {
            return;
        }
        let message = format!(
            "only a channel of class \"conflated\" has an interval; this one is \"{}\"",
            self.class.name()
        );
        let value = (value_type::POSITIVE_DURATION_TYPE.to_toml)(&self.interval).to_string();
        let class = format!("channels.{name}.class");
        problems.add_conflict(
            &format!("channels.{name}.interval"),
            value,
            &[&class],
            message,
        );
    }

    /// Rejects retention settings on a channel that is not recoverable.
    fn check_retention(&self, name: &str, problems: &mut ProblemCollector) {
        if self.class == DeliveryClass::Recoverable {
            return;
        }
        let message = format!(
            "only a channel of class \"recoverable\" retains events; this one is \"{}\"",
            self.class.name()
        );
        let class = format!("channels.{name}.class");
        for key in Channel::KEYS
            .iter()
            .filter(|key| self.has_retention_setting(key.name))
        {
            let value = (key.to_toml)(self).to_string();
            let key = format!("channels.{name}.{}", key.name);
            problems.add_conflict(&key, value, &[&class], message.clone());
        }
    }

    /// Rejects presence on a conflated channel: conflation would drop all but the last join or
    /// leave.
    fn check_presence(&self, name: &str, problems: &mut ProblemCollector) {
        if self.presence && self.class == DeliveryClass::Conflated {
            let message = "presence is not available for class \"conflated\", which delivers only the \
                 latest event and would drop joins and leaves";
            let class = format!("channels.{name}.class");
            let key = format!("channels.{name}.presence");
            problems.add_conflict(&key, "true", &[&class], message);
        }
    }

    /// Returns whether `key` is a retention setting and was set explicitly.
    fn has_retention_setting(&self, key: &str) -> bool {
        match key {
            "window" => self.window.is_some(),
            "max_entries" => self.max_entries.is_some(),
            "max_bytes" => self.max_bytes.is_some(),
            _ => false,
        }
    }

    fn check_params(&self, name: &str, problems: &mut ProblemCollector) {
        let rooms = format!("channels.{name}.rooms");
        let known: Vec<_> = self
            .rooms
            .iter()
            .flat_map(RoomTemplate::client_supplied_variables)
            .collect();
        for param in self
            .params
            .keys()
            .filter(|param| !known.contains(&param.as_str()))
        {
            if self.rooms.is_empty() || problems.has_invalid_value(&rooms) {
                return;
            }
            let message = match param.as_str() {
                USER_TEMPLATE_VARIABLE => {
                    "{user} is the session's user and cannot be supplied by clients".to_owned()
                }
                _ if known.is_empty() => "the channel's rooms have no variables".to_owned(),
                _ => format!(
                    "no such variable in the channel's rooms: {}",
                    known.join(", ")
                ),
            };
            let key = format!("channels.{name}.params.{param}");
            problems.add_error(SettingProblem {
                key,
                value: None,
                source: None,
                message,
            });
        }
    }
}

impl DeliveryClass {
    /// Configuration names of the classes, in declaration order.
    pub(super) const CONFIG_NAMES: [(&str, Self); 3] = [
        ("live", Self::Live),
        ("conflated", Self::Conflated),
        ("recoverable", Self::Recoverable),
    ];

    /// Returns the name of this class in the configuration.
    pub fn name(self) -> &'static str {
        Self::CONFIG_NAMES[self as usize].0
    }
}

/// Returns whether `name` is a valid channel name. It is used in event names and as a TOML key.
pub(super) fn is_valid_channel_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
}

//! Loads and validates the daemon's [`Config`] from TOML and environment variables.
//!
//! [`Config::load`] reads the file, applies the environment on top, and validates first each value
//! and then their combinations. It returns either a valid `Config` or every problem it found. No
//! other part of the program reads settings from the environment.
//!
//! | module | contents |
//! |---|---|
//! | `keys` | declaration of every section and setting |
//! | `value_type` | value types: duration, size, address… |
//! | `source` | raw values from the file or the environment |
//! | `load` | file and environment → `Config` |
//! | `channels` | `[channels.*]` and `[[namespaces]]` |
//! | `check` | conflicts between settings |
//! | `warnings` | valid but risky settings |
//! | `reload` | PURE: which changes apply at runtime and which need a restart |
//! | `problem` | errors and their messages |
//! | `annotate` | the commented defaults that `tidings config` prints |
//! | `summary` | the summary that `tidings check` prints |
//! | `snapshot` | MongoDB queries for a subscription's initial data |
//! | `stored` | per-user subscription lists in MongoDB |
//! | `streams` | MongoDB change streams that become events |
//! | `hooks` | webhooks |
//! | `room`, `param`, `origin`, `secret`, `key_source`, `url` | validated value types |

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use tidings_cluster::address::HostPort;

mod annotate;
mod channels;
mod check;
mod client_ip;
mod defaults;
mod hooks;
mod key_source;
mod keys;
mod load;
mod origin;
mod param;
mod problem;
mod reload;
mod room;
mod secret;
mod snapshot;
mod source;
mod stored;
mod streams;
mod summary;
mod url;
mod value_type;
mod warnings;

pub use annotate::annotated_defaults;
pub use client_ip::ClientIpHeader;
pub use hooks::Hook;
pub use key_source::KeySource;
pub use keys::{
    Acme, AdminUi, Auth, Cluster, Drain, Engine, Http, Limits, Link, Listen, Log, MongoDb, Node,
    Recovery, SharedSession,
};
pub use load::{CONFIG_FILE_VAR, data_dir, environment};
pub use origin::Origin;
pub use param::{CharSet, CharSetError, Param};
pub use problem::{ConfigError, Problem};
pub use reload::ReloadPlan;
pub use room::{RoomTemplate, RoomTemplateError, USER_VARIABLE};
pub use secret::Secret;
pub use snapshot::{Condition, FilterValue, Snapshot, SortField};
pub use source::Source;
pub use stored::Stored;
pub use streams::Stream;
pub use summary::describe;
pub use url::Url;

pub use tidings_common::tls::TlsPaths;
use tidings_common::{passwords, tls};
use tidings_protocol as protocol;

/// The complete configuration of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Node name, data directory and thread count.
    pub node: Node,
    /// Listener addresses.
    pub listen: Listen,
    /// TLS certificate files. Without these or `acme`, the listeners serve plain HTTP.
    pub tls: Option<TlsPaths>,
    /// Automatic certificates via ACME.
    pub acme: Acme,
    /// Allowed origins and trusted proxies.
    pub http: Http,
    /// Authentication of clients and backends.
    pub auth: Auth,
    /// Rate and size limits.
    pub limits: Limits,
    /// Engine.IO heartbeats and transports.
    pub engine: Engine,
    /// Event history for reconnecting clients.
    pub recovery: Recovery,
    /// Settings for linked Socket.IO servers.
    pub link: Link,
    /// Cluster membership.
    pub cluster: Cluster,
    /// Connection to the application's MongoDB.
    pub mongodb: MongoDb,
    /// Format and caching of the application's sessions in MongoDB.
    pub session: SharedSession,
    /// Socket.IO Admin UI namespace.
    pub admin_ui: AdminUi,
    /// Graceful shutdown.
    pub drain: Drain,
    /// Log level and format.
    pub log: Log,
    /// Webhooks that receive client events.
    pub hooks: Vec<Hook>,
    /// Configured namespaces, or just `/` if none are configured.
    pub namespaces: Vec<Namespace>,
    /// Whether `namespaces` was configured explicitly.
    pub names_namespaces: bool,
    /// Channels that clients may subscribe to, by name.
    pub channels: BTreeMap<String, Channel>,
    /// Whether `channels` are the unmodified built-in ones.
    pub has_profile: bool,
    /// Warnings collected during loading about values that may be mistakes.
    pub remarks: Vec<String>,
}

impl Acme {
    /// Returns the decoded `eab_hmac_key`, or `None` if it is unset or not base64.
    pub fn hmac_key(&self) -> Option<Vec<u8>> {
        let key = self.eab_hmac_key.as_ref()?;
        // CAs use either base64 alphabet, with or without padding.
        let chars = key.expose().chars().filter(|it| !it.is_whitespace());
        let key: String = chars
            .map(|letter| match letter {
                '+' => '-',
                '/' => '_',
                letter => letter,
            })
            .collect();
        let key = LENIENT_BASE64.decode(key).ok();
        key.filter(|key| !key.is_empty())
    }
}

/// Base64 decoder as lenient as other ACME clients: padding is optional, trailing bits are ignored.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Authentication mode for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMode {
    /// `Backend` if no namespaces are configured, otherwise `Session`.
    Auto,
    /// Every client needs a valid session.
    Session,
    /// No authentication: the user id that a client claims is trusted.
    None,
    /// The linked server authenticates clients of linked namespaces; others need a valid session.
    Backend,
}

impl Limits {
    /// Returns the limit on Engine.IO handshakes per minute and IP address, with `auto` resolved.
    pub fn connections_per_ip(&self) -> u32 {
        /// Enough for a household, including a few page reloads.
        const DEFAULT_CONNECTIONS_PER_IP: u32 = 10;
        self.connections_per_minute_per_ip
            .unwrap_or(DEFAULT_CONNECTIONS_PER_IP)
    }
}

/// Enabled Engine.IO transports. At least one is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transports {
    /// HTTP long polling.
    pub polling: bool,
    /// WebSocket, opened directly or by upgrade.
    pub websocket: bool,
}

impl Cluster {
    /// Parses `advertise`. An IPv6 address without brackets may end in the port of `listen`.
    pub fn advertised(&self) -> Option<HostPort> {
        HostPort::parse(self.advertise.as_ref()?, |port| port == self.listen.port())
    }

    /// Returns the address at which other nodes reach this one, or `None` if it is only determined
    /// at startup.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.advertised() {
            Some(it) => Some((it.ip()?, it.port.unwrap_or(self.listen.port())).into()),
            None => Some(self.listen).filter(|listen| !listen.ip().is_unspecified()),
        }
    }
}

/// Level of detail that the Admin UI receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminUiMode {
    /// Statistics plus every client, room and event.
    Development,
    /// Statistics only.
    Production,
}

/// Output format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Aligned text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A namespace that clients may connect to.
#[derive(Clone, Debug, PartialEq)]
pub struct Namespace {
    /// Name, starting with `/`. For a linked namespace, a name containing `*` is a pattern.
    pub name: String,
    /// Whether a linked server handles this namespace's clients.
    pub linked: bool,
}

impl Namespace {
    /// Returns whether the name is a wildcard pattern.
    pub fn is_pattern(&self) -> bool {
        self.linked && self.name.contains('*')
    }

    /// Returns whether `name` equals this namespace's name or matches its pattern.
    pub fn matches(&self, name: &str) -> bool {
        if !self.is_pattern() {
            return self.name == name;
        }
        let mut parts = self.name.split('*');
        let first = parts.next().unwrap_or_default();
        let last = parts.next_back().unwrap_or_default();
        let Some(mut rest) = name
            .strip_prefix(first)
            .and_then(|rest| rest.strip_suffix(last))
        else {
            return false;
        };
        parts.all(|part| {
            let found = rest.find(part);
            found.is_some_and(|at| {
                rest = &rest[at + part.len()..];
                true
            })
        })
    }
}

/// A type of subscription: the rooms that `subscribe:<name>` joins, and their delivery guarantee.
#[derive(Clone, Debug, PartialEq)]
pub struct Channel {
    /// The rooms that a subscription joins.
    pub rooms: Vec<RoomTemplate>,
    /// Delivery guarantee of the rooms.
    pub class: Class,
    /// Minimum time between two values of a conflated room; zero for the other classes.
    pub interval: Duration,
    /// Per-channel overrides of the history limits for recoverable rooms.
    pub retention: Retention,
    /// Validation rule for every variable that the client supplies.
    pub params: BTreeMap<String, Param>,
    /// Whether room members are notified when users join and leave.
    pub presence: bool,
    /// The namespace in which the channel is offered.
    pub namespace: String,
    /// MongoDB query whose result is returned with the subscription.
    pub snapshot: Option<Snapshot>,
    /// Per-user list in MongoDB of values to subscribe to.
    pub stored: Option<Stored>,
}

/// History limits of a channel's recoverable rooms. Unset fields fall back to [`Recovery`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Maximum age of a retained event.
    pub window: Option<Duration>,
    /// Maximum number of events per room.
    pub max_entries: Option<usize>,
    /// Maximum number of bytes per room.
    pub max_bytes: Option<usize>,
}

/// Delivery guarantee of a room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Each event is delivered at most once.
    Live,
    /// Only the latest value is delivered, at most once per interval.
    Conflated,
    /// Each event is delivered exactly once and in order, including after a reconnect within the
    /// recovery window.
    Recoverable,
}

impl Config {
    /// Returns whether clients of linked namespaces are authenticated by the linked server alone.
    pub fn linked_server_authenticates(&self) -> bool {
        match self.auth.mode {
            AuthMode::Backend => true,
            AuthMode::Auto => !self.names_namespaces,
            AuthMode::Session | AuthMode::None => false,
        }
    }

    /// Returns whether a linked server takes over the main namespace when it connects.
    ///
    /// This is the case when nothing in the configuration uses that namespace: no namespaces, hooks
    /// or streams are configured, and the channels are the built-in ones.
    pub fn yields_to_linked_server(&self) -> bool {
        let is_used = !self.hooks.is_empty() || !self.mongodb.streams.is_empty();
        !self.names_namespaces && !is_used && self.has_profile
    }
}

impl Node {
    /// Returns the store's subdirectory of the data directory.
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// Returns the path of the admin socket that commands such as `tidings user` connect to.
    pub fn admin_socket(&self) -> PathBuf {
        self.data_dir.join("tidings.sock")
    }
}

//! What the operator decides: TOML and environment become one checked [`Config`].
//!
//! A `Config` that exists is a legal one. [`Config::load`] reads the file, lays the environment
//! over it, checks each value and then what values mean together, and answers either a `Config`
//! or every problem it found. Nothing else in the program reads the environment for settings.
//!
//! | module | holds |
//! |---|---|
//! | `keys` | each section, and each setting of it: meaning, name, type, default, how to read and to show it |
//! | `kind` | the kinds of value: duration, size, address… |
//! | `source` | a value as the file or the environment wrote it |
//! | `load` | file and environment → `Config`, with all problems |
//! | `channels` | `[channels.*]` and `[[namespaces]]` |
//! | `check` | what is wrong only in combination |
//! | `warnings` | what is allowed and yet deserves a warning |
//! | `reload` | PURE: what a running node takes over, and what needs a restart |
//! | `problem` | what is wrong, and how it is said |
//! | `annotate` | the annotated defaults that `tidings config` prints |
//! | `describe` | the summary that `tidings check` prints |
//! | `snapshot` | what a subscription is answered with |
//! | `stored` | lists of what users subscribe to |
//! | `streams` | changes that become events |
//! | `hooks` | URLs that are told of clients |
//! | `room`, `param`, `origin`, `secret`, `key_source`, `url` | values with rules of their own |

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

pub use tidings_base::tls::TlsPaths;
use tidings_base::{passwords, protocol, tls};

/// Everything an operator can decide about one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Who this node is and where it keeps its data.
    pub node: Node,
    /// Where it listens.
    pub listen: Listen,
    /// The certificate it shows; without one the listeners speak plain HTTP.
    pub tls: Option<TlsPaths>,
    /// How to get one from a CA instead.
    pub acme: Acme,
    /// Whom it trusts about where a request came from.
    pub http: Http,
    /// How clients and backends prove who they are.
    pub auth: Auth,
    /// What one user, one address or one connection may use up.
    pub limits: Limits,
    /// How an Engine.IO connection is kept alive.
    pub engine: Engine,
    /// What is kept for clients that come back.
    pub recovery: Recovery,
    /// Backends that are linked to the node.
    pub link: Link,
    /// The nodes that this one is one of.
    pub cluster: Cluster,
    /// The MongoDB that an application keeps its data in.
    pub mongodb: MongoDb,
    /// How to read the sessions that an application keeps there.
    pub session: SharedSession,
    /// The namespace of Socket.IO's Admin UI.
    pub admin_ui: AdminUi,
    /// How the node leaves.
    pub drain: Drain,
    /// What it tells its operator.
    pub log: Log,
    /// URLs that are told of clients, and answer their events.
    pub hooks: Vec<Hook>,
    /// The namespaces that the operator has named, or the main one.
    pub namespaces: Vec<Namespace>,
    /// Whether the operator has.
    pub names_namespaces: bool,
    /// What clients may subscribe to, by name.
    pub channels: BTreeMap<String, Channel>,
    /// Whether these are the built-in ones, as they are.
    pub has_profile: bool,
    /// What of it may have been meant otherwise.
    pub remarks: Vec<String>,
}

impl Acme {
    /// The bytes of that key, unless it is no base64.
    pub fn hmac_key(&self) -> Option<Vec<u8>> {
        let key = self.eab_hmac_key.as_ref()?;
        // Some CAs write it in one alphabet and some in the other, with padding or without.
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

/// Takes what other clients of ACME take, too: bits behind the last byte may be anything.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Whether a client must show a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMode {
    /// As `Backend` where the configuration names no namespaces, else as `Session`.
    Auto,
    /// Each client needs a valid session.
    Session,
    /// Anyone may connect, and is who they say they are.
    None,
    /// In linked namespaces the backend alone decides; in others a valid session is needed.
    Backend,
}

impl Limits {
    /// Engine.IO handshakes per minute from an address that is held to a limit.
    pub fn connections_per_ip(&self) -> u32 {
        /// A household's, with some reloads of a page.
        const DEFAULT_CONNECTIONS_PER_IP: u32 = 10;
        self.connections_per_minute_per_ip
            .unwrap_or(DEFAULT_CONNECTIONS_PER_IP)
    }
}

/// Which transports are offered; at least one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transports {
    /// HTTP long polling.
    pub polling: bool,
    /// WebSocket, opened directly or by upgrade.
    pub websocket: bool,
}

impl Cluster {
    /// `advertise`, parsed. IPv6 without brackets may end in the port of `listen`.
    pub fn advertised(&self) -> Option<HostPort> {
        HostPort::parse(self.advertise.as_ref()?, |port| port == self.listen.port())
    }

    /// Where other nodes reach this one; none if that is found only at the start.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.advertised() {
            Some(it) => Some((it.ip()?, it.port.unwrap_or(self.listen.port())).into()),
            None => Some(self.listen).filter(|listen| !listen.ip().is_unspecified()),
        }
    }
}

/// How much the Admin UI shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminUiMode {
    /// Each client, room and event.
    Development,
    /// Figures.
    Production,
}

/// How a log line is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Aligned text.
    Text,
    /// One JSON object a line.
    Json,
}

/// A namespace that clients may connect to.
#[derive(Clone, Debug, PartialEq)]
pub struct Namespace {
    /// Its name, which starts with `/`; of linked ones a pattern, if it has a `*`.
    pub name: String,
    /// Whether a backend that is linked to the node decides over its clients.
    pub linked: bool,
}

impl Namespace {
    /// Whether it stands for many names.
    pub fn is_pattern(&self) -> bool {
        self.linked && self.name.contains('*')
    }

    /// Whether it is the one of that name, or one of those that it stands for.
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

/// A kind of subscription: what `subscribe:<name>` joins, and how events travel there.
#[derive(Clone, Debug, PartialEq)]
pub struct Channel {
    /// The rooms that a subscription joins.
    pub rooms: Vec<RoomTemplate>,
    /// The delivery promise of those rooms.
    pub class: Class,
    /// Least time between two values of a conflated room; zero for the other classes.
    pub interval: Duration,
    /// What recoverable rooms of the channel keep, where that is not what all keep.
    pub retention: Retention,
    /// A rule for each parameter that the client supplies; none is missing.
    pub params: BTreeMap<String, Param>,
    /// Whether its members are told who comes and goes.
    pub presence: bool,
    /// The namespace in which the channel is offered.
    pub namespace: String,
    /// What of MongoDB a subscription is answered with.
    pub snapshot: Option<Snapshot>,
    /// What of MongoDB its users subscribe to.
    pub stored: Option<Stored>,
}

/// What recoverable rooms of a channel keep; what is not said is as in [`Recovery`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// How long an event is kept.
    pub window: Option<Duration>,
    /// Events per room.
    pub max_entries: Option<usize>,
    /// Bytes per room.
    pub max_bytes: Option<usize>,
}

/// What a room promises.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Each event at most once.
    Live,
    /// The newest value, at most once an interval.
    Conflated,
    /// Each event exactly once and in order, also after a reconnection within the window.
    Recoverable,
}

impl Config {
    /// Whether in linked namespaces the backend alone lets clients in.
    pub fn linked_server_authenticates(&self) -> bool {
        match self.auth.mode {
            AuthMode::Backend => true,
            AuthMode::Auto => !self.names_namespaces,
            AuthMode::Session | AuthMode::None => false,
        }
    }

    /// Whether nothing is said of who the main namespace is for: it is the gateway's own, with channels
    /// that nobody asked for, until a Socket.IO server is linked.
    pub fn yields_to_linked_server(&self) -> bool {
        let is_used = !self.hooks.is_empty() || !self.mongodb.streams.is_empty();
        !self.names_namespaces && !is_used && self.has_profile
    }
}

impl Node {
    /// The store's own folder in the data folder.
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// The socket that `tidings user` and its like talk to.
    pub fn admin_socket(&self) -> PathBuf {
        self.data_dir.join("tidings.sock")
    }
}

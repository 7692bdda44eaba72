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
//! | `file_digests` | the contents of key and certificate files, for a reload to compare |
//! | `problem` | errors and their messages |
//! | `annotate` | the commented defaults that `tidings config` prints |
//! | `summary` | the summary that `tidings check` prints |
//! | `snapshot` | MongoDB queries for a subscription's initial data |
//! | `stored` | per-user subscription lists in MongoDB |
//! | `streams` | MongoDB change streams that become events |
//! | `hooks` | webhooks |
//! | `logins` | tokens, and logins that the application checks |
//! | `room_access` | PURE: who may be in a room, and the checks for settings that leak |
//! | `room_set` | PURE: sets of recoverable rooms, including those that need no channel |
//! | `claim_rules`, `room`, `param`, `origin`, `key_source`, `url` | validated value types |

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
mod claim_rules;
mod client_ip;
mod defaults;
mod file_digests;
mod hooks;
mod key_source;
mod keys;
mod load;
mod logins;
mod origin;
mod param;
mod problem;
mod reload;
mod room;
mod room_access;
mod room_set;
mod snapshot;
mod source;
mod stored;
mod streams;
mod summary;
mod url;
mod value_type;
mod warnings;

pub use annotate::render_annotated_default_config;
pub use channels::Channel;
pub use claim_rules::RequiredClaims;
pub use client_ip::ClientIpHeader;
pub use defaults::is_built_in_collection;
pub use file_digests::FileDigests;
pub use hooks::{Hook, HookEvent, RoomReport};
pub use key_source::ClusterKeySource;
pub use keys::{
    AcmeSettings, AdminUiSettings, AuthSettings, ClusterSettings, DrainSettings, EngineIoSettings,
    HttpSettings, LimitSettings, LinkedServerSettings, ListenSettings, LogSettings,
    MongoDbSettings, NodeSettings, RecoverySettings, SharedSessionSettings,
};
pub use load::{CONFIG_FILE_VAR, TableCheck, find_data_dir, process_env_vars};
pub use logins::{ForwardAuthSettings, JwtSettings};
pub use origin::AllowedOrigin;
pub use param::{CharSet, CharSetError, ParamRule};
pub use problem::{ConfigError, SettingProblem};
pub use reload::ReloadPlan;
pub use room::{RoomTemplate, RoomTemplateError, USER_TEMPLATE_VARIABLE};
pub use room_access::{AccessRules, Applicant, Approval};
pub use room_set::{RoomSet, is_implicit_room};
pub use snapshot::{FilterCondition, FilterValue, SnapshotQuery, SortField};
pub use source::SettingSource;
pub use stored::StoredList;
pub use streams::{ChangeStreamSettings, StreamEvent};
pub use summary::summarize_config;
pub use tidings_common::secret::Secret;
pub use url::RedactedUrl;
pub use value_type::units::parse_duration;

pub use tidings_common::tls::TlsPaths;
use tidings_common::{passwords, tls};
use tidings_protocol as protocol;

/// The complete configuration of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Node name, data directory and thread count.
    pub node: NodeSettings,
    /// Listener addresses.
    pub listen: ListenSettings,
    /// TLS certificate files. Without these or `acme`, the listeners serve plain HTTP.
    pub tls: Option<TlsPaths>,
    /// Automatic certificates via ACME.
    pub acme: AcmeSettings,
    /// Allowed origins and trusted proxies.
    pub http: HttpSettings,
    /// Authentication of clients and backends.
    pub auth: AuthSettings,
    /// Rate and size limits.
    pub limits: LimitSettings,
    /// Engine.IO heartbeats and transports.
    pub engine: EngineIoSettings,
    /// Event history for reconnecting clients.
    pub recovery: RecoverySettings,
    /// Settings for linked Socket.IO servers.
    pub link: LinkedServerSettings,
    /// Cluster membership.
    pub cluster: ClusterSettings,
    /// Connection to the application's MongoDB.
    pub mongodb: MongoDbSettings,
    /// Format and caching of the application's sessions in MongoDB.
    pub session: SharedSessionSettings,
    /// Socket.IO Admin UI namespace.
    pub admin_ui: AdminUiSettings,
    /// Graceful shutdown.
    pub drain: DrainSettings,
    /// Log level and format.
    pub log: LogSettings,
    /// Webhooks that receive client events.
    pub hooks: Vec<Hook>,
    /// Configured namespaces, or just `/` if none are configured.
    pub namespaces: Vec<Namespace>,
    /// Whether `namespaces` was configured explicitly.
    pub has_explicit_namespaces: bool,
    /// Channels that clients may subscribe to, by name.
    pub channels: BTreeMap<String, Channel>,
    /// Whether `channels` are the unmodified built-in ones.
    pub has_built_in_channels: bool,
    /// Warnings collected during loading about values that may be mistakes.
    pub load_warnings: Vec<String>,
    /// The contents of the key and certificate files at the time of loading.
    pub file_digests: FileDigests,
}

impl AcmeSettings {
    /// Returns the decoded `eab_hmac_key`, or `None` if it is unset or not base64.
    pub fn decode_hmac_key(&self) -> Option<Vec<u8>> {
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
        let key = LENIENT_BASE64_DECODER.decode(key).ok();
        key.filter(|key| !key.is_empty())
    }
}

/// Base64 decoder as lenient as other ACME clients: padding is optional, trailing bits are ignored.
const LENIENT_BASE64_DECODER: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Authentication mode for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMode {
    /// `Backend` if neither namespaces nor external logins are configured, otherwise `Session`.
    Auto,
    /// Every client needs a valid session.
    Session,
    /// No authentication: the user id that a client claims is trusted.
    None,
    /// The linked server authenticates clients of linked namespaces; others need a valid session.
    Backend,
}

impl AuthSettings {
    /// Returns the rule that the ids of users must meet.
    pub fn user_id_rule(&self) -> ParamRule {
        ParamRule {
            chars: Some(self.user_id_chars.clone()),
            max_len: self.user_id_max,
            ..ParamRule::default()
        }
    }
}

impl Config {
    /// Returns the limit on connections per minute and user, or `None` if connections count against
    /// their address even after a login.
    pub fn effective_connections_per_user(&self) -> Option<u32> {
        let applies = self.auth.has_external_logins()
            && self.auth.mode != AuthMode::None
            && self.limits.connections_per_minute_per_ip.is_none();
        applies.then_some(self.limits.connections_per_minute_per_user)
    }
}

impl LimitSettings {
    /// Returns the limit on Engine.IO handshakes per minute and IP address, with `auto` resolved.
    pub fn effective_connections_per_ip(&self) -> u32 {
        /// Enough for a household, including a few page reloads.
        const DEFAULT_CONNECTIONS_PER_IP: u32 = 10;
        self.connections_per_minute_per_ip
            .unwrap_or(DEFAULT_CONNECTIONS_PER_IP)
    }

    /// Returns the maximum bytes queued for a client that keeps reading, with `auto` resolved.
    pub fn effective_backlog(&self) -> usize {
        const MIN_AUTO_BACKLOG_BYTES: usize = 128 << 20;
        const AUTO_BACKLOG_TO_OUTBOX_RATIO: usize = 8;
        let scaled = self.outbox.saturating_mul(AUTO_BACKLOG_TO_OUTBOX_RATIO);
        self.backlog.unwrap_or(scaled.max(MIN_AUTO_BACKLOG_BYTES))
    }

    /// Returns the memory budget of a process that may use `available_bytes`, with `auto` resolved.
    /// The rest is for the program, the allocator's overhead and the kernel's socket buffers.
    pub fn effective_memory(&self, available_bytes: usize) -> usize {
        self.memory.unwrap_or(available_bytes / 2)
    }

    /// Returns the limit for last values under a memory budget, with `auto` resolved. A configured
    /// limit is capped at half of the budget.
    pub fn effective_last_values(&self, budget_bytes: usize) -> usize {
        const MAX_AUTO_LAST_VALUE_BYTES: usize = 128 << 20;
        match self.last_values {
            Some(bytes) => bytes.min(budget_bytes / 2),
            None => MAX_AUTO_LAST_VALUE_BYTES.min(budget_bytes / 8),
        }
    }
}

impl RecoverySettings {
    /// Returns the memory limit of the history, with `auto` resolved.
    pub fn effective_memory(&self) -> usize {
        const AUTO_HISTORY_BYTES: usize = 64 << 20;
        self.memory.unwrap_or(AUTO_HISTORY_BYTES)
    }
}

/// Enabled Engine.IO transports. At least one is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnabledTransports {
    /// HTTP long polling.
    pub polling: bool,
    /// WebSocket, opened directly or by upgrade.
    pub websocket: bool,
}

impl ClusterSettings {
    /// Returns `cluster.size`, or 1 if that is not set.
    pub fn min_node_count(&self) -> usize {
        self.size.unwrap_or(1)
    }

    /// Returns the host and optional port in `cluster.advertise`, if that is set. An IPv6 address
    /// without brackets may end in the port of `cluster.listen`.
    pub fn advertised_host(&self) -> Option<HostPort> {
        HostPort::parse(self.advertise.as_ref()?, |port| port == self.listen.port())
    }

    /// Returns the address at which other nodes reach this one, or `None` if it is only determined
    /// at startup.
    pub fn advertised_address(&self) -> Option<SocketAddr> {
        match self.advertised_host() {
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

/// History limits of a channel's recoverable rooms. Unset fields fall back to the `[recovery]`
/// settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionLimits {
    /// Maximum age of a retained event.
    pub window: Option<Duration>,
    /// Maximum number of events per room.
    pub max_entries: Option<usize>,
    /// Maximum number of bytes per room.
    pub max_bytes: Option<usize>,
}

/// Delivery guarantee of a room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeliveryClass {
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
    pub fn is_auth_left_to_linked_server(&self) -> bool {
        match self.auth.mode {
            AuthMode::Backend => true,
            AuthMode::Auto => !self.has_explicit_namespaces && !self.auth.has_external_logins(),
            AuthMode::Session | AuthMode::None => false,
        }
    }

    /// Returns whether a linked server takes over the main namespace when it connects.
    ///
    /// This is the case when nothing in the configuration uses that namespace: no namespaces, hooks
    /// or streams are configured, and the channels are the built-in ones.
    pub fn linked_server_can_take_over(&self) -> bool {
        let is_used = !self.hooks.is_empty() || !self.mongodb.streams.is_empty();
        !self.has_explicit_namespaces && !is_used && self.has_built_in_channels
    }
}

impl NodeSettings {
    /// Returns the store's subdirectory of the data directory.
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// Returns the path of the admin socket that commands such as `tidings user` connect to.
    pub fn admin_socket_path(&self) -> PathBuf {
        self.data_dir.join("tidings.sock")
    }
}

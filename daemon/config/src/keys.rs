//! Declarations of all settings.
//!
//! Each setting is declared once, with its help text, name, type, default and value type. The
//! struct, the parser and the output of `tidings config` are generated from that declaration.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tidings_cluster::address::DEFAULT_PORT;
use tidings_mongo::session::{DocumentIdTemplate, FieldPath};
use toml::Value;

use super::defaults::host_name;
use super::source::RawSetting;
use super::value_type::{self, InvalidValue, ValueCategory};
use super::{
    AdminUiMode, AllowedOrigin, AuthMode, ChangeStreamSettings, CharSet, ClientIpHeader,
    ClusterKeySource, Config, EnabledTransports, ForwardAuthSettings, JwtSettings, LogFormat,
    RedactedUrl, Secret,
};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Largest `link.max_payload`. A POST of this size still fits into one request between nodes.
pub(super) const MAX_LINK_PAYLOAD_BYTES: usize = 256_000_000;

/// Descriptor of one setting of a `T`: how to parse, display, compare and document it.
pub(super) struct ConfigKey<T: 'static> {
    pub(super) name: &'static str,
    /// Help text, printed by `tidings config`.
    pub(super) help: &'static str,
    /// Category of the value type.
    pub(super) category: ValueCategory,
    /// Description of the valid values, worded to follow "must be".
    pub(super) allowed_values: &'static str,
    pub(super) parse_into: fn(&mut T, RawSetting<'_>) -> Result<(), InvalidValue>,
    pub(super) to_toml: fn(&T) -> Value,
    /// Returns whether this setting's value differs between two `T`s. Compares the actual values,
    /// which may differ even when both are displayed redacted.
    pub(super) values_differ: fn(&T, &T) -> bool,
    /// Whether the value must be redacted in errors.
    pub(super) secret: bool,
    /// Copies the value into the running configuration. `None` if a change needs a restart.
    pub(super) reload: Option<fn(&mut T, &T)>,
}

/// A top-level TOML table of plain settings.
pub(super) struct ConfigSection {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) keys: &'static [ConfigKey<Config>],
}

/// Declares tables of settings:
///
/// ```text
/// Help text of the table.
/// section: Struct {
/// Help text of the setting.
///     name: Type = DEFAULT, KIND;
/// A setting whose value is redacted, and that changes without a restart.
///     other: Type = DEFAULT, KIND, secret, reloadable;
/// } and {
/// A field that is parsed elsewhere.
///     more: Type = DEFAULT;
/// }
/// ```
///
/// With `section:`, the struct is a field of [`Config`] and gets a `SECTION` constant. Without it,
/// the struct is an entry of a repeatable table and gets a `KEYS` constant.
macro_rules! settings {
    ($(
        $(#[doc = $why:tt])+
        $section:ident: $table:ident { $($settings:tt)* } $(and { $($others:tt)* })?
    )+) => {$(
        $crate::keys::table! { $(#[doc = $why])+ $table { $($settings)* } { $($($others)*)? } }

        impl $table {
            const SECTION: ConfigSection = ConfigSection {
                name: stringify!($section),
                help: concat!($($why),+).trim_ascii_start(),
                keys: $crate::keys::keys!(($section.) $($settings)*),
            };
        }
    )+};
    ($(#[doc = $why:tt])+ $table:ident { $($settings:tt)* } $(and { $($others:tt)* })?) => {
        $crate::keys::table! { $(#[doc = $why])+ $table { $($settings)* } { $($($others)*)? } }

        impl $table {
            pub(super) const KEYS: &'static [$crate::keys::ConfigKey<Self>] =
                $crate::keys::keys!(() $($settings)*);
        }
    };
}
pub(super) use settings;

/// Generates the struct of a settings table and its `Default` implementation.
macro_rules! table {
    (
        $(#[doc = $about:tt])+
        $table:ident { $(
            $(#[doc = $why:tt])+
            $name:ident: $type:ty = $default:expr, $kind:ident $(, $flag:ident)*;
        )* } { $(
            $(#[doc = $what:tt])+
            $other:ident: $other_type:ty = $other_default:expr;
        )* }
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq)]
        // Brackets in the help texts denote TOML tables, not links.
        #[allow(rustdoc::broken_intra_doc_links)]
        pub struct $table {
            $($(#[doc = $why])+ pub $name: $type,)*
            $($(#[doc = $what])+ pub $other: $other_type,)*
        }

        impl Default for $table {
            fn default() -> Self {
                Self { $($name: $default,)* $($other: $other_default,)* }
            }
        }
    };
}
pub(super) use table;

/// Generates the key descriptors of a table. `$at` is the table's field path in the target struct.
macro_rules! keys {
    ($at:tt $(
        $(#[doc = $why:tt])+
        $name:ident: $type:ty = $default:expr, $kind:ident $(, $flag:ident)*;
    )*) => {
        &[$($crate::keys::key!(
            @ $crate::value_type::$kind, $at $name, concat!($($why),+).trim_ascii_start() $(, $flag)*
        )),*]
    };
}
pub(super) use keys;

/// Builds a [`ConfigKey`] named after the field it sets: `key!(kind, field, help)`.
macro_rules! key {
    (@flags) => { (false, false) };
    (@flags secret) => { (true, false) };
    (@flags reloadable) => { (false, true) };
    (@flags secret reloadable) => { (true, true) };
    (@ $kind:path, ($($at:tt)*) $name:ident, $why:expr $(, $flag:ident)*) => {
        $crate::keys::ConfigKey {
            name: stringify!($name),
            help: $why,
            category: $kind.category,
            allowed_values: $kind.allowed_values,
            parse_into: |target, raw| {
                target.$($at)*$name = ($kind.parse_raw)(raw)?;
                Ok(())
            },
            to_toml: |target| ($kind.to_toml)(&target.$($at)*$name),
            values_differ: |one, other| one.$($at)*$name != other.$($at)*$name,
            secret: $crate::keys::key!(@flags $($flag)*).0,
            reload: match $crate::keys::key!(@flags $($flag)*).1 {
                true => Some(|target, source| target.$($at)*$name.clone_from(&source.$($at)*$name)),
                false => None,
            },
        }
    };
    ($kind:path, $name:ident, $why:literal) => {
        $crate::keys::key!(@ $kind, () $name, $why)
    };
}
pub(super) use key;

/// Builds a key of `[tls]`. `Config::tls` is an `Option`, which setting either key populates.
macro_rules! tls_key {
    ($name:ident, $why:literal) => {
        ConfigKey {
            name: stringify!($name),
            help: $why,
            category: value_type::PEM_FILE_PATH_TYPE.category,
            allowed_values: value_type::PEM_FILE_PATH_TYPE.allowed_values,
            parse_into: |config, raw| {
                config.tls.get_or_insert_default().$name =
                    (value_type::PEM_FILE_PATH_TYPE.parse_raw)(raw)?;
                Ok(())
            },
            to_toml: |config| {
                (value_type::PEM_FILE_PATH_TYPE.to_toml)(
                    &config.tls.clone().unwrap_or_default().$name,
                )
            },
            values_differ: |one, other| {
                one.tls.as_ref().map(|tls| &tls.$name) != other.tls.as_ref().map(|tls| &tls.$name)
            },
            secret: false,
            reload: None,
        }
    };
}

const TLS_SECTION: ConfigSection = ConfigSection {
    name: "tls",
    help: "TLS certificate for listen.public, and for listen.private unless that is on loopback. \
         Without one, both serve plain HTTP.",
    keys: &[
        tls_key!(
            cert,
            "Certificate chain, starting with the node's own certificate."
        ),
        tls_key!(key, "Private key of the certificate."),
    ],
};

/// All sections except the repeatable tables, in the order in which `tidings config` prints them.
pub(super) const SECTIONS: [ConfigSection; 16] = [
    NodeSettings::SECTION,
    ListenSettings::SECTION,
    TLS_SECTION,
    AcmeSettings::SECTION,
    HttpSettings::SECTION,
    AuthSettings::SECTION,
    LimitSettings::SECTION,
    EngineIoSettings::SECTION,
    RecoverySettings::SECTION,
    DrainSettings::SECTION,
    LinkedServerSettings::SECTION,
    ClusterSettings::SECTION,
    MongoDbSettings::SECTION,
    SharedSessionSettings::SECTION,
    AdminUiSettings::SECTION,
    LogSettings::SECTION,
];

settings! {
    /// Identity, storage and threads of this node.
    node: NodeSettings {
        /// Name of this node in logs and metrics. In a cluster it must be a valid host name and
        /// unique among the running nodes.
        name: String = host_name(), HOST_NAME_TYPE;
        /// Directory for the store (sessions, users, event history) and for the admin socket that
        /// commands such as `tidings user` connect to. If the default directory does not exist,
        /// non-root users get ~/.local/share/tidings instead.
        data_dir: PathBuf = PathBuf::from("/var/lib/tidings"), DIR_PATH_TYPE;
        /// Number of threads that serve client connections, at most 64. 0 means one per CPU core,
        /// but no more than one per 32 MiB of limits.memory or per 128 clients.
        shards: usize = 0, NON_NEGATIVE_INTEGER_TYPE;
    }

    /// Network listeners.
    listen: ListenSettings {
        /// Address for clients: Socket.IO, login and health checks. The environment variable PORT
        /// overrides only the port.
        public: SocketAddr = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 8080)), SOCKET_ADDRESS_TYPE;
        /// Address for backends and operators: HTTP API and metrics. A non-loopback address
        /// requires [tls], [acme] or insecure_private.
        private: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 8081)), SOCKET_ADDRESS_TYPE;
        /// Address of the Redis-compatible port for existing Socket.IO Redis emitters. Point their
        /// REDIS_URL at it, with an API key as the password.
        redis: Option<SocketAddr> = None, OPTIONAL_SOCKET_ADDRESS_TYPE;
        /// Address of a port with Redis's publish and subscribe, for servers that keep their Redis
        /// adapter. Point their REDIS_URL at it, with a backend API key as the password.
        pubsub: Option<SocketAddr> = None, OPTIONAL_SOCKET_ADDRESS_TYPE;
        /// UDP address for WebTransport, which suits browsers on mobile networks. Browsers expect
        /// it on the same port number at which they reach the public listener. Requires [tls] or
        /// [acme].
        quic: Option<SocketAddr> = None, OPTIONAL_SOCKET_ADDRESS_TYPE;
        /// URL path of Socket.IO on the public listener. The default matches that of the client
        /// libraries.
        path: String = "/socket.io/".into(), URL_PATH_TYPE;
        /// URL path of Server-Sent Events on the public listener. Any other use of the same path
        /// takes precedence.
        sse_path: Option<String> = Some("/events".into()), OPTIONAL_URL_PATH_TYPE;
        /// The dist directory of an installed socket.io-client package. Its files are served as
        /// /socket.io/socket.io.js and so on.
        client_dir: Option<PathBuf> = None, OPTIONAL_DIR_PATH_TYPE;
        /// Allow API keys to be sent unencrypted over the network: permits a non-loopback
        /// listen.private without TLS, and a non-loopback listen.redis or listen.pubsub.
        insecure_private: bool = false, BOOLEAN_TYPE;
    }

    /// Automatic certificates from an ACME certificate authority (CA) such as Let's Encrypt,
    /// including renewal. An alternative to [tls] for a node that its domain points to directly.
    acme: AcmeSettings {
        /// Domain names to obtain a certificate for. The CA must be able to reach this node on port
        /// 443 of each. An empty list disables ACME.
        domains: Vec<String> = Vec::new(), DOMAIN_LIST_TYPE;
        /// Email addresses at which the CA may contact you about the account.
        contact: Vec<String> = Vec::new(), EMAIL_LIST_TYPE;
        /// URL of the CA's ACME directory; the default is Let's Encrypt. For testing, use its
        /// staging directory, which has much higher rate limits.
        directory: RedactedUrl = RedactedUrl::new("https://acme-v02.api.letsencrypt.org/directory"), HTTPS_URL_TYPE;
        /// Confirms that you have read and accept the CA's terms of service. Required if domains is
        /// set.
        terms_agreed: bool = false, BOOLEAN_TYPE;
        /// PEM file with the CA certificates used to verify the ACME server, for a private CA.
        /// Defaults to the bundled and the system's root certificates.
        ca: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Key identifier for external account binding (EAB), which some CAs issue to their
        /// customers.
        eab_kid: String = String::new(), OPTIONAL_ASCII_NAME_TYPE;
        /// HMAC key for external account binding, in base64 as provided by the CA.
        eab_hmac_key: Option<Secret> = None, OPTIONAL_SECRET_TYPE, secret;
    }

    /// Allowed origins and trusted proxies.
    http: HttpSettings {
        /// Origins of web pages that may connect cross-origin. Pages from the same host and clients
        /// that send no Origin header are always allowed. "null" and "file://" match pages loaded
        /// from disk; "null" also matches sandboxed frames. "*" lets any web page connect with its
        /// visitor's cookie.
        origins: Vec<AllowedOrigin> = Vec::new(), ORIGIN_LIST_TYPE, reloadable;
        /// Proxies that are trusted to report the client's address in X-Forwarded-For, Forwarded or
        /// X-Real-IP. These headers are ignored on connections from other addresses.
        trusted_proxies: Vec<IpNet> = Vec::new(), IP_NETWORK_LIST_TYPE, reloadable;
        /// Header in which trusted proxies report the client's address. "auto" uses whichever is
        /// present, and trusts none of them if they disagree.
        client_ip_header: ClientIpHeader = ClientIpHeader::Auto, CLIENT_IP_HEADER_TYPE, reloadable;
        /// Whether trusted proxies forward raw TCP and report the client's address with the PROXY
        /// protocol (version 1 or 2). If enabled, every connection from a trusted proxy must start
        /// with that header.
        proxy_protocol: bool = false, BOOLEAN_TYPE, reloadable;
    }

    /// Client authentication.
    auth: AuthSettings {
        /// How clients are authenticated. "session": every client needs a login, which is a session
        /// or one of [auth.jwt] and [auth.forward]. "backend": the linked Socket.IO server
        /// authenticates clients of linked namespaces, and other namespaces need a login. "auto":
        /// "backend" if neither [[namespaces]] nor those tables are configured, otherwise
        /// "session". "none": no authentication, so any client can claim to be any user.
        mode: AuthMode = AuthMode::Auto, AUTH_MODE_TYPE;
        /// Name of the cookie that holds the signed session id. The default matches
        /// express-session.
        cookie: String = "connect.sid".into(), COOKIE_NAME_TYPE;
        /// Secrets for signing session cookies. The first one signs and all of them verify. To
        /// rotate, append the new secret and reload every node; then move it to the front and
        /// reload them again. The environment variable SESSION_SECRET appends one, so
        /// list that one too during a rotation.
        /// If the list is empty, the node generates a secret and stores it.
        secrets: Vec<Secret> = Vec::new(), SECRET_LIST_TYPE, secret, reloadable;
        /// Time a new connection has to join a namespace before it is closed. A refused one has
        /// at least 45 s, as in Socket.IO, unless this is below 10 s.
        connect_timeout: Duration = Duration::from_secs(10), POSITIVE_DURATION_TYPE;
        /// Lifetime of a session, unless a different one is given when it is created.
        session_ttl: Duration = Duration::from_secs(24 * 60 * 60), POSITIVE_DURATION_TYPE;
        /// How long the logout of one device is remembered. Must exceed the lifetime of your tokens.
        device_logout_ttl: Duration = Duration::from_secs(400 * 24 * 60 * 60), POSITIVE_DURATION_TYPE;
        /// An API key with all scopes, in addition to those created with `tidings key`. Prefer the
        /// environment variable TIDINGS_API_KEY to writing it in this file.
        api_key: Option<Secret> = None, OPTIONAL_SECRET_TYPE, secret, reloadable;
        /// Characters that user ids may have; other users cannot connect. If ids have no "-", for
        /// example, a client's value may have one in the rooms "inbox:{user}-{folder}".
        user_id_chars: CharSet = CharSet::parse(CharSet::ANY_TEXT_SPEC).expect("the default character set is valid"), CHARACTER_SET_TYPE;
        /// Maximum length of a user id, in characters. Values above 128 have no effect.
        user_id_max: usize = 128, POSITIVE_INTEGER_TYPE;
    } and {
        /// Issuers whose tokens are accepted.
        jwt: Vec<JwtSettings> = Vec::new();
        /// The application's URL that checks other logins.
        forward: Option<ForwardAuthSettings> = None;
    }

    /// Rate and size limits.
    limits: LimitSettings {
        /// Maximum events per minute from all of a user's sockets, counted in a sliding window.
        events_per_minute_per_user: u32 = 100, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Maximum events per second that a socket sends to its linked server, not counting events
        /// that a channel handles. A faster client is throttled by backpressure; no event is
        /// dropped.
        events_per_second_per_socket: u32 = 0, LIMIT_OR_UNLIMITED_TYPE;
        /// Maximum events per minute that a user sends to other clients (a channel's
        /// client_events). Those beyond this rate are thinned out evenly. They do not count towards
        /// events_per_minute_per_user.
        client_events_per_minute_per_user: u32 = 3_000, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Maximum size of the data of such an event.
        client_event_payload: usize = 10_000, BYTE_SIZE_TYPE, reloadable;
        /// Maximum new connections per minute from one IP address (for IPv6, one /64 network).
        /// Clients that recover a session are not counted. "auto" means 10, or no limit if
        /// Socket.IO servers are linked, because many clients may share an address.
        connections_per_minute_per_ip: Option<u32> = None, LIMIT_OR_AUTO_TYPE, reloadable;
        /// Maximum new connections per minute of one user. Applies with [auth.jwt] or
        /// [auth.forward] while connections_per_minute_per_ip is "auto": a token or forward login
        /// then counts against its user instead of its address.
        connections_per_minute_per_user: u32 = 60, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Maximum number of distinct rooms that a user can be subscribed to.
        subscriptions_per_user: u32 = 50, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Maximum number of connections to this node. The open file limit may impose a lower one.
        connections: usize = 100_000, CONNECTION_LIMIT_TYPE, reloadable;
        /// Maximum size of a packet from a client and of a polling request body. Advertised to
        /// clients in the handshake.
        payload: usize = 1_000_000, BYTE_SIZE_TYPE;
        /// Size of each client's send buffer; at least `payload`. It may be exceeded, up to
        /// `backlog`, while the client keeps reading; otherwise the client is disconnected.
        outbox: usize = MIB, BYTE_SIZE_TYPE;
        /// Maximum bytes queued for a client that keeps reading, as after a large burst of emits;
        /// at least `outbox`. "auto" means 128 MiB, or eight times `outbox` if that is more.
        backlog: Option<usize> = None, BYTE_SIZE_OR_AUTO_TYPE;
        /// Memory budget for client queues, history, caches and all other data; at least 16 MiB.
        /// Near it, the node sheds load. "auto" means half of the cgroup's memory limit, or else of
        /// the machine's memory.
        memory: Option<usize> = None, BYTE_SIZE_OR_AUTO_TYPE;
        /// Memory limit for the last values of conflated rooms. Rooms without members lose theirs
        /// first. "auto" means 128 MiB, or an eighth of `memory` if that is less.
        last_values: Option<usize> = None, BYTE_SIZE_OR_AUTO_TYPE;
        /// Maximum size of an HTTP request's headers, including the request line.
        header: usize = 16 * KIB, HEADER_SIZE_LIMIT_TYPE;
        /// Maximum size of an API request body, or of one line of an NDJSON stream.
        api_body: usize = 10_000_000, BYTE_SIZE_TYPE;
        /// Maximum login attempts per minute from one IP address.
        logins_per_minute_per_ip: u32 = 10, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Maximum login attempts per minute for one user name.
        logins_per_minute_per_user: u32 = 5, LIMIT_OR_UNLIMITED_TYPE, reloadable;
        /// Threshold for disconnecting abusive clients: a socket is disconnected once its user has
        /// had abuse_windows times events_per_minute_per_user events rejected within a minute.
        abuse_windows: u32 = 3, LIMIT_OR_UNLIMITED_TYPE, reloadable;
    }

    /// Engine.IO heartbeats, transports and compression.
    engine: EngineIoSettings {
        /// Interval between pings to a client. A shorter one detects dead clients sooner, but costs
        /// traffic and battery life.
        ping_interval: Duration = Duration::from_secs(25), POSITIVE_DURATION_TYPE;
        /// Time a client has to reply to a ping before it is disconnected.
        ping_timeout: Duration = Duration::from_secs(20), POSITIVE_DURATION_TYPE;
        /// Time a client has to complete the upgrade from polling to WebSocket.
        upgrade_timeout: Duration = Duration::from_secs(10), POSITIVE_DURATION_TYPE;
        /// Transports that clients may use. Without "polling", clients behind a proxy that blocks
        /// WebSocket cannot connect.
        transports: EnabledTransports = EnabledTransports { polling: true, websocket: true }, TRANSPORT_LIST_TYPE;
        /// Compress poll responses with gzip or deflate, for clients that accept it.
        http_compression: bool = true, BOOLEAN_TYPE;
        /// Minimum size of a poll response that is compressed.
        http_compression_threshold: usize = KIB, BYTE_SIZE_TYPE;
        /// Compress WebSocket messages for clients that offer permessage-deflate, as browsers do.
        /// Compression saves traffic on large events, and costs CPU time at both ends.
        per_message_deflate: bool = false, BOOLEAN_TYPE;
        /// Minimum size of a WebSocket message that is compressed. Messages under about 500 bytes
        /// hardly shrink.
        per_message_deflate_threshold: usize = KIB, BYTE_SIZE_TYPE;
    }

    /// Event history of recoverable rooms, replayed to clients that reconnect.
    recovery: RecoverySettings {
        /// A client that reconnects within this time receives all the events it missed. "0s"
        /// disables recovery.
        window: Duration = Duration::from_secs(120), DURATION_OR_OFF_TYPE;
        /// Maximum number of events retained per room. A client that missed more is notified that
        /// it was not recovered.
        entries_per_room: usize = 1_000, POSITIVE_INTEGER_TYPE;
        /// Memory limit for the history of all rooms, including the state of disconnected clients.
        /// "auto" means 64 MiB, and lets that state also use the free part of limits.memory.
        memory: Option<usize> = None, BYTE_SIZE_OR_AUTO_TYPE;
    }

    /// Graceful shutdown on SIGTERM.
    drain: DrainSettings {
        /// Maximum time from the signal until exit. Keep it below the supervisor's grace period (30
        /// s in Kubernetes).
        deadline: Duration = Duration::from_secs(25), POSITIVE_DURATION_TYPE;
        /// Period over which clients are disconnected, at random times, so that they do not all
        /// reconnect at once. Also used after lost live events. Must not exceed the deadline.
        spread: Duration = Duration::from_secs(5), DURATION_OR_OFF_TYPE;
    }

    /// Socket.IO servers linked to this node; see also [[namespaces]].
    link: LinkedServerSettings {
        /// How long clients wait for a linked server when none is available or theirs has
        /// disconnected.
        patience: Duration = Duration::from_secs(10), POSITIVE_DURATION_TYPE;
        /// Memory limit for client events queued for one linked server; a single client may use an
        /// eighth of it. At the limit, the node stops reading from the client until there is space
        /// (backpressure). A server or a subscriber of listen.pubsub for which this many bytes of
        /// broadcasts wait is disconnected.
        queue: usize = 64 * MIB, BYTE_SIZE_TYPE;
        /// Largest maxHttpBufferSize that a linked server may set for its clients in place of
        /// limits.payload; at most 256MB.
        max_payload: usize = MAX_LINK_PAYLOAD_BYTES, BYTE_SIZE_TYPE;
        /// Shortest pingInterval that a linked server may set for its clients.
        min_ping_interval: Duration = Duration::from_millis(1), POSITIVE_DURATION_TYPE;
        /// Longest pingInterval, pingTimeout, upgradeTimeout, connectTimeout or
        /// httpRequestBodyTimeout that a linked server may set for its clients.
        max_timeout: Duration = Duration::from_secs(600 * 60 * 60), POSITIVE_DURATION_TYPE;
        /// Whether a linked server may turn on compression that is off in [engine].
        allow_compression: bool = true, BOOLEAN_TYPE;
    }

    /// Clustering: several nodes that act as one. All nodes need the same key. Adding or removing a
    /// node requires no changes on the others.
    cluster: ClusterSettings {
        /// Key shared by all nodes: the path of a file created by `tidings cluster key`, the
        /// contents of that file, or a random secret. Without a key, the node runs standalone.
        key: Option<ClusterKeySource> = None, CLUSTER_KEY_TYPE, secret;
        /// Name of the cluster. Nodes with a different cluster name are rejected.
        name: String = "tidings".into(), ASCII_NAME_TYPE;
        /// Keeps apart clusters that share a key and a name. Nodes with different labels are
        /// rejected. A node without a label matches any, so a rolling restart can add one.
        label: String = String::new(), OPTIONAL_ASCII_NAME_TYPE;
        /// UDP address on which other nodes connect to this one. The default accepts IPv4 and IPv6.
        listen: SocketAddr = SocketAddr::from((Ipv6Addr::UNSPECIFIED, DEFAULT_PORT)), SOCKET_ADDRESS_TYPE;
        /// Address at which other nodes reach this one. Defaults to the address of cluster.listen,
        /// or else the local address that routes to the seeds, or else that of a network interface.
        advertise: Option<String> = None, OPTIONAL_HOST_TYPE;
        /// Nodes to contact at startup; the others are discovered through them. A host name may
        /// resolve to several nodes, and the list may include this node. A new cluster starts only
        /// once all of them answer.
        seeds: Vec<String> = Vec::new(), SEED_HOST_LIST_TYPE;
        /// Minimum number of nodes that you will run. Nodes without data found a cluster only if it
        /// is set, and that many are present. A quorum needs more than half of this number, and
        /// more than half of the roster. Additional nodes may join and leave at any time.
        size: Option<usize> = None, OPTIONAL_COUNT_TYPE;
        /// How long a dead node still counts towards the quorum if it has no replacement or may
        /// hold the only copy of some events. A node is never removed if fewer than cluster.size
        /// would remain.
        remove_after: Duration = Duration::from_secs(5 * 60), POSITIVE_DURATION_TYPE;
        /// Whether emits to recoverable rooms fail with 503 when there is no quorum, instead of
        /// succeeding with `kept: false`. Returning clients then wait up to 45 s for a quorum.
        /// "auto" is true from three nodes.
        require_quorum: Option<bool> = None, BOOLEAN_OR_AUTO_TYPE;
        /// How long a node treats the silence of other nodes as a short outage. It keeps their live
        /// events, and without a majority answers emits to recoverable rooms with 503. 0 disables
        /// both.
        grace_period: Duration = Duration::from_secs(10), DURATION_OR_OFF_TYPE;
        /// Size of the send queue to each other node. If a node cannot keep up, the oldest events
        /// queued for it are dropped and counted.
        queue: usize = 16 * MIB, BYTE_SIZE_TYPE;
        /// Whether this node runs `tidings cluster rebalance` after it has joined or restarted.
        rebalance_on_join: bool = false, BOOLEAN_TYPE;
        /// How long no node must have joined or left before rebalance_on_join acts. Allow for the
        /// load balancer to find new nodes.
        rebalance_delay: Duration = Duration::from_secs(30), POSITIVE_DURATION_TYPE;
        /// Clients that a rebalance disconnects per second in the whole cluster.
        rebalance_rate: usize = 100, POSITIVE_INTEGER_TYPE;
    }

    /// The application's MongoDB, from which sessions and data are read. Disabled unless a
    /// connection string is set. MongoDB does not have to be reachable when the node starts.
    mongodb: MongoDbSettings {
        /// Connection string with hosts, credentials, TLS and any other driver options. Prefer the
        /// environment variable DATABASE_URL or uri_file to writing it in this file.
        uri: Option<Secret> = None, OPTIONAL_MONGODB_URI_TYPE, secret;
        /// File that contains the connection string, such as a mounted secret.
        uri_file: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Database name. Defaults to the one in the connection string.
        database: String = String::new(), DATABASE_NAME_TYPE;
        /// Collection in which connect-mongo stores sessions; the default matches connect-mongo's.
        /// "" disables shared sessions.
        sessions: String = "sessions".into(), OPTIONAL_COLLECTION_NAME_TYPE;
        /// Whether the built-in channels use MongoDB: subscribers receive their documents (by
        /// `userId`) from the portfolios and trades collections, and their symbols are read from
        /// watchlists.
        snapshots: bool = true, BOOLEAN_TYPE;
        /// Whether clients are subscribed to their stored watchlist symbols when they connect.
        /// Otherwise that happens when they subscribe to the watchlist without specifying symbols.
        join_watchlists: bool = false, BOOLEAN_TYPE;
        /// Timeout for each MongoDB operation.
        timeout: Duration = Duration::from_secs(2), POSITIVE_DURATION_TYPE;
    } and {
        /// Change streams that are turned into events.
        streams: Vec<ChangeStreamSettings> = Vec::new();
    }

    /// Format and caching of the application's sessions in MongoDB.
    session: SharedSessionSettings {
        /// Path of the user id within a session, with dots between field names: userId,
        /// passport.user.
        user_field: FieldPath = FieldPath::parse("userId").expect("the default field path is valid"), FIELD_PATH_TYPE;
        /// Template for the _id of a session document, matching connect-mongo's transformId. {sid}
        /// is the session id and {sha256} its SHA-256 in hexadecimal.
        document_id: DocumentIdTemplate = DocumentIdTemplate::parse("{sid}").expect("the default template is valid"), DOCUMENT_ID_TEMPLATE_TYPE;
        /// Secret with which the application encrypts sessions, if it does: connect-mongo's
        /// crypto.secret, or the secret of its Web Crypto adapter. Prefer the environment or
        /// secret_file to writing it in this file.
        secret: Option<Secret> = None, OPTIONAL_PASSPHRASE_TYPE, secret;
        /// File that contains the session encryption secret.
        secret_file: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// How long a session is cached while a MongoDB change stream is available to invalidate
        /// it.
        cache: Duration = Duration::from_secs(60), POSITIVE_DURATION_TYPE;
        /// Interval for polling the sessions of connected clients when no change stream is
        /// available.
        recheck: Duration = Duration::from_secs(1), POSITIVE_DURATION_TYPE;
    }

    /// Support for the Socket.IO Admin UI, a separately hosted page that connects to this
    /// namespace, logs in and monitors all nodes. Use the same settings on every node.
    admin_ui: AdminUiSettings {
        /// Whether the Admin UI namespace is enabled. The page's origin must be listed in
        /// http.origins.
        enabled: bool = false, BOOLEAN_TYPE;
        /// Namespace of the Admin UI; the default matches the page's. It must not be listed in
        /// [[namespaces]].
        namespace: String = "/admin".into(), NAMESPACE_NAME_TYPE;
        /// User name for logging in.
        username: String = "admin".into(), ASCII_NAME_TYPE;
        /// Password hash, as printed by `tidings hash-password`. Either this or password_hash_file
        /// is required if the Admin UI is enabled.
        password_hash: Option<Secret> = None, OPTIONAL_PASSWORD_HASH_TYPE, secret;
        /// File that contains the password hash, such as a mounted secret.
        password_hash_file: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// "production" shows only statistics. "development" also shows clients, rooms and events
        /// with their payloads, and retains the handshake headers of every connection.
        mode: AdminUiMode = AdminUiMode::Production, ADMIN_UI_MODE_TYPE;
        /// Whether the Admin UI is read-only. Otherwise it can emit events, move sockets between
        /// rooms and disconnect them.
        read_only: bool = false, BOOLEAN_TYPE;
    }

    /// Logging to standard error. Tokens, cookies and payloads are never logged.
    log: LogSettings {
        /// Log level, optionally per module: "info,tidings::shard=debug". Can also be set with the
        /// environment variable TIDINGS_LOG.
        level: String = "info".into(), LOG_LEVEL_TYPE;
        /// Log format: human-readable "text", or "json" with one object per line.
        format: LogFormat = LogFormat::Text, LOG_FORMAT_TYPE;
    }
}

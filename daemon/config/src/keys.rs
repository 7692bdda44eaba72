//! The table of all settings, each declared once: its reason, name, type, default and kind. Its struct, and how it is
//! read, shown and documented, follow from that.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tidings_cluster::address::DEFAULT_PORT;
use tidings_storage::mongo::session::{DocumentIdTemplate, FieldPath};
use toml::Value;

use super::defaults::host_name;
use super::source::RawSetting;
use super::value_type::{self, InvalidValue};
use super::{
    AdminUiMode, AuthMode, ClientIpHeader, Config, KeySource, LogFormat, Origin, Secret, Stream,
    Transports, Url,
};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// A setting of a `T`.
pub(super) struct ConfigKey<T: 'static> {
    pub(super) name: &'static str,
    /// What it is for, in one or two sentences.
    pub(super) help: &'static str,
    /// What is allowed, as the end of "must be …".
    pub(super) allowed: &'static str,
    pub(super) set: fn(&mut T, RawSetting<'_>) -> Result<(), InvalidValue>,
    pub(super) show: fn(&T) -> Value,
    /// Whether two have different values, also where they are shown alike, as secrets are.
    pub(super) differs: fn(&T, &T) -> bool,
    /// Its value must not be seen.
    pub(super) secret: bool,
}

/// A table of the file that holds plain settings.
pub(super) struct Section {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) keys: &'static [ConfigKey<Config>],
}

/// Declares tables of settings:
///
/// ```text
/// /// What the table is for.
/// section: Struct {
///     /// What the setting is for.
///     name: Type = DEFAULT, KIND;
///     /// One whose value must not be seen.
///     other: Type = DEFAULT, KIND, secret;
/// } and {
///     /// A field that is read elsewhere.
///     more: Type = DEFAULT;
/// }
/// ```
///
/// A section is a field of [`Config`] and has a `SECTION`. Without its name, it is a table of which there may be many,
/// with `KEYS`.
macro_rules! settings {
    ($(
        $(#[doc = $why:tt])+
        $section:ident: $table:ident { $($settings:tt)* } $(and { $($others:tt)* })?
    )+) => {$(
        $crate::keys::table! { $(#[doc = $why])+ $table { $($settings)* } { $($($others)*)? } }

        impl $table {
            const SECTION: Section = Section {
                name: stringify!($section),
                help: concat!($($why),+).trim_ascii_start(),
                keys: $crate::keys::keys!(($section.) $($settings)*),
            };
        }
    )+};
    ($(#[doc = $why:tt])+ $table:ident { $($settings:tt)* }) => {
        $crate::keys::table! { $(#[doc = $why])+ $table { $($settings)* } {} }

        impl $table {
            pub(super) const KEYS: &'static [$crate::keys::ConfigKey<Self>] =
                $crate::keys::keys!(() $($settings)*);
        }
    };
}
pub(super) use settings;

/// The struct of a table, and its defaults.
macro_rules! table {
    (
        $(#[doc = $about:tt])+
        $table:ident { $(
            $(#[doc = $why:tt])+
            $name:ident: $type:ty = $default:expr, $kind:ident $(, $secret:ident)?;
        )* } { $(
            $(#[doc = $what:tt])+
            $other:ident: $other_type:ty = $other_default:expr;
        )* }
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq)]
        // What stands in brackets there is a table of the file, no link.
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

/// The keys of a table that stands at `$at` in what they change.
macro_rules! keys {
    ($at:tt $(
        $(#[doc = $why:tt])+
        $name:ident: $type:ty = $default:expr, $kind:ident $(, $secret:ident)?;
    )*) => {
        &[$($crate::keys::key!(
            @ $crate::value_type::$kind, $at $name, concat!($($why),+).trim_ascii_start() $(, $secret)?
        )),*]
    };
}
pub(super) use keys;

/// Writes a [`Key`] for a field, with the field's name: `key!(kind, field, why)`.
macro_rules! key {
    (@) => { false };
    (@ secret) => { true };
    (@ $kind:path, ($($at:tt)*) $name:ident, $why:expr $(, $secret:ident)?) => {
        $crate::keys::ConfigKey {
            name: stringify!($name),
            help: $why,
            allowed: $kind.allowed,
            set: |target, raw| {
                target.$($at)*$name = ($kind.read)(raw)?;
                Ok(())
            },
            show: |target| ($kind.show)(&target.$($at)*$name),
            differs: |one, other| one.$($at)*$name != other.$($at)*$name,
            secret: $crate::keys::key!(@ $($secret)?),
        }
    };
    ($kind:path, $name:ident, $why:literal) => {
        $crate::keys::key!(@ $kind, () $name, $why)
    };
}
pub(super) use key;

/// The two files of `[tls]` stand in an `Option`: naming one of them makes the pair.
macro_rules! tls_key {
    ($name:ident, $why:literal) => {
        ConfigKey {
            name: stringify!($name),
            help: $why,
            allowed: value_type::FILE.allowed,
            set: |config, raw| {
                config.tls.get_or_insert_default().$name = (value_type::FILE.read)(raw)?;
                Ok(())
            },
            show: |config| (value_type::FILE.show)(&config.tls.clone().unwrap_or_default().$name),
            differs: |one, other| {
                one.tls.as_ref().map(|tls| &tls.$name) != other.tls.as_ref().map(|tls| &tls.$name)
            },
            secret: false,
        }
    };
}

const TLS_SECTION: Section = Section {
    name: "tls",
    help: "The certificate of listen.public, and of listen.private unless that is on loopback. Without one, both speak plain HTTP.",
    keys: &[
        tls_key!(
            cert,
            "The certificate chain, the node's own certificate first."
        ),
        tls_key!(key, "The private key of that certificate."),
    ],
};

/// All sections but `[[namespaces]]` and `[channels.*]`, in the order in which people meet them.
pub(super) const SECTIONS: [Section; 16] = [
    Node::SECTION,
    Listen::SECTION,
    TLS_SECTION,
    Acme::SECTION,
    Http::SECTION,
    Auth::SECTION,
    Limits::SECTION,
    Engine::SECTION,
    Recovery::SECTION,
    Drain::SECTION,
    Link::SECTION,
    Cluster::SECTION,
    MongoDb::SECTION,
    SharedSession::SECTION,
    AdminUi::SECTION,
    Log::SECTION,
];

settings! {
    /// This node.
    node: Node {
        /// Tells nodes apart in logs and metrics. In a cluster it is a host name that no other live node has.
        name: String = host_name(), HOST_NAME;
        /// Holds the store (sessions, users, history) and the socket that `tidings user` and its like talk to. Where
        /// there is no such folder, ordinary users have ~/.local/share/tidings instead.
        data_dir: PathBuf = PathBuf::from("/var/lib/tidings"), DIR;
        /// Threads that carry connections, at most 64; 0 is one per core.
        shards: usize = 0, COUNT;
    }

    /// Where the node listens.
    listen: Listen {
        /// Clients connect here: Socket.IO, login and health. PORT=… in the environment sets the port alone.
        public: SocketAddr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 8080)), ADDRESS;
        /// Backends and operators: HTTP API and metrics. Beyond loopback it needs [tls], [acme] or insecure_private.
        private: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 8081)), ADDRESS;
        /// Programs that emit through Redis today go on here: REDIS_URL leads to it, with an API key as the password.
        redis: Option<SocketAddr> = None, OPTIONAL_ADDRESS;
        /// WebTransport, over UDP: for browsers on mobile networks. They look for it at the port by which they reach the
        /// public listener. It needs [tls] or [acme].
        quic: Option<SocketAddr> = None, OPTIONAL_ADDRESS;
        /// Where Socket.IO lives on the public listener; the clients' default is the same.
        path: String = "/socket.io/".into(), URL_PATH;
        /// An installed socket.io-client/dist folder, to be served as /socket.io/socket.io.js and so on.
        client_dir: Option<PathBuf> = None, OPTIONAL_DIR;
        /// Permits API keys to travel in the clear: listen.private beyond loopback without [tls], and listen.redis
        /// beyond loopback.
        insecure_private: bool = false, BOOLEAN;
    }

    /// A certificate that the node gets from a CA such as Let's Encrypt, and renews: instead of [tls], for a node
    /// that its domain leads to.
    acme: Acme {
        /// The names that clients reach this node by. The CA looks for it at port 443 of each. Without any, no
        /// certificate is asked for.
        domains: Vec<String> = Vec::new(), DOMAINS;
        /// Mail addresses that the CA may write to about the account.
        contact: Vec<String> = Vec::new(), CONTACT;
        /// The CA's ACME directory; the default is Let's Encrypt. Try things out with its staging directory, whose
        /// limits are wide.
        directory: Url = Url::new("https://acme-v02.api.letsencrypt.org/directory"), HTTPS_URL;
        /// You have read the CA's terms and agree to them. Needed with domains.
        terms_agreed: bool = false, BOOLEAN;
        /// PEM file of the authorities by which the CA's own server is known, if it is a private CA; else those that
        /// browsers trust.
        ca: Option<PathBuf> = None, OPTIONAL_FILE;
        /// Key identifier of an external account binding, which some CAs give to their customers.
        eab_kid: String = String::new(), OPTIONAL_NAME;
        /// The HMAC key that goes with it, as the CA writes it, in base64.
        eab_hmac_key: Option<Secret> = None, OPTIONAL_SECRET, secret;
    }

    /// Whom to trust about where a request comes from.
    http: Http {
        /// Pages that may connect although another host served them. The same host, and a client that names no
        /// origin, always may. "null" and "file://" are pages from a disk, "null" also frames in a sandbox. "*" lets
        /// in every page, with its visitor's cookie.
        origins: Vec<Origin> = Vec::new(), ORIGINS;
        /// Proxies whose headers name the client: X-Forwarded-For, Forwarded or X-Real-IP. From anyone else they are
        /// ignored.
        trusted_proxies: Vec<IpNet> = Vec::new(), NETWORKS;
        /// The one header in which these proxies name the client. "auto" takes whichever is there; if several name
        /// different clients, none is believed.
        client_ip_header: ClientIpHeader = ClientIpHeader::Auto, CLIENT_IP_HEADER;
        /// Whether these proxies pass TCP through and name the client by the PROXY protocol, version 1 or 2, before
        /// its first byte. Each must, then.
        proxy_protocol: bool = false, BOOLEAN;
    }

    /// How clients prove who they are.
    auth: Auth {
        /// "session": each client needs a valid session. "backend": in linked namespaces the server alone decides;
        /// others are as with "session". "auto": "backend" where no [[namespaces]] are named, else "session". "none":
        /// anyone may connect, and is who they say they are.
        mode: AuthMode = AuthMode::Auto, AUTH_MODE;
        /// The cookie that carries a signed session id; express-session's default is the same.
        cookie: String = "connect.sid".into(), COOKIE;
        /// Keys of the cookie's signature: the first signs, all verify, so put a new one first to rotate.
        /// SESSION_SECRET=… in the environment adds one. Without any, the node makes one and keeps it.
        secrets: Vec<Secret> = Vec::new(), SECRETS, secret;
        /// A connection that has not joined a namespace by then is closed.
        connect_timeout: Duration = Duration::from_secs(10), DURATION;
        /// How long a login lasts, unless its creator says otherwise.
        session_ttl: Duration = Duration::from_secs(24 * 60 * 60), DURATION;
        /// One API key with all scopes, beside those that `tidings key` makes. Better given as TIDINGS_API_KEY=… than
        /// written here.
        api_key: Option<Secret> = None, OPTIONAL_SECRET, secret;
    }

    /// What one user, address or connection may use up.
    limits: Limits {
        /// Events from all of a user's sockets, in a sliding window.
        events_per_minute_per_user: u32 = 100, LIMIT;
        /// Events that a client sends to its linked server; those that a channel answers do not count. One that sends
        /// more is read more slowly, and nothing of it is lost.
        events_per_second_per_socket: u32 = 0, LIMIT;
        /// New connections from one address (IPv6: one /64 network). A client that recovers is not counted. "auto":
        /// 10, and no limit where Socket.IO servers are linked, as many clients may be behind one address.
        connections_per_minute_per_ip: Option<u32> = None, LIMIT_OR_AUTO;
        /// Distinct rooms that a user is subscribed to.
        subscriptions_per_user: u32 = 50, LIMIT;
        /// Connections on this node; the file-descriptor limit may lower it.
        connections: usize = 100_000, CONNECTIONS;
        /// One packet from a client, and the body of one poll; clients are told.
        payload: usize = 1_000_000, SIZE;
        /// Bytes that may wait for a client, at least `payload`. More may for a while, as long as it reads; else it
        /// is closed.
        outbox: usize = MIB, SIZE;
        /// The head of an HTTP request.
        header: usize = 16 * KIB, HEADER_SIZE;
        /// The body of a request to the API; of the NDJSON stream, one line.
        api_body: usize = 10_000_000, SIZE;
        /// Attempts to log in from one address.
        logins_per_minute_per_ip: u32 = 10, LIMIT;
        /// Attempts to log in as one user.
        logins_per_minute_per_user: u32 = 5, LIMIT;
        /// A socket is disconnected after this many times events_per_minute_per_user refused events of its user
        /// within a minute.
        abuse_windows: u32 = 3, LIMIT;
    }

    /// Keeping connections alive.
    engine: Engine {
        /// Time between two pings to a client. Shorter finds dead clients sooner, and costs traffic and batteries.
        ping_interval: Duration = Duration::from_secs(25), DURATION;
        /// Time a client has to answer one; then it is gone.
        ping_timeout: Duration = Duration::from_secs(20), DURATION;
        /// Time a client has to finish its upgrade from polling to WebSocket.
        upgrade_timeout: Duration = Duration::from_secs(10), DURATION;
        /// What clients may use. With WebSocket alone, a proxy that blocks it shuts clients out.
        transports: Transports = Transports { polling: true, websocket: true }, TRANSPORTS;
    }

    /// What recoverable rooms keep for clients that come back.
    recovery: Recovery {
        /// A client back within this time misses nothing. "0s" keeps nothing: a client starts afresh.
        window: Duration = Duration::from_secs(120), DURATION_OR_OFF;
        /// Events kept per room; a client that missed more is told that it did.
        entries_per_room: usize = 1_000, POSITIVE;
        /// Memory for the history of all rooms; the oldest goes first.
        memory: usize = 64 * MIB, SIZE;
    }

    /// Leaving after SIGTERM.
    drain: Drain {
        /// The longest time until exit. Keep it below the patience of whoever sends the signal (Kubernetes: 30 s).
        deadline: Duration = Duration::from_secs(25), DURATION;
        /// Clients are told to move at random moments within this time, so that they do not all return at once. At
        /// most the deadline.
        spread: Duration = Duration::from_secs(5), DURATION_OR_OFF;
    }

    /// Socket.IO servers that are linked to this node; see [[namespaces]].
    link: Link {
        /// How long clients wait for such a server when there is none, or theirs was lost.
        patience: Duration = Duration::from_secs(10), DURATION;
        /// What clients' events may take up that wait for one; an eighth of it for one client. Who has more is not
        /// read on until there is room.
        queue: usize = 64 * MIB, SIZE;
    }

    /// Several nodes that behave as one. All need the same key; nothing else must be told of a node that comes or
    /// goes.
    cluster: Cluster {
        /// The key that all nodes share: the file that `tidings cluster key` makes, its text, or a random secret.
        /// Without it this node is alone.
        key: Option<KeySource> = None, CLUSTER_KEY, secret;
        /// The cluster's name. Nodes of a cluster of another name are refused.
        name: String = "tidings".into(), NAME;
        /// Other nodes connect here, over UDP. The default serves IPv4 and IPv6.
        listen: SocketAddr = SocketAddr::from((Ipv6Addr::UNSPECIFIED, DEFAULT_PORT)), ADDRESS;
        /// Where other nodes reach this one. By default the address of cluster.listen, else the one that leads to
        /// the seeds, else that of a network interface.
        advertise: Option<String> = None, OPTIONAL_HOST;
        /// Some nodes to begin with; they tell of the others. A name may stand for many. Its own address does no
        /// harm. A new node is not ready until it has met another.
        seeds: Vec<String> = Vec::new(), SEEDS;
        /// How many nodes there are to be. A recoverable event counts as kept if more than half of them know who
        /// holds it; nodes that are away count. More nodes may join and leave at any time.
        size: usize = 1, POSITIVE;
        /// How long a dead node counts towards the majority if it has no replacement, or may hold the last copy of
        /// some events. No node is removed if fewer than cluster.size would be left.
        remove_after: Duration = Duration::from_secs(5 * 60), DURATION;
        /// Whether emits to recoverable rooms get 503 without a majority, instead of `kept: false`.
        require_quorum: bool = false, BOOLEAN;
        /// What may wait for one node that cannot keep up. Beyond it the oldest events for that node are dropped and
        /// counted.
        queue: usize = 16 * MIB, SIZE;
    }

    /// The MongoDB in which an application keeps its logins and data. Without a connection string this node shares
    /// nothing. MongoDB need not be there when the node starts.
    mongodb: MongoDb {
        /// Where it is, and as whom: hosts, user, TLS and any option of the driver. Better given as DATABASE_URL=… in
        /// the environment, or by uri_file, than written here.
        uri: Option<Secret> = None, OPTIONAL_URI, secret;
        /// A file that holds the connection string, such as a mounted secret.
        uri_file: Option<PathBuf> = None, OPTIONAL_FILE;
        /// The database, if it is not the one that the connection string names.
        database: String = String::new(), DATABASE;
        /// The collection of sessions, as connect-mongo writes it; its default is the same. "" shares no sessions.
        sessions: String = "sessions".into(), COLLECTION;
        /// Whether the built-in channels are answered with what the collections portfolios and trades hold of the
        /// user (`userId`), and know the user's symbols in watchlists.
        snapshots: bool = true, BOOLEAN;
        /// Whether clients are subscribed to these symbols as they connect; else they are when they ask for the
        /// watchlist without symbols.
        join_watchlists: bool = false, BOOLEAN;
        /// The longest time that an operation may take; then it counts as failed.
        timeout: Duration = Duration::from_secs(2), DURATION;
    } and {
        /// Changes that become events.
        streams: Vec<Stream> = Vec::new();
    }

    /// The sessions that an application keeps in MongoDB.
    session: SharedSession {
        /// Where the user's id stands in a session, with dots between names: userId, passport.user.
        user_field: FieldPath = FieldPath::parse("userId").expect("it is one name"), FIELD_PATH;
        /// What the _id of a session's document is made of: connect-mongo's transformId. {sid} is the session id,
        /// {sha256} its SHA-256 in hexadecimal.
        document_id: DocumentIdTemplate = DocumentIdTemplate::parse("{sid}").expect("it has the session id once"), DOCUMENT_ID;
        /// What the application encrypts sessions with, if it does: connect-mongo's crypto.secret, or the secret of
        /// its Web Crypto adapter. Better given in the environment, or by secret_file, than written here.
        secret: Option<Secret> = None, OPTIONAL_PASSPHRASE, secret;
        /// A file that holds that secret.
        secret_file: Option<PathBuf> = None, OPTIONAL_FILE;
        /// How long a session that was read lets its user in without being read again, while MongoDB tells of
        /// changes.
        cache: Duration = Duration::from_secs(60), DURATION;
        /// How often sessions of connected clients are looked at where MongoDB cannot tell of changes.
        recheck: Duration = Duration::from_secs(1), DURATION;
    }

    /// Socket.IO's Admin UI: a page of its own that connects to this namespace, logs in, and sees all nodes. Set the
    /// same on every node.
    admin_ui: AdminUi {
        /// Whether the namespace is there. The page's own origin has to be among http.origins.
        enabled: bool = false, BOOLEAN;
        /// The namespace; the page's default is the same. It must not be among [[namespaces]].
        namespace: String = "/admin".into(), NAMESPACE;
        /// Who may log in.
        username: String = "admin".into(), NAME;
        /// The hash of the password, as `tidings hash-password` prints it. Required with `enabled`, here or in a
        /// file.
        password_hash: Option<Secret> = None, OPTIONAL_PASSWORD_HASH, secret;
        /// A file that holds that hash, such as a mounted secret.
        password_hash_file: Option<PathBuf> = None, OPTIONAL_FILE;
        /// "production" shows figures. "development" also shows clients, rooms and events with their contents, and
        /// keeps the headers of each connection.
        mode: AdminUiMode = AdminUiMode::Production, ADMIN_UI_MODE;
        /// Whether it only shows: else it may emit, move sockets between rooms, and disconnect them.
        read_only: bool = false, BOOLEAN;
    }

    /// The daemon's own log, on standard error. Tokens, cookies and payloads never stand in it.
    log: Log {
        /// How much to tell, also by module: "info,tidings::shard=debug". TIDINGS_LOG=… in the environment does the
        /// same.
        level: String = "info".into(), LOG_LEVEL;
        /// "text" for people, "json" for machines.
        format: LogFormat = LogFormat::Text, LOG_FORMAT;
    }
}

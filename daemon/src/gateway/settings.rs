//! What follows from the configuration alone.

use std::sync::Arc;

use tidings_storage::{
    Store,
    mongo::{
        Mongo, MongoConfig, MongoSessions,
        session::{Cipher, SessionFormat},
    },
};
use tokio::sync::mpsc;

use super::{StartError, TestOptions};
use crate::{
    app::mongo_sessions::{CacheTtls, MongoSessionCache},
    config::{AuthMode, Config, Secret},
    http::{
        client_ip::TrustedProxies,
        origin::OriginPolicy,
        public_state::{self, AccessPolicy},
    },
    limits::LimitRules,
    linked_servers,
    shard::{
        command::{Command, MAILBOX_CAPACITY, ShardHandle, ShardMetrics},
        context::ShardSettings,
        state_machine::Timing,
    },
};

/// Open files kept for everything that is not a client.
pub(crate) const RESERVED_FILES: u64 = 256;

/// The registry keeps a bit for each shard.
const MAX_SHARDS: usize = 64;

/// The way to each shard, and the mailbox that is its own.
pub(super) fn shards(config: &Config) -> (Arc<[ShardHandle]>, Vec<mpsc::Receiver<Command>>) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let count = if config.node.shards == 0 {
        cores
    } else {
        config.node.shards
    };
    let (shards, mailboxes): (Vec<_>, Vec<_>) = (0..count.clamp(1, MAX_SHARDS))
        .map(|_| {
            let (mailbox, receiver) = mpsc::channel(MAILBOX_CAPACITY);
            (
                ShardHandle {
                    mailbox,
                    wake: Arc::default(),
                    parked_state: Arc::default(),
                    metrics: Arc::new(ShardMetrics::default()),
                },
                receiver,
            )
        })
        .unzip();
    (shards.into(), mailboxes)
}

/// What the shards of a node go by.
pub(super) fn shard_settings(config: &Config) -> ShardSettings {
    ShardSettings {
        name: config.node.name.clone(),
        timing: Timing {
            ping_interval: config.engine.ping_interval,
            ping_timeout: config.engine.ping_timeout,
            upgrade_timeout: config.engine.upgrade_timeout,
            connect_timeout: config.auth.connect_timeout,
        },
        upgrades: upgrades(config),
        max_payload_bytes: config.limits.payload,
        max_outbox_bytes: config.limits.outbox,
    }
}

/// Transports that clients who poll may change over to.
fn upgrades(config: &Config) -> Vec<&'static str> {
    let offered = [
        ("websocket", config.engine.transports.websocket),
        ("webtransport", config.listen.quic.is_some()),
    ];
    let offered = offered.into_iter().filter(|(_, is_offered)| *is_offered);
    offered.map(|(name, _)| name).collect()
}

/// What its public listener goes by.
pub(super) fn public_settings(
    config: &Config,
    test_options: TestOptions,
) -> public_state::PublicSettings {
    public_state::PublicSettings {
        transports: config.engine.transports,
        path: config.listen.path.clone(),
        raw_path: test_options.raw_path,
        max_header_bytes: config.limits.header,
    }
}

/// Whom a node with this configuration lets in.
pub(crate) fn access_policy(config: &Config) -> AccessPolicy {
    let origins = config
        .http
        .origins
        .iter()
        .filter_map(|origin| origin.to_string().parse().ok());
    let files = client_fd_limit();
    let max_connections = match config.limits.connections {
        0 => files,
        limit => limit.min(files),
    };
    AccessPolicy {
        max_connections,
        skip_ip_limit_if_linked: config.limits.connections_per_minute_per_ip.is_none(),
        trusted_proxies: TrustedProxies {
            proxies: config.http.trusted_proxies.clone(),
            header: config.http.client_ip_header.clone(),
        },
        proxy_protocol: config.http.proxy_protocol,
        origins: OriginPolicy::new(origins),
    }
}

/// The rules that go by a configuration's limits.
pub(crate) fn limit_rules(config: &Config) -> LimitRules {
    let limits = &config.limits;
    LimitRules {
        events_per_user: limits.events_per_minute_per_user,
        connections_per_ip: limits.connections_per_ip(),
        subscriptions_per_user: limits.subscriptions_per_user,
        logins_per_ip: limits.logins_per_minute_per_ip,
        logins_per_user: limits.logins_per_minute_per_user,
        abuse_windows: limits.abuse_windows,
    }
}

/// What clients of linked backends are held to.
pub(super) fn linked_server_rules(config: &Config) -> linked_servers::LinkSettings {
    linked_servers::LinkSettings {
        wait_timeout: config.link.patience,
        max_queue_bytes: config.link.queue,
        events_per_second: config.limits.events_per_second_per_socket,
    }
}

/// How many files this process may have open.
pub fn file_limit() -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current.unwrap_or(u64::MAX)
}

/// Files that clients may have open.
pub(crate) fn client_fd_limit() -> usize {
    file_limit().saturating_sub(RESERVED_FILES) as usize
}

/// The MongoDB that a configuration names. Waits for nothing.
pub fn open_mongo(config: &Config) -> Result<Option<Mongo>, StartError> {
    let mongodb = &config.mongodb;
    let open = |uri: &Secret| {
        Mongo::open(MongoConfig {
            uri: uri.expose().to_owned(),
            database: Some(mongodb.database.clone()).filter(|name| !name.is_empty()),
            timeout: mongodb.timeout,
        })
    };
    let opened = mongodb.uri.as_ref().map(open).transpose();
    opened.map_err(|error| StartError::Application(format!("mongodb.uri: {error}")))
}

/// The logins that an application keeps in MongoDB, if they are shared and asked for.
pub(super) fn mongo_sessions(
    config: &Config,
    mongo: Option<&Mongo>,
    store: &Store,
) -> Option<MongoSessionCache> {
    let (mongodb, session) = (&config.mongodb, &config.session);
    if mongodb.sessions.is_empty() || config.auth.mode == AuthMode::None {
        return None;
    }
    let format = SessionFormat {
        user_field: session.user_field.clone(),
        document_id: session.document_id.clone(),
        cipher: session.secret.as_ref().map(|it| Cipher::new(it.expose())),
    };
    let sessions = MongoSessions::new(mongo?.clone(), &mongodb.sessions, format);
    let ages = CacheTtls {
        cache: session.cache,
        recheck: session.recheck,
    };
    Some(MongoSessionCache::new(sessions, store.clone(), ages))
}

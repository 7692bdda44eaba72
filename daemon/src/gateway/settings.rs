//! Derives the settings of each component from the configuration.

use std::{sync::Arc, time::Duration};

use tidings_config::{AuthMode, Config, Secret};
use tidings_dataplane::{
    connection_options::{
        AllowedTransports, ConnectionOptions, ConnectionTimeouts, TransportOptions,
    },
    limits::LimitRules,
    linked_servers::{self, options::OptionCaps},
    shard::context::ShardSettings,
};
use tidings_mongo::{
    Mongo, MongoConfig, MongoSessions,
    session::{Cipher, SessionFormat},
};
use tidings_storage::Store;

use super::{StartError, TestOptions, sizing::client_file_capacity};
use crate::{
    auth::mongo_sessions::{CacheTtls, MongoSessionCache},
    http::{
        client_ip::TrustedProxies,
        origin::OriginPolicy,
        public_state::{self, AccessPolicy},
    },
};

/// Time allowed for the body of a client's POST to arrive, as in Engine.IO.
const POST_BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the settings that all shards share.
pub(super) fn shard_settings(config: &Config) -> ShardSettings {
    ShardSettings {
        node_name: config.node.name.clone(),
        max_payload_bytes: config.limits.payload,
        max_outbox_bytes: config.limits.outbox,
        max_backlog_bytes: config.limits.effective_backlog(),
        reconnect_spread: config.drain.spread,
    }
}

/// Returns the options of connections for which no linked server sets others.
pub(super) fn default_connection_options(config: &Config) -> Arc<ConnectionOptions> {
    let engine = &config.engine;
    Arc::new(ConnectionOptions {
        timeouts: ConnectionTimeouts {
            ping_interval: engine.ping_interval,
            ping_timeout: engine.ping_timeout,
            upgrade_timeout: engine.upgrade_timeout,
            connect_timeout: config.auth.connect_timeout,
            connect_timeout_includes_approval: false,
        },
        transport: TransportOptions {
            allowed: AllowedTransports {
                polling: engine.transports.polling,
                websocket: engine.transports.websocket,
                webtransport: config.listen.quic.is_some(),
            },
            max_payload_bytes: config.limits.payload,
            body_timeout: POST_BODY_TIMEOUT,
            poll_compression_threshold: engine
                .http_compression
                .then_some(engine.http_compression_threshold),
            websocket_compression_threshold: engine
                .per_message_deflate
                .then_some(engine.per_message_deflate_threshold),
        },
        offers_upgrades: true,
        min_backlog_bytes: 0,
        sid_cookie: None,
    })
}

/// Returns the settings of the public listener.
pub(super) fn public_listener_settings(
    config: &Config,
    test_options: TestOptions,
) -> public_state::PublicListenerSettings {
    public_state::PublicListenerSettings {
        transports: config.engine.transports,
        socket_io_path: config.listen.path.clone(),
        sse_path: config.listen.sse_path.clone(),
        raw_engine_io_path: test_options.raw_engine_io_path,
        max_header_bytes: config.limits.header,
    }
}

/// Returns the access policy of the public listener.
pub(crate) fn access_policy(config: &Config, shard_count: usize) -> AccessPolicy {
    let origins = config
        .http
        .origins
        .iter()
        .filter_map(|origin| origin.to_string().parse().ok());
    let files = client_file_capacity(shard_count);
    let max_connections = match config.limits.connections {
        0 => files,
        limit => limit.min(files),
    };
    AccessPolicy {
        max_connections,
        linked_servers_disable_ip_limit: config.limits.connections_per_minute_per_ip.is_none(),
        trusted_proxies: TrustedProxies {
            networks: config.http.trusted_proxies.clone(),
            client_ip_header: config.http.client_ip_header.clone(),
        },
        expects_proxy_protocol: config.http.proxy_protocol,
        origin_policy: OriginPolicy::new(origins).with_auth_left_to_linked_servers(
            config.is_auth_left_to_linked_server() || config.auth.mode == AuthMode::None,
        ),
    }
}

/// Returns the rate limit rules from the `[limits]` section.
pub(crate) fn rate_limit_rules(config: &Config) -> LimitRules {
    let limits = &config.limits;
    LimitRules {
        events_per_user: limits.events_per_minute_per_user,
        client_events_per_user: limits.client_events_per_minute_per_user,
        client_event_bytes: limits.client_event_payload,
        connections_per_ip: limits.effective_connections_per_ip(),
        connections_per_user: config.effective_connections_per_user(),
        subscriptions_per_user: limits.subscriptions_per_user,
        logins_per_ip: limits.logins_per_minute_per_ip,
        logins_per_user: limits.logins_per_minute_per_user,
        abuse_threshold_multiplier: limits.abuse_windows,
    }
}

/// Returns the limits for clients of linked servers.
pub(super) fn linked_server_settings(config: &Config) -> linked_servers::LinkSettings {
    linked_servers::LinkSettings {
        wait_for_server_timeout: config.link.patience,
        max_queue_bytes: config.link.queue,
        max_events_per_second: config.limits.events_per_second_per_socket,
        option_caps: OptionCaps {
            max_payload_bytes: config.link.max_payload,
            min_ping_interval: config.link.min_ping_interval,
            max_timeout: config.link.max_timeout,
            allows_compression: config.link.allow_compression,
        },
    }
}

/// Creates the MongoDB client, if one is configured. Does not wait for a connection.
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
    opened.map_err(|error| StartError::ApplicationSetup(format!("mongodb.uri: {error}")))
}

/// Returns the application's sessions in MongoDB, if they are configured and authentication is
/// enabled.
pub(crate) fn open_mongo_sessions(config: &Config, mongo: &Mongo) -> Option<MongoSessions> {
    let (mongodb, session) = (&config.mongodb, &config.session);
    if mongodb.sessions.is_empty() || config.auth.mode == AuthMode::None {
        return None;
    }
    let format = SessionFormat {
        user_field_path: session.user_field.clone(),
        document_id_template: session.document_id.clone(),
        cipher: session.secret.as_ref().map(|it| Cipher::new(it.expose())),
    };
    Some(MongoSessions::new(mongo.clone(), &mongodb.sessions, format))
}

/// Creates the cache of the sessions that [`open_mongo_sessions`] returns.
pub(super) fn create_mongo_session_cache(
    config: &Config,
    mongo: Option<&Mongo>,
    store: &Store,
) -> Option<MongoSessionCache> {
    let sessions = open_mongo_sessions(config, mongo?)?;
    let ages = CacheTtls {
        with_change_stream: config.session.cache,
        without_change_stream: config.session.recheck,
    };
    Some(MongoSessionCache::new(sessions, store.clone(), ages))
}

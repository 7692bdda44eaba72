//! The two optional listeners that speak the Redis protocol.

use std::{net::SocketAddr, sync::Arc};

use tidings_config::Config;
use tokio::net::TcpListener;

use crate::{
    auth::keys::ApiKeys,
    gateway::{self, Gateway, StartError},
    redis::{PubSubServer, RedisServer, RefusedCommands},
};

pub(super) struct RedisListeners {
    emitters: Option<TcpListener>,
    pubsub: Option<TcpListener>,
}

impl RedisListeners {
    pub(super) async fn bind(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            emitters: bind_if_set("listen.redis", config.listen.redis).await?,
            pubsub: bind_if_set("listen.pubsub", config.listen.pubsub).await?,
        })
    }

    /// Returns the bound addresses of `listen.redis` and `listen.pubsub`.
    pub(super) fn addresses(&self) -> [Option<SocketAddr>; 2] {
        [&self.emitters, &self.pubsub].map(|it| it.as_ref()?.local_addr().ok())
    }

    pub(super) fn start(
        self,
        gateway: &Gateway,
        api_keys: &ApiKeys,
        config: &Config,
        refused_commands: &Arc<RefusedCommands>,
    ) {
        let (local_node, relay) = (&gateway.node().local_node, gateway.node().relay());
        if let Some(listener) = self.emitters {
            let server = RedisServer::new(
                api_keys.clone(),
                local_node.clone(),
                config.limits.api_body,
                refused_commands.clone(),
            );
            gateway.spawn_graceful_shutdown_task("Redis listener", |stop| {
                Arc::new(server).serve(listener, stop)
            });
        }
        if let Some(listener) = self.pubsub {
            let server = PubSubServer {
                api_keys: api_keys.clone(),
                relay: relay.clone(),
                memory_budget: local_node.memory_budget.clone(),
                refused_commands: refused_commands.clone(),
                max_backlog_bytes: config.link.queue,
            };
            // Redis clients cannot move to another node, so their outage must be short.
            gateway.spawn_late_shutdown_task("pub/sub listener", |stop| {
                Arc::new(server).serve(listener, stop)
            });
        }
    }
}

async fn bind_if_set(
    key: &'static str,
    address: Option<SocketAddr>,
) -> Result<Option<TcpListener>, StartError> {
    match address {
        Some(address) => gateway::bind(key, address).await.map(Some),
        None => Ok(None),
    }
}

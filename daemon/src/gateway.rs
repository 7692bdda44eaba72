//! A node from its configuration: build, spawn, serve, drain. Wiring only.
//!
//! [`build`] makes a [`Gateway`]: the store is open, recoverable rooms have their history, the
//! shards' threads run. [`Gateway::accept`] takes clients, [`Gateway::drain`] moves them away and ends the node.

mod acceptor;
mod cluster;
mod drain;
mod history;
mod listening;
mod settings;
mod tasks;

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    thread::JoinHandle,
    time::Duration,
};

use sd_notify::NotifyState;

use tidings_cluster::Cluster;
use tidings_storage::{OpenError, OpenReport, Store, StoreConfig, StoreError, mongo::Mongo};
use tokio::{net::TcpListener, sync::mpsc};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use drain::DrainReport;
pub(crate) use listening::LISTEN_BACKLOG;
pub use listening::{ListenAddresses, bind};
pub(crate) use settings::{RESERVED_FILES, access_policy, client_fd_limit, limit_rules};
pub use settings::{file_limit, open_mongo};
use settings::{linked_server_rules, mongo_sessions, public_settings, shard_settings, shards};

use crate::{
    acme::Acme,
    admin_ui::{self, Monitor},
    app::mongo_sessions::MongoSessionCache,
    clock::now_ms,
    config::{Channel, Config},
    handler::{BoxFuture, Handler},
    hooks::Hooks,
    http::{
        public::AppRoutes,
        public_state::{AccessPolicy, PublicState},
    },
    hub::{Hub, LocalNode, feed},
    ids::IdGenerator,
    limits::Limits,
    link,
    linked_servers::LinkedServers,
    node::Node,
    peers::Peers,
    recovery::service::RecoveryService,
    relay::Relay,
    reloadable::Reloadable,
    room_index::RoomIndex,
    shard::{
        command::JOB_CAPACITY,
        context::{DataPlane, NodeStatus, Phase},
        thread::{self, ServeFn},
    },
    tls::{self, Certificate, ServerCert, TlsError},
};

/// Emits of handlers that wait for the switchboard.
const EMIT_CAPACITY: usize = 1024;

/// How much longer systemd is asked to wait while the store opens.
const SYSTEMD_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Why a node did not start. No client was served.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store did not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The store failed while it was read.
    #[error("the store cannot be read: {0}")]
    Store(#[from] StoreError),
    /// A listener could not be bound.
    #[error("cannot listen on {address} ({key}): {source}")]
    Bind {
        /// The configuration's key.
        key: &'static str,
        /// The address that it names.
        address: SocketAddr,
        /// What the system says.
        source: io::Error,
    },
    /// A socket that was handed over cannot be used.
    #[error("the socket {name:?} that was handed over cannot be used: {reason}")]
    ActivatedSocket {
        /// Its name.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The data folder cannot be made or written.
    #[error("node.data_dir = {dir:?} cannot be used: {source}")]
    DataDir {
        /// The folder.
        dir: std::path::PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// The admin socket cannot be made.
    #[error("cannot make the admin socket {path:?}: {source}")]
    AdminSocket {
        /// Its path.
        path: std::path::PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node cannot be one of several.
    #[error("the cluster cannot be joined ([cluster]): {0}")]
    Cluster(#[from] tidings_cluster::StartError),
    /// Something of the application could not be set up.
    #[error("{0}")]
    Application(String),
}

impl StartError {
    /// The process's exit code: 64 where the configuration is to be changed, else 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Tls(_) => 64,
            _ => 1,
        }
    }
}

/// What an application brings.
pub struct Application {
    /// Decides over clients.
    pub handler: Arc<dyn Handler>,
    /// Serves its own public routes.
    pub routes: Arc<dyn AppRoutes>,
    /// The admin UI that the handler has a namespace of, if there is one.
    pub admin_ui: Option<Arc<Monitor>>,
    /// The URLs that the handler asks.
    pub hooks: Hooks,
}

/// What a handler is built upon.
#[derive(Clone)]
pub struct AppDependencies {
    /// The open store.
    pub store: Store,
    /// The node's limits.
    pub limits: Limits,
    /// The way to the other nodes.
    pub relay: Arc<Relay>,
    /// What clients may subscribe to.
    pub channels: Reloadable<BTreeMap<String, Channel>>,
    /// The MongoDB that an application shares, if there is one.
    pub mongo: Option<Mongo>,
    /// The logins that it keeps there.
    pub mongo_sessions: Option<MongoSessionCache>,
}

/// Settings that the configuration does not have.
#[derive(Clone, Debug, Default)]
pub struct TestOptions {
    /// A path that speaks raw Engine.IO, for conformance tests.
    pub raw_path: Option<String>,
}

/// A node that is built and not yet listening.
pub struct Gateway {
    node: Arc<Node>,
    limits: Limits,
    store: Store,
    shards: Vec<JoinHandle<()>>,
    tasks: TaskTracker,
    /// Feeds the shards; ends with the history.
    feed: tokio::task::JoinHandle<()>,
    stop: CancellationToken,
    drain: crate::config::Drain,
    channels: Reloadable<BTreeMap<String, Channel>>,
    access: Reloadable<AccessPolicy>,
}

/// Opens the store in a configuration's data folder.
pub fn open_store(config: &Config) -> Result<(Store, OpenReport), OpenError> {
    Store::open(StoreConfig::new(config.node.store_dir()))
}

/// What clients are shown, if the node speaks TLS, and who asks a CA for what comes next.
fn load_certificate(config: &Config) -> Result<(Option<ServerCert>, Option<Acme>), TlsError> {
    match Acme::open(&config.acme, &config.node.data_dir)? {
        Some((acme, server_cert)) => Ok((Some(server_cert), Some(acme))),
        None => Ok((tls::acceptor(config.tls.as_ref())?, None)),
    }
}

/// Opens the store, and tells the log how it was found.
async fn open_store_and_log(config: &Config) -> Result<(Store, OpenReport), StartError> {
    let opening = config.clone();
    let mut opening = tokio::task::spawn_blocking(move || open_store(&opening));
    // A damaged store is copied first, which may take longer than systemd gives a start. What makes no
    // progress ends by itself.
    let opened = loop {
        match tokio::time::timeout(SYSTEMD_TIMEOUT_EXTENSION / 3, &mut opening).await {
            Ok(opened) => break opened,
            Err(_) => {
                let extension =
                    NotifyState::ExtendTimeoutUsec(SYSTEMD_TIMEOUT_EXTENSION.as_micros() as u32);
                // Without systemd there is nobody to tell.
                let _ = sd_notify::notify(&[extension]);
            }
        }
    };
    let (store, report) = opened.map_err(|error| StartError::Application(error.to_string()))??;
    tracing::info!(
        fresh = report.fresh,
        rebuilt = ?report.rebuilt,
        clean_stop = report.clean_stop,
        took = ?report.took,
        "store open"
    );
    Ok((store, report))
}

/// Builds a node: opens the store, then everything upon it.
pub async fn build<F>(
    config: &Config,
    test_options: TestOptions,
    application: F,
) -> Result<Gateway, StartError>
where
    F: AsyncFnOnce(AppDependencies) -> Result<Application, String>,
{
    let (server_cert, acme) = load_certificate(config)?;
    let certificate = Arc::new(Certificate::new(server_cert, acme.is_some()));
    let (store, report) = open_store_and_log(config).await?;
    let limits = Limits::new(limit_rules(config));
    limits.load(&store, now_ms()).await?;
    let peers = Arc::new(Peers::default());
    let relay = Relay::new(peers.clone());
    relay.set_session_store(store.clone());
    relay.expect_nodes(config.cluster.size);
    if report.fresh {
        relay.mark_new();
    }
    let channels = Reloadable::new(config.channels.clone());
    let mongo = open_mongo(config)?;
    let mongo_sessions = mongo_sessions(config, mongo.as_ref(), &store);
    let dependencies = AppDependencies {
        store: store.clone(),
        limits: limits.clone(),
        relay: relay.clone(),
        channels: channels.clone(),
        mongo: mongo.clone(),
        mongo_sessions: mongo_sessions.clone(),
    };
    let application = application(dependencies)
        .await
        .map_err(StartError::Application)?;

    let generation = cluster::next_generation(&store).await?;
    // Peers are answered once there is a node, in a moment.
    let cluster = match cluster::settings(config, &store, generation).await? {
        Some(cluster) => Some(Cluster::start(cluster, relay.clone()).await?),
        None => None,
    };
    let rooms = history::start(
        config,
        channels.clone(),
        &store,
        &report,
        generation,
        cluster.clone(),
    )
    .await?;
    // A node alone knows no other boots than its own.
    let boot = cluster.as_ref().map_or(0, |_| generation);
    let (shards, mailboxes) = shards(config);
    let room_index = Arc::new(RoomIndex::default());
    let hub = Arc::new(Hub::new(shards.clone(), room_index.clone()));
    let (jobs, job_queue) = mpsc::channel(JOB_CAPACITY);
    let (emits, emit_queue) = mpsc::channel(EMIT_CAPACITY);
    let plane = Arc::new(DataPlane {
        settings: shard_settings(config),
        handler: application.handler,
        shards,
        room_index,
        linked_servers: LinkedServers::new(linked_server_rules(config)),
        limits: limits.clone(),
        recovery: RecoveryService::new(
            store.clone(),
            rooms.history,
            generation,
            config.recovery.window,
            config.recovery.memory,
        ),
        peers,
        jobs,
        emits,
        ids: IdGenerator::new(&config.node.name, boot),
        status: NodeStatus::default(),
    });
    let local = Arc::new(LocalNode {
        plane: plane.clone(),
        hub,
    });
    let node = Arc::new(Node {
        local: local.clone(),
        relay: relay.clone(),
        mongo: mongo.clone(),
        mongo_sessions: mongo_sessions.clone(),
        certificate,
        acme,
        hooks: application.hooks.clone(),
        streams: crate::streams::metrics_for_streams(&config.mongodb.streams),
        public_addr: OnceLock::new(),
        cluster_health: Default::default(),
    });
    let access = Reloadable::new(access_policy(config));
    let public_state = PublicState::new(
        node.clone(),
        public_settings(config, test_options),
        access.clone(),
        application.routes,
    );
    node.recovery
        .reconnect_allowance()
        .load_deadline(&store)
        .await?;
    let public_state = Arc::new(public_state);
    let serve: ServeFn =
        Arc::new(move |shard, stream, peer, way| public_state.serve(shard, stream, peer, way));
    let mut threads = Vec::new();
    for (index, mailbox) in mailboxes.into_iter().enumerate() {
        let thread = thread::spawn(plane.clone(), serve.clone(), index, mailbox);
        let thread = thread.map_err(StartError::Thread)?;
        threads.push(thread);
    }
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    tasks.spawn(boxed(tasks::run_jobs(job_queue, stop.clone())));
    tasks.spawn(boxed(tasks::run_emits(
        node.clone(),
        emit_queue,
        stop.clone(),
    )));
    let housekeeping = (node.clone(), limits.clone(), store.clone());
    tasks.spawn(boxed(tasks::run_housekeeping(
        housekeeping.0,
        housekeeping.1,
        housekeeping.2,
        stop.clone(),
    )));
    tasks.spawn(until_cancelled(
        stop.clone(),
        tasks::retry_record_updates(node.clone()),
    ));
    if cluster.is_some() || config.cluster.size > 1 {
        let monitor = crate::http::health::monitor(node.clone(), cluster.clone());
        tasks.spawn(until_cancelled(stop.clone(), monitor));
    }
    if let Some(mongo) = mongo {
        tasks.spawn(until_cancelled(stop.clone(), async move {
            mongo.watch_health().await;
        }));
    }
    if let Some(mongo_sessions) = mongo_sessions {
        let hub = local.hub.clone();
        tasks.spawn(until_cancelled(stop.clone(), async move {
            mongo_sessions.watch(hub).await;
        }));
    }
    relay.attach(&local);
    tasks.spawn(until_cancelled(
        stop.clone(),
        link::run_failover_loop(local.clone()),
    ));
    let presence = (relay.clone(), local.clone());
    tasks.spawn(until_cancelled(stop.clone(), async move {
        presence.0.run_presence(presence.1).await;
    }));
    let hooks = (application.hooks, store.clone());
    let parts = (local.clone(), relay.clone());
    tasks.spawn(until_cancelled(stop.clone(), async move {
        hooks.0.run(hooks.1, parts).await;
    }));
    if let Some(watch) = application.admin_ui {
        relay.set_admin_view(&watch);
        tasks.spawn(until_cancelled(
            stop.clone(),
            admin_ui::run(local.clone(), watch),
        ));
    }
    let feed = tokio::spawn(feed::run(local, rooms.events));
    if let Some(cluster) = cluster {
        relay.peers.join(cluster.clone());
        tasks.spawn(until_cancelled(
            stop.clone(),
            relay.clone().run_latest_value_fetcher(),
        ));
        tasks.spawn(boxed(tasks::sync_limit_counters(
            limits.clone(),
            cluster,
            stop.clone(),
        )));
    }
    let drain = config.drain.clone();
    Ok(Gateway {
        node,
        limits,
        store,
        shards: threads,
        tasks,
        feed,
        stop,
        drain,
        channels,
        access,
    })
}

impl Gateway {
    /// What all parts share.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// The limits that clients are held to.
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// What clients may subscribe to.
    pub fn channels(&self) -> &Reloadable<BTreeMap<String, Channel>> {
        &self.channels
    }

    /// Whom the node lets in.
    pub(crate) fn access(&self) -> &Reloadable<AccessPolicy> {
        &self.access
    }

    /// Spawns work of the application that ends with the node.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(until_cancelled(self.stop.clone(), work));
    }

    /// Spawns a server that finishes what it has begun once [`Gateway::closing`] is cancelled.
    pub fn spawn_tracked(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(boxed(work));
    }

    /// Cancelled when the clients have been moved and no more emits are taken.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Takes clients from a listener. While the node drains they are told to come back later.
    pub fn accept(&self, listener: TcpListener) -> io::Result<()> {
        let (node, stop) = (self.node.clone(), self.stop.clone());
        let _ = node.public_addr.set(listener.local_addr()?);
        acceptor::start(node, listener.into_std()?, &self.tasks, stop)
    }

    /// Waits until the node is one of its cluster, if it is to be: before, peers would not forward
    /// to it, and what it takes in would not reach them. Then waits until it has the cluster's sessions,
    /// users and keys.
    pub async fn wait_until_joined(&self) {
        if let Some(cluster) = self.node.relay.cluster() {
            cluster.ready().await;
            self.node.relay.synchronize().await;
            history::await_promotion(self.node.recovery.history()).await;
        }
    }

    /// The node is ready for clients.
    pub fn mark_ready(&self) {
        self.node.advance_phase(Phase::Ready);
    }
}

/// Work that is dropped where it awaits once the node stops; nothing of it outlives the node. All such
/// work is of one type, for which tokio is compiled once.
fn until_cancelled(
    stop: CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<()> {
    let work: BoxFuture<()> = Box::pin(work);
    Box::pin(async move {
        tokio::select! {
            () = work => {}
            () = stop.cancelled() => {}
        }
    })
}

/// Work that ends by itself, of the same type.
fn boxed(work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<()> {
    Box::pin(work)
}

fn random_u64() -> u64 {
    u64::from_ne_bytes(crate::random::bytes())
}

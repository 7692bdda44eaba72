//! Assembles a node from its configuration: build, spawn, serve and drain. Contains only wiring.
//!
//! [`build`] opens the store, loads the history of recoverable rooms, starts the shard threads and
//! returns a [`Gateway`]. [`Gateway::accept`] starts accepting clients, and [`Gateway::drain`]
//! moves them to other nodes and shuts down.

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
        context::{DataPlane, NodeStatus, Phase},
        jobs::JOB_CAPACITY,
        thread::{self, ServeFn},
    },
    tls::{self, Certificate, ServerCert, TlsError},
};

/// Capacity of the queue of emits from handlers to the hub.
const EMIT_CAPACITY: usize = 1024;

/// Extension of systemd's start timeout that is requested repeatedly while the store opens.
const SYSTEMD_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Error from starting a node. No client has been served when it occurs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Reading from the store failed.
    #[error("cannot read the store: {0}")]
    Store(#[from] StoreError),
    /// A listener could not be bound.
    #[error("cannot listen on {address} ({key}): {source}")]
    Bind {
        /// Name of the setting.
        key: &'static str,
        /// Address that could not be bound.
        address: SocketAddr,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// A socket passed in by systemd socket activation cannot be used.
    #[error("cannot use the socket {name:?} passed by systemd: {reason}")]
    ActivatedSocket {
        /// Name of the socket.
        name: String,
        /// Description of the problem.
        reason: String,
    },
    /// The data directory cannot be created or written.
    #[error("node.data_dir = {dir:?} cannot be used: {source}")]
    DataDir {
        /// Path of the directory.
        dir: std::path::PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// The admin socket cannot be created.
    #[error("cannot create the admin socket {path:?}: {source}")]
    AdminSocket {
        /// Path of the socket.
        path: std::path::PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node cannot join the cluster.
    #[error("cannot join the cluster ([cluster]): {0}")]
    Cluster(#[from] tidings_cluster::StartError),
    /// Setting up the application failed.
    #[error("{0}")]
    Application(String),
}

impl StartError {
    /// Returns the process exit code: 64 if the configuration must be fixed, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Tls(_) => 64,
            _ => 1,
        }
    }
}

/// The application-specific parts that are plugged into a gateway.
pub struct Application {
    /// Authorizes clients and handles their events.
    pub handler: Arc<dyn Handler>,
    /// Additional routes on the public listener.
    pub routes: Arc<dyn AppRoutes>,
    /// The Admin UI, if the handler serves its namespace.
    pub admin_ui: Option<Arc<Monitor>>,
    /// Webhooks that the handler calls.
    pub hooks: Hooks,
}

/// Node services from which an [`Application`] is built.
#[derive(Clone)]
pub struct AppDependencies {
    /// The open store.
    pub store: Store,
    /// The node's rate limits.
    pub limits: Limits,
    /// Access to the other nodes of the cluster.
    pub relay: Arc<Relay>,
    /// Channels that clients may subscribe to.
    pub channels: Reloadable<BTreeMap<String, Channel>>,
    /// The application's MongoDB, if configured.
    pub mongo: Option<Mongo>,
    /// Sessions that the application stores in that MongoDB.
    pub mongo_sessions: Option<MongoSessionCache>,
}

/// Options for tests, which cannot be set in the configuration.
#[derive(Clone, Debug, Default)]
pub struct TestOptions {
    /// Path that serves raw Engine.IO, for conformance tests.
    pub raw_path: Option<String>,
}

/// A node that is fully built, but does not accept clients until [`Gateway::accept`] is called.
pub struct Gateway {
    node: Arc<Node>,
    limits: Limits,
    store: Store,
    shards: Vec<JoinHandle<()>>,
    tasks: TaskTracker,
    /// Task that feeds committed events to the shards. Ends when the history is closed.
    feed: tokio::task::JoinHandle<()>,
    stop: CancellationToken,
    drain: crate::config::Drain,
    channels: Reloadable<BTreeMap<String, Channel>>,
    access: Reloadable<AccessPolicy>,
}

/// Opens the store in the configured data directory.
pub fn open_store(config: &Config) -> Result<(Store, OpenReport), OpenError> {
    Store::open(StoreConfig::new(config.node.store_dir()))
}

/// Loads the TLS certificate, if any, and the ACME client that renews it, if configured.
fn load_certificate(config: &Config) -> Result<(Option<ServerCert>, Option<Acme>), TlsError> {
    match Acme::open(&config.acme, &config.node.data_dir)? {
        Some((acme, server_cert)) => Ok((Some(server_cert), Some(acme))),
        None => Ok((tls::acceptor(config.tls.as_ref())?, None)),
    }
}

/// Opens the store on a blocking thread and logs its state.
async fn open_store_and_log(config: &Config) -> Result<(Store, OpenReport), StartError> {
    let opening = config.clone();
    let mut opening = tokio::task::spawn_blocking(move || open_store(&opening));
    // A damaged store is copied first, which can exceed systemd's start timeout, so keep extending
    // that. Opening has its own deadline if it stops making progress.
    let opened = loop {
        match tokio::time::timeout(SYSTEMD_TIMEOUT_EXTENSION / 3, &mut opening).await {
            Ok(opened) => break opened,
            Err(_) => {
                let extension =
                    NotifyState::ExtendTimeoutUsec(SYSTEMD_TIMEOUT_EXTENSION.as_micros() as u32);
                // This does nothing when not running under systemd.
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

/// Builds a node: opens the store, then starts everything that depends on it.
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
    // Peer requests are served once the node is attached to the relay, further down.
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
    // A standalone node never sees ids from another boot.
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
    /// Returns the node's shared state.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Returns the node's rate limits.
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the channels that clients may subscribe to.
    pub fn channels(&self) -> &Reloadable<BTreeMap<String, Channel>> {
        &self.channels
    }

    /// Returns the access policy of the public listener.
    pub(crate) fn access(&self) -> &Reloadable<AccessPolicy> {
        &self.access
    }

    /// Spawns an application task that is cancelled when the node stops.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(until_cancelled(self.stop.clone(), work));
    }

    /// Spawns a server task that the drain waits for. The task must finish its in-flight work and
    /// return once [`Gateway::shutdown_token`] is cancelled.
    pub fn spawn_tracked(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(boxed(work));
    }

    /// Returns a token that is cancelled once clients have been moved away and emits are no longer
    /// accepted.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Starts accepting clients from `listener`. While the node drains, they are told to retry
    /// later.
    pub fn accept(&self, listener: TcpListener) -> io::Result<()> {
        let (node, stop) = (self.node.clone(), self.stop.clone());
        let _ = node.public_addr.set(listener.local_addr()?);
        acceptor::start(node, listener.into_std()?, &self.tasks, stop)
    }

    /// Waits until the node has joined its cluster, if any, and has copied the cluster's sessions,
    /// users and keys. Before it has joined, emits would not be forwarded in either direction.
    pub async fn wait_until_joined(&self) {
        if let Some(cluster) = self.node.relay.cluster() {
            cluster.ready().await;
            self.node.relay.synchronize().await;
            history::await_promotion(self.node.recovery.history()).await;
        }
    }

    /// Marks the node as ready for clients.
    pub fn mark_ready(&self) {
        self.node.advance_phase(Phase::Ready);
    }
}

/// Runs `work` until `stop` is cancelled, so that it cannot outlive the node. The future is boxed
/// so that tokio's spawn code is instantiated only once.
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

/// Boxes a task that ends by itself, giving it the same type as those from `until_cancelled`.
fn boxed(work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<()> {
    Box::pin(work)
}

fn random_u64() -> u64 {
    u64::from_ne_bytes(crate::random::bytes())
}

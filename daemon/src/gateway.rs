//! Assembles a node from its configuration: build, spawn, serve and drain. Contains only wiring.
//!
//! [`build_gateway`] opens the store, loads the history of recoverable rooms, starts the shard
//! threads and returns a [`Gateway`]. [`Gateway::start_accepting`] starts accepting clients, and
//! [`Gateway::drain`] moves them to other nodes and shuts down.

mod absence;
mod acceptor;
mod cluster;
mod drain;
mod history;
mod listening;
mod memory;
mod metadata;
mod origin;
mod rebalance;
mod settings;
mod sizing;
mod task_group;
mod tasks;

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
    thread::JoinHandle,
    time::Duration,
};

use sd_notify::NotifyState;

use tidings_mongo::Mongo;
use tidings_storage::{OpenError, OpenReport, Store, StoreConfig, StoreError};
use tokio::{net::TcpListener, sync::mpsc};
use tokio_util::sync::CancellationToken;

pub(crate) use cluster::{KNOWN_PEERS_KEY, list_stored_peers};
pub use drain::DrainReport;
pub(crate) use listening::LISTEN_BACKLOG;
pub use listening::{ListenAddresses, bind};
pub use settings::open_mongo;
pub(crate) use settings::{access_policy, open_mongo_sessions, rate_limit_rules};
use settings::{
    create_mongo_session_cache, default_connection_options, linked_server_settings,
    public_listener_settings, shard_settings,
};
pub(crate) use sizing::{
    client_file_capacity, max_shard_count, raise_open_file_limit, reserved_files,
};
use task_group::TaskGroup;

use tidings_common::{
    clock::now_ms,
    reloadable::Reloadable,
    service::notify_systemd,
    tls::{self, CertificateHolder, ServerCert, TlsError},
    vital,
};
use tidings_config::{Channel, Config};
use tidings_dataplane::{
    handler::ApplicationHandler,
    hub::{Hub, LocalNode, feed},
    ids::IdGenerator,
    ingress::link,
    ingress::relay::{AccountObserver, AdminUiView, ClusterRelay, ClusterServices},
    limits::RateLimiter,
    linked_servers::LinkedServers,
    recovery::{copies::MultiRoomEmits, service::RecoveryService, store_adapter},
    room_index::RoomIndex,
    shard::{
        context::{DataPlane, NodePhase, NodeStatus},
        jobs::JOB_QUEUE_CAPACITY,
        thread::{self, ServeStreamFn},
    },
};

use crate::{
    acme::AcmeManager,
    admin_ui::{self, AdminUiMonitor},
    auth::mongo_sessions::MongoSessionCache,
    hooks::Hooks,
    http::{
        public::AppRoutes,
        public_state::{AccessPolicy, PublicListenerState},
    },
    node::Node,
};

/// Capacity of the queue of emits from handlers to the hub.
const EMIT_QUEUE_CAPACITY: usize = 1024;

/// Extension of systemd's start timeout that is requested repeatedly while the store opens.
const SYSTEMD_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Error from starting a node. No client has been served when it occurs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error(transparent)]
    OpenStore(#[from] OpenError),
    /// Reading from the store failed.
    #[error("cannot read the store: {0}")]
    ReadStore(#[from] StoreError),
    /// A listener could not be bound.
    #[error("cannot listen on {address} ({setting_name}): {source}")]
    BindListener {
        /// Name of the setting.
        setting_name: &'static str,
        /// Address that could not be bound.
        address: SocketAddr,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// A socket passed in by systemd socket activation cannot be used.
    #[error("cannot use the socket {name:?} passed by systemd: {reason}")]
    UnusableSystemdSocket {
        /// Name of the socket.
        name: String,
        /// Description of the problem.
        reason: String,
    },
    /// The data directory cannot be created or written.
    #[error("node.data_dir = {dir:?} cannot be used: {source}")]
    UnusableDataDir {
        /// Path of the directory.
        dir: std::path::PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// The admin socket cannot be created.
    #[error("cannot create the admin socket {path:?}: {source}")]
    CreateAdminSocket {
        /// Path of the socket.
        path: std::path::PathBuf,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// The limit on open files leaves none for clients.
    #[error(
        "the limit on open files is {limit}, which leaves none for clients: the node reserves \
         {reserved}; raise the hard limit with LimitNOFILE= or ulimit -Hn"
    )]
    OpenFileLimitTooLow {
        /// The process's limit.
        limit: u64,
        /// Number of files that are not for clients.
        reserved: u64,
    },
    /// The limit on the data segment or the address space leaves too little for the budget.
    #[error(
        "the memory limit of {} MiB (ulimit -d or -v) is too low: the allocator maps more than it \
         uses, so a node needs {} MiB; raise it, or limit the memory with MemoryMax= instead",
        limit_bytes >> 20,
        min_bytes >> 20
    )]
    MappingLimitTooLow {
        /// The process's limit.
        limit_bytes: u64,
        /// The lowest limit that works.
        min_bytes: u64,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    SpawnThread(#[source] io::Error),
    /// The certificate or its key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node cannot join the cluster.
    #[error("cannot join the cluster ([cluster]): {0}")]
    JoinCluster(#[from] tidings_cluster::StartError),
    /// Setting up the application failed.
    #[error("{0}")]
    ApplicationSetup(String),
}

impl StartError {
    /// Returns the process exit code: 64 if the configuration must be fixed, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Tls(_) | StartError::MappingLimitTooLow { .. } => 64,
            _ => 1,
        }
    }
}

/// The application-specific parts that are plugged into a gateway.
pub struct Application {
    /// Authorizes clients and handles their events.
    pub client_handler: Arc<dyn ApplicationHandler>,
    /// Additional routes on the public listener.
    pub public_routes: Arc<dyn AppRoutes>,
    /// Applies the effects of other nodes' changes to accounts, if the application has any.
    pub account_observer: Option<Weak<dyn AccountObserver>>,
    /// The Admin UI, if the handler serves its namespace.
    pub admin_ui: Option<Arc<AdminUiMonitor>>,
    /// Webhooks that the handler calls.
    pub webhooks: Hooks,
}

/// Node services from which an [`Application`] is built.
#[derive(Clone)]
pub struct AppDependencies {
    /// The open store.
    pub store: Store,
    /// The node's rate limits.
    pub rate_limits: RateLimiter,
    /// Access to the other nodes of the cluster.
    pub cluster: ClusterServices,
    /// Channels that clients may subscribe to.
    pub channels: Reloadable<BTreeMap<String, Channel>>,
    /// The application's MongoDB, if configured.
    pub mongo: Option<Mongo>,
    /// Cache of the sessions that the application stores in its MongoDB, if configured.
    pub mongo_sessions: Option<MongoSessionCache>,
}

/// Options for tests, which cannot be set in the configuration.
#[derive(Clone, Debug, Default)]
pub struct TestOptions {
    /// Path that serves raw Engine.IO, for conformance tests.
    pub raw_engine_io_path: Option<String>,
}

/// A node that is fully built, but does not accept clients until [`Gateway::start_accepting`] is
/// called.
pub struct Gateway {
    node: Arc<Node>,
    rate_limits: RateLimiter,
    store: Store,
    /// Whether the store is from an earlier run, whose clients may return.
    is_restart: bool,
    /// Whether the node belonged to no cluster at its start, although it has a key.
    was_blank: bool,
    shard_threads: Vec<JoinHandle<()>>,
    tasks: TaskGroup,
    /// Task that delivers committed events of recoverable rooms to the shards. Ends when the
    /// history is closed.
    history_delivery_task: tokio::task::JoinHandle<()>,
    /// Tasks that need only the links to peers or the store, and stop just before those.
    late_tasks: TaskGroup,
    drain: tidings_config::DrainSettings,
    channels: Reloadable<BTreeMap<String, Channel>>,
    access_policy: Reloadable<AccessPolicy>,
}

/// Opens the store in the configured data directory.
pub fn open_store(config: &Config) -> Result<(Store, OpenReport), OpenError> {
    Store::open(StoreConfig::new(config.node.store_dir()))
}

/// Loads the TLS certificate, if any, and the ACME client that renews it, if configured.
fn load_certificate(
    config: &Config,
) -> Result<(Option<ServerCert>, Option<AcmeManager>), TlsError> {
    match AcmeManager::open(&config.acme, &config.node.data_dir)? {
        Some((acme, server_cert)) => Ok((Some(server_cert), Some(acme))),
        None => Ok((tls::load_server_cert(config.tls.as_ref())?, None)),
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
                notify_systemd(&[extension]);
            }
        }
    };
    let (store, report) =
        opened.map_err(|error| StartError::ApplicationSetup(error.to_string()))??;
    tracing::info!(
        fresh = report.is_newly_created,
        rebuilt = ?report.corrupt_copy_path,
        clean_stop = report.was_closed_cleanly,
        took = ?report.open_duration,
        "store open"
    );
    Ok((store, report))
}

/// Builds a node: opens the store, then starts everything that depends on it.
pub async fn build_gateway<F>(
    config: &Config,
    test_options: TestOptions,
    application: F,
) -> Result<Gateway, StartError>
where
    F: AsyncFnOnce(AppDependencies) -> Result<Application, String>,
{
    let memory_budget = Arc::new(memory::create_budget(config)?);
    let (shards, mailboxes) =
        sizing::create_shard_handles(config.node.shards, memory_budget.limit_bytes())?;
    let (server_cert, acme_client) = load_certificate(config)?;
    let certificate = Arc::new(CertificateHolder::new(server_cert, acme_client.is_some()));
    let (store, report) = open_store_and_log(config).await?;
    let rate_limits = RateLimiter::new(rate_limit_rules(config));
    rate_limits.load_windows(&store, now_ms()).await?;
    let services = ClusterServices::new(&store, &report, config.cluster.min_node_count());
    let channels = Reloadable::new(config.channels.clone());
    let mongo = open_mongo(config)?;
    let mongo_sessions = create_mongo_session_cache(config, mongo.as_ref(), &store);
    let dependencies = AppDependencies {
        store: store.clone(),
        rate_limits: rate_limits.clone(),
        cluster: services.clone(),
        channels: channels.clone(),
        mongo: mongo.clone(),
        mongo_sessions: mongo_sessions.clone(),
    };
    let application = application(dependencies)
        .await
        .map_err(StartError::ApplicationSetup)?;
    let admin_view = application.admin_ui.as_ref().map(Arc::downgrade);
    let admin_view = admin_view.map(|it| it as Weak<dyn AdminUiView>);
    let relay = ClusterRelay::new(services.clone(), application.account_observer, admin_view);

    store_adapter::shrink_stored_history(&store, memory_budget.limit_bytes()).await?;
    let has_run_before = cluster::has_run_before(&store).await?;
    let mut stored = store_adapter::load_history(&store, &report, has_run_before).await?;
    let generation = cluster::allocate_boot_generation(&store).await?;
    let cluster_start = origin::ClusterStart::load(config, &store, &stored).await?;
    let was_blank = cluster_start.as_ref().is_some_and(|it| it.is_blank());
    if was_blank && !report.is_newly_created {
        // Clones of an unused store have the same node id.
        stored = store_adapter::start_over(&store, stored.has_lost_history).await?;
    }
    // Peer requests are served once the node is attached to its handle, further down.
    let started = cluster::start(
        config,
        &store,
        generation,
        &stored.cluster_membership,
        cluster_start.as_ref(),
        relay.clone(),
    );
    let (cluster, peer_tracking) = started.await?.unzip();
    let history_mode = cluster_start.as_ref().map(|it| it.history_mode());
    let rooms = history::start(
        config,
        channels.clone(),
        &store,
        &report,
        stored,
        generation,
        cluster.clone().zip(history_mode),
    )
    .await?;
    // A standalone node never sees ids from another boot.
    let boot = cluster.as_ref().map_or(0, |_| generation);
    let last_value_bytes = config
        .limits
        .effective_last_values(memory_budget.limit_bytes());
    let room_index = Arc::new(RoomIndex::new(last_value_bytes));
    let hub = Arc::new(Hub::new(shards.clone(), room_index.clone()));
    let (control_plane_job_tx, job_queue) = mpsc::channel(JOB_QUEUE_CAPACITY);
    let (handler_emit_tx, emit_queue) = mpsc::channel(EMIT_QUEUE_CAPACITY);
    let plane = Arc::new(DataPlane {
        settings: shard_settings(config),
        multi_room_emits: MultiRoomEmits::new(memory_budget.limit_bytes(), shards.len()),
        client_handler: application.client_handler,
        shards,
        room_index,
        linked_servers: LinkedServers::new(
            linked_server_settings(config),
            default_connection_options(config),
        ),
        limits: rate_limits.clone(),
        memory_budget,
        recovery_service: RecoveryService::new(
            store.clone(),
            rooms.history,
            generation,
            config.recovery.window,
        ),
        peers: services.peers,
        control_plane_job_tx,
        job_limits: Default::default(),
        job_finished: Arc::default(),
        handler_emit_tx,
        id_generator: IdGenerator::new(&config.node.name, boot),
        status: NodeStatus::default(),
    });
    let local = Arc::new(LocalNode {
        data_plane: plane.clone(),
        hub,
    });
    let node = Arc::new(Node {
        local_node: local.clone(),
        relay: relay.clone(),
        mongo: mongo.clone(),
        mongo_sessions: mongo_sessions.clone(),
        certificate,
        acme_client,
        webhooks: application.webhooks.clone(),
        change_stream_metrics: crate::streams::create_stream_metrics(&config.mongodb.streams),
        public_addr: OnceLock::new(),
        settings_needing_restart: Default::default(),
        cluster_health: Default::default(),
    });
    let access_policy = Reloadable::new(access_policy(config, node.shards.len()));
    let public_state = PublicListenerState::new(
        node.clone(),
        public_listener_settings(config, test_options),
        access_policy.clone(),
        application.public_routes,
    );
    node.recovery_service
        .record_room_classes(&*plane.client_handler, now_ms())
        .await?;
    relay.replicate_unrecorded_changes(&node);
    let server_directory = relay
        .start_server_directory(store.clone(), config.cluster.min_node_count())
        .await?;
    let public_state = Arc::new(public_state);
    let serve: ServeStreamFn = Arc::new(move |shard, stream, peer, way| {
        public_state.spawn_connection_task(shard, stream, peer, way)
    });
    let mut threads = Vec::new();
    for (index, mailbox) in mailboxes.into_iter().enumerate() {
        let thread = thread::spawn(plane.clone(), serve.clone(), index, mailbox);
        let thread = thread.map_err(StartError::SpawnThread)?;
        threads.push(thread);
    }
    let tasks = TaskGroup::new(node.clone());
    tasks.spawn_graceful("shard jobs", |stop| {
        tasks::run_shard_jobs(job_queue, node.job_finished.clone(), stop)
    });
    tasks.spawn_graceful("handler emits", |stop| {
        tasks::publish_emits_from_handlers(node.clone(), emit_queue, stop)
    });
    tasks.spawn_graceful("housekeeping", |stop| {
        tasks::run_housekeeping(node.clone(), rate_limits.clone(), store.clone(), stop)
    });
    tasks.spawn(
        "record retries",
        tasks::retry_recovery_record_updates(node.clone()),
    );
    tasks.spawn(
        "memory budget",
        memory::enforce_budget(node.clone(), config.recovery.clone()),
    );
    tasks.spawn(
        "health",
        crate::http::health::monitor(node.clone(), cluster.clone()),
    );
    if let Some(mongo) = mongo {
        tasks.spawn(
            "MongoDB pings",
            async move { mongo.run_health_pings().await },
        );
    }
    if let Some(sessions) = mongo_sessions {
        let hub = local.hub.clone();
        tasks.spawn("MongoDB sessions", async move {
            sessions.watch_ended_sessions(hub).await
        });
    }
    application.webhooks.attach(&local.room_index, &relay);
    services.local_node.attach(&local);
    tasks.spawn("server failover", link::run_failover_loop(local.clone()));
    tasks.spawn("server directory", server_directory);
    let presence = (relay.clone(), local.clone());
    tasks.spawn("presence", async move {
        presence.0.run_presence_sync(presence.1).await
    });
    if !config.hooks.is_empty() {
        let (hooks, store, parts) = (
            application.webhooks,
            store.clone(),
            (local.clone(), relay.clone()),
        );
        tasks.spawn(
            "hooks",
            async move { hooks.run_workers(store, parts).await },
        );
    }
    if let Some(watch) = application.admin_ui {
        tasks.spawn("Admin UI", admin_ui::run_monitor(local.clone(), watch));
    }
    relay.load_history_deletions(&local).await?;
    tasks.spawn("deletion sweeps", relay.clone().run_deletion_sweeper());
    let delivery = feed::dispatch_history_events(local.clone(), rooms.event_rx);
    let history_delivery_task = tokio::spawn(vital::supervise(
        "history delivery",
        move || local.is_draining(),
        delivery,
    ));
    if let Some(((cluster, peer_tracking), start)) = cluster.zip(peer_tracking).zip(cluster_start) {
        tasks.spawn("known peers", peer_tracking);
        relay.peers.attach_cluster(cluster.clone());
        let history = node.recovery_service.event_log().clone();
        tasks.spawn("origin", start.run(cluster.clone(), history, store.clone()));
        rebalance::enable(&node, access_policy.clone());
        if config.cluster.rebalance_on_join {
            let start =
                rebalance::start_after_join(node.clone(), cluster.clone(), config.cluster.clone());
            // The node can do without it, and it ends by itself.
            tasks
                .tracker
                .spawn(tasks.stop.clone().run_until_cancelled_owned(start));
        }
        tasks.spawn("last values", relay.clone().run_latest_value_fetcher());
        tasks.spawn_graceful("rate limit sync", |stop| {
            tasks::sync_rate_limit_counters(rate_limits.clone(), cluster, stop)
        });
    }
    let late_tasks = TaskGroup::new(node.clone());
    late_tasks.spawn_graceful("run time", |stop| {
        let history = node.recovery_service.event_log().clone();
        absence::record_run_time(history, store.clone(), stop)
    });
    let drain = config.drain.clone();
    Ok(Gateway {
        late_tasks,
        node,
        rate_limits,
        store,
        is_restart: !report.is_newly_created,
        was_blank,
        shard_threads: threads,
        tasks,
        history_delivery_task,
        drain,
        channels,
        access_policy,
    })
}

impl Gateway {
    /// Returns the node's shared state.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Returns the node's rate limits.
    pub(crate) fn rate_limits(&self) -> &RateLimiter {
        &self.rate_limits
    }

    /// Returns the channels that clients may subscribe to.
    pub fn channels(&self) -> &Reloadable<BTreeMap<String, Channel>> {
        &self.channels
    }

    /// Returns the access policy of the public listener.
    pub(crate) fn access_policy(&self) -> &Reloadable<AccessPolicy> {
        &self.access_policy
    }

    /// Spawns a task that is cancelled when the node stops. If it ends earlier, the process exits.
    pub fn spawn_until_shutdown(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.spawn(name, work);
    }

    /// Spawns a server task that the drain waits for. Its token is cancelled once clients have been
    /// moved away and emits are no longer accepted. It must then finish its work, and return.
    pub fn spawn_graceful_shutdown_task<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        serve: impl FnOnce(CancellationToken) -> F,
    ) {
        self.tasks.spawn_graceful(name, serve);
    }

    /// Spawns a server task whose token is cancelled only when the node has handed over its data.
    pub(crate) fn spawn_late_shutdown_task<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        serve: impl FnOnce(CancellationToken) -> F,
    ) {
        self.late_tasks.spawn_graceful(name, serve);
    }

    /// Starts accepting clients from `listener`. While the node drains, they are told to retry
    /// later.
    pub fn start_accepting(&self, listener: TcpListener) -> io::Result<()> {
        acceptor::spawn_acceptor_thread(self.node.clone(), listener.into_std()?, &self.tasks)
    }

    /// Waits until the node has joined its cluster, if any, and has copied the cluster's sessions,
    /// users and keys. Before it has joined, emits would not be forwarded in either direction.
    pub async fn wait_until_cluster_joined(&self) {
        if let Some(cluster) = self.node.relay.cluster() {
            cluster::wait_until_ready(cluster, self.node.recovery_service.event_log()).await;
            if self.was_blank {
                history::wait_for_first_quorum(self.node.recovery_service.event_log()).await;
            }
            self.node.relay.wait_until_synchronized().await;
            history::wait_until_quorum_member(self.node.recovery_service.event_log()).await;
            link::wait_for_peer_links(&self.node.local_node).await;
        }
    }

    /// Marks the node as ready for clients.
    pub fn mark_ready(&self) {
        if self.is_restart {
            let recovery = &self.node.recovery_service;
            recovery
                .reconnect_limit_exemptions()
                .exempt_orphaned_clients(recovery.recovery_window());
        }
        self.node.advance_phase(NodePhase::Ready);
    }
}

fn random_u64() -> u64 {
    u64::from_ne_bytes(tidings_common::random::bytes())
}

//! Process lifecycle: logging, runtime, listeners, signals and graceful shutdown.
//!
//! | module | contents |
//! |---|---|
//! | `certificate` | reloads certificate files when they change |
//! | `control` | the control plane's runtime |
//! | `log_filter` | PURE: translates `log.level` into a filter |
//! | `shutdown` | waits for a signal or an unrecoverable storage failure, and drains |
//! | `socket_activation` | sockets inherited from systemd |
//! | `joining` | waits for the cluster while serving health checks |
//! | `log_format` | writes log lines to standard error |
//! | `reload` | configuration reload on SIGHUP |
//! | `watchdog` | detects stuck threads |

mod certificate;
mod control;
mod joining;
mod log_filter;
mod log_format;
mod redis_listeners;
pub(crate) mod reload;
mod shutdown;
mod socket_activation;
mod watchdog;

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use log_format::LogOutput;
use redis_listeners::RedisListeners;
use reload::ConfigReloader;
use socket_activation::SystemdActivatedSockets;
use tidings_common::{
    files::ignore_not_found,
    log_line::escape,
    service::{data_dir, notify_systemd},
    stderr,
    stop_signals::StopSignals,
    version::{self, VERSION},
};
use tidings_config::{AuthMode, Config, LogFormat};
use tidings_dataplane::{
    handler::ApplicationHandler, ingress::relay::ClusterQueries, limits::RateLimiter,
};
use tokio::{
    net::{TcpListener, UnixListener},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use crate::{
    admin_ui::{AdminUiHandler, AdminUiMonitor, OperatorAccount},
    auth::{
        accounts::{AccountOptions, Accounts},
        logins::Logins,
        sessions::Authenticator,
    },
    channels::{ChannelHandler, LinkedNamespaces, SnapshotReader},
    demo,
    gateway::{
        self, AppDependencies, Application, Gateway, ListenAddresses, StartError, TestOptions,
    },
    hooks::Hooks,
    http::{
        client_files::ClientBundleFiles, login::LoginRoutes, private::PrivateApi,
        site::BuiltinPublicRoutes, webtransport::WebTransportListener,
    },
    streams,
};

/// Runs a node until it shuts down. A reload reads `config_file`, or else the file named by
/// `TIDINGS_CONFIG`.
pub fn serve(config: Config, config_file: Option<PathBuf>) -> ExitCode {
    init_and_run_node(config, RunMode::Serve { config_file })
}

/// Runs a node with the demo market, users and page. With a trader setup, the page also accepts
/// orders.
pub fn serve_demo(config: Config, trader_setup: Option<demo::trader::TraderSetup>) -> ExitCode {
    init_and_run_node(config, RunMode::Demo { trader_setup })
}

/// Command that the node was started with.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RunMode {
    /// `tidings serve`, with the configuration file to reload from.
    Serve { config_file: Option<PathBuf> },
    /// `tidings demo`.
    Demo {
        trader_setup: Option<demo::trader::TraderSetup>,
    },
}

/// Returns a warning if no settings file is named, although the working directory has one.
pub(crate) fn unread_file_warning(config_file: Option<&std::path::Path>) -> Option<&'static str> {
    let variable = std::env::var_os(tidings_config::CONFIG_FILE_VAR).filter(|it| !it.is_empty());
    let is_unread = config_file.is_none()
        && variable.is_none()
        && std::path::Path::new("tidings.toml").is_file();
    is_unread
        .then_some("no settings file was read; to use ./tidings.toml, pass --config tidings.toml")
}

fn init_and_run_node(config: Config, mode: RunMode) -> ExitCode {
    // Must come first: it modifies the environment, which is safe only while there is one thread.
    let activated = SystemdActivatedSockets::take_from_env();
    init_logging(&config, matches!(mode, RunMode::Demo { .. }));
    let outcome = match control::start_runtime() {
        Ok(runtime) => runtime.block_on(async { run_node(config, mode, activated?).await }),
        Err(error) => Err(StartError::SpawnThread(error)),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let code = error.exit_code();
            tracing::error!("{error}");
            // The log may be filtered or in JSON, so also print the error in plain text.
            let line = format!("tidings: {}", escape(&error.to_string()));
            stderr::print_lines(tracing::Level::ERROR, &line);
            ExitCode::from(code)
        }
    }
}

/// Builds the node, serves until shutdown, and drains. Returns `true` if the shutdown was requested
/// and clean.
async fn run_node(
    config: Config,
    mode: RunMode,
    activated: SystemdActivatedSockets,
) -> Result<bool, StartError> {
    gateway::raise_open_file_limit();
    let mut stop = StopSignals::new().map_err(StartError::SpawnThread)?;
    // From here on, SIGHUP no longer terminates the process.
    let hangup = signal(SignalKind::hangup()).map_err(StartError::SpawnThread)?;
    let (served, demo) = match mode {
        RunMode::Serve { config_file } => (Some(config_file), None),
        RunMode::Demo { trader_setup } => (None, Some(trader_setup)),
    };
    if let Some(warning) = served
        .as_ref()
        .and_then(|it| unread_file_warning(it.as_deref()))
    {
        tracing::warn!("{warning}");
    }
    let demo = demo.as_ref().map(Option::as_ref);
    data_dir::check_usable(&config.node.data_dir)
        .and_then(|()| tidings_common::files::create_dir_durably(&config.node.data_dir))
        .map_err(data_dir_error_mapper(&config.node.data_dir))?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    let mut parts = None;
    let gateway = gateway::build_gateway(&config, TestOptions::default(), async |foundation| {
        // The store is locked by now, and the history has not started: each start costs an epoch.
        let bound = bind_listeners(&config, activated).await;
        let bound = bound.map_err(|error| error.to_string())?;
        let (opened, logins, application) =
            build_application(&config, foundation, demo.is_some()).await?;
        parts = Some((opened, logins, bound));
        Ok(application)
    })
    .await?;
    let (accounts, logins, mut bound) = parts.expect("a built gateway has opened its accounts");
    spawn_login_tasks(&gateway, &logins);
    let _ = gateway.node().public_addr.set(bound.addresses.public);
    let quic = match bound.quic_socket.take().zip(config.listen.quic) {
        Some((socket, address)) => {
            let node = gateway.node().clone();
            let files = gateway::client_file_capacity(node.shards.len());
            let quic = WebTransportListener::new(node, socket, files).await;
            Some(quic.map_err(quic_error_mapper(address))?)
        }
        None => None,
    };
    let created = accounts
        .api_keys()
        .create_local_server_key(&config.node.data_dir);
    created.map_err(data_dir_error_mapper(&config.node.data_dir))?;
    let (reload, reloads) = mpsc::channel(reload::MAX_QUEUED_RELOADS);
    let api = PrivateApi::new(
        gateway.node().clone(),
        accounts.clone(),
        logins,
        gateway.channels().clone(),
        gateway.access_policy().clone(),
        &config,
    );
    let api = Arc::new(api.with_reload_channel(reload));
    if let Some(plan) = demo {
        demo::start_demo(&gateway, &accounts, plan, bound.addresses.private)
            .await
            .map_err(StartError::ApplicationSetup)?;
    }
    let mut listening = bound.addresses.clone();
    let (mut public, redis) = bound.start_private_listeners(&config, &gateway, &api);
    if let Some(config_file) = served {
        let reloader = ConfigReloader {
            running_config: config.clone(),
            config_file,
            node: gateway.node().clone(),
            rate_limits: gateway.rate_limits().clone(),
            accounts: accounts.clone(),
            channels: gateway.channels().clone(),
            access_policy: gateway.access_policy().clone(),
            certificate_watcher: Default::default(),
        };
        gateway.spawn_until_shutdown("reloads", reloader.run(hangup, reloads));
    }
    // Cancel-safe: a node that is shutting down no longer needs to join.
    let joined = tokio::select! {
        joined = joining::wait_for_cluster_join(&gateway, &mut public) => Ok(joined.map_err(StartError::SpawnThread)?),
        cause = shutdown::wait_for_shutdown(&mut stop, gateway.node()) => Err(cause),
    };
    let watchdog_started = match joined {
        Ok(watchdog_started) => watchdog_started,
        Err(cause) => return Ok(shutdown::drain(gateway, &config, stop, cause).await),
    };
    gateway.mark_ready();
    for listener in public {
        gateway
            .start_accepting(listener)
            .map_err(StartError::SpawnThread)?;
    }
    if let Some(quic) = quic {
        gateway.spawn_graceful_shutdown_task("WebTransport", |stop| quic.serve(stop));
    }
    redis.start(
        &gateway,
        accounts.api_keys(),
        &config,
        &api.refused_redis_commands,
    );
    gateway.node().certificate.log_current();
    spawn_mongo_change_streams(&config, &gateway);
    // Started only now, because the CA validates through the public listener.
    if let Some(acme) = gateway.node().acme_client.clone() {
        gateway.spawn_until_shutdown(
            "ACME",
            acme.run_renewal_loop(gateway.node().certificate.clone()),
        );
    }
    let cluster = gateway.node().relay().cluster();
    listening.cluster = cluster.map(tidings_cluster::Cluster::address);
    announce_ready(&config, &listening, demo)?;
    if !watchdog_started {
        gateway.spawn_until_shutdown("watchdog", watchdog::run(gateway.node().clone()));
    }
    let cause = shutdown::wait_for_shutdown(&mut stop, gateway.node()).await;
    Ok(shutdown::drain(gateway, &config, stop, cause).await)
}

/// Starts the tasks that the configured ways to log in need.
fn spawn_login_tasks(gateway: &Gateway, logins: &Logins) {
    gateway.spawn_until_shutdown("key sets", logins.clone().refresh_key_sets());
    if logins.removed_users().is_some() {
        let (logins, node) = (logins.clone(), gateway.node().clone());
        gateway.spawn_until_shutdown("removed users", async move {
            if let Some(removed) = logins.removed_users() {
                removed.run(node.hub(), &node.relay().queries).await;
            }
        });
    }
}

/// Returns a function that wraps an I/O error in the data directory.
fn data_dir_error_mapper(dir: &Path) -> impl Fn(io::Error) -> StartError {
    move |source| StartError::UnusableDataDir {
        dir: dir.to_owned(),
        source,
    }
}

/// Starts a task for each configured MongoDB change stream.
fn spawn_mongo_change_streams(config: &Config, gateway: &Gateway) {
    let node = gateway.node();
    let Some(mongo) = &node.mongo else { return };
    for (stream, metrics) in config
        .mongodb
        .streams
        .iter()
        .zip(&node.change_stream_metrics)
    {
        let (local, mongo) = (node.local_node.clone(), mongo.clone());
        let context = streams::StreamContext::new(local, mongo, stream.clone(), metrics.clone());
        gateway
            .spawn_graceful_shutdown_task("change stream", |_| streams::run_change_stream(context));
    }
}

/// Builds the daemon's handler and public routes.
async fn build_application(
    config: &Config,
    foundation: AppDependencies,
    demo: bool,
) -> Result<(Accounts, Logins, Application), String> {
    let AppDependencies {
        store,
        rate_limits,
        cluster,
        channels,
        mongo,
        mongo_sessions,
    } = foundation;
    let options = AccountOptions {
        session_ttl: config.auth.session_ttl,
        user_id_rule: Some(config.auth.user_id_rule()),
        cookie_secrets: config.auth.secrets.clone(),
        api_key: config.auth.api_key.clone(),
        is_clustered: config.cluster.key.is_some(),
        device_logout_ttl: config.auth.device_logout_ttl,
        has_external_logins: config.auth.has_external_logins(),
        shared_sessions: mongo
            .as_ref()
            .and_then(|it| gateway::open_mongo_sessions(config, it)),
        cluster: Some(cluster.clone()),
        is_node_stopped: false,
    };
    let accounts = Accounts::open(store.clone(), options)
        .await
        .map_err(|error| error.to_string())?;
    let linked = LinkedNamespaces::load(config, &store).await;
    let linked = linked.map_err(|error| error.to_string())?;
    let authenticator = match config.auth.mode {
        AuthMode::None => Authenticator::allow_all(),
        AuthMode::Auto | AuthMode::Session | AuthMode::Backend => {
            Authenticator::requiring_sessions(
                store.clone(),
                config.auth.cookie.clone(),
                accounts.cookie_keyring().clone(),
                Some(cluster.session_lookup),
                mongo_sessions,
            )
        }
    };
    let logins = Logins::new(authenticator, &config.auth, store)?;
    let handler = ChannelHandler::new(
        config
            .namespaces
            .iter()
            .filter(|namespace| !namespace.is_pattern())
            .map(|namespace| namespace.name.clone()),
        channels,
        logins.clone(),
        rate_limits.clone(),
        !config.recovery.window.is_zero(),
        mongo.map(|mongo| SnapshotReader::new(mongo, config.limits.outbox)),
        cluster.queries.clone(),
    );
    let handler = handler.with_linked_namespaces(linked);
    let webhooks = Hooks::new(config)?;
    let handler = handler.with_hooks(webhooks.clone());
    let handler: Arc<dyn ApplicationHandler> = Arc::new(handler);
    let (client_handler, admin_ui) =
        wrap_with_admin_ui(config, handler, &accounts, &rate_limits, cluster.queries);
    let client_files = match &config.listen.client_dir {
        Some(dir) => ClientBundleFiles::load(dir, &config.listen.path)
            .map_err(|error| format!("listen.client_dir = {dir:?}: {error}"))?,
        None => ClientBundleFiles::default(),
    };
    let login_routes = LoginRoutes::new(accounts.clone(), rate_limits, config.auth.cookie.clone());
    let routes = BuiltinPublicRoutes {
        login_routes,
        client_files,
        web_page: demo.then_some(demo::page::DEMO_PAGE),
    };
    let account_observer = Some(accounts.observer());
    Ok((
        accounts,
        logins,
        Application {
            account_observer,
            client_handler,
            public_routes: Arc::new(routes),
            admin_ui,
            webhooks,
        },
    ))
}

/// Wraps `handler` with the Admin UI namespace, if that is enabled.
fn wrap_with_admin_ui(
    config: &Config,
    handler: Arc<dyn ApplicationHandler>,
    accounts: &Accounts,
    limits: &RateLimiter,
    queries: ClusterQueries,
) -> (Arc<dyn ApplicationHandler>, Option<Arc<AdminUiMonitor>>) {
    let settings = &config.admin_ui;
    let hash = settings.password_hash.clone();
    let Some(hash) = hash.filter(|_| settings.enabled) else {
        return (handler, None);
    };
    let operator = OperatorAccount::new(settings.username.clone(), hash);
    let admin_ui = AdminUiHandler::new(
        config,
        handler,
        operator,
        accounts.cookie_keyring().clone(),
        limits.clone(),
        queries,
    );
    let watch = admin_ui.monitor();
    (Arc::new(admin_ui), Some(watch))
}

/// All listeners, bound before the node reports ready.
struct BoundListeners {
    public_listeners: Vec<TcpListener>,
    private_listeners: Vec<TcpListener>,
    redis_listeners: RedisListeners,
    quic_socket: Option<UdpSocket>,
    admin_socket: UnixListener,
    addresses: ListenAddresses,
}

async fn bind_listeners(
    config: &Config,
    activated: SystemdActivatedSockets,
) -> Result<BoundListeners, StartError> {
    let (public, private) = (config.listen.public, config.listen.private);
    let names = activated.socket_names();
    let dir = &config.node.data_dir;
    ListenAddresses::remove_file(dir).map_err(data_dir_error_mapper(&config.node.data_dir))?;
    let public_listeners =
        inherit_or_bind_tcp_listeners("listen.public", public, activated.public_listeners).await?;
    let private_listeners =
        inherit_or_bind_tcp_listeners("listen.private", private, activated.private_listeners)
            .await?;
    let redis_listeners = RedisListeners::bind(config).await?;
    let [redis, pubsub] = redis_listeners.addresses();
    let quic_socket = match config.listen.quic {
        Some(address) => {
            let socket = activated
                .quic_socket
                .map_or_else(|| tidings_util::sockets::bind_udp(address), Ok);
            Some(socket.map_err(quic_error_mapper(address))?)
        }
        None if activated.quic_socket.is_some() => {
            let reason = "listen.quic is not set".to_owned();
            let name = "quic".to_owned();
            return Err(StartError::UnusableSystemdSocket { name, reason });
        }
        None => None,
    };
    let admin_socket = bind_admin_socket(config)?;
    let address = |listeners: &[TcpListener], fallback| {
        let first = listeners.first().map(TcpListener::local_addr);
        first.and_then(Result::ok).unwrap_or(fallback)
    };
    let addresses = ListenAddresses {
        public: address(&public_listeners, config.listen.public),
        private: address(&private_listeners, config.listen.private),
        redis,
        pubsub,
        quic: quic_socket.as_ref().and_then(|quic| quic.local_addr().ok()),
        cluster: None,
        socket_activated_listeners: names,
    };
    Ok(BoundListeners {
        public_listeners,
        private_listeners,
        redis_listeners,
        quic_socket,
        admin_socket,
        addresses,
    })
}

/// Returns the sockets inherited from systemd, or else binds `address`.
async fn inherit_or_bind_tcp_listeners(
    setting_name: &'static str,
    address: SocketAddr,
    activated: Vec<std::net::TcpListener>,
) -> Result<Vec<TcpListener>, StartError> {
    if activated.is_empty() {
        return Ok(vec![gateway::bind(setting_name, address).await?]);
    }
    let taken: std::io::Result<Vec<_>> = activated.into_iter().map(TcpListener::from_std).collect();
    taken.map_err(|source| StartError::BindListener {
        setting_name,
        address,
        source,
    })
}

/// Returns a function that wraps an I/O error of the WebTransport listener.
fn quic_error_mapper(address: SocketAddr) -> impl Fn(io::Error) -> StartError {
    move |source| StartError::BindListener {
        setting_name: "listen.quic",
        address,
        source,
    }
}

/// Binds the admin socket. File permissions are its only access control.
fn bind_admin_socket(config: &Config) -> Result<UnixListener, StartError> {
    use std::os::unix::fs::PermissionsExt;
    let path = config.node.admin_socket_path();
    let error = |source| StartError::CreateAdminSocket {
        path: path.clone(),
        source,
    };
    // The store's lock guarantees that no other daemon uses this directory, so the file is stale.
    ignore_not_found(std::fs::remove_file(&path)).map_err(error)?;
    let listener = UnixListener::bind(&path).map_err(error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(error)?;
    Ok(listener)
}

impl BoundListeners {
    /// Starts the private API and the admin socket. Returns the public and Redis listeners.
    fn start_private_listeners(
        self,
        config: &Config,
        gateway: &Gateway,
        api: &Arc<PrivateApi>,
    ) -> (Vec<TcpListener>, RedisListeners) {
        let tls = gateway.node().certificate.server_cert.clone();
        let tls = tls.filter(|_| config.private_listener_uses_tls());
        for private in self.private_listeners {
            let (api, tls) = (api.clone(), tls.clone());
            gateway.spawn_graceful_shutdown_task("private listener", |stop| {
                api.serve(private, tls, stop)
            });
        }
        gateway.spawn_graceful_shutdown_task("admin socket", |stop| {
            api.clone().serve_admin_socket(self.admin_socket, stop)
        });
        (self.public_listeners, self.redis_listeners)
    }
}

/// Reports readiness and the bound addresses to the log, the data directory and systemd.
fn announce_ready(
    config: &Config,
    listening: &ListenAddresses,
    demo: Option<Option<&demo::trader::TraderSetup>>,
) -> Result<(), StartError> {
    let ListenAddresses {
        public,
        private,
        redis,
        pubsub,
        quic,
        ..
    } = *listening;
    let redis = redis.map(tracing::field::display);
    let pubsub = pubsub.map(tracing::field::display);
    let quic = quic.map(tracing::field::display);
    let dir = &config.node.data_dir;
    listening
        .write_file(dir)
        .map_err(data_dir_error_mapper(&config.node.data_dir))?;
    let files = tidings_common::open_files::open_file_limit();
    tracing::info!(%public, %private, redis, pubsub, quic, files, version = VERSION, commit = version::commit(), "ready");
    if let Some(plan) = demo {
        demo::print_welcome(public, private, dir, plan);
    }
    notify_systemd(&[sd_notify::NotifyState::Ready]);
    Ok(())
}

/// Sets up logging to standard error with the configured level and format.
fn init_logging(config: &Config, demo: bool) {
    use tracing_subscriber::{fmt, layer::SubscriberExt, registry, util::SubscriberInitExt};
    let level = if demo && config.log.level == "info" {
        "warn"
    } else {
        &config.log.level
    };
    let log = registry().with(log_filter::build_log_filter(level));
    let is_json = config.log.format == LogFormat::Json;
    let lines = fmt::layer().with_writer(LogOutput { is_json });
    let started = match config.log.format {
        LogFormat::Text => log.with(lines.with_ansi(false)).try_init(),
        LogFormat::Json => log.with(lines.json()).try_init(),
    };
    // A test may have installed its own subscriber.
    drop(started);
}

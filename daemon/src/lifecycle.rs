//! Process lifecycle: logging, runtime, listeners, signals and graceful shutdown.
//!
//! | module | contents |
//! |---|---|
//! | `certificate` | reloads certificate files when they change |
//! | `control` | the control plane's runtime |
//! | `log_filter` | PURE: translates `log.level` into a filter |
//! | `shutdown` | waits for a signal or an unrecoverable storage failure |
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
pub(crate) mod reload;
mod shutdown;
mod socket_activation;
mod watchdog;

use std::{
    io::{self, Write},
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use tidings_common::log_line::escape;
use tokio::{
    net::{TcpListener, UnixListener},
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

use crate::{
    admin_ui::{AdminUiHandler, Monitor, Operator},
    app::{
        accounts::{AccountOptions, Accounts},
        auth::Authenticator,
        channels::{Channels, LinkedNamespaces, SnapshotReader},
    },
    config::{AuthMode, Config, LogFormat},
    demo,
    files::ignore_not_found,
    gateway::{
        self, AppDependencies, Application, Gateway, ListenAddresses, StartError, TestOptions,
    },
    handler::Handler,
    hooks::Hooks,
    http::{
        client_files::ClientFiles, login::LoginRoutes, private::Api, site::Site,
        webtransport::WebTransport,
    },
    limits::Limits,
    redis::RedisServer,
    relay::Relay,
    reloadable::Reloadable,
    streams,
    tls::ServerCert,
};
use log_format::LineWriter;
use reload::Reloader;
use shutdown::ShutdownCause;
use socket_activation::ActivatedSockets;

/// Runs a node until it shuts down. A reload reads `file`, or else the file named by
/// `TIDINGS_CONFIG`.
pub fn serve(config: Config, file: Option<PathBuf>) -> ExitCode {
    run(config, RunMode::Serve { file })
}

/// Runs a node with the demo market, users and page. With a trader setup, the page also accepts
/// orders.
pub fn demo(config: Config, trader: Option<demo::trader::TraderSetup>) -> ExitCode {
    run(config, RunMode::Demo { trader })
}

/// Command that the node was started with.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RunMode {
    /// `tidings serve`, with the configuration file to reload from.
    Serve { file: Option<PathBuf> },
    /// `tidings demo`.
    Demo {
        trader: Option<demo::trader::TraderSetup>,
    },
}

fn run(config: Config, mode: RunMode) -> ExitCode {
    // Must come first: it modifies the environment, which is safe only while there is one thread.
    let activated = ActivatedSockets::take();
    init_logging(&config, matches!(mode, RunMode::Demo { .. }));
    let outcome = match control::start() {
        Ok(runtime) => runtime.block_on(async { run_node(config, mode, activated?).await }),
        Err(error) => Err(StartError::Thread(error)),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let code = error.exit_code();
            tracing::error!("{error}");
            // The log may be filtered or in JSON, so also print the error in plain text.
            let _ = writeln!(std::io::stderr(), "tidings: {}", escape(&error.to_string()));
            ExitCode::from(code)
        }
    }
}

/// Builds the node, serves until shutdown, and drains. Returns `true` if the shutdown was requested
/// and clean.
async fn run_node(
    config: Config,
    mode: RunMode,
    activated: ActivatedSockets,
) -> Result<bool, StartError> {
    let mut stop = StopSignals::new().map_err(StartError::Thread)?;
    // From here on, SIGHUP no longer terminates the process.
    let hangup = signal(SignalKind::hangup()).map_err(StartError::Thread)?;
    let (served, demo) = match mode {
        RunMode::Serve { file } => (Some(file), None),
        RunMode::Demo { trader } => (None, Some(trader)),
    };
    let demo = demo.as_ref().map(Option::as_ref);
    std::fs::create_dir_all(&config.node.data_dir)
        .map_err(data_dir_error(&config.node.data_dir))?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    let mut accounts = None;
    let gateway = gateway::build(&config, TestOptions::default(), async |foundation| {
        let (opened, application) = build_application(&config, foundation, demo.is_some()).await?;
        accounts = Some(opened);
        Ok(application)
    })
    .await?;
    let accounts = accounts.expect("a built gateway has opened its accounts");
    let bound = bind(&config, &gateway, activated).await?;
    let created = accounts.keys().create_machine_key(&config.node.data_dir);
    created.map_err(data_dir_error(&config.node.data_dir))?;
    let (reload, reloads) = mpsc::channel(reload::MAX_QUEUED_RELOADS);
    let api = Api::new(
        gateway.node().clone(),
        accounts.clone(),
        gateway.channels().clone(),
        gateway.access().clone(),
        &config,
    );
    let api = Arc::new(api.with_reload(reload));
    if let Some(plan) = demo {
        demo::start(&gateway, &accounts, plan, bound.listening.private)
            .await
            .map_err(StartError::Application)?;
    }
    let mut listening = bound.listening.clone();
    let (mut public, redis, quic) = bound.serve_private(&gateway, &api);
    if let Some(file) = served {
        let reloader = Reloader {
            config: config.clone(),
            file,
            node: gateway.node().clone(),
            limits: gateway.limits().clone(),
            accounts: accounts.clone(),
            channels: gateway.channels().clone(),
            access: gateway.access().clone(),
            certificate_watcher: Default::default(),
        };
        gateway.spawn(reloader.run(hangup, reloads));
    }
    // Cancel-safe: a node that is shutting down no longer needs to join.
    let joined = tokio::select! {
        joined = joining::wait(&gateway, &mut public) => Ok(joined.map_err(StartError::Thread)?),
        cause = shutdown::wait_for_shutdown(&mut stop, gateway.node()) => Err(cause),
    };
    let watchdog_started = match joined {
        Ok(watchdog_started) => watchdog_started,
        Err(cause) => return Ok(gateway.drain().await.is_clean() && cause == ShutdownCause::Signal),
    };
    gateway.mark_ready();
    for listener in public {
        gateway.accept(listener).map_err(StartError::Thread)?;
    }
    if let Some(quic) = quic {
        gateway.spawn_tracked(quic.serve(gateway.shutdown_token()));
    }
    if let Some(redis) = redis {
        let node = gateway.node();
        let emitters = RedisServer::new(
            accounts.keys().clone(),
            node.local.clone(),
            node.relay().clone(),
            config.limits.api_body,
        );
        gateway.spawn_tracked(Arc::new(emitters).serve(redis, gateway.shutdown_token()));
    }
    gateway.node().certificate.warn_if_invalid();
    spawn_change_streams(&config, &gateway);
    // Started only now, because the CA validates through the public listener.
    if let Some(acme) = gateway.node().acme.clone() {
        gateway.spawn(acme.run(gateway.node().certificate.clone()));
    }
    let cluster = gateway.node().relay().cluster();
    listening.cluster = cluster.map(tidings_cluster::Cluster::address);
    announce_ready(&config, &listening, demo)?;
    if !watchdog_started {
        gateway.spawn(watchdog::run(gateway.node().clone()));
    }
    let cause = shutdown::wait_for_shutdown(&mut stop, gateway.node()).await;
    tracing::info!(deadline = ?config.drain.deadline, "draining");
    let mongo = gateway.node().mongo.clone();
    notify_systemd(&[sd_notify::NotifyState::Stopping]);
    tokio::select! {
        drained = gateway.drain() => {
            match drained.is_clean() {
                true => tracing::info!("drained cleanly"),
                false => tracing::error!(?drained, "drain did not complete cleanly"),
            }
            if let Some(mongo) = mongo {
                mongo.close().await;
            }
            Ok(drained.is_clean() && cause == ShutdownCause::Signal)
        }
        () = shutdown::wait_for_forced_exit(&mut stop, cause) => {
            tracing::error!("received a second stop signal; exiting immediately");
            Ok(false)
        }
    }
}

/// Returns a function that wraps an I/O error in the data directory.
fn data_dir_error(dir: &Path) -> impl Fn(io::Error) -> StartError {
    move |source| StartError::DataDir {
        dir: dir.to_owned(),
        source,
    }
}

/// Starts a task for each configured MongoDB change stream.
fn spawn_change_streams(config: &Config, gateway: &Gateway) {
    let node = gateway.node();
    let Some(mongo) = &node.mongo else { return };
    for (stream, metrics) in config.mongodb.streams.iter().zip(&node.streams) {
        let (local, mongo) = (node.local.clone(), mongo.clone());
        let context = streams::StreamContext::new(local, mongo, stream.clone(), metrics.clone());
        gateway.spawn_tracked(streams::run(context));
    }
}

/// Builds the daemon's handler and public routes.
async fn build_application(
    config: &Config,
    foundation: AppDependencies,
    demo: bool,
) -> Result<(Accounts, Application), String> {
    let AppDependencies {
        store,
        limits,
        relay,
        channels,
        mongo,
        mongo_sessions,
    } = foundation;
    let options = AccountOptions {
        session_ttl: config.auth.session_ttl,
        cookie_secrets: config.auth.secrets.clone(),
        api_key: config.auth.api_key.clone(),
        is_clustered: config.cluster.key.is_some(),
        relay: Some(relay.clone()),
    };
    let admin_relay = relay.clone();
    let accounts = Accounts::open(store.clone(), options)
        .await
        .map_err(|error| error.to_string())?;
    let linked = LinkedNamespaces::load(config, &store).await;
    let linked = linked.map_err(|error| error.to_string())?;
    let authenticator = match config.auth.mode {
        AuthMode::None => Authenticator::allow_all(),
        AuthMode::Auto | AuthMode::Session | AuthMode::Backend => Authenticator::with_sessions(
            store,
            config.auth.cookie.clone(),
            accounts.keyring().clone(),
            Some(relay),
            mongo_sessions,
        ),
    };
    let handler = Channels::new(
        config
            .namespaces
            .iter()
            .filter(|namespace| !namespace.is_pattern())
            .map(|namespace| namespace.name.clone()),
        channels,
        authenticator,
        limits.clone(),
        !config.recovery.window.is_zero(),
        mongo.map(|mongo| SnapshotReader::new(mongo, config.limits.outbox)),
    );
    let handler = handler.with_linked(linked);
    let hooks = Hooks::new(&config.hooks)?;
    let handler = handler.with_hooks(hooks.clone());
    let handler: Arc<dyn Handler> = Arc::new(handler);
    let (handler, admin_ui) = with_admin_ui(config, handler, &accounts, &limits, &admin_relay);
    let client_files = match &config.listen.client_dir {
        Some(dir) => ClientFiles::load(dir, &config.listen.path)
            .map_err(|error| format!("listen.client_dir = {dir:?}: {error}"))?,
        None => ClientFiles::default(),
    };
    let login = LoginRoutes::new(accounts.clone(), limits, config.auth.cookie.clone());
    let routes = Site {
        login,
        client_files,
        page: demo.then_some(demo::page::PAGE),
    };
    Ok((
        accounts,
        Application {
            handler,
            routes: Arc::new(routes),
            admin_ui,
            hooks,
        },
    ))
}

/// Wraps `handler` with the Admin UI namespace, if that is enabled.
fn with_admin_ui(
    config: &Config,
    handler: Arc<dyn Handler>,
    accounts: &Accounts,
    limits: &Limits,
    relay: &Arc<Relay>,
) -> (Arc<dyn Handler>, Option<Arc<Monitor>>) {
    let settings = &config.admin_ui;
    let hash = settings.password_hash.clone();
    let Some(hash) = hash.filter(|_| settings.enabled) else {
        return (handler, None);
    };
    let operator = Operator::new(settings.username.clone(), hash);
    let admin_ui = AdminUiHandler::new(
        config,
        handler,
        operator,
        accounts.keyring().clone(),
        limits.clone(),
        relay.clone(),
    );
    let watch = admin_ui.monitor();
    (Arc::new(admin_ui), Some(watch))
}

/// All listeners, bound before the node reports ready.
struct Listeners {
    public: Vec<TcpListener>,
    private: Vec<TcpListener>,
    redis: Option<TcpListener>,
    quic: Option<WebTransport>,
    admin: UnixListener,
    /// Certificate of the private listener, if it uses TLS.
    tls: Option<Reloadable<ServerCert>>,
    listening: ListenAddresses,
}

async fn bind(
    config: &Config,
    gateway: &Gateway,
    activated: ActivatedSockets,
) -> Result<Listeners, StartError> {
    let (public, private) = (config.listen.public, config.listen.private);
    let names = activated.names();
    let dir = &config.node.data_dir;
    ListenAddresses::remove(dir).map_err(data_dir_error(&config.node.data_dir))?;
    let public = inherit_or_bind("listen.public", public, activated.public).await?;
    let private = inherit_or_bind("listen.private", private, activated.private).await?;
    let redis = match config.listen.redis {
        Some(address) => Some(gateway::bind("listen.redis", address).await?),
        None => None,
    };
    let quic = match config.listen.quic {
        Some(address) => Some(bind_quic(address, activated.quic, gateway).await?),
        None if activated.quic.is_some() => {
            let reason = "listen.quic is not set".to_owned();
            let name = "quic".to_owned();
            return Err(StartError::ActivatedSocket { name, reason });
        }
        None => None,
    };
    let admin = bind_admin(config)?;
    let address = |listeners: &[TcpListener], fallback| {
        let first = listeners.first().map(TcpListener::local_addr);
        first.and_then(Result::ok).unwrap_or(fallback)
    };
    let listening = ListenAddresses {
        public: address(&public, config.listen.public),
        private: address(&private, config.listen.private),
        redis: redis.as_ref().and_then(|redis| redis.local_addr().ok()),
        quic: quic.as_ref().and_then(|quic| quic.address().ok()),
        cluster: None,
        socket_activated: names,
    };
    let tls = gateway.node().certificate.current.clone();
    Ok(Listeners {
        public,
        private,
        redis,
        quic,
        admin,
        tls: tls.filter(|_| config.private_uses_tls()),
        listening,
    })
}

/// Returns the sockets inherited from systemd, or else binds `address`.
async fn inherit_or_bind(
    key: &'static str,
    address: SocketAddr,
    activated: Vec<std::net::TcpListener>,
) -> Result<Vec<TcpListener>, StartError> {
    if activated.is_empty() {
        return Ok(vec![gateway::bind(key, address).await?]);
    }
    let taken: std::io::Result<Vec<_>> = activated.into_iter().map(TcpListener::from_std).collect();
    taken.map_err(|source| StartError::Bind {
        key,
        address,
        source,
    })
}

/// Starts WebTransport on the socket inherited from systemd, or else on `address`.
async fn bind_quic(
    address: SocketAddr,
    activated: Option<UdpSocket>,
    gateway: &Gateway,
) -> Result<WebTransport, StartError> {
    let error = |source| StartError::Bind {
        key: "listen.quic",
        address,
        source,
    };
    let socket = activated.map_or_else(|| UdpSocket::bind(address), Ok);
    let (node, files) = (gateway.node().clone(), gateway::client_fd_limit());
    let quic = WebTransport::new(node, socket.map_err(error)?, files);
    quic.await.map_err(error)
}

/// Binds the admin socket. File permissions are its only access control.
fn bind_admin(config: &Config) -> Result<UnixListener, StartError> {
    use std::os::unix::fs::PermissionsExt;
    let path = config.node.admin_socket();
    let error = |source| StartError::AdminSocket {
        path: path.clone(),
        source,
    };
    // The store's lock guarantees that no other daemon uses this directory, so the file is stale.
    ignore_not_found(std::fs::remove_file(&path)).map_err(error)?;
    let listener = UnixListener::bind(&path).map_err(error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(error)?;
    Ok(listener)
}

impl Listeners {
    /// Starts the private API and the admin socket. Returns the public, Redis and QUIC listeners.
    fn serve_private(
        self,
        gateway: &Gateway,
        api: &Arc<Api>,
    ) -> (Vec<TcpListener>, Option<TcpListener>, Option<WebTransport>) {
        for private in self.private {
            let (api, tls) = (api.clone(), self.tls.clone());
            gateway.spawn_tracked(api.serve(private, tls, gateway.shutdown_token()));
        }
        gateway.spawn_tracked(
            api.clone()
                .serve_admin(self.admin, gateway.shutdown_token()),
        );
        (self.public, self.redis, self.quic)
    }
}

/// Listeners for SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn recv(&mut self) {
        // Both branches are cancel-safe.
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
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
        quic,
        ..
    } = *listening;
    let redis = redis.map(tracing::field::display);
    let quic = quic.map(tracing::field::display);
    let dir = &config.node.data_dir;
    listening
        .write(dir)
        .map_err(data_dir_error(&config.node.data_dir))?;
    let files = gateway::file_limit();
    tracing::info!(%public, %private, redis, quic, files, version = env!("CARGO_PKG_VERSION"), "ready");
    if let Some(plan) = demo {
        demo::print_welcome(public, private, dir, plan);
    }
    notify_systemd(&[sd_notify::NotifyState::Ready]);
    Ok(())
}

fn notify_systemd(states: &[sd_notify::NotifyState<'_>]) {
    // Errors are ignored: the process may not be running under systemd.
    let _ = sd_notify::notify(states);
}

/// Sets up logging to standard error with the configured level and format.
fn init_logging(config: &Config, demo: bool) {
    use tracing_subscriber::{fmt, layer::SubscriberExt, registry, util::SubscriberInitExt};
    let level = if demo && config.log.level == "info" {
        "warn"
    } else {
        &config.log.level
    };
    let log = registry().with(log_filter::filter(level));
    let is_json = config.log.format == LogFormat::Json;
    let lines = fmt::layer().with_writer(move || LineWriter { is_json });
    let started = match config.log.format {
        LogFormat::Text => log.with(lines.with_ansi(false)).try_init(),
        LogFormat::Json => log.with(lines.json()).try_init(),
    };
    // A test may have installed its own subscriber.
    drop(started);
}

//! A process's life: logs, runtime, listeners, signals, drain.
//!
//! | module | what it is |
//! |---|---|
//! | `certificate` | a renewed certificate is shown |
//! | `control` | the runtime of the control plane |
//! | `directives` | PURE: what the log is to tell |
//! | `ending` | why a node ends: it is told to, or only a restart helps its storage |
//! | `handed` | sockets that systemd has opened |
//! | `joining` | the wait for the cluster, as health checks and systemd see it |
//! | `lines` | the log on standard error |
//! | `reload` | SIGHUP: what can change while the node runs |
//! | `watchdog` | whether all parts still answer |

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

use tidings_line::one_line;
use tokio::{
    net::{TcpListener, UnixListener},
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

use crate::{
    admin_ui::{AdminUi, Operator, Watch},
    app::{
        accounts::{AccountOptions, Accounts},
        auth::Authenticator,
        channels::{Channels, Linked, Snapshots},
    },
    config::{AuthMode, Config, LogFormat},
    demo,
    files::if_there,
    gateway::{self, Application, Extras, Foundation, Gateway, Listening, StartError},
    handler::Handler,
    hooks::Hooks,
    http::{
        client_files::ClientFiles, login::Login, private::Api, site::Site,
        webtransport::WebTransport,
    },
    limits::Limits,
    redis::Emitters,
    relay::Relay,
    reloadable::Live,
    streams,
    tls::Shown,
};
use log_format::Line;
use reload::Reloader;
use shutdown::Cause;
use socket_activation::Handed;

/// Runs a node until it is told to stop. A reload reads `file`, or the one that `TIDINGS_CONFIG`
/// names.
pub fn serve(config: Config, file: Option<PathBuf>) -> ExitCode {
    run(config, Purpose::Serve { file })
}

/// Runs a node with a simulated market, two users and a page; with a plan, the page takes orders.
pub fn demo(config: Config, executor: Option<demo::trader::Plan>) -> ExitCode {
    run(config, Purpose::Demo { executor })
}

/// What a node is run for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Purpose {
    /// For its clients, by a configuration that can be read again.
    Serve { file: Option<PathBuf> },
    /// To be looked at.
    Demo {
        executor: Option<demo::trader::Plan>,
    },
}

fn run(config: Config, purpose: Purpose) -> ExitCode {
    // First of all, while there is one thread.
    let handed = Handed::take();
    start_log(&config, matches!(purpose, Purpose::Demo { .. }));
    let outcome = match control::start() {
        Ok(runtime) => runtime.block_on(async { live(config, purpose, handed?).await }),
        Err(error) => Err(StartError::Thread(error)),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let code = error.exit_code();
            tracing::error!("{error}");
            // The log may be filtered or in JSON; whoever started it shall see why it ended.
            let _ = writeln!(
                std::io::stderr(),
                "tidings: {}",
                one_line(&error.to_string())
            );
            ExitCode::from(code)
        }
    }
}

/// Builds, serves, drains; true if nothing was cut.
async fn live(config: Config, purpose: Purpose, handed: Handed) -> Result<bool, StartError> {
    let mut stop = StopSignals::new().map_err(StartError::Thread)?;
    // From here on it does not end the process.
    let hangup = signal(SignalKind::hangup()).map_err(StartError::Thread)?;
    let (served, demo) = match purpose {
        Purpose::Serve { file } => (Some(file), None),
        Purpose::Demo { executor } => (None, Some(executor)),
    };
    let demo = demo.as_ref().map(Option::as_ref);
    std::fs::create_dir_all(&config.node.data_dir).map_err(unusable(&config.node.data_dir))?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    let mut accounts = None;
    let gateway = gateway::build(&config, Extras::default(), async |ground| {
        let (opened, application) = application(&config, ground, demo.is_some()).await?;
        accounts = Some(opened);
        Ok(application)
    })
    .await?;
    let accounts = accounts.expect("a built gateway has opened its accounts");
    let bound = bind(&config, &gateway, handed).await?;
    let left = accounts.keys().leave_on_machine(&config.node.data_dir);
    left.map_err(unusable(&config.node.data_dir))?;
    let (reload, reloads) = mpsc::channel(reload::WAITING);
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
    let (mut public, redis, quic) = bound.serve_operators(&gateway, &api);
    if let Some(file) = served {
        let reloader = Reloader {
            config: config.clone(),
            file,
            node: gateway.node().clone(),
            limits: gateway.limits().clone(),
            accounts: accounts.clone(),
            channels: gateway.channels().clone(),
            access: gateway.access().clone(),
            files: Default::default(),
        };
        gateway.spawn(reloader.run(hangup, reloads));
    }
    // Cancel-safe: a node that is to stop joins no more.
    let joined = tokio::select! {
        joined = joining::wait(&gateway, &mut public) => Ok(joined.map_err(StartError::Thread)?),
        cause = shutdown::cause(&mut stop, gateway.node()) => Err(cause),
    };
    let is_watched = match joined {
        Ok(is_watched) => is_watched,
        Err(cause) => return Ok(gateway.drain().await.is_clean() && cause == Cause::Told),
    };
    gateway.ready();
    for listener in public {
        gateway.accept(listener).map_err(StartError::Thread)?;
    }
    if let Some(quic) = quic {
        gateway.track(quic.serve(gateway.closing()));
    }
    if let Some(redis) = redis {
        let node = gateway.node();
        let emitters = Emitters::new(
            accounts.keys().clone(),
            node.local.clone(),
            node.relay().clone(),
            config.limits.api_body,
        );
        gateway.track(Arc::new(emitters).serve(redis, gateway.closing()));
    }
    gateway.node().certificate.warn_if_bare();
    read_streams(&config, &gateway);
    // The CA comes to the public listener.
    if let Some(acme) = gateway.node().acme.clone() {
        gateway.spawn(acme.run(gateway.node().certificate.clone()));
    }
    let cluster = gateway.node().relay().cluster();
    listening.cluster = cluster.map(tidings_cluster::Cluster::address);
    tell_ready(&config, &listening, demo)?;
    if !is_watched {
        gateway.spawn(watchdog::run(gateway.node().clone()));
    }
    let cause = shutdown::cause(&mut stop, gateway.node()).await;
    tracing::info!(deadline = ?config.drain.deadline, "draining");
    let mongo = gateway.node().mongo.clone();
    notify(&[sd_notify::NotifyState::Stopping]);
    tokio::select! {
        drained = gateway.drain() => {
            match drained.is_clean() {
                true => tracing::info!("drained; nothing was cut"),
                false => tracing::error!(?drained, "not everything could be finished"),
            }
            if let Some(mongo) = mongo {
                mongo.close().await;
            }
            Ok(drained.is_clean() && cause == Cause::Told)
        }
        () = shutdown::told_again(&mut stop, cause) => {
            tracing::error!("told to stop a second time: leaving at once");
            Ok(false)
        }
    }
}

/// What is said of a data folder in which something cannot be done.
fn unusable(folder: &Path) -> impl Fn(io::Error) -> StartError {
    move |source| StartError::Folder {
        folder: folder.to_owned(),
        source,
    }
}

/// Reads changes in MongoDB that are to become events.
fn read_streams(config: &Config, gateway: &Gateway) {
    let node = gateway.node();
    let Some(mongo) = &node.mongo else { return };
    for (stream, figures) in config.mongodb.streams.iter().zip(&node.streams) {
        let (local, mongo) = (node.local.clone(), mongo.clone());
        let context = streams::StreamContext::new(local, mongo, stream.clone(), figures.clone());
        gateway.track(streams::run(context));
    }
}

/// The handler and public routes of the daemon.
async fn application(
    config: &Config,
    ground: Foundation,
    demo: bool,
) -> Result<(Accounts, Application), String> {
    let Foundation {
        store,
        limits,
        relay,
        channels,
        mongo,
        shared,
    } = ground;
    let options = AccountOptions {
        session_ttl: config.auth.session_ttl,
        cookie_secrets: config.auth.secrets.clone(),
        api_key: config.auth.api_key.clone(),
        is_shared: config.cluster.key.is_some(),
        relay: Some(relay.clone()),
    };
    let for_admins = relay.clone();
    let accounts = Accounts::open(store.clone(), options)
        .await
        .map_err(|error| error.to_string())?;
    let linked = Linked::of(config, &store).await;
    let linked = linked.map_err(|error| error.to_string())?;
    let authenticator = match config.auth.mode {
        AuthMode::None => Authenticator::open(),
        AuthMode::Auto | AuthMode::Session | AuthMode::Backend => Authenticator::sessions(
            store,
            config.auth.cookie.clone(),
            accounts.keyring().clone(),
            Some(relay),
            shared,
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
        mongo.map(|mongo| Snapshots::new(mongo, config.limits.outbox)),
    );
    let handler = handler.with_linked(linked);
    let hooks = Hooks::new(&config.hooks)?;
    let handler = handler.with_hooks(hooks.clone());
    let handler: Arc<dyn Handler> = Arc::new(handler);
    let (handler, admin_ui) = with_admin_ui(config, handler, &accounts, &limits, &for_admins);
    let client = match &config.listen.client_dir {
        Some(folder) => ClientFiles::load(folder, &config.listen.path)
            .map_err(|error| format!("listen.client_dir = {folder:?}: {error}"))?,
        None => ClientFiles::default(),
    };
    let login = Login::new(accounts.clone(), limits, config.auth.cookie.clone());
    let routes = Site {
        login,
        client,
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

/// A handler with the admin UI's namespace beside its own, if there is to be one.
fn with_admin_ui(
    config: &Config,
    handler: Arc<dyn Handler>,
    accounts: &Accounts,
    limits: &Limits,
    relay: &Arc<Relay>,
) -> (Arc<dyn Handler>, Option<Arc<Watch>>) {
    let settings = &config.admin_ui;
    let hash = settings.password_hash.clone();
    let Some(hash) = hash.filter(|_| settings.enabled) else {
        return (handler, None);
    };
    let operator = Operator::new(settings.username.clone(), hash);
    let admin_ui = AdminUi::new(
        config,
        handler,
        operator,
        accounts.keyring().clone(),
        limits.clone(),
        relay.clone(),
    );
    let watch = admin_ui.watch();
    (Arc::new(admin_ui), Some(watch))
}

/// Everything that listens, bound before the node is ready.
struct Bound {
    public: Vec<TcpListener>,
    private: Vec<TcpListener>,
    redis: Option<TcpListener>,
    quic: Option<WebTransport>,
    admin: UnixListener,
    /// The certificate of the private listener, if it shows one.
    tls: Option<Live<Shown>>,
    listening: Listening,
}

async fn bind(config: &Config, gateway: &Gateway, handed: Handed) -> Result<Bound, StartError> {
    let (public, private) = (config.listen.public, config.listen.private);
    let names = handed.names();
    let folder = &config.node.data_dir;
    Listening::forget(folder).map_err(unusable(&config.node.data_dir))?;
    let public = listeners("listen.public", public, handed.public).await?;
    let private = listeners("listen.private", private, handed.private).await?;
    let redis = match config.listen.redis {
        Some(address) => Some(gateway::bind("listen.redis", address).await?),
        None => None,
    };
    let quic = match config.listen.quic {
        Some(address) => Some(bind_quic(address, handed.quic, gateway).await?),
        None if handed.quic.is_some() => {
            let why = "listen.quic is not set".to_owned();
            let name = "quic".to_owned();
            return Err(StartError::Handed { name, why });
        }
        None => None,
    };
    let admin = bind_admin(config)?;
    let address = |listeners: &[TcpListener], fallback| {
        let first = listeners.first().map(TcpListener::local_addr);
        first.and_then(Result::ok).unwrap_or(fallback)
    };
    let listening = Listening {
        public: address(&public, config.listen.public),
        private: address(&private, config.listen.private),
        redis: redis.as_ref().and_then(|redis| redis.local_addr().ok()),
        quic: quic.as_ref().and_then(|quic| quic.address().ok()),
        cluster: None,
        handed: names,
    };
    let tls = gateway.node().certificate.shown.clone();
    Ok(Bound {
        public,
        private,
        redis,
        quic,
        admin,
        tls: tls.filter(|_| config.private_uses_tls()),
        listening,
    })
}

/// The sockets that were handed over, or else one that is bound.
async fn listeners(
    key: &'static str,
    address: SocketAddr,
    handed: Vec<std::net::TcpListener>,
) -> Result<Vec<TcpListener>, StartError> {
    if handed.is_empty() {
        return Ok(vec![gateway::bind(key, address).await?]);
    }
    let taken: std::io::Result<Vec<_>> = handed.into_iter().map(TcpListener::from_std).collect();
    taken.map_err(|source| StartError::Bind {
        key,
        address,
        source,
    })
}

/// The socket that was handed over for WebTransport, or else one that is bound.
async fn bind_quic(
    address: SocketAddr,
    handed: Option<UdpSocket>,
    gateway: &Gateway,
) -> Result<WebTransport, StartError> {
    let error = |source| StartError::Bind {
        key: "listen.quic",
        address,
        source,
    };
    let socket = handed.map_or_else(|| UdpSocket::bind(address), Ok);
    let (node, files) = (gateway.node().clone(), gateway::files_for_clients());
    let quic = WebTransport::new(node, socket.map_err(error)?, files);
    quic.await.map_err(error)
}

/// The admin socket: whoever may open the data folder's socket may administer the node.
fn bind_admin(config: &Config) -> Result<UnixListener, StartError> {
    use std::os::unix::fs::PermissionsExt;
    let path = config.node.admin_socket();
    let error = |source| StartError::AdminSocket {
        path: path.clone(),
        source,
    };
    // The store's lock says that no other daemon serves this folder: the file is a leftover.
    if_there(std::fs::remove_file(&path)).map_err(error)?;
    let listener = UnixListener::bind(&path).map_err(error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(error)?;
    Ok(listener)
}

impl Bound {
    /// Serves operators, and returns what clients and emitters will connect to.
    fn serve_operators(
        self,
        gateway: &Gateway,
        api: &Arc<Api>,
    ) -> (Vec<TcpListener>, Option<TcpListener>, Option<WebTransport>) {
        for private in self.private {
            let (api, tls) = (api.clone(), self.tls.clone());
            gateway.track(api.serve(private, tls, gateway.closing()));
        }
        gateway.track(api.clone().serve_admin(self.admin, gateway.closing()));
        (self.public, self.redis, self.quic)
    }
}

/// SIGTERM and SIGINT.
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

    async fn first(&mut self) {
        // Both are cancel-safe.
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Says where the node listens: to the log, to systemd, and in the data folder.
fn tell_ready(
    config: &Config,
    listening: &Listening,
    demo: Option<Option<&demo::trader::Plan>>,
) -> Result<(), StartError> {
    let Listening {
        public,
        private,
        redis,
        quic,
        ..
    } = *listening;
    let redis = redis.map(tracing::field::display);
    let quic = quic.map(tracing::field::display);
    let folder = &config.node.data_dir;
    listening
        .announce(folder)
        .map_err(unusable(&config.node.data_dir))?;
    let files = gateway::file_limit();
    tracing::info!(%public, %private, redis, quic, files, version = env!("CARGO_PKG_VERSION"), "ready");
    if let Some(plan) = demo {
        demo::greet(public, private, folder, plan);
    }
    notify(&[sd_notify::NotifyState::Ready]);
    Ok(())
}

fn notify(states: &[sd_notify::NotifyState<'_>]) {
    // Without systemd there is nobody to tell.
    let _ = sd_notify::notify(states);
}

/// Sets the log up: standard error, filtered as configured.
fn start_log(config: &Config, demo: bool) {
    use tracing_subscriber::{fmt, layer::SubscriberExt, registry, util::SubscriberInitExt};
    let level = if demo && config.log.level == "info" {
        "warn"
    } else {
        &config.log.level
    };
    let log = registry().with(log_filter::filter(level));
    let is_json = config.log.format == LogFormat::Json;
    let lines = fmt::layer().with_writer(move || Line { is_json });
    let started = match config.log.format {
        LogFormat::Text => log.with(lines.with_ansi(false)).try_init(),
        LogFormat::Json => log.with(lines.json()).try_init(),
    };
    // A test may have set up its own.
    drop(started);
}

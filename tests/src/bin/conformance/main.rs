//! Conformance server: the daemon's real stack with a test handler and no limits, for black-box
//! clients.
//!
//! `conformance --listen 127.0.0.1:3000 --profile suite|kit [--config FILE]` prints `listening on
//! ADDRESS` once it is ready, preceded by `cluster at
//! ADDRESS` if the file has a `[cluster]` section. The `suite` profile is what the official
//! Engine.IO 4 and Socket.IO 5 test suites expect. The `kit` profile is for client drivers and has
//! a control API.

mod kit;
mod suite;

use std::{
    io::Write, net::SocketAddr, path::PathBuf, process::ExitCode, sync::Arc, time::Duration,
};

use clap::{Parser, ValueEnum};
use http_body_util::Full;
use hyper::Response;
use tidings::{
    config::Config,
    gateway::{self, Application, Gateway, TestOptions},
    handler::BoxFuture,
    http::public::{AppRoutes, PublicRequest},
    node::Node,
};

/// Handler and timeouts to serve with.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Profile {
    /// Echo handler with the short timeouts that the official test suites expect.
    Suite,
    /// Like `suite`, with the default timeouts.
    Patient,
    /// Like `patient`, but with the short ping interval of `suite`.
    Lenient,
    /// Handler with a control API, for black-box client drivers.
    Kit,
}

/// Serve the daemon's stack with a test handler.
#[derive(Debug, Parser)]
struct Arguments {
    /// Address to listen on; port 0 picks a free port.
    #[arg(long, default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    /// Handler and timeouts to serve with.
    #[arg(long, value_enum, default_value = "suite")]
    profile: Profile,
    /// Daemon configuration file to start from. The profile's settings override it.
    #[arg(long)]
    config: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    match runtime
        .expect("failed to create the runtime")
        .block_on(run_server(arguments))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "conformance: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run_server(arguments: Arguments) -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let config = build_config(&arguments, &scratch)?;
    let gateway = build_gateway(&config, arguments.profile).await?;
    let listener = gateway::bind("--listen", arguments.listen).await?;
    let address = listener.local_addr()?;
    gateway.wait_until_cluster_joined().await;
    gateway.mark_ready();
    gateway.start_accepting(listener)?;
    let mut stdout = std::io::stdout();
    if let Some(cluster) = gateway.node().relay().cluster() {
        writeln!(stdout, "cluster at {}", cluster.address())?;
    }
    writeln!(stdout, "listening on {address}")?;
    stdout.flush()?;
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    let drained = gateway.drain().await;
    if drained.is_clean() {
        Ok(())
    } else {
        Err(format!("drain did not finish cleanly: {drained:?}").into())
    }
}

fn build_config(
    arguments: &Arguments,
    scratch: &tempfile::TempDir,
) -> Result<Config, Box<dyn std::error::Error>> {
    let mut config = match &arguments.config {
        Some(file) => Config::load(Some(file), tidings::config::process_env_vars())?,
        None => {
            let mut config = Config::default();
            config.node.data_dir = scratch.path().to_owned();
            config
        }
    };
    config.limits.events_per_minute_per_user = 0;
    config.limits.connections_per_minute_per_ip = Some(0);
    config.limits.subscriptions_per_user = 0;
    config.limits.payload = 1_000_000;
    config.http.origins =
        vec![tidings::config::AllowedOrigin::parse("*").ok_or("failed to parse the origin `*`")?];
    config.drain.spread = Duration::ZERO;
    let (interval, timeout, connect) = match arguments.profile {
        Profile::Suite => (300, 200, 1000),
        Profile::Patient => (25_000, 20_000, 45_000),
        Profile::Lenient => (300, 20_000, 45_000),
        Profile::Kit => (1000, 4000, 45_000),
    };
    config.engine.ping_interval = Duration::from_millis(interval);
    config.engine.ping_timeout = Duration::from_millis(timeout);
    config.auth.connect_timeout = Duration::from_millis(connect);
    config.recovery.window = Duration::from_secs(120);
    Ok(config)
}

async fn build_gateway(
    config: &Config,
    profile: Profile,
) -> Result<Gateway, tidings::gateway::StartError> {
    let extras = TestOptions {
        raw_engine_io_path: Some("/engine.io/".to_owned()),
    };
    gateway::build_gateway(config, extras, async |_services| {
        Ok(match profile {
            Profile::Suite | Profile::Patient | Profile::Lenient => Application {
                client_handler: Arc::new(suite::EchoHandler),
                public_routes: Arc::new(NoRoutes),
                account_observer: None,
                admin_ui: None,
                webhooks: Default::default(),
            },
            Profile::Kit => {
                let kit = Arc::new(kit::ControlApiHandler::default());
                Application {
                    client_handler: kit.clone(),
                    public_routes: kit,
                    account_observer: None,
                    admin_ui: None,
                    webhooks: Default::default(),
                }
            }
        })
    })
    .await
}

/// An `AppRoutes` implementation without any routes.
struct NoRoutes;

impl AppRoutes for NoRoutes {
    fn has_path(&self, _path: &str) -> bool {
        false
    }

    fn handle_request(
        &self,
        _node: Arc<Node>,
        _request: PublicRequest,
    ) -> BoxFuture<Response<Full<bytes::Bytes>>> {
        Box::pin(async { Response::default() })
    }
}

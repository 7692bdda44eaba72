//! Harness for the integration tests, which use real processes, sockets and clients.
//!
//! | module | purpose |
//! |---|---|
//! | [`node`] | configure, start, restart and kill a daemon, and read its log |
//! | [`cluster`] | a cluster of several daemons |
//! | [`balancer`] | a round-robin load balancer |
//! | [`express`] | an Express application with sessions in MongoDB |
//! | [`hook_server`] | a mock webhook server |
//! | [`machine`] | a Debian container that runs systemd |
//! | [`fake_systemd`] | a socket that receives `sd_notify` messages |
//! | [`mongod`] | a real MongoDB server, with fault injection |
//! | [`pebble`], [`quirky_ca`] | an ACME CA, and a proxy that imitates other CAs |
//! | [`netns`], [`relay`] | networks with partitions and packet loss; a UDP relay that adds delay |
//! | [`trader`] | the trader and its simulated exchange |
//! | [`traffic`] | numbered events, checked for exactly-once delivery |
//! | [`conformance`] | the conformance server, or the reference implementation |
//! | [`process`] | a child process with captured output and crash detection |
//! | [`raw_http`] | a byte-level HTTP/1.1 client |
//! | [`engine_ws`], [`engine_polling`] | packet-level Engine.IO clients for both transports |
//! | [`sio`] | a small Socket.IO client that answers pings automatically |
//! | [`connect_storm`] | thousands of clients that connect at once |
//! | [`script`] | JavaScript and Python clients |
//! | [`tls`] | a throwaway CA and server certificate |
//! | [`tools`] | paths of third-party programs |
//!
//! Every wait has a timeout and panics with what it observed, so tests only state the expected
//! behaviour. A process that exits unexpectedly fails the test that started it.

pub mod balancer;
pub mod cluster;
pub mod conformance;
pub mod connect_storm;
pub mod engine_polling;
pub mod engine_ws;
pub mod express;
pub mod fake_systemd;
pub mod hook_server;
// Not imported from `tidings-test-support`, which would replace the allocator of embedded nodes.
#[path = "../support/src/latency.rs"]
mod latency;
pub mod machine;
pub mod mongod;
pub mod netns;
pub mod node;
pub mod pebble;
pub mod port;
pub mod process;
pub mod quirky_ca;
pub mod raw_http;
pub mod relay;
pub mod script;
pub mod sio;
mod small_disk;
pub mod tls;
pub mod tools;
pub mod trader;
pub mod traffic;

pub use balancer::LoadBalancer;
pub use cluster::{ClusterBuilder, RunningCluster};
pub use conformance::{ConformanceServer, ServerProfile};
pub use connect_storm::ConnectStorm;
pub use engine_polling::EnginePollingClient;
pub use engine_ws::{EngineWsClient, IncomingMessage};
pub use express::ExpressApp;
pub use fake_systemd::FakeSystemd;
pub use hook_server::MockWebhookServer;
pub use latency::check_latency;
pub use machine::DebianContainer;
pub use mongod::Mongod;
pub use netns::VirtualNetwork;
pub use node::{NodeBuilder, RunningNode, SessionCreds};
pub use pebble::PebbleAcmeServer;
pub use quirky_ca::{AcmeResponse, QuirkyAcmeProxy};
pub use raw_http::RawHttpClient;
pub use relay::DelayingUdpRelay;
pub use script::{BackgroundScript, ClientScript, RunningScript};
pub use sio::{RecoveryToken, SioClient, SioEvent};
pub use tls::{Certificate, TlsClient};
pub use tools::tool_path;
pub use traffic::BackgroundTraffic;

use std::time::{Duration, Instant};

/// Defines one async test per `name: future` pair.
#[macro_export]
macro_rules! cases {
    ($($(#[$about:meta])* $name:ident: $run:expr,)+) => {$(
        $(#[$about])*
        #[tokio::test]
        async fn $name() {
            $run.await;
        }
    )+};
}

/// Timeout for anything that should happen promptly. Generous, because tests share the machine.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// Time that a test waits to confirm that something does not happen.
pub const EXPECT_NOTHING_DURATION: Duration = Duration::from_millis(300);

/// Creates a temporary directory, on tmpfs if there is enough space, so that its fsyncs do not wait
/// for those of other tests.
pub fn create_tmpfs_dir(prefix: &str) -> tempfile::TempDir {
    const TMPFS_PATH: &str = "/dev/shm";
    const MIN_FREE_BYTES: u64 = 4 << 30;
    let has_space =
        rustix::fs::statvfs(TMPFS_PATH).is_ok_and(|it| it.f_bavail * it.f_frsize >= MIN_FREE_BYTES);
    let mut builder = tempfile::Builder::new();
    builder.prefix(prefix);
    let dir = match has_space {
        true => builder.tempdir_in(TMPFS_PATH),
        false => builder.tempdir(),
    };
    dir.expect("failed to create a temporary directory")
}

/// Polls `condition` every 20 ms until it is true. Panics with `what` after [`DEFAULT_TIMEOUT`].
pub async fn eventually<F, R>(what: &str, condition: F)
where
    F: FnMut() -> R,
    R: Future<Output = bool>,
{
    eventually_within(DEFAULT_TIMEOUT, what, condition).await;
}

/// Like [`eventually`], with a custom timeout.
pub async fn eventually_within<F, R>(timeout: Duration, what: &str, mut condition: F)
where
    F: FnMut() -> R,
    R: Future<Output = bool>,
{
    let started_at = Instant::now();
    while !condition().await {
        assert!(
            started_at.elapsed() < timeout,
            "timed out after {timeout:?} waiting for: {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

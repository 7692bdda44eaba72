//! Starts real nodes and traders for tests, and connects to them.
//!
//! | module | purpose |
//! |---|---|
//! | [`node`] | configure, start, restart and kill a daemon, and read its log |
//! | [`cluster`] | a cluster of several daemons |
//! | [`share`] | the limit on the nodes that all tests run at once |
//! | [`netns`] | networks with partitions and packet loss |
//! | [`network`] | an unprivileged network emulator: delay, loss, bandwidth and outages |
//! | [`trader`] | the trader and its simulated exchange |
//! | [`process`] | a child process with captured output and crash detection |
//! | [`raw_http`] | a byte-level HTTP/1.1 client |
//! | [`engine_ws`], [`engine_polling`] | packet-level Engine.IO clients for both transports |
//! | [`sio`] | a small Socket.IO client that answers pings automatically |
//! | [`tls`] | a throwaway CA and server certificate |
//! | [`trades`], [`orders`] | steps that tests of recovery and of orders share |
//! | [`programs`] | paths of the programs that Cargo has built |
//!
//! Every wait has a timeout and panics with what it observed, so tests only state the expected
//! behaviour. A process that exits unexpectedly fails the test that started it.

pub mod cluster;
pub mod engine_polling;
pub mod engine_ws;
// Not imported from `tidings-test-support`, which would replace the allocator of embedded nodes.
#[path = "../../support/src/latency.rs"]
mod latency;
pub mod netns;
pub mod network;
pub mod node;
pub mod orders;
pub mod port;
pub mod process;
pub mod programs;
pub mod raw_http;
pub mod share;
pub mod sio;
mod small_disk;
pub mod tls;
pub mod trader;
pub mod trades;

pub use cluster::{ClusterBuilder, RunningCluster};
pub use engine_polling::EnginePollingClient;
pub use engine_ws::{EngineWsClient, IncomingMessage};
pub use latency::check_latency;
pub use netns::VirtualNetwork;
pub use network::{EmulatedNetwork, LinkProfile};
pub use node::{NodeBuilder, RunningNode, SessionCreds};
pub use raw_http::RawHttpClient;
pub use share::{reserve_cores, reserve_nodes};
pub use sio::{RecoveryToken, SioClient, SioEvent};
pub use tls::{Certificate, TlsClient};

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

//! The harness of the behaviour tests: real processes, real sockets, real clients.
//!
//! | module | for |
//! |---|---|
//! | [`node`] | a Tidings daemon: configure, start, restart, kill, read its log |
//! | [`cluster`] | several daemons that are one cluster |
//! | [`balancer`] | a load balancer that remembers nobody |
//! | [`express`] | a small application that keeps its sessions in MongoDB |
//! | [`hooked`] | an application that is told of clients by hooks |
//! | [`machine`] | a whole Debian with a systemd that runs |
//! | [`manager`] | a stand-in for systemd, to which a service says how it is |
//! | [`mongod`] | a genuine MongoDB server, and ways to make it fail |
//! | [`pebble`], [`odd_ca`] | a CA that speaks ACME; the ways of other CAs |
//! | [`netns`], [`relay`] | networks whose links can be cut and made bad; a slow way for UDP |
//! | [`trader`] | the executor, and the exchange at which it trades |
//! | [`traffic`] | many numbered events, and who must get each once |
//! | [`conformance`] | the conformance server, or the reference implementation in its place |
//! | [`process`] | a child process whose output is kept and whose death is noticed |
//! | [`raw_http`] | HTTP/1.1 as bytes on a TCP stream |
//! | [`engine_ws`], [`engine_polling`] | Engine.IO packets over either transport, nothing hidden |
//! | [`sio`] | a small Socket.IO client that answers pings by itself |
//! | [`script`] | JavaScript and Python clients |
//! | [`tls`] | a certificate authority for one test |
//! | [`mod@unpacked`] | where Debian's programs are |
//!
//! Everything that waits does so under a deadline, and fails by panicking with what it saw: a
//! test reads as what should happen. A process that dies by itself fails the test that started it.

pub mod balancer;
pub mod cluster;
pub mod conformance;
pub mod engine_polling;
pub mod engine_ws;
pub mod express;
pub mod fake_systemd;
pub mod hook_server;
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
pub mod tls;
pub mod tools;
pub mod trader;
pub mod traffic;

pub use balancer::Balancer;
pub use cluster::{Cluster, RunningCluster};
pub use conformance::{ConformanceServer, Profile};
pub use engine_polling::EnginePolling;
pub use engine_ws::{EngineWs, Incoming};
pub use express::ExpressApp;
pub use fake_systemd::FakeSystemd;
pub use hook_server::HookServer;
pub use machine::Machine;
pub use mongod::Mongod;
pub use netns::Network;
pub use node::{Node, RunningNode, SessionCreds};
pub use pebble::Pebble;
pub use quirky_ca::{CaResponse, QuirkyCa};
pub use raw_http::RawHttp;
pub use relay::DelayRelay;
pub use script::{RunningScript, Script};
pub use sio::{RecoveryToken, SioClient, SioEvent};
pub use tls::{Certificate, TlsClient};
pub use tools::tool_path;
pub use traffic::Traffic;

use std::time::{Duration, Instant};

/// Tests of one shape: the name of each, and what it awaits.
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

/// How long anything that should happen at once may take; generous, as tests share the machine.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a test watches for something that must not happen.
pub const SILENCE_PERIOD: Duration = Duration::from_millis(300);

/// A temporary folder whose flushes do not wait behind those of other tests: in memory, if there is room.
pub fn tmpfs_dir(prefix: &str) -> tempfile::TempDir {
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
    dir.expect("a temporary folder can be made")
}

/// Panics if as much time has passed since then.
#[track_caller]
pub fn assert_within(limit: Duration, since: Instant) {
    let elapsed = since.elapsed();
    assert!(elapsed < limit, "it took {elapsed:?}");
}

/// Awaits `condition` becoming true, asking every 20 ms; panics with `what` after [`PATIENCE`].
pub async fn eventually<F, R>(what: &str, condition: F)
where
    F: FnMut() -> R,
    R: Future<Output = bool>,
{
    eventually_within(DEFAULT_TIMEOUT, what, condition).await;
}

/// Like [`eventually`], with another timeout.
pub async fn eventually_within<F, R>(timeout: Duration, what: &str, mut condition: F)
where
    F: FnMut() -> R,
    R: Future<Output = bool>,
{
    let started_at = Instant::now();
    while !condition().await {
        assert!(
            started_at.elapsed() < timeout,
            "not so within {timeout:?}: {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

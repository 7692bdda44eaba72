//! A real MongoDB server that tests can start, restart, kill and inject faults into.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_tests::{Mongod, NodeBuilder};
//!
//! let mut mongod = Mongod::start_replica_set().await;
//! let node = NodeBuilder::new().with_setting("mongodb.uri", mongod.uri("app")).start().await;
//! mongod.force_kill();
//! # }
//! ```
//!
//! `MONGOD_BIN` selects the binary; the default is the one that `tests/run --setup` installs.
//! [`Mongod::new_database_on_shared_server`] gives tests that only read and write their own database on one shared
//! replica set. `MONGODB_TEST_URI` replaces that shared server with an external one.

mod fail_point;
mod shared;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mongodb::bson::{Document, doc};
use mongodb::{Client, Database};
use tempfile::TempDir;

use crate::process::Process;
use crate::{Certificate, DEFAULT_TIMEOUT, create_tmpfs_dir, eventually, eventually_within, port};

pub use fail_point::FailPoint;
pub use shared::PerTestDatabase;

/// Text that mongod logs once it accepts connections.
const LISTENING_LOG_LINE: &str = "Waiting for connections";

const REPLICA_SET_NAME: &str = "rs0";

/// Name of the superuser on servers that require authentication.
const ROOT_USER: &str = "root";
/// Password of [`ROOT_USER`].
const ROOT_PASSWORD: &str = "root-password";

/// File names of the TLS certificate and CA, next to the data directory.
const CERTIFICATE_FILE: &str = "server.pem";
const CA_FILE: &str = "authority.pem";

/// Time allowed for startup, which is slow on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// A running MongoDB server. Dropping it stops it, and fails the test if it had exited
/// unexpectedly.
pub struct Mongod {
    /// The mongod process. Declared before `dir`, so that it stops before its data is removed.
    process: Process,
    server_options: ServerOptions,
    port: u16,
    dir: TempDir,
}

/// Startup options of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ServerOptions {
    is_replica_set: bool,
    requires_auth: bool,
    /// Whether the server requires TLS.
    requires_tls: bool,
}

/// Options for a standalone server without authentication or TLS.
const STANDALONE_OPTIONS: ServerOptions = ServerOptions {
    is_replica_set: false,
    requires_auth: false,
    requires_tls: false,
};

impl Mongod {
    /// Starts a single-member replica set and waits until it is primary.
    pub async fn start_replica_set() -> Mongod {
        Mongod::start(ServerOptions {
            is_replica_set: true,
            ..STANDALONE_OPTIONS
        })
        .await
    }

    /// Starts a replica set, and returns its primary, secondary and arbiter in that order.
    pub async fn start_replica_set_with_arbiter() -> [Mongod; 3] {
        let kind = ServerOptions {
            is_replica_set: true,
            ..STANDALONE_OPTIONS
        };
        let (one, two, three) = tokio::join!(
            Mongod::launch(kind),
            Mongod::launch(kind),
            Mongod::launch(kind)
        );
        let members = vec![
            doc! { "_id": 0, "host": one.address() },
            doc! { "_id": 1, "host": two.address(), "priority": 0 },
            doc! { "_id": 2, "host": three.address(), "arbiterOnly": true },
        ];
        initiate_replica_set(&one.connect_to_admin_db().await, members).await;
        two.wait_for_initial_sync().await;
        one.step_up_to_primary().await;
        [one, two, three]
    }

    /// Starts a replica set of three electable members. The first is the primary.
    pub async fn start_three_member_replica_set() -> [Mongod; 3] {
        let launch = || {
            Mongod::launch(ServerOptions {
                is_replica_set: true,
                ..STANDALONE_OPTIONS
            })
        };
        let members: [Mongod; 3] = tokio::join!(launch(), launch(), launch()).into();
        let hosts = members.iter().zip(0..);
        let hosts = hosts.map(|(member, id)| doc! { "_id": id, "host": member.address() });
        initiate_replica_set(&members[0].connect_to_admin_db().await, hosts.collect()).await;
        for member in &members {
            member.wait_for_initial_sync().await;
        }
        // Left alone, the set waits ten seconds and then elects any member.
        members[0].step_up_to_primary().await;
        members
    }

    /// Makes this server the primary of its replica set, and waits until it is elected.
    pub async fn step_up_to_primary(&self) {
        let admin = self.connect_to_admin_db().await;
        eventually_within(START_TIMEOUT, "the member is elected", async || {
            // The command fails while the member is lagging.
            let _ = admin.run_command(doc! { "replSetStepUp": 1 }).await;
            is_primary(&admin).await
        })
        .await;
    }

    /// Starts a standalone server, which has no change streams.
    pub async fn start_standalone() -> Mongod {
        Mongod::start(STANDALONE_OPTIONS).await
    }

    /// Starts a standalone server that requires authentication; see [`Mongod::add_user`].
    pub async fn start_with_auth() -> Mongod {
        Mongod::start_with_root_user(STANDALONE_OPTIONS).await
    }

    /// Starts a standalone server that requires authentication and TLS; see [`Mongod::ca_file`].
    pub async fn start_with_auth_and_tls() -> Mongod {
        Mongod::start_with_root_user(ServerOptions {
            requires_tls: true,
            ..STANDALONE_OPTIONS
        })
        .await
    }

    /// Returns the path of the PEM file with the CA that issued the server's certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join(CA_FILE)
    }

    /// Creates a user in `database`. `roles` has the format of `createUser`.
    pub async fn add_user(&self, database: &str, name: &str, password: &str, roles: Vec<Document>) {
        let create = doc! { "createUser": name, "pwd": password, "roles": roles };
        let result = self.database(database).await.run_command(create).await;
        result.expect("failed to create the user");
    }

    /// Returns a connection string for `database`, without credentials.
    pub fn uri(&self, database: &str) -> String {
        format!(
            "mongodb://{}/{database}{}",
            self.address(),
            self.uri_query()
        )
    }

    /// Returns the server's address, `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns a handle to a database, with superuser privileges.
    pub async fn database(&self, name: &str) -> Database {
        connect_client(&self.root_uri()).await.database(name)
    }

    /// Kills the server with SIGKILL. [`Mongod::start_after_stop`] restarts it.
    pub fn force_kill(&mut self) {
        self.process.force_kill();
    }

    /// Suspends the server with SIGSTOP. Its connections stay open, but it does not respond.
    pub fn suspend_process(&self) {
        self.process.suspend();
    }

    /// Resumes the server after [`Mongod::suspend_process`].
    pub fn resume_process(&self) {
        self.process.resume();
    }

    /// Starts the stopped server on the same port and data, and waits until it is ready.
    pub async fn start_after_stop(&mut self) {
        self.process = spawn_mongod(self.server_options, self.port, self.dir.path());
        self.wait_until_listening(self.count_listening_log_lines())
            .await;
        if self.server_options.is_replica_set {
            self.wait_until_primary().await;
        }
    }

    /// Shuts the server down, then starts it on the same port and data.
    pub async fn restart(&mut self) {
        self.process.terminate_and_wait().await;
        self.start_after_stop().await;
    }

    /// Makes the primary step down. It becomes electable again after `duration`.
    pub async fn step_down_from_primary(&self, duration: Duration) {
        let seconds = i64::try_from(duration.as_secs()).expect("step-down duration is too long");
        let down = doc! { "replSetStepDown": seconds, "force": true };
        let result = self.connect_to_admin_db().await.run_command(down).await;
        result.expect("failed to step down");
    }

    async fn start_with_root_user(kind: ServerOptions) -> Mongod {
        let mongod = Mongod::start(ServerOptions {
            requires_auth: true,
            ..kind
        })
        .await;
        let create = doc! { "createUser": ROOT_USER, "pwd": ROOT_PASSWORD, "roles": ["root"] };
        // MongoDB's localhost exception allows creating the first user without credentials.
        let first = connect_client(&mongod.uri("")).await;
        let result = first.database("admin").run_command(create).await;
        result.expect("failed to create the root user");
        mongod
    }

    async fn start(kind: ServerOptions) -> Mongod {
        let mongod = Mongod::launch(kind).await;
        if kind.is_replica_set {
            let members = vec![doc! { "_id": 0, "host": mongod.address() }];
            initiate_replica_set(&mongod.connect_to_admin_db().await, members).await;
            mongod.wait_until_primary().await;
        }
        mongod
    }

    /// Starts a server and waits until it listens, without initiating a replica set.
    async fn launch(server_options: ServerOptions) -> Mongod {
        let dir = new_temp_dir();
        if server_options.requires_tls {
            let Certificate {
                chain_pem,
                key_pem,
                ca_pem,
                ..
            } = Certificate::new();
            for (name, text) in [(CERTIFICATE_FILE, chain_pem + &key_pem), (CA_FILE, ca_pem)] {
                let written = std::fs::write(dir.path().join(name), text);
                written.expect("failed to write the TLS files");
            }
        }
        let port = port::find_free_port();
        let process = spawn_mongod(server_options, port, dir.path());
        let mut mongod = Mongod {
            process,
            server_options,
            port,
            dir,
        };
        mongod.wait_until_listening(0).await;
        mongod
    }

    /// Counts how often the server has logged that it listens.
    fn count_listening_log_lines(&self) -> usize {
        self.process.log().matches(LISTENING_LOG_LINE).count()
    }

    async fn wait_until_listening(&mut self, before: usize) {
        let listens = |log: &str| (log.matches(LISTENING_LOG_LINE).count() > before).then_some(());
        self.process
            .wait_for_log_match(LISTENING_LOG_LINE, START_TIMEOUT, listens)
            .await;
    }

    async fn wait_until_primary(&self) {
        let admin = self.connect_to_admin_db().await;
        eventually("the server is primary", async || is_primary(&admin).await).await;
    }

    /// Waits until this member has copied the set's data, and is a secondary or the primary.
    async fn wait_for_initial_sync(&self) {
        let admin = self.connect_to_admin_db().await;
        eventually_within(START_TIMEOUT, "the member has synced", async || {
            let hello = admin.run_command(doc! { "hello": 1 }).await;
            let is_secondary = hello.is_ok_and(|it| it.get_bool("secondary").unwrap_or(false));
            is_secondary || is_primary(&admin).await
        })
        .await;
    }

    /// Connects directly to this server's `admin` database, whatever its replica set state.
    async fn connect_to_admin_db(&self) -> Database {
        let direct_connection = self.uri_query_with_options(&["directConnection=true".to_owned()]);
        let uri = format!("mongodb://{}/{direct_connection}", self.uri_authority());
        connect_client(&uri).await.database("admin")
    }

    fn root_uri(&self) -> String {
        format!("mongodb://{}/{}", self.uri_authority(), self.uri_query())
    }

    /// Returns the query part of a connection string.
    fn uri_query(&self) -> String {
        let set = self
            .server_options
            .is_replica_set
            .then(|| format!("replicaSet={REPLICA_SET_NAME}"));
        self.uri_query_with_options(set.as_slice())
    }

    fn uri_query_with_options(&self, options: &[String]) -> String {
        let ca_file = self.ca_file();
        let tls = self.server_options.requires_tls.then(|| {
            let ca_file = ca_file.display();
            format!("tls=true&tlsCAFile={ca_file}")
        });
        let all: Vec<&str> = options.iter().chain(&tls).map(String::as_str).collect();
        match all.is_empty() {
            true => String::new(),
            false => format!("?{}", all.join("&")),
        }
    }

    fn uri_authority(&self) -> String {
        match self.server_options.requires_auth {
            true => format!("{ROOT_USER}:{ROOT_PASSWORD}@127.0.0.1:{}", self.port),
            false => self.address(),
        }
    }
}

/// Creates a server's directory, on tmpfs if possible. MongoDB fsyncs for each write and index,
/// which on a busy disk would exceed the node's timeouts.
fn new_temp_dir() -> TempDir {
    create_tmpfs_dir("tidings-mongod-")
}

/// Creates a client for one test. It cannot be shared, since it dies with the test's runtime.
async fn connect_client(uri: &str) -> Client {
    let client = Client::with_uri_str(uri).await;
    client.unwrap_or_else(|error| panic!("{uri}: {error}"))
}

async fn initiate_replica_set(admin: &Database, members: Vec<Document>) {
    let set = doc! { "replSetInitiate": { "_id": REPLICA_SET_NAME, "members": members } };
    let result = admin.run_command(set).await;
    result.expect("failed to initiate the replica set");
}

async fn is_primary(admin: &Database) -> bool {
    let hello = admin.run_command(doc! { "hello": 1 }).await;
    hello.is_ok_and(|hello| hello.get_bool("isWritablePrimary").unwrap_or(false))
}

fn spawn_mongod(kind: ServerOptions, port: u16, dir: &Path) -> Process {
    let data = dir.join("data");
    std::fs::create_dir_all(&data).expect("failed to create the data directory");
    let command = mongod_command(kind, port, &data);
    Process::spawn("mongod", command, &dir.join("log"))
}

fn mongod_command(kind: ServerOptions, port: u16, data: &Path) -> Command {
    // Raise the priority: next to busy tests, MongoDB 8 takes ten seconds for half a second of
    // work. Without permission, `nice` prints a warning and continues.
    let mut command = Command::new("nice");
    command
        .args(["-n", "-10"])
        .arg(mongod_binary_path())
        .arg("--dbpath")
        .arg(data)
        .args(["--port", &port.to_string(), "--bind_ip", "127.0.0.1"])
        .args(["--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"])
        // Avoid writing diagnostics and large preallocated logs to disk.
        .args(["--setParameter", "diagnosticDataCollectionEnabled=false"])
        .args([
            "--wiredTigerEngineConfigString",
            "log=(prealloc=false,file_max=10MB)",
        ])
        // Delete expired documents every second instead of every minute.
        .args(["--setParameter", "ttlMonitorSleepSecs=1"])
        .args(["--setParameter", "enableTestCommands=1"]);
    if kind.is_replica_set {
        command.args(["--replSet", REPLICA_SET_NAME, "--oplogSize", "64"]);
    }
    if kind.requires_auth {
        // Use the minimum iteration count, since hashing is slow in a debug build.
        command.args(["--auth", "--setParameter", "scramSHA256IterationCount=5000"]);
    }
    if kind.requires_tls {
        command
            .args(["--tlsMode", "requireTLS"])
            .arg("--tlsAllowConnectionsWithoutCertificates")
            .arg("--tlsCertificateKeyFile")
            .arg(data.with_file_name(CERTIFICATE_FILE))
            .arg("--tlsCAFile")
            .arg(data.with_file_name(CA_FILE));
    }
    command
}

/// Returns the path of `mongod`: `MONGOD_BIN`, or the binary installed by `tests/run --setup`.
pub fn mongod_binary_path() -> PathBuf {
    let installed = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/mongod/bin/mongod");
    let path = std::env::var_os("MONGOD_BIN").map_or_else(|| installed.into(), PathBuf::from);
    assert!(
        path.exists(),
        "{} not found: run `tests/run --setup` first, or set MONGOD_BIN",
        path.display()
    );
    path
}

/// Awaits `future`, and panics with `what` after `DEFAULT_TIMEOUT`.
async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(DEFAULT_TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("timed out after {DEFAULT_TIMEOUT:?} waiting for: {what}"))
}

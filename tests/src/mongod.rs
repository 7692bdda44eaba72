//! A genuine MongoDB server: started, restarted, killed, made to fail.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_tests::{Mongod, Node};
//!
//! let mut mongod = Mongod::replica_set().await;
//! let node = Node::new().config("mongodb.uri", mongod.uri("app")).start().await;
//! mongod.kill9();
//! # }
//! ```
//!
//! `MONGOD_BIN` names the program; without it, it is the one that `tests/run --setup` installs.
//! [`Mongod::shared`] is one replica set for all tests that only read and write: each has a database
//! of its own there. `MONGODB_TEST_URI` names another server in its place.

mod fail_point;
mod shared;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mongodb::bson::{Document, doc};
use mongodb::{Client, Database};
use tempfile::TempDir;

use crate::process::Process;
use crate::{Certificate, DEFAULT_TIMEOUT, eventually, eventually_within, port, tmpfs_dir};

pub use fail_point::FailPoint;
pub use shared::SharedMongo;

/// What it logs once it listens.
const LISTENING_LOG_LINE: &str = "Waiting for connections";

/// The name of every replica set here.
const REPLICA_SET_NAME: &str = "rs0";

/// The user with all rights of a server that asks who is there.
const ROOT_CREDENTIALS: (&str, &str) = ("root", "root-password");

/// Files of a server that speaks TLS, beside its data.
const CERTIFICATE_FILE: &str = "server.pem";
const CA_FILE: &str = "authority.pem";

/// A debug build is not what makes it slow: a machine that is busy is.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// A running server. Dropping it ends it, and fails the test if it ended by itself.
pub struct Mongod {
    /// Ends before `home`, which holds its data.
    process: Process,
    kind: ServerOptions,
    port: u16,
    dir: TempDir,
}

/// How a server runs.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ServerOptions {
    replica_set: bool,
    /// Whether it lets in only users that it knows.
    requires_auth: bool,
    /// Whether it speaks TLS, and nothing else.
    tls: bool,
}

/// One that lets in everybody, in the clear.
const STANDALONE: ServerOptions = ServerOptions {
    replica_set: false,
    requires_auth: false,
    tls: false,
};

impl Mongod {
    /// A replica set of one server, which is its primary.
    pub async fn replica_set() -> Mongod {
        Mongod::start(ServerOptions {
            replica_set: true,
            ..STANDALONE
        })
        .await
    }

    /// A replica set of a primary, a secondary and an arbiter, in this order.
    pub async fn with_arbiter() -> [Mongod; 3] {
        let kind = ServerOptions {
            replica_set: true,
            ..STANDALONE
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
        initiate(&one.direct_connection().await, members).await;
        one.wait_until_primary().await;
        [one, two, three]
    }

    /// A replica set of three members that can each be elected; the first is the primary.
    pub async fn three_members() -> [Mongod; 3] {
        let launch = || {
            Mongod::launch(ServerOptions {
                replica_set: true,
                ..STANDALONE
            })
        };
        let members: [Mongod; 3] = tokio::join!(launch(), launch(), launch()).into();
        let hosts = members.iter().zip(0..);
        let hosts = hosts.map(|(member, id)| doc! { "_id": id, "host": member.address() });
        initiate(&members[0].direct_connection().await, hosts.collect()).await;
        members[0].wait_until_primary().await;
        members
    }

    /// Has this member elected.
    pub async fn step_up(&self) {
        let admin = self.direct_connection().await;
        eventually_within(START_TIMEOUT, "it is elected", async || {
            // It fails while the member lags behind.
            let _ = admin.run_command(doc! { "replSetStepUp": 1 }).await;
            is_primary(&admin).await
        })
        .await;
    }

    /// A server that is no replica set, and so has no change streams.
    pub async fn standalone() -> Mongod {
        Mongod::start(STANDALONE).await
    }

    /// A server, no replica set, that lets in only users that it knows; see [`Mongod::add_user`].
    pub async fn with_users() -> Mongod {
        Mongod::start_with_users(STANDALONE).await
    }

    /// The same, over TLS and nothing else; see [`Mongod::authority_file`].
    pub async fn with_users_over_tls() -> Mongod {
        Mongod::start_with_users(ServerOptions {
            tls: true,
            ..STANDALONE
        })
        .await
    }

    /// The PEM file of the authority that its certificate is from.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join(CA_FILE)
    }

    /// Adds a user of a database with this password and these roles, as `createUser` takes them.
    pub async fn add_user(&self, database: &str, name: &str, password: &str, roles: Vec<Document>) {
        let create = doc! { "createUser": name, "pwd": password, "roles": roles };
        let result = self.database(database).await.run_command(create).await;
        result.expect("a user can be made");
    }

    /// The connection string to a database of it, for those whom it lets in as they are.
    pub fn uri(&self, database: &str) -> String {
        format!("mongodb://{}/{database}{}", self.address(), self.options())
    }

    /// `127.0.0.1:PORT`
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// A database of it, with all rights.
    pub async fn database(&self, name: &str) -> Database {
        client(&self.root_uri()).await.database(name)
    }

    /// Kills it with no goodbye. [`Mongod::start_again`] may follow.
    pub fn kill9(&mut self) {
        self.process.kill9();
    }

    /// Stops it in its tracks: it keeps its connections and answers nothing.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// Starts it, after its end, on the same port and data; returns when it serves.
    pub async fn start_again(&mut self) {
        self.process = spawn(self.kind, self.port, self.dir.path());
        self.wait_until_listening(self.listen_count()).await;
        if self.kind.replica_set {
            self.wait_until_primary().await;
        }
    }

    /// Shuts it down, then starts it on the same port and data.
    pub async fn restart(&mut self) {
        self.process.term().await;
        self.start_again().await;
    }

    /// Lets the primary step down; it may be elected again after `pause`, and is at the latest once
    /// that is over.
    pub async fn step_down(&self, duration: Duration) {
        let seconds = i64::try_from(duration.as_secs()).expect("a pause is short");
        let down = doc! { "replSetStepDown": seconds, "force": true };
        let result = self.direct_connection().await.run_command(down).await;
        result.expect("a primary can step down");
    }

    async fn start_with_users(kind: ServerOptions) -> Mongod {
        let mongod = Mongod::start(ServerOptions {
            requires_auth: true,
            ..kind
        })
        .await;
        let (root, password) = ROOT_CREDENTIALS;
        let create = doc! { "createUser": root, "pwd": password, "roles": ["root"] };
        // The first user may be made by anybody on the same machine.
        let first = client(&mongod.uri("")).await;
        let result = first.database("admin").run_command(create).await;
        result.expect("the first user can be made");
        mongod
    }

    async fn start(kind: ServerOptions) -> Mongod {
        let mongod = Mongod::launch(kind).await;
        if kind.replica_set {
            let members = vec![doc! { "_id": 0, "host": mongod.address() }];
            initiate(&mongod.direct_connection().await, members).await;
            mongod.wait_until_primary().await;
        }
        mongod
    }

    /// A server that listens, and is of no replica set yet.
    async fn launch(kind: ServerOptions) -> Mongod {
        let dir = new_temp_dir();
        if kind.tls {
            let Certificate {
                chain, key, ca_pem, ..
            } = Certificate::new();
            for (name, text) in [(CERTIFICATE_FILE, chain + &key), (CA_FILE, ca_pem)] {
                let written = std::fs::write(dir.path().join(name), text);
                written.expect("the test's folder can be written");
            }
        }
        let port = port::free();
        let process = spawn(kind, port, dir.path());
        let mut mongod = Mongod {
            process,
            kind,
            port,
            dir,
        };
        mongod.wait_until_listening(0).await;
        mongod
    }

    /// How often it has said that it listens.
    fn listen_count(&self) -> usize {
        self.process.log().matches(LISTENING_LOG_LINE).count()
    }

    async fn wait_until_listening(&mut self, before: usize) {
        let listens = |log: &str| (log.matches(LISTENING_LOG_LINE).count() > before).then_some(());
        self.process
            .wait_for(LISTENING_LOG_LINE, START_TIMEOUT, listens)
            .await;
    }

    async fn wait_until_primary(&self) {
        let admin = self.direct_connection().await;
        eventually("it is the primary", async || is_primary(&admin).await).await;
    }

    /// The administration of this server, whatever it is just now.
    async fn direct_connection(&self) -> Database {
        let direct_connection = self.with_options(&["directConnection=true".to_owned()]);
        let uri = format!("mongodb://{}/{direct_connection}", self.uri_authority());
        client(&uri).await.database("admin")
    }

    fn root_uri(&self) -> String {
        format!("mongodb://{}/{}", self.uri_authority(), self.options())
    }

    /// What a connection string ends with.
    fn options(&self) -> String {
        let set = self
            .kind
            .replica_set
            .then(|| format!("replicaSet={REPLICA_SET_NAME}"));
        self.with_options(set.as_slice())
    }

    fn with_options(&self, options: &[String]) -> String {
        let ca_file = self.ca_file();
        let tls = self.kind.tls.then(|| {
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
        let (root, password) = ROOT_CREDENTIALS;
        match self.kind.requires_auth {
            true => format!("{root}:{password}@127.0.0.1:{}", self.port),
            false => self.address(),
        }
    }
}

/// A server's folder. It flushes for each write and index, which on a busy disk would miss the node's deadlines.
fn new_temp_dir() -> TempDir {
    tmpfs_dir("tidings-mongod-")
}

/// A client of a test's own: it ends with the test's runtime.
async fn client(uri: &str) -> Client {
    let client = Client::with_uri_str(uri).await;
    client.unwrap_or_else(|error| panic!("{uri}: {error}"))
}

async fn initiate(admin: &Database, members: Vec<Document>) {
    let set = doc! { "replSetInitiate": { "_id": REPLICA_SET_NAME, "members": members } };
    let result = admin.run_command(set).await;
    result.expect("a replica set can be made");
}

async fn is_primary(admin: &Database) -> bool {
    let hello = admin.run_command(doc! { "hello": 1 }).await;
    hello.is_ok_and(|hello| hello.get_bool("isWritablePrimary").unwrap_or(false))
}

fn spawn(kind: ServerOptions, port: u16, dir: &Path) -> Process {
    let data = dir.join("data");
    std::fs::create_dir_all(&data).expect("the test's folder can be written");
    let command = command(kind, port, &data);
    Process::spawn("mongod", command, &dir.join("log"))
}

fn command(kind: ServerOptions, port: u16, data: &Path) -> Command {
    // Beside busy tests, MongoDB 8 at their priority needs ten seconds for half a second's work. Without the right to
    // a higher one, `nice` says so and goes on.
    let mut command = Command::new("nice");
    command
        .args(["-n", "-10"])
        .arg(binary())
        .arg("--dbpath")
        .arg(data)
        .args(["--port", &port.to_string(), "--bind_ip", "127.0.0.1"])
        .args(["--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"])
        // Little is written to disk that nobody reads.
        .args(["--setParameter", "diagnosticDataCollectionEnabled=false"])
        .args([
            "--wiredTigerEngineConfigString",
            "log=(prealloc=false,file_max=10MB)",
        ])
        // What has expired is deleted within a second, not within a minute.
        .args(["--setParameter", "ttlMonitorSleepSecs=1"])
        .args(["--setParameter", "enableTestCommands=1"]);
    if kind.replica_set {
        command.args(["--replSet", REPLICA_SET_NAME, "--oplogSize", "64"]);
    }
    if kind.requires_auth {
        // The fewest that it allows: a debug build is slow at them.
        command.args(["--auth", "--setParameter", "scramSHA256IterationCount=5000"]);
    }
    if kind.tls {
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

/// The program, as `MONGOD_BIN` or `tests/run --setup` has it.
pub fn binary() -> PathBuf {
    let installed = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/mongod/bin/mongod");
    let path = std::env::var_os("MONGOD_BIN").map_or_else(|| installed.into(), PathBuf::from);
    assert!(
        path.exists(),
        "no {}: run `tests/run --setup` first, or name a mongod in MONGOD_BIN",
        path.display()
    );
    path
}

/// Waits for something of MongoDB within the test's patience.
async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(DEFAULT_TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("not within {DEFAULT_TIMEOUT:?}: {what}"))
}

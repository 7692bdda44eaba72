//! One MongoDB server shared by all tests of a binary that only read and write data.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mongodb::bson::doc;
use mongodb::{Client, Database};
use tokio::sync::OnceCell;

use super::{
    LISTENING_LOG_LINE, Mongod, REPLICA_SET_NAME, STANDALONE_OPTIONS, ServerOptions,
    connect_client, initiate_replica_set, is_primary, mongod_command, new_temp_dir, with_timeout,
};
use crate::{eventually, port};

/// Shell script that runs the server, and kills it when stdin closes, so that it never outlives the
/// test binary. `$1` is the server's directory; the other arguments are its command line.
const SUPERVISOR_SCRIPT: &str = r#"dir=$1; shift
"$@" >"$dir/log" 2>&1 &
read -r _
kill -9 $!
wait
rm -rf "$dir""#;

/// The shared server.
struct SharedMongoServer {
    /// Parts of the connection string before and after the database name.
    uri_prefix_and_suffix: (String, String),
    /// The supervisor shell, whose stdin stays open while this process lives.
    _supervisor: Option<Child>,
}

static SHARED_SERVER: OnceCell<SharedMongoServer> = OnceCell::const_new();

/// A test's private database on the shared server.
pub struct PerTestDatabase {
    uri: String,
    database_name: String,
    client: Client,
}

impl Mongod {
    /// Returns a private database on the replica set that all tests of this binary share.
    pub async fn new_database_on_shared_server() -> PerTestDatabase {
        static NEXT_DATABASE_NUMBER: AtomicU32 = AtomicU32::new(0);
        crate::reserve_nodes(1);
        let server_handle = SHARED_SERVER.get_or_init(start_shared_server).await;
        let number = NEXT_DATABASE_NUMBER.fetch_add(1, Ordering::Relaxed);
        let database_name = format!("test-{}-{number}", std::process::id());
        let (hosts, options) = &server_handle.uri_prefix_and_suffix;
        let uri = format!("{hosts}/{database_name}{options}");
        let client = connect_client(&uri).await;
        PerTestDatabase {
            uri,
            database_name,
            client,
        }
    }
}

impl PerTestDatabase {
    /// Returns the database's connection string.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Returns a handle to the database.
    pub fn database(&self) -> Database {
        self.client.database(&self.database_name)
    }
}

async fn start_shared_server() -> SharedMongoServer {
    if let Ok(uri) = std::env::var("MONGODB_TEST_URI") {
        let (hosts, options) = uri.split_once('?').unwrap_or((&uri, ""));
        let hosts = hosts.trim_end_matches('/').to_owned();
        let options = format!("?{options}");
        eprintln!("using the MongoDB server in MONGODB_TEST_URI");
        return SharedMongoServer {
            uri_prefix_and_suffix: (hosts, options),
            _supervisor: None,
        };
    }
    // The supervisor script removes the directory.
    let dir = new_temp_dir().keep();
    let port = port::find_free_port();
    let kind = ServerOptions {
        is_replica_set: true,
        ..STANDALONE_OPTIONS
    };
    let server = mongod_command(kind, port, &dir);
    eprintln!("using the MongoDB binary {:?}", super::mongod_binary_path());
    let supervisor = Command::new("sh")
        .args(["-c", SUPERVISOR_SCRIPT, "sh"])
        .arg(&dir)
        .arg(server.get_program())
        .args(server.get_args())
        .stdin(Stdio::piped())
        .spawn()
        .expect("failed to start the supervisor shell");
    let started_at = Instant::now();
    let log = dir.join("log");
    while !std::fs::read_to_string(&log).is_ok_and(|log| log.contains(LISTENING_LOG_LINE)) {
        let log = log.display();
        assert!(
            started_at.elapsed() < super::START_TIMEOUT,
            "mongod did not start; see {log}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let address = format!("127.0.0.1:{port}");
    let admin = connect_client(&format!("mongodb://{address}/?directConnection=true")).await;
    let admin = admin.database("admin");
    with_timeout(
        "the replica set is initiated",
        initiate_replica_set(&admin, vec![doc! { "_id": 0, "host": &address }]),
    )
    .await;
    eventually("the server is primary", async || is_primary(&admin).await).await;
    SharedMongoServer {
        uri_prefix_and_suffix: (
            format!("mongodb://{address}"),
            format!("?replicaSet={REPLICA_SET_NAME}"),
        ),
        _supervisor: Some(supervisor),
    }
}

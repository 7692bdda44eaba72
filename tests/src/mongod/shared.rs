//! One server for all tests of a program that only read and write.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mongodb::bson::doc;
use mongodb::{Client, Database};
use tokio::sync::OnceCell;

use super::{
    LISTENING_LOG_LINE, Mongod, REPLICA_SET_NAME, STANDALONE, ServerOptions, client, command,
    initiate, is_primary, new_temp_dir, with_timeout,
};
use crate::{eventually, port};

/// Ends the server with the program that started it, however that ends: the pipe that it waits on
/// closes. `$1` is the server's folder, the rest its command line.
const SUPERVISOR_SCRIPT: &str = r#"dir=$1; shift
"$@" >"$dir/log" 2>&1 &
read -r _
kill -9 $!
wait
rm -rf "$dir""#;

/// The server, and what its end hangs on.
struct SharedServer {
    /// Without its database: `mongodb://HOSTS/`, and the options.
    uri: (String, String),
    /// Its pipe is open while the program lives.
    _supervisor: Option<Child>,
}

static SHARED_SERVER: OnceCell<SharedServer> = OnceCell::const_new();

/// A test's own database on the server that all tests share.
pub struct SharedMongo {
    uri: String,
    name: String,
    client: Client,
}

impl Mongod {
    /// A database of one's own on a replica set that all tests of this program share.
    pub async fn shared() -> SharedMongo {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let server_handle = SHARED_SERVER.get_or_init(start).await;
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("test-{}-{number}", std::process::id());
        let (hosts, options) = &server_handle.uri;
        let uri = format!("{hosts}/{name}{options}");
        let client = client(&uri).await;
        SharedMongo { uri, name, client }
    }
}

impl SharedMongo {
    /// The connection string to the database.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// The database.
    pub fn database(&self) -> Database {
        self.client.database(&self.name)
    }
}

async fn start() -> SharedServer {
    if let Ok(uri) = std::env::var("MONGODB_TEST_URI") {
        let (hosts, options) = uri.split_once('?').unwrap_or((&uri, ""));
        let hosts = hosts.trim_end_matches('/').to_owned();
        let options = format!("?{options}");
        eprintln!("MongoDB for the tests is that of MONGODB_TEST_URI");
        return SharedServer {
            uri: (hosts, options),
            _supervisor: None,
        };
    }
    // The watcher removes it.
    let dir = new_temp_dir().keep();
    let port = port::free();
    let kind = ServerOptions {
        replica_set: true,
        ..STANDALONE
    };
    let server = command(kind, port, &dir);
    eprintln!("MongoDB for the tests is {:?}", super::binary());
    let supervisor = Command::new("sh")
        .args(["-c", SUPERVISOR_SCRIPT, "sh"])
        .arg(&dir)
        .arg(server.get_program())
        .args(server.get_args())
        .stdin(Stdio::piped())
        .spawn()
        .expect("a shell can be started");
    let started_at = Instant::now();
    let log = dir.join("log");
    while !std::fs::read_to_string(&log).is_ok_and(|log| log.contains(LISTENING_LOG_LINE)) {
        let log = log.display();
        assert!(started_at.elapsed() < super::START_TIMEOUT, "see {log}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let address = format!("127.0.0.1:{port}");
    let admin = client(&format!("mongodb://{address}/?directConnection=true")).await;
    let admin = admin.database("admin");
    with_timeout(
        "a replica set is made",
        initiate(&admin, vec![doc! { "_id": 0, "host": &address }]),
    )
    .await;
    eventually("it is the primary", async || is_primary(&admin).await).await;
    SharedServer {
        uri: (
            format!("mongodb://{address}"),
            format!("?replicaSet={REPLICA_SET_NAME}"),
        ),
        _supervisor: Some(supervisor),
    }
}

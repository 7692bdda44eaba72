//! Bounds a node's allocations per operation, for the loads of `bench/run instructions`.
//!
//! This executable has a counting allocator, and starts a copy of itself as the node. A busy
//! machine adds periodic work and splits batches, both of which only raise the count. An operation
//! therefore passes as soon as one short round is within its bound. `--nocapture` prints the counts.
#![cfg(target_os = "linux")]

use std::{
    alloc::System, env, ffi::OsStr, fs, io::Write, ops::Range, os::unix::net::UnixListener,
    process::ExitCode, thread,
};

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::future::join_all;
use serde_json::json;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tidings_harness::{NodeBuilder, RawHttpClient, RunningNode, SioClient, node::API_KEY};
use tokio::{io::AsyncReadExt, net::UnixStream};

/// Maximum number of allocations and reallocations per operation, on all threads of the node.
const BOUNDS: [(Operation, f64); 4] = [
    (Operation::LiveEmit, 22.0),
    (Operation::RecoverableEmit, 45.0),
    (Operation::EmitWithFullHistory, 50.0),
    (Operation::ConnectAndSubscribe, 260.0),
];

const MAX_ROUNDS: usize = 20;
/// Number of clients that receive the emits, and of connects in a round.
const CLIENTS: usize = 32;
const EMITS_PER_REQUEST: usize = 256;
const EMITS_PER_ROUND: usize = 4 * EMITS_PER_REQUEST;
const EVENT_DATA: &str = r#"{"ts":1700000000000,"symbol":"AAPL","price":227.52,"volume":48210377}"#;
const JWT_SECRET: &str = "a secret for this test, of 32 bytes or more";

/// The variable that turns this executable into the node. It has the path of the count's socket.
const SOCKET_VARIABLE: &str = "ALLOCATION_COUNT_SOCKET";
const SOCKET_NAME: &str = "count.sock";

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    LiveEmit,
    RecoverableEmit,
    EmitWithFullHistory,
    ConnectAndSubscribe,
}

/// A node that counts its allocations, and its clients.
struct CountingNode {
    clients: Vec<SioClient>,
    api: RawHttpClient,
    node: RunningNode,
}

#[test]
fn operations_stay_within_their_bounds() {
    if let Some(socket) = env::var_os(SOCKET_VARIABLE) {
        return run_as_node(&socket);
    }
    for (operation, bound) in BOUNDS {
        check_bound(operation, bound);
    }
}

/// Runs the command line that follows `--`, and tells the count to whoever connects to `socket`.
fn run_as_node(socket: &OsStr) {
    let listener = UnixListener::bind(socket).expect("the directory is new");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let stats = ALLOCATOR.stats();
            let count = (stats.allocations + stats.reallocations) as u64;
            stream
                .write_all(&count.to_be_bytes())
                .expect("the test waits for the count");
        }
    });
    let args = env::args_os().skip_while(|arg| arg != "--").skip(1);
    assert_eq!(tidings::cli::main(args), ExitCode::SUCCESS);
}

#[tokio::main(flavor = "current_thread")]
async fn check_bound(operation: Operation, bound: f64) {
    let mut node = CountingNode::start(operation).await;
    // The first round creates the rooms and grows the buffers.
    node.measure_round(operation).await;
    for _ in 0..MAX_ROUNDS {
        let count = node.measure_representative_round(operation).await;
        eprintln!("{operation:?}: {count:.1} allocations, of at most {bound}");
        if count <= bound {
            return;
        }
    }
    panic!("{operation:?} exceeded {bound} allocations in all {MAX_ROUNDS} rounds");
}

impl CountingNode {
    async fn start(operation: Operation) -> Self {
        let memory = match operation {
            Operation::EmitWithFullHistory => "256KiB",
            _ => "64MiB",
        };
        let executable = env::current_exe().expect("the running test has a path");
        let executable = executable.to_str().expect("a path in UTF-8");
        // On one core, the node has the same threads, and so the same batches, on every machine.
        let core = first_allowed_core();
        let mut node = NodeBuilder::on_tmpfs();
        if operation == Operation::LiveEmit {
            // Unlike a table in the file, these variables keep the built-in channels.
            node = node
                .env("TIDINGS_CHANNELS__USER__ROOMS", "user:{user}")
                .env("TIDINGS_CHANNELS__USER__CLASS", "live");
        }
        let node = node
            .wrapper_command(&[
                "taskset",
                "-c",
                &core,
                executable,
                "--nocapture",
                "bounds",
                "--",
            ])
            .env(SOCKET_VARIABLE, SOCKET_NAME)
            .env("TIDINGS_AUTH__JWT__SECRET", JWT_SECRET)
            .with_setting("recovery.memory", memory)
            .start()
            .await;
        Self {
            clients: connect_users(&node, 0..CLIENTS).await,
            api: RawHttpClient::connect(node.private_address()).await,
            node,
        }
    }

    /// Like `measure_round`, but skips rounds in which a full history evicts too few events.
    async fn measure_representative_round(&mut self, operation: Operation) -> f64 {
        for _ in 0..MAX_ROUNDS {
            let before = self.count_evicted_events().await;
            let count = self.measure_round(operation).await;
            let evicted = self.count_evicted_events().await - before;
            if operation != Operation::EmitWithFullHistory || evicted >= EMITS_PER_ROUND * 9 / 10 {
                return count;
            }
        }
        panic!("the history does not evict as many events as it gets");
    }

    /// Returns the allocations per operation in one round.
    async fn measure_round(&mut self, operation: Operation) -> f64 {
        let before = self.count_allocations().await;
        let operations = match operation {
            Operation::LiveEmit => self.emit_round("user").await,
            Operation::RecoverableEmit | Operation::EmitWithFullHistory => {
                self.emit_round("trades").await
            }
            Operation::ConnectAndSubscribe => {
                let first = self.clients.len();
                self.clients
                    .extend(connect_users(&self.node, first..first + CLIENTS).await);
                CLIENTS
            }
        };
        (self.count_allocations().await - before) as f64 / operations as f64
    }

    /// Emits to each user's room in turn, waits for the deliveries, and returns their number.
    async fn emit_round(&mut self, room_prefix: &str) -> usize {
        let line = |user| {
            format!(
                "{{\"room\":\"{room_prefix}:u{user}\",\"event\":\"e\",\"data\":{EVENT_DATA}}}\n"
            )
        };
        let body: String = (0..CLIENTS)
            .cycle()
            .take(EMITS_PER_REQUEST)
            .map(line)
            .collect();
        let bearer = format!("Bearer {API_KEY}");
        let headers = [("Authorization", bearer.as_str())];
        for _ in 0..EMITS_PER_ROUND / EMITS_PER_REQUEST {
            let response = self
                .api
                .request("POST", "/api/v1/emit/stream", &headers, body.as_bytes())
                .await;
            assert!(!response.text().contains("error"), "{}", response.text());
        }
        for client in &mut self.clients {
            for _ in 0..EMITS_PER_ROUND / CLIENTS {
                client.expect_event("e").await;
            }
        }
        EMITS_PER_ROUND
    }

    async fn count_allocations(&self) -> u64 {
        let socket = self.node.data_dir().with_file_name(SOCKET_NAME);
        let mut stream = UnixStream::connect(socket).await.expect("the node listens");
        stream.read_u64().await.expect("the node sends its count")
    }

    async fn count_evicted_events(&self) -> usize {
        let page = self.node.fetch_metrics_page().await;
        page.lines()
            .find_map(|line| line.strip_prefix("tidings_evictions_total{item=\"event\"} "))
            .and_then(|count| count.parse().ok())
            .expect("the node counts evictions")
    }
}

async fn connect_users(node: &RunningNode, users: Range<usize>) -> Vec<SioClient> {
    join_all(users.map(async |user| {
        let builder = node
            .client_builder()
            .auth(json!({"token": sign_token(user)}));
        let mut client = builder.connect().await.expect("the token is valid");
        client.subscribe("trades", json!({})).await;
        client
    }))
    .await
}

fn sign_token(user: usize) -> String {
    let expires_at = tidings_common::clock::now_ms() / 1000 + 3600;
    let signed = [
        json!({"alg": "HS256", "typ": "JWT"}),
        json!({"sub": format!("u{user}"), "exp": expires_at}),
    ]
    .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
    .join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, JWT_SECRET.as_bytes());
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn first_allowed_core() -> String {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has this file");
    let (_, cores) = status
        .split_once("Cpus_allowed_list:\t")
        .expect("Linux has this field");
    cores.chars().take_while(char::is_ascii_digit).collect()
}

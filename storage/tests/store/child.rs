//! Child processes for tests that need one: to be killed, to hold the lock, or to leave a hung
//! thread behind. A child is this test binary, started with a role.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use tidings_storage::{HistoryLogBatch, Store, StoreConfig};
use tokio::signal::unix::{SignalKind, signal};

use crate::harness::{durable_log_batch, new_session};

/// Number of entries in a large batch. Together they exceed sled's write buffer.
pub(crate) const ENTRIES_PER_BATCH: usize = 500;

const CHILD_ROLE_ENV_VAR: &str = "TIDINGS_STORE_TEST_ROLE";
const STORE_PATH_ENV_VAR: &str = "TIDINGS_STORE_TEST_PATH";
const FILE_SIZE_LIMIT_ENV_VAR: &str = "TIDINGS_TEST_FILE_SIZE_LIMIT";

/// A running child process, killed on drop.
pub(crate) struct ChildProcess {
    child: Child,
    stdout_lines: Lines<BufReader<ChildStdout>>,
}

impl ChildProcess {
    pub(crate) fn start(role: &str, path: &Path) -> Self {
        Self::spawn(Command::new(std::env::current_exe().unwrap()), role, path)
    }

    /// Starts a child whose writes fail once a file would exceed `bytes`.
    pub(crate) fn start_with_file_size_limit(role: &str, path: &Path, bytes: u64) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env(FILE_SIZE_LIMIT_ENV_VAR, bytes.to_string());
        Self::spawn(command, role, path)
    }

    fn spawn(mut command: Command, role: &str, path: &Path) -> Self {
        let mut child = command
            .args([
                "--ignored",
                "--exact",
                "child::child_main",
                "--nocapture",
                "--quiet",
            ])
            .env(CHILD_ROLE_ENV_VAR, role)
            .env(STORE_PATH_ENV_VAR, path)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let stdout_lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self {
            child,
            stdout_lines,
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the child's next message without its prefix, or `None` at EOF.
    pub(crate) fn next_message(&mut self) -> Option<String> {
        loop {
            let line = self.stdout_lines.next()?.unwrap();
            if let Some(message) = line.strip_prefix("child: ") {
                return Some(message.to_owned());
            }
        }
    }

    /// Suspends the child for `time` with SIGSTOP, like a paused virtual machine.
    pub(crate) fn suspend_for(&self, time: Duration) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::STOP).unwrap();
        std::thread::sleep(time);
        kill_process(pid, Signal::CONT).unwrap();
    }

    /// Kills the child with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "entry point for child processes; not a test"]
fn child_main() {
    let (Ok(role), Ok(path)) = (
        std::env::var(CHILD_ROLE_ENV_VAR),
        std::env::var(STORE_PATH_ENV_VAR),
    ) else {
        return;
    };
    let config = StoreConfig {
        load_stall_timeout: Duration::from_secs(3),
        min_free_disk_bytes: 0,
        ..StoreConfig::new(path)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        if let Ok(bytes) = std::env::var(FILE_SIZE_LIMIT_ENV_VAR) {
            limit_file_size(bytes.parse().unwrap());
        }
        match role.as_str() {
            "open" => open_store_and_print_report(config).await,
            "hold" => hold_store_open(config),
            "write" => write_forever(config).await,
            "write batches" => write_batches_forever(config).await,
            "fill" => fill_disk(config).await,
            other => panic!("unknown role {other}"),
        }
    });
}

fn print_to_parent(message: impl std::fmt::Display) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "child: {message}").unwrap();
    out.flush().unwrap();
}

/// Opens the store, reads the log, and prints both results.
async fn open_store_and_print_report(config: StoreConfig) {
    match Store::open(config) {
        Err(error) => print_to_parent(error),
        Ok((store, report)) => {
            print_to_parent(format!("{report:?}"));
            match store.load_history().await {
                Ok(log) => print_to_parent(format!("rows {}", log.entries.len())),
                Err(error) => print_to_parent(format!("{error:?}")),
            }
        }
    }
}

/// Opens the store and holds it for a minute.
fn hold_store_open(config: StoreConfig) {
    let store = Store::open(config).unwrap();
    print_to_parent("open");
    std::thread::sleep(Duration::from_secs(60));
    drop(store);
}

/// Writes forever from several tasks, and prints each acknowledged write.
async fn write_forever(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    let first = store.load_history().await.unwrap().entries.len() as u64;
    print_to_parent(format!("had {first}"));
    let tasks: Vec<_> = (0..4)
        .map(|slot| tokio::spawn(append_history_forever(store.clone(), slot)))
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

async fn append_history_forever(store: Store, slot: u8) {
    let next = |dump: tidings_storage::HistoryLogDump| {
        dump.entries
            .iter()
            .filter(|(entry_slot, ..)| *entry_slot == slot)
            .map(|(_, seq, _)| seq + 1)
            .max()
    };
    let mut seq = next(store.load_history().await.unwrap()).unwrap_or(0);
    loop {
        let batch = HistoryLogBatch {
            state_changes: vec![(vec![slot], Some(seq.to_be_bytes().to_vec()))],
            ..durable_log_batch(vec![(slot, seq, vec![slot; 200])])
        };
        store.commit_history_batch(batch).await.unwrap();
        let id = format!("{slot}-{seq}");
        store
            .put_session(new_session(&id, &format!("user-{slot}"), u64::MAX))
            .await
            .unwrap();
        print_to_parent(format!("{slot} {seq}"));
        seq += 1;
    }
}

/// Writes batches of `ENTRIES_PER_BATCH` entries forever, without waiting for them to be durable.
async fn write_batches_forever(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    let from = store.load_history().await.unwrap().entries.len() as u64;
    for first in (from..).step_by(ENTRIES_PER_BATCH) {
        let put =
            (first..first + ENTRIES_PER_BATCH as u64).map(|seq| (1, seq, vec![seq as u8; 2_000]));
        let batch = HistoryLogBatch {
            is_durable: false,
            ..durable_log_batch(put.collect())
        };
        store.commit_history_batch(batch).await.unwrap();
        print_to_parent(first);
    }
}

/// Writes until a write fails, then prints the store's health and the results of further calls.
async fn fill_disk(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    for seq in 0.. {
        let batch = durable_log_batch(vec![(1, seq, vec![seq as u8; 10_000])]);
        if let Err(error) = store.commit_history_batch(batch).await {
            print_to_parent(format!("{seq} written"));
            print_to_parent(format!("{error:?}"));
            break;
        }
    }
    print_to_parent(format!("{:?}", store.health()));
    print_to_parent(format!("{:?}", store.put_metadata("k", vec![1]).await));
    print_to_parent(format!("{:?}", store.close().await));
}

fn limit_file_size(bytes: u64) {
    // The handler stays installed. Without one, the signal would end the process.
    drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).unwrap());
    let mut limit = getrlimit(Resource::Fsize);
    limit.current = Some(bytes);
    setrlimit(Resource::Fsize, limit).unwrap();
}

//! Child processes for tests that need one: to be killed, to hold the lock, or to leave a hung
//! thread behind. A child is this test binary, started with a role.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tidings_storage::{LogBatch, Store, StoreConfig};

use crate::harness::{durable_batch, session};

/// Number of entries in a large batch. Together they exceed sled's write buffer.
pub(crate) const BATCH_ENTRIES: usize = 500;

const ROLE_ENV: &str = "TIDINGS_STORE_TEST_ROLE";
const STORE_PATH_ENV: &str = "TIDINGS_STORE_TEST_PATH";

/// A running child process, killed on drop.
pub(crate) struct ChildProcess {
    child: Child,
    stdout_lines: Lines<BufReader<ChildStdout>>,
}

impl ChildProcess {
    pub(crate) fn start(role: &str, path: &Path) -> Self {
        Self::spawn(Command::new(std::env::current_exe().unwrap()), role, path)
    }

    /// Starts a child whose writes fail once a file would exceed `bytes`, a multiple of 1,024.
    pub(crate) fn start_with_file_limit(role: &str, path: &Path, bytes: u64) -> Self {
        let mut shell = Command::new("bash");
        let limit = format!(
            "trap '' XFSZ; ulimit -f {}; exec \"$0\" \"$@\"",
            bytes / 1024
        );
        shell
            .arg("-c")
            .arg(limit)
            .arg(std::env::current_exe().unwrap());
        Self::spawn(shell, role, path)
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
            .env(ROLE_ENV, role)
            .env(STORE_PATH_ENV, path)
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
    pub(crate) fn next_line(&mut self) -> Option<String> {
        loop {
            let line = self.stdout_lines.next()?.unwrap();
            if let Some(message) = line.strip_prefix("child: ") {
                return Some(message.to_owned());
            }
        }
    }

    /// Suspends the child for `time` with SIGSTOP, like a paused virtual machine.
    pub(crate) fn pause(&self, time: Duration) {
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
    let (Ok(role), Ok(path)) = (std::env::var(ROLE_ENV), std::env::var(STORE_PATH_ENV)) else {
        return;
    };
    let config = StoreConfig {
        check_deadline: Duration::from_secs(3),
        min_free_bytes: 0,
        ..StoreConfig::new(path)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        match role.as_str() {
            "open" => open_and_report(config).await,
            "hold" => hold_open(config),
            "write" => write_forever(config).await,
            "write batches" => write_batches(config).await,
            "fill" => fill_disk(config).await,
            other => panic!("unknown role {other}"),
        }
    });
}

fn print_line(message: impl std::fmt::Display) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "child: {message}").unwrap();
    out.flush().unwrap();
}

/// Opens the store, reads the log, and prints both results.
async fn open_and_report(config: StoreConfig) {
    match Store::open(config) {
        Err(error) => print_line(error),
        Ok((store, report)) => {
            print_line(format!("{report:?}"));
            match store.load_log().await {
                Ok(log) => print_line(format!("rows {}", log.entries.len())),
                Err(error) => print_line(format!("{error:?}")),
            }
        }
    }
}

/// Opens the store and holds it for a minute.
fn hold_open(config: StoreConfig) {
    let store = Store::open(config).unwrap();
    print_line("open");
    std::thread::sleep(Duration::from_secs(60));
    drop(store);
}

/// Writes forever from several tasks, and prints each acknowledged write.
async fn write_forever(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    let first = store.load_log().await.unwrap().entries.len() as u64;
    print_line(format!("had {first}"));
    let tasks: Vec<_> = (0..4)
        .map(|slot| tokio::spawn(write_slot(store.clone(), slot)))
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

async fn write_slot(store: Store, slot: u8) {
    let next = |dump: tidings_storage::LogDump| {
        dump.entries
            .iter()
            .filter(|(entry_slot, ..)| *entry_slot == slot)
            .map(|(_, seq, _)| seq + 1)
            .max()
    };
    let mut seq = next(store.load_log().await.unwrap()).unwrap_or(0);
    loop {
        let batch = LogBatch {
            state: vec![(vec![slot], Some(seq.to_be_bytes().to_vec()))],
            ..durable_batch(vec![(slot, seq, vec![slot; 200])])
        };
        store.commit_log(batch).await.unwrap();
        let id = format!("{slot}-{seq}");
        store
            .put_session(session(&id, &format!("user-{slot}"), u64::MAX))
            .await
            .unwrap();
        print_line(format!("{slot} {seq}"));
        seq += 1;
    }
}

/// Writes batches of `BATCH_ENTRIES` entries forever, without waiting for them to be durable.
async fn write_batches(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    let from = store.load_log().await.unwrap().entries.len() as u64;
    for first in (from..).step_by(BATCH_ENTRIES) {
        let put = (first..first + BATCH_ENTRIES as u64).map(|seq| (1, seq, vec![seq as u8; 2_000]));
        let batch = LogBatch {
            durable: false,
            ..durable_batch(put.collect())
        };
        store.commit_log(batch).await.unwrap();
        print_line(first);
    }
}

/// Writes until a write fails, then prints the store's health and the results of further calls.
async fn fill_disk(config: StoreConfig) {
    let (store, _) = Store::open(config).unwrap();
    for seq in 0.. {
        let batch = durable_batch(vec![(1, seq, vec![seq as u8; 10_000])]);
        if let Err(error) = store.commit_log(batch).await {
            print_line(format!("{seq} written"));
            print_line(format!("{error:?}"));
            break;
        }
    }
    print_line(format!("{:?}", store.health()));
    print_line(format!("{:?}", store.put_meta("k", vec![1]).await));
    print_line(format!("{:?}", store.close().await));
}

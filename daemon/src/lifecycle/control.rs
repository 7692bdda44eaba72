//! Runtime of the control plane: HTTP API, links to other nodes and housekeeping.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};

const THREAD_NAME: &str = "control";

/// Starts the runtime on its own threads. It is never dropped, so that blocked tasks cannot delay
/// the exit.
pub(super) fn start_runtime() -> io::Result<Handle> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    start_runtime_with_threads(control_plane_thread_count(cores))
}

/// Returns the number of control plane threads, leaving the other cores to the shards.
///
/// Surplus threads cost CPU, because each event wakes another worker to look for work.
fn control_plane_thread_count(cores: usize) -> usize {
    const MAX_THREADS: usize = 4;
    (cores / 2).clamp(1, MAX_THREADS)
}

fn start_runtime_with_threads(threads: usize) -> io::Result<Handle> {
    if threads > 1 {
        let mut builder = Builder::new_multi_thread();
        let builder = builder.worker_threads(threads).thread_name(THREAD_NAME);
        let runtime = builder.enable_all().build()?;
        return Ok(Box::leak(Box::new(runtime)).handle().clone());
    }
    // A current-thread runtime avoids the work-stealing overhead on every wakeup.
    let mut builder = Builder::new_current_thread();
    let runtime = builder.thread_name(THREAD_NAME).enable_all().build()?;
    let handle = runtime.handle().clone();
    let run = move || runtime.block_on(std::future::pending::<()>());
    thread::Builder::new()
        .name(THREAD_NAME.to_owned())
        .spawn(run)?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[test]
    fn tasks_and_timers_run_while_caller_blocks() {
        for threads in [1, 2] {
            let (tx, rx) = mpsc::channel();
            let name = start_runtime_with_threads(threads)
                .unwrap()
                .block_on(async {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    tokio::spawn(async move {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                        tx.send(thread::current().name().map(str::to_owned))
                    });
                    rx.recv_timeout(Duration::from_secs(10))
                });
            assert_eq!(name, Ok(Some(THREAD_NAME.to_owned())));
        }
    }
}

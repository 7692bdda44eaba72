//! Accepts TCP connections and hands each to a shard.
//!
//! The acceptor is a dedicated thread rather than a task. Streams reach their shard without being
//! registered with another runtime first, and during a reconnect storm the kernel's backlog is
//! emptied every millisecond, however busy the shards are.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, PipeReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::fcntl_dupfd_cloexec,
};
use tidings_common::open_files::{FileUse, open_file_limit};
use tidings_dataplane::shard::command::{Command, ListenerKind, ShardHandle};
use tidings_util::{os, vital};
use tokio::sync::mpsc::error::TrySendError;

use super::task_group::TaskGroup;
use crate::node::Node;

/// Unsent bytes above which the kernel takes no more for a client. It would otherwise copy up to
/// 4 MiB for each stalled one, which a cgroup counts but the node can neither share nor see.
const MAX_UNSENT_KERNEL_BYTES: u32 = 32 << 10;

/// Delay before retrying a shard whose mailbox was full.
const FULL_MAILBOX_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Pause after accepting several clients at once, so that the next ones arrive as a batch. Waking
/// this thread and a shard for each client costs more than accepting it. A single client is not
/// delayed.
const ACCEPT_BATCH_DELAY: Duration = Duration::from_millis(1);

/// Backoff after `accept` fails.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum number of streams accepted before they are dispatched to shards.
const MAX_ACCEPT_BATCH: usize = 256;

/// State of the thread that accepts from one listener.
struct Acceptor {
    node: Arc<Node>,
    listener: TcpListener,
    /// Becomes readable when the node shuts down.
    shutdown_pipe: PipeReader,
    /// Accepted streams that have not been handed to a shard yet. Bounded by the limit on open files.
    undispatched_streams: VecDeque<(TcpStream, SocketAddr, ListenerKind)>,
}

/// Starts the acceptor thread, and adds a task to `tasks` that stops it.
pub(super) fn spawn_acceptor_thread(
    node: Arc<Node>,
    listener: TcpListener,
    tasks: &TaskGroup,
) -> io::Result<()> {
    os::configure_listener(&listener, MAX_UNSENT_KERNEL_BYTES)?;
    preallocate_fd_table(&listener);
    let (shutdown_pipe, mut shutdown_writer) = io::pipe()?;
    let acceptor = Acceptor {
        node,
        listener,
        shutdown_pipe,
        undispatched_streams: VecDeque::new(),
    };
    std::thread::Builder::new()
        .name("acceptor".to_owned())
        .spawn(move || vital::supervise_thread("acceptor", || acceptor.run()))?;
    tasks.spawn_graceful("acceptor stop", |stop| async move {
        stop.cancelled().await;
        // This fails only if the thread has already ended.
        let _ = shutdown_writer.write(&[0]);
    });
    Ok(())
}

/// Grows the process's file descriptor table up front.
///
/// The kernel doubles the table when it is full, and then waits for all CPUs to stop using the old
/// one. That takes 10 ms or more each time, which is enough to overflow the listen backlog during a
/// reconnect storm.
fn preallocate_fd_table(listener: &TcpListener) {
    /// A larger table would use more than half a megabyte for descriptors that may never be needed.
    const MAX_PREALLOCATED_FDS: u64 = 64 << 10;
    let number = open_file_limit()
        .saturating_sub(1)
        .min(MAX_PREALLOCATED_FDS) as i32;
    // If this fails, the table grows on demand.
    let _ = fcntl_dupfd_cloexec(listener, number);
}

impl Acceptor {
    fn run(mut self) {
        while self.wait_for_connection() {
            let accepted_count = self.accept_batch();
            self.dispatch_to_shards();
            if (2..MAX_ACCEPT_BATCH).contains(&accepted_count) {
                std::thread::sleep(ACCEPT_BATCH_DELAY);
            }
        }
    }

    /// Accepts up to `MAX_ACCEPT_BATCH` pending connections and returns their number.
    fn accept_batch(&mut self) -> usize {
        for accepted_count in 0..MAX_ACCEPT_BATCH {
            match os::accept(&self.listener) {
                Ok(accepted) => self.enqueue_stream(accepted),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return accepted_count,
                // The peer disconnected before it was accepted.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    tidings_common::warn_throttled!(error = error, "cannot accept a connection");
                    std::thread::sleep(ACCEPT_ERROR_BACKOFF);
                    return accepted_count;
                }
            }
        }
        MAX_ACCEPT_BATCH
    }

    /// Waits for a new connection, or until it is time to retry a full mailbox. Returns `false` on
    /// shutdown.
    fn wait_for_connection(&self) -> bool {
        let mut fds = [
            PollFd::new(&self.listener, PollFlags::IN),
            PollFd::new(&self.shutdown_pipe, PollFlags::IN),
        ];
        let retry_delay = Timespec::try_from(FULL_MAILBOX_RETRY_DELAY).ok();
        let timeout = retry_delay.filter(|_| !self.undispatched_streams.is_empty());
        let polled = poll(&mut fds, timeout.as_ref());
        polled.is_err() || fds[1].revents().is_empty()
    }

    /// Queues a stream for dispatch, or closes it if not even a health check may have its descriptor.
    fn enqueue_stream(&mut self, (stream, peer): (TcpStream, SocketAddr)) {
        let kind = if FileUse::Client.admits(&stream) {
            ListenerKind::Tcp
        } else if FileUse::HealthCheck.admits(&stream) {
            ListenerKind::TcpAtFileLimit
        } else {
            return;
        };
        self.undispatched_streams.push_back((stream, peer, kind));
    }

    fn dispatch_to_shards(&mut self) {
        while let Some((stream, peer, kind)) = self.undispatched_streams.pop_front() {
            let Some(shard) = ShardHandle::choose(&self.node.shards) else {
                return;
            };
            // Count the stream here, because a whole burst is dispatched before the shard sees any
            // of it.
            shard
                .metrics
                .open_stream_count
                .fetch_add(1, Ordering::Relaxed);
            let accept = Command::ServeAcceptedStream(stream, peer, kind);
            let sent = shard.mailbox.try_send(accept);
            if let Err(error) = sent {
                shard
                    .metrics
                    .open_stream_count
                    .fetch_sub(1, Ordering::Relaxed);
                if let TrySendError::Full(Command::ServeAcceptedStream(stream, peer, _)) = error {
                    return self.undispatched_streams.push_front((stream, peer, kind));
                }
            }
        }
    }
}

//! Accepts clients and hands each to the shard that has the fewest, or to one that serves a backend's link.
//!
//! A thread of its own, not a task: streams go to their shard as the kernel gives them, registered
//! with no other runtime first; and in an avalanche the kernel's queue is emptied each millisecond, however
//! busy the shards are.

use std::{
    collections::VecDeque,
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rustix::{
    event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll},
    io::{Errno, fcntl_dupfd_cloexec},
    net::{SocketFlags, acceptfrom_with},
};
use tokio::sync::mpsc::error::TrySendError;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::client_fd_limit;
use crate::{
    node::Node,
    shard::command::{Command, Ingress, ShardHandle},
};

/// How soon a shard whose mailbox was full is tried again.
const MAILBOX_RETRY_DELAY: Duration = Duration::from_millis(1);

/// How long the next clients gather after several have come at once. To wake this thread and a shard's for each of
/// a crowd costs more than to accept it. One who comes alone waits for nothing.
const BATCH_DELAY: Duration = Duration::from_millis(1);

/// How long nothing is accepted after the system refused.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// So many more clients a shard may have if its thread serves a link: there, a backend's answer wakes
/// no other thread, which takes longer than all that the node does for it.
const LINK_AFFINITY_BONUS: isize = 64;

/// Streams accepted before the shards get theirs.
const MAX_ACCEPT_BATCH: usize = 256;

/// What accepts from one listener.
struct Acceptor {
    node: Arc<Node>,
    listener: TcpListener,
    /// Readable once the node closes.
    closed: OwnedFd,
    /// Streams that may be open on the node.
    limit: usize,
    /// Streams that no shard had room for; bounded by `limit`.
    pending: VecDeque<(TcpStream, SocketAddr)>,
}

/// Starts accepting; `tasks` has the task that ends it when `stop` is cancelled.
pub(super) fn start(
    node: Arc<Node>,
    listener: TcpListener,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    // Linux lets accepted streams inherit it.
    socket2::SockRef::from(&listener).set_tcp_nodelay(true)?;
    let limit = client_fd_limit();
    preallocate_fd_table(&listener, limit);
    let closed = eventfd(0, EventfdFlags::CLOEXEC)?;
    let close = closed.try_clone()?;
    let acceptor = Acceptor {
        node,
        listener,
        closed,
        limit,
        pending: VecDeque::new(),
    };
    std::thread::Builder::new()
        .name("acceptor".to_owned())
        .spawn(move || acceptor.run())?;
    tasks.spawn(async move {
        stop.cancelled().await;
        // An eventfd takes its first write.
        let _ = rustix::io::write(&close, &1_u64.to_ne_bytes());
    });
    Ok(())
}

/// Makes the process's table of files as large as it may get. The kernel doubles it when it is full,
/// and then waits for all processors to have looked away: ten milliseconds and more each time, in
/// the middle of an avalanche, in which its queue of clients runs over.
fn preallocate_fd_table(listener: &TcpListener, limit: usize) {
    /// Beyond it the table would take more than half a megabyte for files that may never come.
    const MAX_PREALLOCATED_FDS: usize = 64 << 10;
    let number = limit.min(MAX_PREALLOCATED_FDS) as i32;
    // Without it the table grows as it is needed.
    let _ = fcntl_dupfd_cloexec(listener, number);
}

impl Acceptor {
    fn run(mut self) {
        while self.wait() {
            let accepted_count = self.accept_batch();
            self.dispatch();
            if (2..MAX_ACCEPT_BATCH).contains(&accepted_count) {
                std::thread::sleep(BATCH_DELAY);
            }
        }
    }

    /// Accepts those who are there, and tells how many.
    fn accept_batch(&mut self) -> usize {
        for accepted_count in 0..MAX_ACCEPT_BATCH {
            match accept(&self.listener) {
                Ok(accepted) => self.enqueue(accepted),
                Err(Errno::AGAIN) => return accepted_count,
                // The peer has gone again.
                Err(Errno::CONNABORTED | Errno::INTR) => {}
                Err(error) => {
                    tracing::warn!(error = %io::Error::from(error), "cannot accept a connection");
                    std::thread::sleep(ACCEPT_ERROR_BACKOFF);
                    return accepted_count;
                }
            }
        }
        MAX_ACCEPT_BATCH
    }

    /// Waits for a client, or for room; false when the node closes.
    fn wait(&self) -> bool {
        let mut fds = [
            PollFd::new(&self.listener, PollFlags::IN),
            PollFd::new(&self.closed, PollFlags::IN),
        ];
        let retry_delay = Timespec::try_from(MAILBOX_RETRY_DELAY).ok();
        let timeout = retry_delay.filter(|_| !self.pending.is_empty());
        let polled = poll(&mut fds, timeout.as_ref());
        polled.is_err() || fds[1].revents().is_empty()
    }

    /// With no file to spare the node could not even answer; the peer sees an end.
    fn enqueue(&mut self, accepted: (TcpStream, SocketAddr)) {
        let open: usize = self.node.shards.iter().map(ShardHandle::open_streams).sum();
        if open + self.pending.len() < self.limit {
            self.pending.push_back(accepted);
        }
    }

    fn dispatch(&mut self) {
        while let Some((stream, peer)) = self.pending.pop_front() {
            let shards = &self.node.shards;
            let Some(shard) = shards.iter().min_by_key(|shard| load_score(shard)) else {
                return;
            };
            // Counted here, as a whole burst is handed over before a shard has looked at any of it.
            shard.metrics.streams.fetch_add(1, Ordering::Relaxed);
            let accept = Command::Accept(stream, peer, Ingress::Tcp);
            let sent = shard.mailbox.try_send(accept);
            if let Err(error) = sent {
                shard.metrics.streams.fetch_sub(1, Ordering::Relaxed);
                if let TrySendError::Full(Command::Accept(stream, peer, _)) = error {
                    return self.pending.push_front((stream, peer));
                }
            }
        }
    }
}

/// How much speaks against a shard for the next client.
fn load_score(shard: &ShardHandle) -> isize {
    let bonus = match shard.metrics.links.load(Ordering::Relaxed) {
        0 => 0,
        _ => LINK_AFFINITY_BONUS,
    };
    shard.open_streams().cast_signed() - bonus
}

/// One client; its stream does not block.
fn accept(listener: &TcpListener) -> Result<(TcpStream, SocketAddr), Errno> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let (stream, peer) = acceptfrom_with(listener, flags)?;
    let peer = peer.and_then(|peer| SocketAddr::try_from(peer).ok());
    Ok((stream.into(), peer.ok_or(Errno::CONNABORTED)?))
}

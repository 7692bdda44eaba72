//! The client fleet, and the single event loop that drives all its connections.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Error, Result, bail};
use mio::{Events, Poll, Token};
use rustls::ClientConfig;

use crate::{
    client::Client,
    clock,
    connection::{Connection, READ_BUFFER_BYTES, tls},
    stats::FleetStats,
    target::TargetOptions,
};

/// Maximum number of readiness events per poll.
const MAX_POLL_EVENTS: usize = 1024;
/// Longest wait in a poll, and thus the interval at which conditions are rechecked when idle.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);
/// Range of the random backoff before a rejected client reconnects, as real clients do.
const RETRY_DELAY_MS: std::ops::Range<u64> = 100..1000;

/// All clients and their statistics.
pub(crate) struct Fleet {
    options: TargetOptions,
    /// Number of the first client in this fleet.
    first_client: usize,
    tls: Option<Arc<ClientConfig>>,
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
    pub(crate) stats: FleetStats,
    /// Total number of events received, shared with the emitter thread.
    pub(crate) progress: Arc<AtomicU64>,
    /// Index and error of each client that lost its connection and is not being retried.
    lost: Vec<(usize, Error)>,
}

/// Failed connection attempts during `Fleet::connect_all`.
#[derive(Debug, Default)]
pub(crate) struct ConnectFailures {
    /// Number of attempts that were rejected or lost.
    pub(crate) count: u64,
    /// Error of the first failed attempt.
    pub(crate) first_reason: Option<String>,
}

impl Fleet {
    /// Creates an empty fleet; `Fleet::connect_all` adds the clients.
    pub(crate) fn new(options: &TargetOptions, first_client: usize) -> Result<Self> {
        Ok(Self {
            tls: options.ca.as_deref().map(tls).transpose()?,
            options: options.clone(),
            first_client,
            poll: Poll::new()?,
            events: Events::with_capacity(MAX_POLL_EVENTS),
            connections: Vec::with_capacity(options.clients),
            buffer: vec![0; READ_BUFFER_BYTES],
            stats: FleetStats::default(),
            progress: Arc::default(),
            lost: Vec::new(),
        })
    }

    /// Connects all clients, up to the configured concurrency at a time.
    ///
    /// With `retry`, a rejected or lost client reconnects until the connect timeout. Without it,
    /// any failure or the timeout is an error.
    pub(crate) fn connect_all(&mut self, retry: bool) -> Result<ConnectFailures> {
        let (start, clients) = (Instant::now(), self.options.clients);
        let mut failures = ConnectFailures::default();
        // Retry time and client index, earliest first.
        let mut retry_queue: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
        while self.stats.ready < clients && start.elapsed() < self.options.connect_timeout {
            while let Some(&Reverse((due, index))) = retry_queue.peek()
                && due <= clock::now()
            {
                retry_queue.pop();
                self.connections[index] =
                    self.open(index, self.connections[index].client.first_attempt_at)?;
            }
            let allowed = self.stats.ready + retry_queue.len() + self.options.concurrency;
            while self.connections.len() < clients.min(allowed) {
                let connection = self.open(self.connections.len(), clock::now())?;
                self.connections.push(connection);
            }
            self.poll_once(POLL_TIMEOUT)?;
            for (index, reason) in mem::take(&mut self.lost) {
                if !retry {
                    bail!(
                        "a client was lost after {} were ready: {reason:#}",
                        self.stats.ready
                    );
                }
                failures.count += 1;
                failures
                    .first_reason
                    .get_or_insert_with(|| format!("{reason:#}"));
                self.stats.ready -= usize::from(self.connections[index].client.is_ready());
                let due = clock::now() + fastrand::u64(RETRY_DELAY_MS) * 1_000_000;
                retry_queue.push(Reverse((due, index)));
            }
        }
        if !retry && self.stats.ready < clients {
            bail!(
                "{} of {clients} clients were ready in time",
                self.stats.ready
            );
        }
        Ok(failures)
    }

    /// Runs the event loop until `done` returns true or `time` has passed.
    pub(crate) fn serve_until(
        &mut self,
        time: Duration,
        mut done: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        let start = Instant::now();
        while !done(self)
            && let Some(left) = time.checked_sub(start.elapsed())
        {
            self.poll_once(left.min(POLL_TIMEOUT))?;
        }
        Ok(())
    }

    /// Runs the event loop for `time`.
    pub(crate) fn serve_for(&mut self, time: Duration) -> Result<()> {
        self.serve_until(time, |_| false)
    }

    /// Iterates over the clients in order of their numbers.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.connections.iter().map(|connection| &connection.client)
    }

    /// Returns the number of lost clients and the first one's error, if any were lost.
    pub(crate) fn losses(&self) -> Option<(usize, String)> {
        let (_, reason) = self.lost.first()?;
        Some((self.lost.len(), format!("{reason:#}")))
    }

    /// Sends a probe event from the client at `index`; see `Client::encode_probe`.
    pub(crate) fn send_probe(&mut self, index: usize, event: &str, due_at: u64) {
        if self.connections[index].is_open {
            let outcome = self.connections[index].send_probe(event, due_at);
            self.close_on_error(index, outcome);
        }
    }

    /// Polls once, for up to `wait`, and handles all readiness events.
    pub(crate) fn poll_once(&mut self, wait: Duration) -> Result<()> {
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        let events = mem::replace(&mut self.events, Events::with_capacity(0));
        for event in &events {
            let Token(index) = event.token();
            let connection = &mut self.connections[index];
            if !connection.is_open {
                continue;
            }
            let read = match event.is_readable() || event.is_error() {
                true => connection.read(
                    &mut self.buffer,
                    event.is_read_closed(),
                    &self.options,
                    &mut self.stats,
                ),
                false => Ok(()),
            };
            let outcome = read.and_then(|()| connection.write());
            self.close_on_error(index, outcome);
        }
        self.events = events;
        self.progress.store(self.stats.events, Ordering::Relaxed);
        Ok(())
    }

    fn close_on_error(&mut self, index: usize, outcome: Result<()>) {
        if let Err(reason) = outcome {
            self.connections[index].close();
            self.lost.push((index, reason));
        }
    }

    /// Starts connecting the client at `index`.
    fn open(&self, index: usize, first_attempt_at: u64) -> Result<Connection> {
        let number = self.first_client + index;
        let client = Client::new(number, first_attempt_at, &self.options);
        let registration = (self.poll.registry(), Token(index));
        Connection::open(
            client,
            number,
            &self.options,
            self.tls.as_ref(),
            registration,
        )
    }
}

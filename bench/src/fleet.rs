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
    connection::{Connection, READ_BUFFER_BYTES, load_tls_config},
    stats::FleetStats,
    target::TargetOptions,
};

/// Maximum number of readiness events per poll.
const MAX_POLL_EVENTS: usize = 1024;
/// Longest wait in a poll, and thus the interval at which conditions are rechecked when idle.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);
/// Range of the random backoff before a rejected client reconnects, as real clients do.
const RECONNECT_DELAY_RANGE_MS: std::ops::Range<u64> = 100..1000;

/// All load-generating clients, with their connections and statistics.
pub(crate) struct ClientFleet {
    target_options: TargetOptions,
    /// Number of the first client in this fleet.
    first_client_number: usize,
    tls_config: Option<Arc<ClientConfig>>,
    poll: Poll,
    poll_events: Events,
    connections: Vec<Connection>,
    read_buffer: Vec<u8>,
    pub(crate) stats: FleetStats,
    /// Total number of events received, shared with the emitter thread.
    pub(crate) received_event_count: Arc<AtomicU64>,
    /// Index and error of each client that lost its connection and is not being retried.
    disconnected_clients: Vec<(usize, Error)>,
}

/// Failed connection attempts during `ClientFleet::connect_all`.
#[derive(Debug, Default)]
pub(crate) struct ConnectFailures {
    /// Number of attempts that were rejected or lost.
    pub(crate) count: u64,
    /// Error of the first failed attempt.
    pub(crate) first_reason: Option<String>,
}

impl ClientFleet {
    /// Creates an empty fleet; `ClientFleet::connect_all` adds the clients.
    pub(crate) fn new(options: &TargetOptions, first_client_number: usize) -> Result<Self> {
        Ok(Self {
            tls_config: options.ca.as_deref().map(load_tls_config).transpose()?,
            target_options: options.clone(),
            first_client_number,
            poll: Poll::new()?,
            poll_events: Events::with_capacity(MAX_POLL_EVENTS),
            connections: Vec::with_capacity(options.clients),
            read_buffer: vec![0; READ_BUFFER_BYTES],
            stats: FleetStats::default(),
            received_event_count: Arc::default(),
            disconnected_clients: Vec::new(),
        })
    }

    /// Connects all clients, up to the configured concurrency at a time.
    ///
    /// With `retry`, a rejected or lost client reconnects until the connect timeout. Without it,
    /// any failure or the timeout is an error.
    pub(crate) fn connect_all(&mut self, retry: bool) -> Result<ConnectFailures> {
        let (start, clients) = (Instant::now(), self.target_options.clients);
        let mut failures = ConnectFailures::default();
        // Retry time and client index, earliest first.
        let mut retry_queue: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
        while self.stats.ready_clients < clients
            && start.elapsed() < self.target_options.connect_timeout
        {
            while let Some(&Reverse((due, index))) = retry_queue.peek()
                && due <= clock::monotonic_nanos()
            {
                retry_queue.pop();
                self.connections[index] =
                    self.open_connection(index, self.connections[index].client.first_attempt_at)?;
            }
            let allowed =
                self.stats.ready_clients + retry_queue.len() + self.target_options.concurrency;
            while self.connections.len() < clients.min(allowed) {
                let connection =
                    self.open_connection(self.connections.len(), clock::monotonic_nanos())?;
                self.connections.push(connection);
            }
            self.poll_once(POLL_TIMEOUT)?;
            for (index, reason) in mem::take(&mut self.disconnected_clients) {
                if !retry {
                    bail!(
                        "a client was lost after {} were ready: {reason:#}",
                        self.stats.ready_clients
                    );
                }
                failures.count += 1;
                failures
                    .first_reason
                    .get_or_insert_with(|| format!("{reason:#}"));
                self.stats.ready_clients -= usize::from(self.connections[index].client.is_ready());
                let due =
                    clock::monotonic_nanos() + fastrand::u64(RECONNECT_DELAY_RANGE_MS) * 1_000_000;
                retry_queue.push(Reverse((due, index)));
            }
        }
        if !retry && self.stats.ready_clients < clients {
            bail!(
                "{} of {clients} clients were ready in time",
                self.stats.ready_clients
            );
        }
        Ok(failures)
    }

    /// Runs the event loop until `done` returns true or `time` has passed.
    pub(crate) fn poll_until(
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
    pub(crate) fn poll_for(&mut self, time: Duration) -> Result<()> {
        self.poll_until(time, |_| false)
    }

    /// Iterates over the clients in order of their numbers.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.connections.iter().map(|connection| &connection.client)
    }

    /// Returns the number of clients that lost their connection and the error of the first, or
    /// `None` if none did.
    pub(crate) fn disconnect_summary(&self) -> Option<(usize, String)> {
        let (_, reason) = self.disconnected_clients.first()?;
        Some((self.disconnected_clients.len(), format!("{reason:#}")))
    }

    /// Sends a probe event from the client at `index`; see `Client::encode_latency_probe`.
    pub(crate) fn send_latency_probe(&mut self, index: usize, event: &str, due_at: u64) {
        if self.connections[index].is_open {
            let outcome = self.connections[index].send_latency_probe(event, due_at);
            self.close_on_error(index, outcome);
        }
    }

    /// Polls once, for up to `wait`, and handles all readiness events.
    pub(crate) fn poll_once(&mut self, wait: Duration) -> Result<()> {
        match self.poll.poll(&mut self.poll_events, Some(wait)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        let events = mem::replace(&mut self.poll_events, Events::with_capacity(0));
        for event in &events {
            let Token(index) = event.token();
            let connection = &mut self.connections[index];
            if !connection.is_open {
                continue;
            }
            let read = match event.is_readable() || event.is_error() {
                true => connection.read_until_drained(
                    &mut self.read_buffer,
                    event.is_read_closed(),
                    &self.target_options,
                    &mut self.stats,
                ),
                false => Ok(()),
            };
            let outcome = read.and_then(|()| connection.write_unsent_bytes());
            self.close_on_error(index, outcome);
        }
        self.poll_events = events;
        self.received_event_count
            .store(self.stats.received_events, Ordering::Relaxed);
        Ok(())
    }

    fn close_on_error(&mut self, index: usize, outcome: Result<()>) {
        if let Err(reason) = outcome {
            self.connections[index].close();
            self.disconnected_clients.push((index, reason));
        }
    }

    /// Starts connecting the client at `index`.
    fn open_connection(&self, index: usize, first_attempt_at: u64) -> Result<Connection> {
        let number = self.first_client_number + index;
        let client = Client::new(number, first_attempt_at, &self.target_options);
        let registration = (self.poll.registry(), Token(index));
        Connection::open(
            client,
            number,
            &self.target_options,
            self.tls_config.as_ref(),
            registration,
        )
    }
}

//! All clients, and the one loop that connects, reads and answers for them.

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
    connection::{Connection, READ, tls},
    stats::Tally,
    target::Subject,
};

/// Readiness reports taken in one turn.
const EVENTS: usize = 1024;
/// How often a condition is looked at when nothing arrives.
const TICK: Duration = Duration::from_millis(10);
/// A client that was refused waits so many milliseconds before it tries again, as real ones do.
const RETRY_MS: std::ops::Range<u64> = 100..1000;

/// All clients and what they have seen.
pub(crate) struct Fleet {
    subject: Subject,
    /// Number of the first client.
    first: usize,
    tls: Option<Arc<ClientConfig>>,
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
    pub(crate) tally: Tally,
    /// Events that all clients together have received, for the emitter's thread.
    pub(crate) progress: Arc<AtomicU64>,
    /// Clients lost since they were all ready, with the reason.
    lost: Vec<(usize, Error)>,
}

/// Clients that did not get through at once.
#[derive(Debug, Default)]
pub(crate) struct Refused {
    /// How often one was refused or lost.
    pub(crate) count: u64,
    /// The reason given the first time.
    pub(crate) reason: Option<String>,
}

impl Fleet {
    /// A fleet without clients; [`Fleet::gather`] makes them.
    pub(crate) fn new(subject: &Subject, first: usize) -> Result<Self> {
        Ok(Self {
            tls: subject.ca.as_deref().map(tls).transpose()?,
            subject: subject.clone(),
            first,
            poll: Poll::new()?,
            events: Events::with_capacity(EVENTS),
            connections: Vec::with_capacity(subject.clients),
            buffer: vec![0; READ],
            tally: Tally::default(),
            progress: Arc::default(),
            lost: Vec::new(),
        })
    }

    /// Connects all clients, as many at once as allowed. One that is refused or lost tries again until the time is over;
    /// or if nobody may `retry`, that and a time that is over are failures.
    pub(crate) fn gather(&mut self, retry: bool) -> Result<Refused> {
        let (start, clients) = (Instant::now(), self.subject.clients);
        let mut refused = Refused::default();
        // When which client tries again.
        let mut waiting: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
        while self.tally.ready < clients && start.elapsed() < self.subject.connect_timeout {
            while let Some(&Reverse((due, index))) = waiting.peek()
                && due <= clock::now()
            {
                waiting.pop();
                self.connections[index] = self.open(index, self.connections[index].client.since)?;
            }
            let allowed = self.tally.ready + waiting.len() + self.subject.concurrency;
            while self.connections.len() < clients.min(allowed) {
                let connection = self.open(self.connections.len(), clock::now())?;
                self.connections.push(connection);
            }
            self.turn(TICK)?;
            for (index, reason) in mem::take(&mut self.lost) {
                if !retry {
                    bail!(
                        "a client was lost after {} were ready: {reason:#}",
                        self.tally.ready
                    );
                }
                refused.count += 1;
                refused.reason.get_or_insert_with(|| format!("{reason:#}"));
                self.tally.ready -= usize::from(self.connections[index].client.is_ready());
                let due = clock::now() + fastrand::u64(RETRY_MS) * 1_000_000;
                waiting.push(Reverse((due, index)));
            }
        }
        if !retry && self.tally.ready < clients {
            bail!(
                "{} of {clients} clients were ready in time",
                self.tally.ready
            );
        }
        Ok(refused)
    }

    /// Serves until `done` or for `time` at most.
    pub(crate) fn serve_until(
        &mut self,
        time: Duration,
        mut done: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        let start = Instant::now();
        while !done(self)
            && let Some(left) = time.checked_sub(start.elapsed())
        {
            self.turn(left.min(TICK))?;
        }
        Ok(())
    }

    /// Serves for `time`.
    pub(crate) fn serve_for(&mut self, time: Duration) -> Result<()> {
        self.serve_until(time, |_| false)
    }

    /// All clients, in the order of their numbers.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.connections.iter().map(|connection| &connection.client)
    }

    /// How many clients were lost, with the first one's reason.
    pub(crate) fn losses(&self) -> Option<(usize, String)> {
        let (_, reason) = self.lost.first()?;
        Some((self.lost.len(), format!("{reason:#}")))
    }

    /// Sends a probe's event; see [`Client::ask`].
    pub(crate) fn ask(&mut self, index: usize, event: &str, since: u64) {
        if self.connections[index].is_open {
            let outcome = self.connections[index].ask(event, since);
            self.note(index, outcome);
        }
    }

    /// One wait for readiness and all that follows from it.
    pub(crate) fn turn(&mut self, wait: Duration) -> Result<()> {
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
                    &self.subject,
                    &mut self.tally,
                ),
                false => Ok(()),
            };
            let outcome = read.and_then(|()| connection.write());
            self.note(index, outcome);
        }
        self.events = events;
        self.progress.store(self.tally.events, Ordering::Relaxed);
        Ok(())
    }

    fn note(&mut self, index: usize, outcome: Result<()>) {
        if let Err(reason) = outcome {
            self.connections[index].close();
            self.lost.push((index, reason));
        }
    }

    /// A client's socket on its way; it first tried at `since`.
    fn open(&self, index: usize, since: u64) -> Result<Connection> {
        let number = self.first + index;
        let client = Client::new(number, since, &self.subject);
        let place = (self.poll.registry(), Token(index));
        Connection::open(client, number, &self.subject, self.tls.as_ref(), place)
    }
}

//! The task that holds a sender's parked commands, and starts them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    command::Command,
    footprint::Footprint,
    schedule::{CommandId, Lookup, Pass, Schedule},
};
use crate::{
    byte_permits::{BytePermit, BytePermits},
    handler::BoxFuture,
    hub::{LocalNode, audience::Audience},
    ingress::relay::query::find_audiences,
    recovery::service::AppendPolicy,
};

/// Limit of a sender's parked commands and unconfirmed actions. Beyond it, the sender waits.
const MAX_QUEUE_BYTES: u32 = 8 << 20;

/// Estimated memory of a command apart from its content.
const COMMAND_OVERHEAD_BYTES: usize = 2048;

/// Time for which commands are collected into one lookup. On a fast network, most have started by then.
const LOOKUP_DELAY: Duration = Duration::from_millis(4);

/// The handle of the task, which ends once this is dropped and all commands have finished.
pub(super) struct Queue {
    /// Bounded by `permits`, and by the history's limit of appends in flight.
    input_tx: mpsc::UnboundedSender<(Footprint, Input)>,
    permits: BytePermits,
    queued_commands: TaskTracker,
    unfinished_count: Arc<AtomicUsize>,
}

type Reservation = (BytePermit, MemoryCharge, TaskTrackerToken);

enum Input {
    Command(Command, Reservation),
    /// A command that has started outside the queue.
    InFlight(BoxFuture<()>),
}

enum Completion {
    Command(CommandId),
    Lookup(Lookup, Vec<Audience>),
}

struct Worker {
    node: Arc<LocalNode>,
    append_policy: AppendPolicy,
    schedule: Schedule<(Command, Reservation)>,
    in_flight: FuturesUnordered<BoxFuture<Completion>>,
    lookup_due_at: Option<Instant>,
    unfinished_count: Arc<AtomicUsize>,
}

impl Queue {
    pub(super) fn spawn(node: Arc<LocalNode>, append_policy: AppendPolicy) -> Self {
        let (input_tx, input_rx) = mpsc::unbounded_channel();
        let unfinished_count = Arc::<AtomicUsize>::default();
        let queued_commands = node.hub.queued_commands.clone();
        let worker = Worker {
            node,
            append_policy,
            schedule: Schedule::new(),
            in_flight: FuturesUnordered::new(),
            lookup_due_at: None,
            unfinished_count: unfinished_count.clone(),
        };
        tokio::spawn(worker.run(input_rx));
        Self {
            input_tx,
            queued_commands,
            permits: BytePermits::new(MAX_QUEUE_BYTES),
            unfinished_count,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unfinished_count.load(Ordering::Acquire) == 0
    }

    /// Adds a command, waiting while the queue is full.
    pub(super) async fn push(&self, footprint: Footprint, command: Command) {
        let bytes = COMMAND_OVERHEAD_BYTES + command.content_bytes();
        let reservation = (
            self.permits.acquire(bytes).await,
            MemoryUse::RequestBodies.charge(bytes),
            self.queued_commands.token(),
        );
        self.send(footprint, Input::Command(command, reservation));
    }

    /// Adds a command that is in flight until `finished`.
    pub(super) fn track(&self, footprint: Footprint, finished: BoxFuture<()>) {
        self.send(footprint, Input::InFlight(finished));
    }

    fn send(&self, footprint: Footprint, input: Input) {
        self.unfinished_count.fetch_add(1, Ordering::Relaxed);
        // Fails only if the runtime is stopping. The command's reply channel then closes.
        let _ = self.input_tx.send((footprint, input));
    }
}

impl Worker {
    async fn run(mut self, mut input_rx: mpsc::UnboundedReceiver<(Footprint, Input)>) {
        let (mut is_open, mut wake_at) = (true, None);
        while is_open || !self.schedule.is_empty() {
            // All branches are cancel-safe.
            tokio::select! {
                input = input_rx.recv(), if is_open => match input {
                    Some((footprint, input)) => self.add(footprint, input),
                    None => is_open = false,
                },
                Some(completion) = self.in_flight.next() => self.complete(completion),
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
            while let Ok((footprint, input)) = input_rx.try_recv() {
                self.add(footprint, input);
            }
            while let Some(Some(completion)) = self.in_flight.next().now_or_never() {
                self.complete(completion);
            }
            let pass = self.start_ready_commands().await;
            self.look_up_if_due(pass.needs_lookup);
            wake_at = pass.deadline.into_iter().chain(self.lookup_due_at).min();
        }
    }

    fn add(&mut self, footprint: Footprint, input: Input) {
        match input {
            Input::Command(command, reservation) => {
                self.schedule
                    .park(footprint, (command, reservation), Instant::now())
            }
            Input::InFlight(finished) => {
                let id = self.schedule.insert(footprint, Instant::now());
                self.watch(id, finished, None);
            }
        }
    }

    async fn start_ready_commands(&mut self) -> Pass {
        // One time for the whole pass, in which backpressure may keep completions from being seen.
        let (mut pass, now) = (Pass::default(), Instant::now());
        while let Some(ready) = self.schedule.take_ready(&mut pass, now) {
            if let Some(kind) = ready.timeout {
                self.node.hub.order_timeouts.report(kind);
            }
            let (command, reservation) = ready.command;
            // The history limits the appends in flight.
            let keeps_reservation = !matches!(command, Command::Emit(..));
            match command.start(&self.node, &mut self.append_policy).await {
                Some(finished) => {
                    self.watch(ready.id, finished, keeps_reservation.then_some(reservation))
                }
                None => self.complete(Completion::Command(ready.id)),
            }
        }
        pass
    }

    fn watch(&mut self, id: CommandId, finished: BoxFuture<()>, reservation: Option<Reservation>) {
        self.schedule.on_started(id, Instant::now());
        self.in_flight.push(Box::pin(async move {
            finished.await;
            drop(reservation);
            Completion::Command(id)
        }));
    }

    fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Command(id) => {
                self.schedule.on_finished(id);
                self.unfinished_count.fetch_sub(1, Ordering::Release);
            }
            Completion::Lookup(lookup, audiences) => {
                self.schedule.on_looked_up(&lookup, &audiences)
            }
        }
    }

    fn look_up_if_due(&mut self, is_needed: bool) {
        let now = Instant::now();
        self.lookup_due_at = is_needed.then(|| self.lookup_due_at.unwrap_or(now + LOOKUP_DELAY));
        if self
            .lookup_due_at
            .take_if(|due_at| *due_at <= now)
            .is_some()
        {
            let (node, lookup) = (self.node.clone(), self.schedule.start_lookup());
            // A task, because a future that waits for a mailbox must not stop being polled.
            let recipients = lookup.recipients.clone();
            let task = tokio::spawn(async move { find_audiences(&node, recipients).await });
            self.in_flight.push(Box::pin(
                task.map(|it| Completion::Lookup(lookup, it.unwrap_or_default())),
            ));
        }
    }
}

//! The task that holds a sender's parked commands, and starts them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    MAX_PAUSE,
    command::Command,
    footprint::Footprint,
    lag::LagDetector,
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

/// Delay before early appends are tried again, if the history was full.
const ADMISSION_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Time after which an append leaves the schedule. Nothing waits for it by then, but the node may retry it.
const MAX_APPEND_TIME: Duration = Duration::from_secs(3);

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
    may_append_early: bool,
    lag: LagDetector,
    unfinished_count: Arc<AtomicUsize>,
}

impl Queue {
    pub(super) fn spawn(
        node: Arc<LocalNode>,
        append_policy: AppendPolicy,
        may_append_early: bool,
    ) -> Self {
        let (input_tx, input_rx) = mpsc::unbounded_channel();
        let unfinished_count = Arc::<AtomicUsize>::default();
        let queued_commands = node.hub.sender_queues.commands.clone();
        let worker = Worker {
            may_append_early: may_append_early && node.peers.cluster().is_some(),
            lag: LagDetector::default(),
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
            let waiting_since = self.schedule.parked_since().map(|_| Instant::now());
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
            // Every command that is waited for has a far shorter timeout, so the node was suspended.
            let was_paused = waiting_since.is_some_and(|at| at.elapsed() > MAX_PAUSE);
            if was_paused || self.node.hub.sender_queues.abandoned.is_cancelled() {
                self.abandon_appends();
            }
            let pass = self.start_ready_commands().await;
            let early_at = self.append_early_if_behind().await;
            self.report_lag();
            self.look_up_if_due(pass.needs_lookup);
            wake_at = [pass.deadline, self.lookup_due_at, early_at]
                .into_iter()
                .flatten()
                .min();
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
                self.watch_append(id, finished);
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
            let is_emit = matches!(command, Command::Emit(..));
            match command.start(&self.node, &mut self.append_policy).await {
                // The history limits the appends in flight.
                Some(commit) if is_emit => self.watch_append(ready.id, commit),
                Some(finished) => self.watch(ready.id, finished.map(|()| drop(reservation))),
                None => self.complete(Completion::Command(ready.id)),
            }
        }
        pass
    }

    /// Returns when to try again, if only time has to pass.
    async fn append_early_if_behind(&mut self) -> Option<Instant> {
        let behind_from = self
            .may_append_early
            .then(|| self.schedule.behind_from())??;
        if Instant::now() < behind_from {
            return Some(behind_from);
        }
        let (node, mut commits, mut retry_at) = (&self.node, Vec::new(), None);
        // A wait for admission would delay the commands whose turn has come.
        let is_admitted = |(command, _): &(Command, _)| matches!(command, Command::Emit(planned, _) if node.recovery_service.event_log().can_admit(planned.logged_bytes()));
        for id in self.schedule.find_early_appends() {
            let Some((Command::Emit(planned, _), _)) =
                self.schedule.take_early_append(id, is_admitted)
            else {
                retry_at = Some(Instant::now() + ADMISSION_RETRY_DELAY);
                break;
            };
            commits.extend(
                node.hub
                    .append_early(node, planned, &mut self.append_policy)
                    .await,
            );
        }
        if !commits.is_empty() {
            node.hub
                .sender_queues
                .early_append_count
                .fetch_add(commits.len() as u64, Ordering::Relaxed);
            tokio::spawn(join_all(commits));
        }
        retry_at
    }

    fn abandon_appends(&mut self) {
        for (command, _) in self.schedule.parked_commands() {
            if let Command::Emit(planned, _) = command {
                planned.abandon_appends(&self.node, &self.append_policy);
            }
        }
    }

    fn report_lag(&mut self) {
        let count = &self.node.hub.sender_queues.lagging_count;
        match self
            .lag
            .update(self.schedule.parked_since(), Instant::now())
        {
            Some(true) if count.fetch_add(1, Ordering::Relaxed) == 0 => tracing::warn!(
                reason = "sender_backlog",
                "a sender's commands arrive faster than they can be kept in order; its events are late"
            ),
            Some(false) => _ = count.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    fn watch_append(&mut self, id: CommandId, mut commit: BoxFuture<()>) {
        // An early append has often ended by its turn. The same pass then starts the next command.
        match (&mut commit).now_or_never() {
            Some(()) => self.complete(Completion::Command(id)),
            None => self.watch(id, timeout(MAX_APPEND_TIME, commit)),
        }
    }

    fn watch(&mut self, id: CommandId, finished: impl Future + Send + 'static) {
        self.schedule.on_started(id, Instant::now());
        self.in_flight
            .push(finished.map(move |_| Completion::Command(id)).boxed());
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

//! A shard's loop: commands, timers, flushes, in turns.
//!
//! A turn takes at most `TURN` commands, then flushes what became dirty. After a flush the shard
//! carries out no commands for as long as the flush took, within `REST`; what came meanwhile is
//! taken together. So a single emit leaves without delay, and a flood is joined into fewer system calls.
//!
//! Clients that ask something wait for neither: a flush yields between slices, packets that came
//! meanwhile are read, and what they led to is written before the next slice, or during the rest;
//! waiting would join nothing, as each of them has one answer.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    pin::{Pin, pin},
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, ReadBuf},
    net::TcpStream,
    runtime::{LocalOptions, LocalRuntime},
    sync::{Notify, mpsc, watch},
};

use super::{
    command::{Command, ConnectionKey, Ingress, MAILBOX_CAPACITY, ShardMetrics},
    context::DataPlane,
    inline_delivery::ParkedState,
    state::ShardState,
    state_cell::StateCell,
};
use crate::{
    clock::now_ms, protocol::reason::Reason, random, transport::websocket::DetachedWebSocket,
};

/// Commands taken in one turn: all that can wait.
const MAX_COMMANDS_PER_TURN: usize = MAILBOX_CAPACITY;

/// Connections flushed between two yields.
const FLUSH_SLICE_SIZE: usize = 32;

/// The shortest and the longest rest after a flush.
const COOLDOWN_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(5));

/// How long a drain waits for clients to read why they were closed.
const DRAIN_LINGER: Duration = Duration::from_secs(1);

/// How long a drain waits for clients that are changing over to WebSocket.
const DRAIN_UPGRADE_TIMEOUT: Duration = Duration::from_secs(1);

/// When the control plane is asked again whether it has room.
const BACKLOG_RETRY_DELAY: Duration = Duration::from_millis(2);

/// How often the shard does its chores.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The exit code after a defect of our own, as `sysexits.h` names it.
const EX_SOFTWARE: i32 = 70;

/// Bytes of the buffer that all reads of a shard share.
const READ_BUFFER_BYTES: usize = 64 * 1024;

/// When the shard takes commands again: after a rest as long as the last flush of what commands led
/// to, within `REST`.
struct FlushCooldown {
    until: Instant,
}

impl FlushCooldown {
    fn new(now: Instant) -> Self {
        Self { until: now }
    }

    /// Until when the shard takes no commands.
    fn active_until(&self, now: Instant) -> Option<Instant> {
        (now < self.until).then_some(self.until)
    }

    /// A flush after commands is over.
    fn record_flush(&mut self, began: Instant, ended: Instant) {
        self.until = ended + (ended - began).clamp(COOLDOWN_RANGE.0, COOLDOWN_RANGE.1);
    }
}

/// Serves an accepted connection on its shard until it is a WebSocket there, or ends: what is spoken
/// before is not the shard's.
pub type ServeFn = Arc<dyn Fn(&Rc<Shard>, std::net::TcpStream, SocketAddr, Ingress) + Send + Sync>;

/// A shard on its thread. Local tasks hold it by `Rc`; no borrow outlives a poll.
pub struct Shard {
    /// What it shares with the others.
    pub plane: Arc<DataPlane>,
    serve: ServeFn,
    /// Its number.
    pub index: usize,
    /// What it owns.
    pub state: StateCell,
    /// HTTP requests that are being answered.
    pub requests: Cell<usize>,
    /// WebSockets that are carried to peers.
    tunnels: Cell<usize>,
    /// Over which time clients of peers are to move, once this node drains.
    drain_spread: watch::Sender<Option<Duration>>,
    buffer: RefCell<Box<[u8]>>,
    wake: Arc<Notify>,
}

/// Starts a shard's thread.
pub fn spawn(
    plane: Arc<DataPlane>,
    serve: ServeFn,
    index: usize,
    mailbox: mpsc::Receiver<Command>,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let metrics = plane.shards[index].metrics.clone();
    let parked_state = plane.shards[index].parked_state.clone();
    std::thread::Builder::new()
        .name(format!("shard-{index}"))
        .spawn(move || {
            let runtime = runtime(index, parked_state).expect("a runtime can be made at start");
            // A task of its own: what a runtime blocks on is woken through the kernel, even by its
            // own thread.
            let ended = runtime.block_on(async move {
                let shard = Rc::new(Shard::new(plane, serve, index, metrics));
                tokio::task::spawn_local(shard.run(mailbox)).await
            });
            if ended.is_err() {
                exit_after_panic(index);
            }
        })
}

/// A runtime that lends the state of its thread's shard out for as long as it sleeps.
fn runtime(index: usize, parked_state: Arc<ParkedState>) -> std::io::Result<LocalRuntime> {
    let parked = parked_state.clone();
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_park(move || {
            if let Some(state) = StateCell::current().and_then(|own| own.replace(None)) {
                parked_state.park(state);
            }
        })
        .on_thread_unpark(move || {
            if let Some(own) = StateCell::current() {
                let state = parked.unpark().unwrap_or_else(|| exit_after_panic(index));
                own.replace(Some(state));
            }
        })
        .build_local(LocalOptions::default())
}

/// A shard's connections are lost and their clients would wait: start anew, and soon.
fn exit_after_panic(index: usize) -> ! {
    tracing::error!(index, "a shard has panicked; the process ends");
    std::process::exit(EX_SOFTWARE)
}

impl Shard {
    fn new(
        plane: Arc<DataPlane>,
        serve: ServeFn,
        index: usize,
        metrics: Arc<ShardMetrics>,
    ) -> Self {
        let wake = plane.shards[index].wake.clone();
        let state = StateCell::new(ShardState::new(plane.clone(), index, metrics, wake.clone()));
        Self {
            plane,
            serve,
            index,
            state,
            requests: Cell::new(0),
            tunnels: Cell::new(0),
            drain_spread: watch::Sender::new(None),
            buffer: RefCell::new(vec![0; READ_BUFFER_BYTES].into_boxed_slice()),
            wake,
        }
    }

    async fn run(self: Rc<Self>, mut mailbox: mpsc::Receiver<Command>) {
        let mut commands = Vec::with_capacity(MAX_COMMANDS_PER_TURN);
        let mut cooldown = FlushCooldown::new(Instant::now());
        let mut sweep = Instant::now() + SWEEP_INTERVAL;
        let metrics = self.plane.shards[self.index].metrics.clone();
        // Two, and kept: to set the one that ends next wakes the thread through the kernel, even if
        // it does so itself.
        let mut next_sweep = pin!(tokio::time::sleep_until(sweep.into()));
        let mut alarm = pin!(tokio::time::sleep_until(sweep.into()));
        loop {
            let now = Instant::now();
            let (due, barrier_deadline, sweeps) = {
                let mut state = self.state.borrow_mut();
                (
                    state.tick(now),
                    state.poll_barrier(now),
                    state.needs_sweep(),
                )
            };
            // What comes during a rest is kept for its end; if nothing comes, its end wakes nobody.
            let has_deferred = !commands.is_empty();
            let resume_at = has_deferred.then(|| cooldown.active_until(now).unwrap_or(now));
            let retry_at = self.is_backlogged().then(|| now + BACKLOG_RETRY_DELAY);
            let flush = self.is_dirty().then_some(now);
            let until = [due, barrier_deadline, resume_at, retry_at, flush]
                .into_iter()
                .flatten();
            let until = until.min().filter(|until| !sweeps || *until < sweep);
            {
                let mut state = self.state.borrow_mut();
                state.sleeps_until = until.unwrap_or(sweep);
                // A task that panicked at its work has left it so.
                state.in_step = false;
            }
            if let Some(until) = until
                && (alarm.is_elapsed() || alarm.deadline() > until.into())
            {
                alarm.as_mut().reset(until.into());
            }
            tokio::select! {
                biased;
                // Cancel-safe: what is not received stays in the mailbox.
                count = mailbox.recv_many(&mut commands, MAX_COMMANDS_PER_TURN), if !has_deferred => {
                    if count == 0 {
                        return;
                    }
                }
                () = self.wake.notified() => {}
                () = &mut alarm, if until.is_some() => {}
                () = &mut next_sweep, if sweeps => {}
            }
            self.state.borrow_mut().holds_commands = !commands.is_empty();
            let is_cooling_down =
                |now| cooldown.active_until(now).is_some() && !metrics.take_urgent();
            let runs_commands = !commands.is_empty() && !is_cooling_down(Instant::now());
            if runs_commands {
                self.run_commands(&mut commands, &mut mailbox).await;
                self.state.borrow_mut().holds_commands = false;
            }
            self.state.borrow_mut().deliver_batch();
            let now = Instant::now();
            if sweeps && now >= sweep {
                self.state.borrow_mut().sweep(now, now_ms());
                sweep = now + SWEEP_INTERVAL;
                next_sweep.as_mut().reset(sweep.into());
            }
            if self.is_dirty() {
                self.flush().await;
                if runs_commands {
                    cooldown.record_flush(now, Instant::now());
                }
            } else {
                // Clients were closed instead.
                self.state.borrow_mut().unflushed_emit_times.clear();
            }
            {
                let mut state = self.state.borrow_mut();
                state.submit_record_releases();
                state.drain_job_backlog();
                state.metrics.publish(&state.counters);
            }
            if !mailbox.is_empty() {
                // Others have their turn, too. Without this the next wait gives it to them.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Carries out commands: those that were kept, and those that have come since.
    async fn run_commands(
        self: &Rc<Self>,
        commands: &mut Vec<Command>,
        mailbox: &mut mpsc::Receiver<Command>,
    ) {
        while commands.len() < MAX_COMMANDS_PER_TURN
            && let Ok(command) = mailbox.try_recv()
        {
            commands.push(command);
        }
        for command in commands.drain(..) {
            self.handle(command);
            if self.state.borrow().needs_early_flush() {
                // Others may act during a flush: nothing may wait to be delivered.
                self.state.borrow_mut().deliver_batch();
                self.flush().await;
            }
        }
    }

    fn is_backlogged(&self) -> bool {
        !self.state.borrow().job_backlog.is_empty()
    }

    fn is_dirty(&self) -> bool {
        !self.state.borrow().dirty.is_empty()
    }

    async fn flush(&self) {
        let dirty = self.state.borrow_mut().begin_flush();
        for slice in dirty.chunks(FLUSH_SLICE_SIZE) {
            self.state.borrow_mut().flush_slice(slice);
            if dirty.len() > FLUSH_SLICE_SIZE {
                tokio::task::yield_now().await;
                self.state.borrow_mut().flush_replies();
            }
        }
        self.state.borrow_mut().end_flush(dirty);
    }

    fn handle(self: &Rc<Self>, command: Command) {
        let mut state = self.state.borrow_mut();
        if !matches!(command, Command::Emit(_)) {
            state.deliver_batch();
        }
        match command {
            Command::Accept(stream, peer, ingress) => {
                drop(state);
                (self.serve)(self, stream, peer, ingress);
            }
            Command::Adopt { sid, websocket } => {
                drop(state);
                self.adopt(&sid, *websocket);
            }
            Command::Poll { sid, reply } => state.poll(&sid, reply),
            Command::PollAborted { sid } => state.handle_poll_aborted(&sid),
            Command::Post { sid, body, reply } => state.post(&sid, body, reply),
            Command::Emit(emit) => state.batch_emit(&emit),
            Command::Effects {
                socket,
                effects,
                snapshot_id,
            } => match snapshot_id {
                None => state.apply_effects(socket, effects),
                Some(number) => state.finish_snapshot(socket, number, effects),
            },
            Command::ClientCommands { server, commands } => {
                let joins = commands
                    .iter()
                    .any(|(_, client_command)| client_command.may_join_rooms());
                state.apply_client_commands(server, commands);
                if joins {
                    state.metrics.end_join();
                }
            }
            Command::Run(callback) => callback(&mut state),
            Command::Drain { spread, done } => {
                drop(state);
                tokio::task::spawn_local(self.clone().drain(spread, done));
            }
        }
    }

    /// A WebSocket for a polling connection of this shard.
    pub fn adopt(self: &Rc<Self>, sid: &str, websocket: DetachedWebSocket) {
        let adopted = self.state.borrow_mut().adopt(sid, websocket);
        if let Some((key, id)) = adopted {
            self.spawn_reader(key, id);
        }
    }

    /// Starts the task that reads a WebSocket.
    pub fn spawn_reader(self: &Rc<Self>, key: ConnectionKey, id: u64) {
        let shard = self.clone();
        tokio::task::spawn_local(std::future::poll_fn(move |cx| shard.poll_read(key, id, cx)));
    }

    /// Reads from a stream into the shared buffer and looks at what came; `None` at its end.
    pub async fn read_once<T>(
        &self,
        stream: &mut TcpStream,
        inspect: impl Fn(&[u8]) -> T,
    ) -> Option<T> {
        let read = std::future::poll_fn(|cx| {
            let mut buffer = self.buffer.borrow_mut();
            let mut buffer = ReadBuf::new(&mut buffer);
            let read = Pin::new(&mut *stream).poll_read(cx, &mut buffer);
            read.map(|read| {
                (read.is_ok() && !buffer.filled().is_empty()).then(|| inspect(buffer.filled()))
            })
        });
        read.await
    }

    fn poll_read(&self, key: ConnectionKey, id: u64, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = self.buffer.borrow_mut();
        let mut state = self.state.borrow_mut();
        state.step(|state| state.poll_websocket(key, id, cx, &mut buffer))
    }

    /// Works for a client whose connection a peer holds; `None` if the client has to move before.
    pub async fn run_proxied<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.wait_for_drain_turn() => None,
        }
    }

    /// The same for a WebSocket, whose end a drain waits for. What is under way in the middle of a
    /// frame cannot be ended better: its client sees a connection that was lost, and comes back
    /// elsewhere.
    pub async fn run_tunnel(&self, work: impl Future<Output = ()>) {
        self.tunnels.set(self.tunnels.get() + 1);
        self.run_proxied(work).await;
        self.tunnels.set(self.tunnels.get() - 1);
    }

    /// Ready once the node drains and it is the turn of one client, which is drawn by lot.
    async fn wait_for_drain_turn(&self) {
        let mut drain_spread = self.drain_spread.subscribe();
        let spread = match drain_spread.wait_for(Option::is_some).await {
            Ok(spread) => spread.unwrap_or_default(),
            Err(_) => return std::future::pending().await,
        };
        let jitter = f64::from(u32::from_ne_bytes(random::bytes())) / f64::from(u32::MAX);
        tokio::time::sleep(spread.mul_f64(jitter)).await;
    }

    /// Closes all connections, spread over a time; tells when the last one is gone.
    async fn drain(self: Rc<Self>, spread: Duration, done: tokio::sync::oneshot::Sender<()>) {
        self.drain_spread.send_replace(Some(spread));
        let keys = self.state.borrow().connection_keys();
        let pause = spread.checked_div(keys.len() as u32).unwrap_or_default();
        let started = tokio::time::Instant::now();
        for (nth, key) in keys.into_iter().enumerate() {
            // Timers have a resolution of a millisecond: close what is due by now.
            let due = started + pause * nth as u32;
            if due > tokio::time::Instant::now() + Duration::from_millis(1) {
                tokio::time::sleep_until(due).await;
            }
            // One that breaks off in the midst of its upgrade would notice by its heartbeat only.
            if !self.state.borrow_mut().is_upgrading(key) {
                self.state.borrow_mut().close(key, Reason::ShuttingDown);
            }
        }
        let until = Instant::now() + DRAIN_UPGRADE_TIMEOUT;
        while self.state.borrow_mut().has_upgrades() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let closing = {
            let mut state = self.state.borrow_mut();
            for key in state.connection_keys() {
                state.close(key, Reason::ShuttingDown);
            }
            state.closing_websockets.clone()
        };
        while self.tunnels.get() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let linger = async {
            closing.wait_until_closed().await;
            while self.requests.get() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = tokio::time::timeout(DRAIN_LINGER, linger).await;
        let _ = done.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cooldown_equals_flush_duration_within_bounds() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut cooldown = FlushCooldown::new(start);
        assert_eq!(cooldown.active_until(start), None);
        cooldown.record_flush(start, start);
        assert_eq!(cooldown.active_until(start), Some(at(1)));
        cooldown.record_flush(at(10), at(13));
        assert_eq!(cooldown.active_until(at(13)), Some(at(16)));
        assert_eq!(cooldown.active_until(at(16)), None);
        cooldown.record_flush(at(20), at(60));
        assert_eq!(cooldown.active_until(at(60)), Some(at(65)));
    }
}

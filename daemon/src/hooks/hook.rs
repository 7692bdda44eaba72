//! One URL of an application, and what waits for it.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use serde_json::{
    json,
    value::{RawValue, to_raw_value},
};
use tokio::sync::{Notify, oneshot};

use super::{
    CONNECT, DISCONNECT,
    batching::Pace,
    client::{Caller, Trouble},
    connections::{End, Phase, Stay, Stays, Who},
    metrics::Figures,
    queue::{self, Full, Queue},
    response::HookAnswer,
    wire::Said,
};
use crate::{
    clock::now_ms,
    config,
    handler::{Effect, SocketContext, SocketView, Way},
    protocol::reason::Reason,
    relay::Relay,
};

/// How many timeouts a client may wait for its turn to be let in, while others are answered.
const TO_COME_IN: u32 = 20;

/// The same for what it asks when it is in: it may have given up.
const TO_BE_ANSWERED: u32 = 3;

/// One URL, and what waits for it.
pub(crate) struct Hook {
    settings: config::Hook,
    /// What it is called where people see it: its URL without secrets, and unlike all others.
    name: String,
    pub(super) caller: Caller,
    queue: Mutex<Queue<Waiting>>,
    /// How much it is asked at once.
    pace: Mutex<Pace>,
    /// Notified when something may be sent.
    pub(super) changed: Notify,
    pub(super) stays: Stays,
    /// The way to other nodes, once it is there.
    pub(super) relay: OnceLock<Arc<Relay>>,
    /// The number of the last event.
    last: AtomicU64,
    pub(crate) figures: Figures,
}

/// What a client waits to be answered with, or why there is nothing.
pub(crate) type Answered = Result<HookAnswer, Trouble>;

/// What becomes of an answer.
pub(super) type Reply = Box<dyn FnOnce(Answered) -> Vec<Effect> + Send>;

/// An event on its way.
pub(super) struct Waiting {
    pub(super) said: Said,
    /// What it is in order with: its socket, or its user where it is about who is there.
    pub(super) lane: Arc<str>,
    pub(super) since: Instant,
    /// How many timeouts it may wait to be sent, while others are answered.
    pub(super) timeouts: u32,
    /// Whether it has waited too long for that.
    pub(super) is_late: bool,
    /// What must be written before it may be said.
    pub(super) written: Option<oneshot::Receiver<()>>,
    /// The way back to its client, if there is one.
    pub(super) way: Option<oneshot::Receiver<Way>>,
    pub(super) reply: Reply,
}

/// What is asked.
pub(crate) struct Question {
    /// The event's name.
    pub(crate) event: String,
    /// Its arguments.
    pub(crate) args: Vec<Box<RawValue>>,
    /// The rooms that it is about, if it is about some.
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client waits for an answer.
    pub(crate) ack: bool,
}

impl queue::Event for Waiting {
    fn bytes(&self) -> usize {
        /// What an event takes besides.
        const FRAME: usize = 256;
        let args = self.said.args.iter().map(|arg| arg.get().len());
        FRAME + args.sum::<usize>()
    }
}

impl Waiting {
    /// One that nobody waits for but who replies.
    pub(super) fn new(said: Said, reply: Reply) -> Self {
        Self {
            lane: said.socket.clone(),
            said,
            since: Instant::now(),
            timeouts: TO_BE_ANSWERED,
            is_late: false,
            written: None,
            way: None,
            reply,
        }
    }
}

impl Hook {
    /// One of a configuration; `others` are the names that are taken.
    pub(super) fn new(settings: &config::Hook, others: &[String]) -> Result<Self, String> {
        let shown = settings.url.to_string();
        let numbered = (2..).map(|number| format!("{shown} ({number})"));
        let mut names = std::iter::once(shown.clone()).chain(numbered);
        let name = names.find(|name| !others.contains(name));
        let caller = Caller::new(settings);
        let caller = caller.map_err(|why| format!("the hook {shown}: {why}"))?;
        Ok(Self {
            settings: settings.clone(),
            name: name.expect("numbers do not end"),
            caller,
            queue: Mutex::new(Queue::new(settings.ordered)),
            pace: Mutex::new(Pace::new(settings.timeout, Instant::now())),
            changed: Notify::new(),
            stays: Stays::default(),
            relay: OnceLock::new(),
            last: AtomicU64::new(now_ms() * 1000),
            figures: Figures::default(),
        })
    }

    /// What it is called: where it is, without what is secret of that.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Where it is. What the store has begins with it.
    pub(super) fn url(&self) -> &str {
        self.settings.url.expose()
    }

    /// How many events wait to be sent.
    pub(crate) fn waiting(&self) -> usize {
        self.queue().waiting()
    }

    /// Asks about a client. `reply` says what becomes of the answer.
    pub(crate) fn ask(
        &self,
        context: &mut SocketContext<'_>,
        question: Question,
        reply: impl FnOnce(Answered) -> Vec<Effect> + Send + 'static,
    ) -> Result<(), Full> {
        let said = self.said(&context.socket, question);
        self.send(context, Waiting::new(said, Box::new(reply)), false)
    }

    pub(super) fn wants(&self, namespace: &str, event: &str) -> bool {
        self.settings.namespace == namespace && self.settings.wants(event)
    }

    /// Asks whether a client may come in, or back.
    pub(super) fn arrives(
        self: &Arc<Self>,
        context: &mut SocketContext<'_>,
        reply: impl FnOnce(Answered) -> Vec<Effect> + Send + 'static,
    ) {
        let socket = &context.socket;
        let returns = socket.recovered;
        let about = json!({
            "recovered": returns,
            "transport": socket.transport.name(),
            "ip": socket.handshake.ip,
        });
        let question = Question {
            event: CONNECT.to_owned(),
            args: to_raw_value(&about).into_iter().collect(),
            rooms: Vec::new(),
            ack: false,
        };
        let said = self.said(socket, question);
        let (id, seq) = (said.socket.clone(), said.seq);
        let waiting = |reply: Reply| Waiting {
            timeouts: TO_COME_IN,
            ..Waiting::new(said, reply)
        };
        // There are no more of these than clients.
        let sent = if self.wants(socket.namespace, DISCONNECT) {
            let hook = self.clone();
            let mut waiting = waiting(Box::new(move |answer| {
                hook.decided(&id, seq, &answer);
                reply(answer)
            }));
            let who = who(socket, seq);
            let mut stays = self.stays.state();
            if !returns {
                let relay = self.relay.get();
                let is_alone = relay.is_some_and(|relay| relay.cluster().is_none());
                for (end, others) in stays.overtaken(&who, is_alone) {
                    self.tell(&end, others);
                }
            }
            if stays.is_telling(&who) {
                waiting.lane = lane(&who, socket.id);
            }
            let stay = Stay {
                who,
                connection: Some(socket.connection.clone()),
                is_known: returns,
                phase: Phase::InFlight,
            };
            waiting.written = Some(stays.came(self.url(), socket.id, stay));
            let sent = self.send(context, waiting, true);
            drop(stays);
            self.stays.written.notify_one();
            sent
        } else {
            self.send(context, waiting(Box::new(reply)), true)
        };
        if sent.is_err() {
            context.ask(Effect::PutOff);
        }
    }

    /// A client has come in, over which this hook does not decide.
    pub(super) fn came(&self, socket: &SocketView<'_>) {
        let stay = Stay {
            who: who(socket, self.next()),
            connection: Some(socket.connection.clone()),
            is_known: socket.recovered,
            phase: Phase::In,
        };
        drop(self.stays.state().came(self.url(), socket.id, stay));
        self.stays.written.notify_one();
    }

    /// A client has gone, perhaps for a moment.
    pub(super) fn went(&self, socket: &SocketView<'_>, reason: Reason) {
        self.stays.went(socket, reason);
    }

    /// The application has said whether a client may come in, or nothing.
    fn decided(&self, socket: &Arc<str>, seq: u64, answer: &Answered) {
        let is_strange = match answer {
            Ok(answer) => answer.refuse.is_some(),
            Err(trouble) => trouble.is_unheard(),
        };
        match answer {
            _ if is_strange => self.stays.forget(self.url(), socket, seq),
            Ok(_) => self.stays.let_in(socket, seq),
            // It may have taken the client for one that is in, and hears of the end.
            Err(_) => {}
        }
    }

    /// Tells of an end that has begun to be told. Its id is the same each time. Who calls this has the lock
    /// of the stays, so that what is told next of the user comes after it.
    pub(super) fn tell(self: &Arc<Self>, end: &End, others: bool) {
        let said = Said {
            id: format!("{}:{}:end", end.socket, end.who.seq),
            seq: self.next(),
            event: DISCONNECT.to_owned(),
            socket: end.socket.clone(),
            user: end.who.user.clone(),
            namespace: end.who.namespace.clone(),
            args: to_raw_value(end.reason).into_iter().collect(),
            rooms: Vec::new(),
            ack: false,
            others: Some(others),
        };
        let lane = lane(&end.who, &end.socket);
        let (hook, end) = (self.clone(), end.clone());
        let reply: Reply = Box::new(move |answer| {
            match answer {
                Ok(_) => hook.stays.told(hook.url(), &end),
                Err(_) => hook.stays.untold(&end),
            }
            Vec::new()
        });
        let waiting = Waiting {
            lane,
            timeouts: TO_COME_IN,
            ..Waiting::new(said, reply)
        };
        // It is full only when the node ends: the next run tells of it.
        let _ = self.push(waiting, true);
    }

    /// Whether events of a socket's own wait or are under way.
    pub(super) fn has_events_of(&self, socket: &str) -> bool {
        self.queue().has(socket)
    }

    fn send(
        &self,
        context: &mut SocketContext<'_>,
        waiting: Waiting,
        must: bool,
    ) -> Result<(), Full> {
        let (lend, way) = oneshot::channel();
        let way = Some(way);
        self.push(Waiting { way, ..waiting }, must)?;
        context.ask(Effect::Lend(Box::new(|way| drop(lend.send(way)))));
        Ok(())
    }

    pub(super) fn push(&self, waiting: Waiting, must: bool) -> Result<(), Full> {
        let lane = waiting.lane.clone();
        self.queue().push(&lane, waiting, must)?;
        self.changed.notify_one();
        Ok(())
    }

    pub(super) fn said(&self, socket: &SocketView<'_>, question: Question) -> Said {
        let seq = self.next();
        Said {
            id: format!("{}:{seq}", socket.id),
            seq,
            event: question.event,
            socket: socket.id.clone(),
            user: socket.user.cloned(),
            namespace: socket.namespace.clone(),
            args: question.args,
            rooms: question.rooms,
            ack: question.ack,
            others: None,
        }
    }

    /// The number of the next event.
    fn next(&self) -> u64 {
        self.last.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, Queue<Waiting>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn who(socket: &SocketView<'_>, seq: u64) -> Who {
    Who {
        user: socket.user.cloned(),
        namespace: socket.namespace.clone(),
        seq,
    }
}

/// The lane of what is told of a user's being there; no socket is called so.
fn lane(who: &Who, socket: &Arc<str>) -> Arc<str> {
    match &who.user {
        Some(user) => format!("{}\n{user}", who.namespace).into(),
        None => socket.clone(),
    }
}

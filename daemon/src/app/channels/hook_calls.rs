//! What an application decides by its hooks: events that no channel answers, who may subscribe, and what
//! subscribers get first.

use std::sync::Arc;

use serde_json::{json, value::RawValue};

use super::{
    Channels,
    params::{Chosen, Failure, Params, Wanted},
    reply::{error_event, raw, refused},
    snapshot::{Reads, Taken},
    stored::{Told, tell},
    subscribe::{Outcome, gone, user_of},
};
use crate::{
    config::Channel,
    event::shown,
    handler::{BoxFuture, ClientEvent, Effect, SocketContext},
    hooks::{Answered, Full, Hook, HookAnswer, Hooks, Question, Refused, Trouble},
    protocol::socket::RESERVED_NAMES,
};

/// Where a subscriber's snapshot comes from.
pub(super) enum First {
    /// Documents of the application.
    Reads(Reads),
    /// A hook, which is asked by this event.
    Hook(Hooks, Arc<Hook>, String),
}

impl First {
    /// The snapshot of what was joined, taken once it is polled: then the client is in the rooms.
    pub(super) fn of(
        self,
        context: &SocketContext<'_>,
        joined: &[String],
        rooms: &[Arc<str>],
    ) -> BoxFuture<Result<Taken, Failure>> {
        match self {
            Self::Reads(mut reads) => {
                reads.only(joined);
                Box::pin(reads.take())
            }
            Self::Hook(hooks, hook, event) => {
                let question = Question {
                    event,
                    args: vec![raw(&joined)],
                    rooms: rooms.to_vec(),
                    ack: true,
                };
                let answer = hooks.snapshot(&hook, &context.socket, question);
                Box::pin(async move {
                    let answer = answer.await.map_err(|trouble| unanswered(&trouble))?;
                    if let Some(refused) = answer.refuse {
                        return Err(failure(refused));
                    }
                    let snapshot = answer.snapshot.unwrap_or(RawValue::NULL.to_owned());
                    Ok(("snapshot", snapshot))
                })
            }
        }
    }
}

impl Channels {
    /// Sends an event to the hook that answers it; false if there is none.
    pub(super) fn pass_on(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<bool, Failure> {
        let (name, ack) = (&*event.event.name, event.ack);
        // Only the node itself says these.
        if RESERVED_NAMES.contains(&name) || name.starts_with("snapshot:") {
            return Ok(false);
        }
        let Some(hook) = self.hooks.that_wants(context.socket.namespace, name) else {
            return Ok(false);
        };
        let args = event.event.args.iter().map(|arg| (*arg).to_owned());
        let question = Question {
            event: name.to_owned(),
            args: shown(args, event.attachments),
            rooms: Vec::new(),
            ack: ack.is_some(),
        };
        let reply = move |answer: Answered| {
            let answer = match answer {
                Ok(HookAnswer {
                    refuse: Some(refused),
                    ..
                }) => Err(failure(refused)),
                Ok(answer) => Ok(answer.ack),
                Err(trouble) => Err(unanswered(&trouble)),
            };
            match (answer, ack) {
                (Ok(args), Some(id)) => vec![acknowledge(id, args)],
                (Ok(_), None) => Vec::new(),
                (Err(failure), ack) => vec![refusal(&failure, ack)],
            }
        };
        hook.ask(context, question, reply).map_err(too_much)?;
        Ok(true)
    }

    /// Where the snapshot of a channel comes from, if it has one.
    pub(super) fn first(
        &self,
        context: &SocketContext<'_>,
        called: &str,
        channel: &Channel,
        wanted: &[Wanted],
    ) -> Option<First> {
        let event = format!("snapshot:{called}");
        if let Some(hook) = self.hooks.that_wants(context.socket.namespace, &event) {
            return Some(First::Hook(self.hooks.clone(), hook.clone(), event));
        }
        let snapshots = self.snapshots.as_ref()?;
        let reads = snapshots.reads(channel, &user_of(context), wanted)?;
        Some(First::Reads(reads))
    }

    /// Subscribes to what was chosen, once the hook that decides over it allows that.
    pub(super) fn ask_to_subscribe(
        &self,
        context: &mut SocketContext<'_>,
        called: &str,
        channel: &Channel,
        params: &Params,
        chosen: Chosen,
        told: Told,
    ) -> Result<Outcome, Failure> {
        let event = format!("subscribe:{called}");
        let hook = self.hooks.that_wants(context.socket.namespace, &event);
        // A request without a valid value is refused here, and is no question for the hook.
        let Some(hook) = hook.filter(|_| !chosen.wanted.is_empty() || chosen.rejected.is_empty())
        else {
            return self.subscribe(context, called, channel, chosen, told.ack());
        };
        let rooms = chosen.wanted.iter().flat_map(|wanted| &wanted.rooms);
        let question = Question {
            event,
            args: vec![raw(params)],
            rooms: rooms.cloned().collect(),
            ack: told.ack().is_some(),
        };
        let asked = self.pending.begin(context.socket.id);
        let (channels, called) = (self.clone(), called.to_owned());
        let then = move |context: &mut SocketContext<'_>| {
            let mut chosen = chosen;
            let was_left = |wanted: &Wanted| wanted.rooms.iter().any(|room| asked.was_left(room));
            chosen.wanted.retain(|wanted| !was_left(wanted));
            let now = channels.channels.now();
            let channel = now.get(&called).ok_or_else(|| gone(&called));
            let outcome = channel.and_then(|channel| {
                channels.subscribe(context, &called, channel, chosen, told.ack())
            });
            tell(context, &called, outcome, told);
        };
        let reply = move |answer: Answered| match answer.map(|answer| answer.refuse) {
            Ok(None) => vec![Effect::Decide(Box::new(then))],
            Ok(Some(refused)) => vec![refusal(&failure(refused), told.ack())],
            Err(trouble) => vec![refusal(&unanswered(&trouble), told.ack())],
        };
        hook.ask(context, question, reply).map_err(too_much)?;
        Ok(Outcome::Later)
    }

    /// What becomes of a client that a hook does not want.
    pub(super) fn turn_away(refused: Refused) -> Effect {
        let Refused { code, message } = refused;
        let message = match &*message {
            "" => "refused".to_owned(),
            _ => message,
        };
        Effect::Refuse {
            message,
            data: raw(&json!({ "code": code })),
        }
    }
}

fn acknowledge(id: u64, args: Vec<Box<RawValue>>) -> Effect {
    Effect::Ack {
        id,
        args,
        attachments: Vec::new(),
    }
}

/// How a client learns that an event has failed.
fn refusal(failure: &Failure, ack: Option<u64>) -> Effect {
    match ack {
        Some(id) => acknowledge(id, vec![refused(failure)]),
        None => Effect::Emit(error_event(failure)),
    }
}

fn failure(refused: Refused) -> Failure {
    Failure::new(refused.code, refused.message)
}

fn unanswered(trouble: &Trouble) -> Failure {
    let message = match trouble {
        Trouble::Late => "the application did not answer in time; what became of this is not known",
        _ => "the application cannot be reached now; try again",
    };
    Failure::new("unavailable", message)
}

fn too_much(_: Full) -> Failure {
    Failure::new(
        "unavailable",
        "too many events wait for the application; try again",
    )
}

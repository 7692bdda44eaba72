//! Emits: one, or a batch of them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesOrdered};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    Api,
    emit_command::Command,
    error::ApiRefusal,
    fields,
    idempotency::{Claim, Ticket, Waiter},
    response::JsonAnswer,
    trading_routes,
};
use crate::{
    event::shown,
    handler::BoxFuture,
    hub::{Accepted, Responses, order::Order, publish::Begun},
    relay::AskedAll,
};

/// Emits in one batch.
const MAX_BATCH: usize = 1000;

/// What an emit comes to.
pub(super) type Outcome = Result<JsonAnswer, ApiRefusal>;

/// An emit that was taken in and waits for its answer.
enum Sent {
    Begun(Begun),
    Asked(AskedAll),
}

/// How far an emit has come.
enum Stage {
    /// To its end.
    Known(Outcome),
    /// It waits for its answer.
    Sent(Sent, Option<Ticket>),
    /// It waits for that of another with its idempotency key.
    Second(Box<Command>, Waiter),
}

/// The answer to an emit that asked for no acknowledgements.
#[derive(Serialize)]
struct Taken {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kept: Option<bool>,
}

/// The answer to an emit that asked for acknowledgements.
#[derive(Serialize)]
struct Acknowledged<'a> {
    responses: Vec<Box<RawValue>>,
    missing: Vec<Arc<str>>,
    /// Nodes that did not tell their clients' answers.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unreachable: &'a [Arc<str>],
}

/// The idempotency key of an item in a batch or a stream, from that of the request.
pub(super) fn item_key(key: Option<&str>, index: usize) -> Option<String> {
    key.map(|key| format!("{key}#{index}"))
}

/// Handles one emit. `key` is its idempotency key, unless the body has an `id`.
pub(super) async fn one(api: &Arc<Api>, key: Option<String>, body: &[u8]) -> Outcome {
    let stage = take_in(api, &mut Order::default(), key, body).await;
    outcome(api.clone(), stage).await
}

/// A list of emits, in its order. One that fails does not stop the others.
pub(super) async fn batch(api: &Arc<Api>, key: Option<&str>, body: &[u8]) -> Outcome {
    let text = fields::text(body)?;
    let items: Vec<&RawValue> = match serde_json::from_str(text) {
        Ok(items) => items,
        Err(error) if error.is_data() => {
            return Err(ApiRefusal::params("the body must be a list of emits"));
        }
        Err(error) => return Err(fields::not_json(&error)),
    };
    if items.len() > MAX_BATCH {
        let len = items.len();
        let message = format!("the list has {len} emits; it may have {MAX_BATCH}");
        return Err(ApiRefusal::params(message));
    }
    let mut waiting = FuturesOrdered::new();
    let mut order = Order::default();
    for (index, item) in items.into_iter().enumerate() {
        waiting
            .push_back(begin(api, &mut order, item_key(key, index), item.get().as_bytes()).await);
    }
    let mut results = Vec::with_capacity(waiting.len());
    while let Some(outcome) = waiting.next().await {
        results.push(line(outcome));
    }
    let mut body = br#"{"results":["#.to_vec();
    body.extend(results.join(&b","[..]));
    body.extend(b"]}");
    Ok(JsonAnswer::new(hyper::StatusCode::ACCEPTED, body))
}

/// An outcome as one JSON value among others.
pub(super) fn line(outcome: Outcome) -> Bytes {
    match outcome {
        Ok(answer) => answer.body,
        Err(refusal) => refusal.value().to_string().into(),
    }
}

/// Takes an emit in: those begun later in its order come after it. The future gives the answer; if
/// it is dropped, the emit still takes place.
pub(super) async fn begin(
    api: &Arc<Api>,
    order: &mut Order,
    key: Option<String>,
    body: &[u8],
) -> BoxFuture<Outcome> {
    let stage = take_in(api, order, key, body).await;
    Box::pin(outcome(api.clone(), stage))
}

async fn take_in(api: &Api, order: &mut Order, key: Option<String>, body: &[u8]) -> Stage {
    let by_path = |path: &str, body: &[u8]| trading_routes::by_path(api, path, body);
    match Command::parse(body, by_path) {
        Ok(mut command) => {
            command.request.id = command.request.id.or(key);
            start(api, order, command).await
        }
        Err(refusal) => Stage::Known(Err(refusal)),
    }
}

/// Emits what was read already.
pub(super) async fn perform(api: &Arc<Api>, command: Command) -> Outcome {
    let stage = start(api, &mut Order::default(), command).await;
    outcome(api.clone(), stage).await
}

async fn start(api: &Api, order: &mut Order, command: Command) -> Stage {
    let ticket = match claim(api, &command) {
        None => None,
        Some(Claim::First(ticket)) => Some(ticket),
        Some(Claim::Answered(answer)) => return Stage::Known(Ok(answer)),
        Some(Claim::Wait(first)) => return Stage::Second(Box::new(command), first),
    };
    match send(api, order, command).await {
        Ok(sent) => Stage::Sent(sent, ticket),
        Err(refusal) => Stage::Known(Err(refusal)),
    }
}

async fn outcome(api: Arc<Api>, stage: Stage) -> Outcome {
    let outcome = match stage {
        Stage::Known(outcome) => outcome,
        Stage::Sent(sent, ticket) => finish(sent, ticket).await,
        // Seldom, and as large as a whole emit.
        Stage::Second(command, first) => Box::pin(second(&api, *command, first)).await,
    };
    api.counts.emit(&outcome);
    outcome
}

/// A repeat that came while the first was under way; if that fails, this one takes its place.
async fn second(api: &Api, command: Command, mut first: Waiter) -> Outcome {
    // What its emitter has said since does not wait for it.
    let mut order = Order::default();
    loop {
        if let Some(answer) = first.wait().await {
            return Ok(answer);
        }
        match claim(api, &command) {
            Some(Claim::Answered(answer)) => return Ok(answer),
            Some(Claim::Wait(other)) => first = other,
            Some(Claim::First(ticket)) => {
                return finish(send(api, &mut order, command).await?, Some(ticket)).await;
            }
            None => return finish(send(api, &mut order, command).await?, None).await,
        }
    }
}

fn claim(api: &Api, command: &Command) -> Option<Claim> {
    let id = command.request.id.as_deref()?;
    Some(api.repeats.claim(id, Instant::now()))
}

async fn send(api: &Api, order: &mut Order, command: Command) -> Result<Sent, ApiRefusal> {
    let node = &*api.node;
    Ok(match command.ack {
        None => Sent::Begun(node.hub().begin_in(node, order, command.request).await?),
        Some(timeout) => {
            let asked = node.relay().ask(node, order, command.request, timeout);
            Sent::Asked(asked.await?)
        }
    })
}

async fn finish(sent: Sent, ticket: Option<Ticket>) -> Outcome {
    let answer = match sent {
        Sent::Begun(begun) => taken(begun.kept().await?),
        Sent::Asked(asked) => {
            let (responses, silent) = asked.answered().await;
            acknowledged(responses, &silent)
        }
    };
    if let Some(ticket) = ticket {
        ticket.settle(answer.clone(), Instant::now());
    }
    Ok(answer)
}

fn taken(accepted: Accepted) -> JsonAnswer {
    let Accepted { id, history } = accepted;
    let offset = history.and_then(|kept| kept.offset);
    JsonAnswer::accepted(&Taken {
        id,
        offset: offset.map(|offset| offset.encode()),
        copies: history.map(|kept| kept.copies),
        kept: history.map(|kept| kept.kept),
    })
}

fn acknowledged(responses: Responses, silent: &[Arc<str>]) -> JsonAnswer {
    let Responses { responses, missing } = responses;
    let responses = responses
        .iter()
        .map(|(_, args, attachments)| argument(args, attachments))
        .collect();
    JsonAnswer::ok(&Acknowledged {
        responses,
        missing,
        unreachable: silent,
    })
}

/// The argument of an acknowledgement: the first, as `emitWithAck` gives it, or null.
fn argument(args: &str, attachments: &[Bytes]) -> Box<RawValue> {
    let args: Vec<&RawValue> = serde_json::from_str(args).unwrap_or_default();
    let first = args.first().copied().unwrap_or(RawValue::NULL);
    let shown = shown([first.to_owned()], attachments);
    shown.into_iter().next().expect("one comes of one")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_argument_of_an_acknowledgement_counts() {
        let argument =
            |args: &str, attachments: &[Bytes]| argument(args, attachments).get().to_owned();
        assert_eq!(argument("[]", &[]), "null");
        let first = r#"{"a" :1,"b":["\ud83d",1e999,0.10]}"#;
        assert_eq!(argument(&format!("[{first},2]"), &[]), first);
        let args = r#"[[{"_placeholder":true,"num":1},{"a":{"_placeholder":true,"num":0}},"x"]]"#;
        let attachments = [Bytes::from_static(b"zero"), Bytes::from_static(b"one")];
        let expected = r#"[{"base64":"b25l"},{"a":{"base64":"emVybw=="}},"x"]"#;
        assert_eq!(argument(args, &attachments), expected);
    }
}

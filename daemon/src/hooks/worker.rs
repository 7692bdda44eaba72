//! The tasks of hooks: events become requests, and answers become effects.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream};
use tidings_storage::Store;
use tokio::{sync::Semaphore, task::JoinSet};

use super::{
    Answered, Hook, Waiting, actions::Effects, batching::InFlight, client::Trouble, disconnects,
    queue::QueueSize, response, wire,
};
use crate::{hub::Local, relay::Relay};

/// What the tasks need of the node.
pub(super) type Parts = (Arc<Local>, Arc<Relay>);

/// How long events are gathered while others are under way.
const GATHERED: Duration = Duration::from_millis(5);

/// Requests at once for events that could not be answered together.
const APART: usize = 4;

/// Requests that are under way at once.
const REQUESTS: usize = 32;

/// How often the log has a count of what fails again and again.
const MINUTE: Duration = Duration::from_secs(60);

/// Answers by the ids of their events.
type Answers = Result<response::Answers, Trouble>;

/// Whoever still waits for an answer learns that there will be none.
struct Closing<'a>(&'a [Arc<Hook>]);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        for hook in self.0 {
            let given_up = hook.queue().close();
            drop(given_up);
        }
    }
}

/// Does the work of all hooks.
pub(super) async fn run(hooks: &[Arc<Hook>], store: &Store, (local, relay): Parts) {
    if hooks.is_empty() {
        return;
    }
    let _closing = Closing(hooks);
    let rows = match store.stays().await {
        Ok(rows) => rows,
        Err(error) => {
            tracing::error!(%error, "hooks are not told of connections that ended with the last run");
            Vec::new()
        }
    };
    let changes = disconnects::load(hooks, &rows);
    if !changes.is_empty()
        && let Err(error) = store.note_stays(changes).await
    {
        tracing::warn!(%error, "what former hooks have left could not be taken over");
    }
    let work = hooks.iter().map(|hook| {
        let _ = hook.relay.set(relay.clone());
        let effects = Effects(local.clone());
        async {
            tokio::join!(
                call(hook, effects),
                disconnects::write(hook, store),
                disconnects::tell(hook, &local, &relay),
                count(hook)
            )
        }
    });
    join_all(work).await;
}

/// Sends what waits.
async fn call(hook: &Arc<Hook>, effects: Effects) {
    let places = Arc::new(Semaphore::new(REQUESTS));
    let mut requests = JoinSet::new();
    loop {
        hook.changed.notified().await;
        while hook.queue().is_ready() {
            let is_calling = places.available_permits() < REQUESTS;
            if is_calling && hook.waiting() < hook.pace().most(Instant::now()) {
                tokio::time::sleep(GATHERED).await;
            }
            let Ok(place) = places.clone().acquire_owned().await else {
                return;
            };
            let now = Instant::now();
            let most = hook.pace().most(now);
            let is_late = |event: &Waiting| hook.pace().is_late(event.since, event.timeouts, now);
            let mut events = hook.queue().take(most, is_late);
            for event in &mut events {
                event.is_late = is_late(event);
            }
            let (hook, effects) = (hook.clone(), effects.clone());
            requests.spawn(async move {
                send(&hook, &effects, events).await;
                drop(place);
            });
            while requests.try_join_next().is_some() {}
        }
    }
}

/// Sends some events in one request, and does what the answers say.
async fn send(hook: &Hook, effects: &Effects, mut events: Vec<Waiting>) {
    for written in events.iter_mut().filter_map(|event| event.written.take()) {
        // If it cannot be written, the node has other worries.
        let _ = written.await;
    }
    // Each lane's stand next to one another.
    let mut lanes: Vec<Vec<Waiting>> = Vec::new();
    for event in events {
        match lanes.last_mut() {
            Some(lane) if lane.iter().any(|it| it.lane == event.lane) => lane.push(event),
            _ => lanes.push(vec![event]),
        }
    }
    let mut answers = ask(hook, body(lanes.iter().flatten())).await;
    let is_spoilt = matches!(&answers, Err(trouble) if trouble.is_of_content());
    if is_spoilt && lanes.len() > 1 {
        // One client's event may have done it, and the others are not to suffer.
        let apart: Vec<_> = lanes.iter().map(body).collect();
        let apart = apart.into_iter().map(|body| ask(hook, body));
        let apart: Vec<_> = stream::iter(apart).buffered(APART).collect().await;
        let works = lanes.into_iter().zip(apart);
        let works = works
            .map(|(events, mut answers)| finish(hook, effects, answered(events, &mut answers)));
        join_all(works).await;
        return;
    }
    let works = lanes.into_iter();
    let works: Vec<_> = works.map(|events| answered(events, &mut answers)).collect();
    join_all(
        works
            .into_iter()
            .map(|events| finish(hook, effects, events)),
    )
    .await;
}

/// The events of one lane, each with its answer.
fn answered(events: Vec<Waiting>, answers: &mut Answers) -> Vec<(Waiting, Answered)> {
    let events = events.into_iter().map(|event| {
        let answer = match answers {
            _ if event.is_late => Err(Trouble::Busy),
            Ok(answers) => {
                let answer = answers.remove(&event.said.id).transpose();
                answer
                    .map(Option::unwrap_or_default)
                    .map_err(Trouble::Answer)
            }
            Err(trouble) => Err(trouble.clone()),
        };
        (event, answer)
    });
    events.collect()
}

/// Deals with the answers to one lane's events, in order.
async fn finish(hook: &Hook, effects: &Effects, events: Vec<(Waiting, Answered)>) {
    let done = QueueSize::of(events.iter().map(|(event, _)| event));
    let Some(lane) = events.first().map(|(event, _)| event.lane.clone()) else {
        return;
    };
    for (event, answer) in events {
        settle(hook, effects, event, answer).await;
    }
    hook.queue().done(&lane, done);
    hook.changed.notify_one();
}

/// What is sent of some events: those that have not waited too long, if there are any; and how many.
fn body<'a>(events: impl IntoIterator<Item = &'a Waiting>) -> Option<(Bytes, usize)> {
    let events = events.into_iter().filter(|event| !event.is_late);
    let events: Vec<_> = events.map(|event| &event.said).collect();
    let count = events.len();
    (count > 0).then(|| (wire::request(events), count))
}

/// Asks, and notes whether there was an answer.
async fn ask(hook: &Hook, body: Option<(Bytes, usize)>) -> Answers {
    let Some((body, events)) = body else {
        return Ok(response::Answers::new());
    };
    let at = Instant::now();
    let answers = hook
        .caller
        .ask(&body, || hook.pace().patience(events))
        .await;
    let (asked, now) = (InFlight { at, events }, Instant::now());
    match &answers {
        Ok(_) => hook.pace().answered(asked, now),
        Err(Trouble::Late) => hook.pace().late(asked, now),
        Err(Trouble::Away { .. }) => hook.pace().away(),
        Err(_) => {}
    }
    let wrong = answers.iter().flat_map(|answers| answers.values());
    let wrong = wrong.filter_map(|answer| answer.as_ref().err()).next();
    let wrong = wrong.cloned().map(Trouble::Answer);
    let trouble = answers.as_ref().err().or(wrong.as_ref());
    hook.figures.asked(hook.name(), trouble);
    answers
}

/// Does what an answer asks for, and then answers the client.
async fn settle(hook: &Hook, effects: &Effects, event: Waiting, mut answer: Answered) {
    let Waiting {
        said,
        since,
        way,
        reply,
        ..
    } = event;
    let way = match way {
        Some(way) => way.await.ok(),
        None => None,
    };
    if let Ok(answer) = &mut answer {
        let wishes = std::mem::take(&mut answer.wishes);
        effects.carry_out(hook, &said, way.as_ref(), wishes).await;
    }
    let figures = &hook.figures;
    let counter = match answer {
        Ok(_) => &figures.answered,
        Err(_) => &figures.unanswered,
    };
    counter.fetch_add(1, Relaxed);
    let effects = reply(answer);
    if let Some(way) = way.filter(|_| !effects.is_empty()) {
        way.send(effects).await;
    }
    figures.took.took(since.elapsed());
}

/// Has the log say how often things fail.
async fn count(hook: &Hook) {
    loop {
        tokio::time::sleep(MINUTE).await;
        hook.figures.minute(hook.name(), hook.stays.lost());
    }
}

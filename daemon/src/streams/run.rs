//! One stream on this node: does what [`Reader`] decides, and tells it how that went.

use std::{sync::Arc, time::Duration};

use tidings_storage::mongo::{LeaseKeep, LeaseRow, Token};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    pump::{Pump, StreamContext},
    reader::{Action, Input, Keep, Lease, Ms, Reader, Terms, Version, Written},
};
use crate::{hub::Local, ids, shard::context::Phase};

/// Answers that may wait for the loop, which takes them at once.
const ANSWERS: usize = 64;

/// How often it is looked whether the node leaves.
const LOOK: Duration = Duration::from_millis(100);

/// What is done for one stream.
struct Runner {
    context: Arc<StreamContext>,
    begun: Instant,
    answers: mpsc::Sender<Input<Token>>,
    /// Until when this node may emit.
    until: watch::Sender<Instant>,
    pump: Option<Pump>,
    /// The place of the last opening, and how often the stream was opened there before.
    opened_at: Option<(Option<Token>, u32)>,
}

/// Reads a stream, as far as it is this node's, until the node leaves.
pub(crate) async fn run(context: StreamContext) {
    let context = Arc::new(context);
    let local = context.local.clone();
    if !is_ready(&local).await {
        return;
    }
    let (answers, mut told) = mpsc::channel(ANSWERS);
    let begun = Instant::now();
    let mut runner = Runner {
        context: context.clone(),
        begun,
        answers,
        until: watch::Sender::new(begun),
        pump: None,
        opened_at: None,
    };
    // Tells this start of this node from all others.
    let name = format!("{}/{}", local.name(), ids::emit());
    let mut reader = Reader::new(name, Terms::default(), runner.now());
    let mut input = Input::Tick;
    let (mut leaves, mut position) = (false, None);
    while !reader.is_over() {
        let read_before = reader.fence();
        let mut actions = reader.handle(input, runner.now());
        if !leaves && local.is_draining() {
            leaves = true;
            actions.extend(reader.handle(Input::Leave, runner.now()));
        }
        let until = reader.until().unwrap_or(0);
        runner.until.send_replace(runner.at(until));
        for action in actions {
            runner.act(action);
        }
        tell(&context, read_before, reader.fence());
        if position.as_ref() != reader.token() {
            position = reader.token().cloned();
            context
                .figures
                .set_position(position.as_ref().and_then(Token::unix_seconds));
        }
        let due = reader.next().map(|at| runner.at(at));
        let look = Instant::now() + LOOK;
        let due = due.map_or(look, |due| due.min(look));
        // Both are cancel-safe.
        input = tokio::select! {
            answer = told.recv() => answer.unwrap_or(Input::Tick),
            () = tokio::time::sleep_until(due) => Input::Tick,
        };
    }
}

/// Waits until emits reach all of the cluster; false if the node leaves before.
async fn is_ready(local: &Local) -> bool {
    while local.phase() == Phase::Starting || local.peers.is_joining() {
        tokio::time::sleep(LOOK).await;
        if local.is_draining() {
            return false;
        }
    }
    true
}

fn missed(context: &StreamContext) {
    context.figures.lose();
    tracing::error!(
        stream = context.stream.name,
        collection = context.stream.collection,
        "changes were missed: MongoDB does not tell them any more (its oplog is too short for how \
         long nobody read them, or one is larger than 16 MB); the stream goes on from now"
    );
}

fn tell(context: &StreamContext, before: Option<i64>, after: Option<i64>) {
    if before == after {
        return;
    }
    let stream = &context.stream.name;
    match after {
        Some(fence) => tracing::info!(stream, fence, "this node reads the stream"),
        None => tracing::info!(stream, "this node reads the stream no more"),
    }
}

impl Runner {
    fn now(&self) -> Ms {
        self.begun.elapsed().as_millis() as Ms
    }

    fn at(&self, ms: Ms) -> Instant {
        self.begun + Duration::from_millis(ms)
    }

    fn act(&mut self, action: Action<Token>) {
        let stream = format!("stream:{}", self.context.stream.name);
        let mongo = self.context.mongo.clone();
        match action {
            Action::Look => self.answer(async move {
                let row = mongo.lease(&stream).await;
                Input::Seen(row.ok().map(lease))
            }),
            Action::Claim { from, claim } => self.answer(async move {
                let from = (from.fence, from.beat);
                let claimed = mongo.claim_lease(&stream, from, &claim).await;
                Input::Claimed(match claimed {
                    Ok(Some(row)) => Written::Done(lease(row)),
                    Ok(None) => Written::Refused,
                    Err(_) => Written::Unknown,
                })
            }),
            Action::Keep(keep) => self.answer(async move {
                let kept = mongo.keep_lease(&stream, row(keep)).await;
                Input::Kept(match kept {
                    Ok(true) => Written::Done(()),
                    Ok(false) => Written::Refused,
                    Err(_) => Written::Unknown,
                })
            }),
            Action::Open { opening, token } => {
                let same_place = self.opened_at.take().filter(|(last, _)| *last == token);
                let start = (
                    token,
                    same_place.map_or(0, |(_, retries)| retries.saturating_add(1)),
                );
                self.opened_at = Some(start.clone());
                self.pump = Some(Pump::start(
                    self.context.clone(),
                    opening,
                    start,
                    self.until.subscribe(),
                    self.answers.clone(),
                ));
            }
            Action::Finish => {
                if let Some(pump) = &self.pump {
                    pump.finish();
                }
            }
            Action::Close => self.pump = None,
            Action::Missed => missed(&self.context),
        }
    }

    fn answer(&self, work: impl Future<Output = Input<Token>> + Send + 'static) {
        let answers = self.answers.clone();
        tokio::spawn(async move {
            let answer = work.await;
            // The loop has ended: nobody needs it.
            let _ = answers.send(answer).await;
        });
    }
}

fn lease(row: LeaseRow) -> Lease<Token> {
    Lease {
        version: Version {
            fence: row.fence,
            beat: row.beat,
        },
        holder: row.holder,
        free: row.free,
        token: row.token,
        done: row.done,
    }
}

fn row(keep: Keep<Token>) -> LeaseKeep {
    LeaseKeep {
        fence: keep.fence,
        done: keep.done,
        lost: keep.lost,
        free: keep.free,
        token: keep.token,
    }
}

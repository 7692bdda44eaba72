//! Presence across nodes: each peer is told of the users here until it has heard all, and the clients
//! here are told who comes and goes anywhere.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde_json::{json, value::to_raw_value};

use super::{
    Relay,
    rpc::{Question, ask_some},
};
use crate::{
    event::{EmitRequest, Event},
    hub::Local,
    random,
    room_index::{Heard, Page, Person, Presence, Told},
};

/// How often a peer is asked what it knows though nothing has changed: it may have taken this node for dead.
const CHECK: Duration = Duration::from_secs(2);

/// Changes that come together are sent together.
const TOGETHER: Duration = Duration::from_millis(20);

/// How long a peer may take to answer.
const ANSWER: Duration = Duration::from_secs(1);

impl Relay {
    /// Tells peers and clients, for as long as the node lives.
    pub async fn tell_presence(&self, local: Arc<Local>) {
        tokio::join!(tell(&local), self.share(&local));
    }

    /// Tells the peers who is here, each in its own time.
    async fn share(&self, local: &Local) {
        let presence = &local.board.presence;
        let boot = u64::from_ne_bytes(random::bytes());
        let mut peers: HashMap<Arc<str>, Listener> = HashMap::new();
        let mut answers = FuturesUnordered::new();
        loop {
            // All are cancel-safe.
            tokio::select! {
                () = presence.moved.notified() => tokio::time::sleep(TOGETHER).await,
                () = tokio::time::sleep(CHECK) => {}
                Some((peer, answer)) = answers.next() => {
                    if let Some(listener) = peers.get_mut(&peer) {
                        listener.answered(answer);
                    }
                }
            }
            let Some(cluster) = self.cluster() else {
                presence.heard_by_all(u64::MAX);
                continue;
            };
            let live = cluster.peers();
            presence.only(&live);
            peers.retain(|peer, _| live.contains(peer));
            for peer in live {
                let listener = peers.entry(peer.clone()).or_default();
                let Some(page) = listener.next(presence) else {
                    continue;
                };
                let question = Question::Presence {
                    node: local.name().to_owned(),
                    boot,
                    page,
                };
                answers.push(async move {
                    let asked = std::slice::from_ref(&peer);
                    let (known, _) = ask_some::<u64>(cluster, asked, &question, ANSWER).await;
                    (peer, known.first().copied())
                });
            }
            // Whoever comes later hears all that there is.
            let by_all = peers.values().map(|listener| listener.heard.upto).min();
            presence.heard_by_all(by_all.unwrap_or(u64::MAX));
        }
    }
}

/// A peer that is told who is here.
#[derive(Default)]
struct Listener {
    heard: Heard,
    /// Up to which number it is being told.
    asked: Option<u64>,
    /// Until when it is left alone if there is nothing new.
    quiet: Option<Instant>,
    /// Whether it made nothing of the last, and is left alone in any case.
    is_stuck: bool,
}

impl Listener {
    /// What it is to hear now.
    fn next(&mut self, presence: &Presence) -> Option<Page> {
        let is_quiet = self.quiet.is_some_and(|until| until > Instant::now());
        if self.asked.is_some() || self.is_stuck && is_quiet {
            return None;
        }
        let (page, heard) = presence.page(self.heard);
        let is_new = !page.changes.is_empty() || page.after != self.heard.upto;
        if !is_new && (is_quiet || page.upto == 0) {
            return None;
        }
        self.heard = heard;
        self.asked = Some(page.upto);
        Some(page)
    }

    /// It says up to which number it knows the users here; nothing if it is silent.
    fn answered(&mut self, known: Option<u64>) {
        let asked = self.asked.take();
        let has_moved = known.is_some_and(|known| Some(known) == asked || known != self.heard.upto);
        self.is_stuck = !has_moved;
        self.quiet = Some(Instant::now() + CHECK);
        self.heard.upto = known.unwrap_or(self.heard.upto);
    }
}

/// Tells the clients who comes and goes.
async fn tell(local: &Local) {
    let presence = &local.board.presence;
    loop {
        let next = match presence.due(Instant::now()) {
            Ok(told) => {
                emit(local, told).await;
                continue;
            }
            Err(next) => next,
        };
        let changed = presence.changed.notified();
        match next {
            Some(next) => {
                let _ = tokio::time::timeout_at(next.into(), changed).await;
            }
            None => changed.await,
        }
    }
}

/// Tells the clients of this node.
async fn emit(local: &Local, told: Told) {
    let of = |who: Person, name| {
        let arg = json!({ "room": who.room, "user": who.user });
        (who.room, who.namespace, name, arg)
    };
    let (room, namespace, name, arg) = match told {
        Told::Joined(who) => of(who, "presence:join"),
        Told::Left(who) => of(who, "presence:leave"),
        Told::Here {
            socket,
            namespace,
            room,
            count,
            users,
        } => {
            let arg = json!({ "room": room, "count": count, "users": users });
            (socket, namespace, "presence:here", arg)
        }
    };
    let request = EmitRequest {
        namespace: namespace.to_string(),
        rooms: vec![room.to_string()],
        except: Vec::new(),
        event: Event {
            name: name.to_owned(),
            args: vec![to_raw_value(&arg).expect("it is plain JSON")],
            attachments: Vec::new(),
        },
        volatile: false,
        id: None,
        local: true,
    };
    if let Err(error) = local.hub.emit(local, request).await {
        tracing::debug!(%error, "nobody was told who is there");
    }
}

//! What nodes ask each other, and how it is answered. JSON, so that nodes of neighbouring versions
//! understand each other; none of it is on the way of an emit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tidings_cluster::{Cluster, Peer};
use tidings_storage::{Revocation, Session};

use super::{Relay, replication::SyncRequest};
use crate::{
    hub::Local,
    room_index::Page,
    shard::target::{Act, Target},
};

/// How long a peer may take to answer what is not about clients' acknowledgements.
const ANSWER: Duration = Duration::from_secs(3);

/// A question to a peer about its own clients and sessions, never passed on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// The sockets of a target.
    Sockets(Target),
    /// How many sockets a target has, and the first of them.
    Page {
        target: Target,
        after: Option<String>,
        limit: usize,
    },
    /// The rooms of a namespace and their sizes.
    Rooms { namespace: String },
    /// Do something with the sockets of a target.
    Act { target: Target, act: Act },
    /// The session of this id, if it is a good one.
    Session { id: String },
    /// A request of replication.
    Sync(SyncRequest),
    /// A session was made, or given another end. From or to a release that does not replicate.
    Made(Session),
    /// Sessions have ended. From or to a release that does not replicate.
    Revoked(Vec<Revocation>),
    /// The last values of conflated rooms, by namespace and name.
    Latest { rooms: Vec<(String, String)> },
    /// Somebody looks by the admin UI: what is there to see?
    Watch,
    /// What is shown to those who look is not all right any more.
    LookAgain,
    /// An event for this node's handler.
    ServerEvent {
        event: String,
        args: Vec<Box<RawValue>>,
    },
    /// Which users came and went in rooms with presence. The answer is the number up to which they are known.
    Presence { node: String, boot: u64, page: Page },
    /// The acknowledgements of an emit that was forwarded.
    Collect {
        from: String,
        call: u64,
        patience_ms: u64,
    },
}

impl Relay {
    /// Answers a peer.
    pub(super) async fn answer_question(&self, from: &Peer, question: Bytes) -> Bytes {
        match (serde_json::from_slice(&question), self.local()) {
            // The store is there before the rest of the node.
            (Ok(Question::Sync(request)), _) => self.respond(&from.name, request).await,
            (Ok(question), Some(local)) => self.answer_locally(local, question).await,
            // Nothing is no answer; the peer counts this node as silent.
            _ => Bytes::new(),
        }
    }

    async fn answer_locally(&self, local: Arc<Local>, question: Question) -> Bytes {
        let hub = &local.hub;
        match question {
            Question::Sync(_) => Bytes::new(),
            Question::Sockets(target) => encode(&hub.sockets(target).await),
            Question::Page {
                target,
                after,
                limit,
            } => encode(&hub.sockets_page(target, after, limit).await),
            Question::Rooms { namespace } => encode(&hub.rooms(&namespace).await),
            Question::Act { target, act } => {
                let count = hub.act(target, act).await;
                self.peers.all_known().await;
                encode(&count)
            }
            Question::Session { id } => self.show_session(&id).await,
            Question::Made(session) => encode(&self.take_session(session).await),
            Question::Revoked(revocations) => {
                match self.take_revocations(&local, revocations).await {
                    Some(count) => encode(&count),
                    None => Bytes::new(),
                }
            }
            Question::Latest { rooms } => encode(&super::latest_values::values(&local, rooms)),
            Question::Watch => match self.watch_here().await {
                Some(sockets) => encode(&sockets),
                None => Bytes::new(),
            },
            Question::LookAgain => {
                self.look_again_here().await;
                encode(&())
            }
            Question::ServerEvent { event, args } => {
                encode(&local.handler.server_event(&event, &args))
            }
            Question::Presence { node, boot, page } => {
                encode(&local.board.presence.hear(&node, boot, page))
            }
            Question::Collect {
                from,
                call,
                patience_ms,
            } => {
                let patience = Duration::from_millis(patience_ms);
                encode(&self.calls.collected(&from, call, patience).await)
            }
        }
    }
}

/// Asks all live peers; returns the answers that could be read and the names of the silent.
pub(super) async fn ask_every<T: DeserializeOwned>(
    cluster: &Cluster,
    question: &Question,
) -> (Vec<T>, Vec<Arc<str>>) {
    ask_some(cluster, &cluster.peers(), question, ANSWER).await
}

/// Asks some peers; returns the answers that could be read and the names of the silent.
pub(super) async fn ask_some<T: DeserializeOwned>(
    cluster: &Cluster,
    peers: &[Arc<str>],
    question: &Question,
    patience: Duration,
) -> (Vec<T>, Vec<Arc<str>>) {
    let answers = cluster.ask_all(peers, encode(question), patience).await;
    let mut silent: Vec<Arc<str>> = answers.missing.into_iter().map(|(name, _)| name).collect();
    let mut read = Vec::new();
    for (name, answer) in answers.answers {
        match serde_json::from_slice(&answer) {
            Ok(answer) => read.push(answer),
            Err(_) => silent.push(name),
        }
    }
    silent.sort();
    (read, silent)
}

/// As it travels.
pub(super) fn encode(value: &impl Serialize) -> Bytes {
    // None of these types has keys or values that JSON cannot take.
    serde_json::to_vec(value)
        .map(Bytes::from)
        .unwrap_or_default()
}

/// The rooms of several nodes, each with the sum of its members.
pub(super) fn add_rooms(into: &mut BTreeMap<Arc<str>, usize>, more: BTreeMap<Arc<str>, usize>) {
    for (room, members) in more {
        *into.entry(room).or_default() += members;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, proptest};
    use tidings_bounds::{json, within};

    use super::*;

    proptest! {
        #[test]
        fn whatever_comes_takes_little_memory(
            fields in json(&["target", "act", "rooms", "limit", "namespace", "id", "page", "args", "event", "Push", "records", "Records", "windows"]),
            kind in "(Sockets|Page|Rooms|Act|Session|Made|Revoked|Latest|ServerEvent|Presence|Sync)"
                .prop_map(|kind| format!("{{\"{kind}\":")),
        ) {
            let question = kind + &fields + "}";
            within(60, question.as_bytes(), || {
                serde_json::from_str::<Question>(&question).is_ok()
            });
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "request")
            .assert_round_trip::<Question>()
            .assert_covers::<Act>()
            .assert_covers::<Target>()
            .assert_covers::<SyncRequest>();
    }
}

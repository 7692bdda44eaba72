//! Questions to all shards, and acts of operators on sockets and rooms.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tidings_history::slots::RecordOwner;
use tokio::sync::oneshot;

use super::Hub;
use crate::shard::{command::Command, state::ShardState, target::EndedSessionOwners};

pub use crate::shard::target::{SocketAction, SocketInfo, Target};

impl Hub {
    /// The sockets of a target, by id.
    pub async fn sockets(&self, target: Target) -> Vec<SocketInfo> {
        let target = Arc::new(target);
        let inspect = move |state: &mut ShardState| state.list_sockets(&target);
        let mut sockets: Vec<SocketInfo> = self
            .query_shards(inspect)
            .await
            .into_iter()
            .flatten()
            .collect();
        sockets.sort_by(|a, b| (&a.id, &a.namespace).cmp(&(&b.id, &b.namespace)));
        sockets
    }

    /// How many sockets a target has, and at least the first `limit` of them, by id, after `after`;
    /// all that there are, if fewer.
    pub async fn sockets_page(
        &self,
        target: Target,
        after: Option<String>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let (target, after) = (Arc::new(target), after.map(Arc::<str>::from));
        let inspect =
            move |state: &mut ShardState| state.list_sockets_page(&target, after.as_deref(), limit);
        let (mut count, mut sockets) = (0, Vec::new());
        for (found, page) in self.query_shards(inspect).await {
            count += found;
            sockets.extend(page);
        }
        sockets.sort_by(|a, b| a.id.cmp(&b.id));
        (count, sockets)
    }

    /// The rooms of a namespace and how many sockets are in each, by name.
    pub async fn rooms(&self, namespace: &str) -> BTreeMap<Arc<str>, usize> {
        let Some(namespace) = self.room_index.namespaces.find(namespace) else {
            return BTreeMap::new();
        };
        let mut all = BTreeMap::new();
        for rooms in self
            .query_shards(move |state| state.count_rooms(namespace))
            .await
        {
            for (room, members) in rooms {
                *all.entry(room).or_default() += members;
            }
        }
        all
    }

    /// Does something with the sockets of a target; returns how many there were. A socket that has
    /// joined a recoverable room is fed it by then, unless that takes long.
    pub async fn socket_action(&self, target: Target, act: SocketAction) -> usize {
        const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
        let (target, act) = (Arc::new(target), Arc::new(act));
        let results = self
            .query_shards(move |state| state.apply_action(&target, &act))
            .await;
        let (counts, pending_commits): (Vec<usize>, Vec<Vec<_>>) = results.into_iter().unzip();
        let committed = futures_util::future::join_all(pending_commits.into_iter().flatten());
        let _ = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
        counts.into_iter().sum()
    }

    /// Ends the sockets that live under these sessions; returns how many there were.
    pub async fn end_sessions(&self, user: &str, sessions: Vec<String>) -> usize {
        let (user, sessions): (Arc<str>, Arc<[String]>) = (user.into(), sessions.into());
        self.query_shards(move |state| state.end_sessions(&user, &sessions))
            .await
            .into_iter()
            .sum()
    }

    /// Tells the sockets that live under a session its new end.
    pub async fn renew_session(&self, user: &str, session: &str, expires_ms: u64) {
        let (user, session): (Arc<str>, Arc<str>) = (user.into(), session.into());
        self.query_shards(move |state| state.renew_session(&user, &session, expires_ms))
            .await;
    }

    /// Ends the sockets that live under any of some sessions, and tells those under others their new
    /// ends: each shard looks at all its sockets once.
    pub async fn apply_session_changes(
        &self,
        ended: EndedSessionOwners,
        new_expiries: HashMap<String, u64>,
    ) {
        if ended.is_empty() && new_expiries.is_empty() {
            return;
        }
        let (ended, new_expiries) = (Arc::new(ended), Arc::new(new_expiries));
        self.query_shards(move |state| state.apply_session_changes(&ended, &new_expiries))
            .await;
    }

    /// The sessions that sockets of this node live under.
    pub async fn live_sessions(&self) -> HashSet<Arc<str>> {
        let live = self.query_shards(|state| state.live_sessions()).await;
        live.into_iter().flatten().collect()
    }

    /// Closes the connection that held a recovery record, because another one has taken it over.
    pub(crate) async fn close_record_owner(&self, owner: RecordOwner) {
        self.query_shards(move |state| state.close_record_owner(owner))
            .await;
    }

    /// Asks every shard; a shard that is gone does not answer.
    pub async fn query_shards<T: Send + 'static>(
        &self,
        query: impl Fn(&mut ShardState) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let mut waiting = Vec::with_capacity(self.shards.len());
        for shard in self.shards.iter() {
            let (reply, response) = oneshot::channel();
            let query = query.clone();
            let run_query = move |state: &mut ShardState| {
                let _ = reply.send(query(state));
            };
            if shard.mailbox.send(Command::run(run_query)).await.is_ok() {
                waiting.push(response);
            }
        }
        let mut responses = Vec::with_capacity(waiting.len());
        for response in waiting {
            responses.extend(response.await);
        }
        responses
    }
}

//! Queries across all shards, and changes to the sessions of their sockets.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use tidings_common::claims::Claims;
use tidings_history::slots::RecoveryRecordOwner;
use tidings_storage::{Revocation, Session};
use tokio::sync::oneshot;

use super::Hub;
use crate::handler::SocketContext;
use crate::shard::{
    command::Command,
    state::ShardState,
    target::{NewUserByEndedSession, UserPage, UserPageQuery},
};

pub use crate::shard::target::{SocketAction, SocketInfo, SocketSelector};

impl Hub {
    /// Starts a check of each of these users' logins that the application has confirmed.
    pub async fn recheck_logins(&self, users: Arc<[Arc<str>]>) {
        self.query_shards(move |state| state.recheck_logins(&users))
            .await;
    }

    /// Applies reloaded settings to all sockets. Returns the number of memberships that have ended.
    pub async fn apply_settings(&self) -> usize {
        let mut ended_count = 0;
        for task in self.query_shards(ShardState::start_applying_settings).await {
            // A task is cancelled only when its shard stops.
            ended_count += task.await.unwrap_or_default();
        }
        ended_count
    }

    /// Calls `decide` as a handler for each connected socket of a namespace.
    pub async fn call_for_each_socket(
        &self,
        namespace: Arc<str>,
        decide: impl Fn(&mut SocketContext<'_>) + Clone + Send + Sync + 'static,
    ) {
        self.query_shards(move |state| state.call_for_each_socket(&namespace, &decide))
            .await;
    }

    /// Returns the sockets that match `target`, sorted by id.
    pub async fn list_sockets(&self, target: SocketSelector) -> Vec<SocketInfo> {
        let target = Arc::new(target);
        let inspect = move |state: &mut ShardState| state.queries().list_sockets(&target);
        let mut sockets: Vec<SocketInfo> = self
            .query_shards(inspect)
            .await
            .into_iter()
            .flatten()
            .collect();
        sockets.sort_by(|a, b| (&a.id, &a.namespace).cmp(&(&b.id, &b.namespace)));
        sockets
    }

    /// Returns the number of matching sockets, and a sorted page with at least the first `limit`
    /// ids after `after`, or all of them if there are fewer.
    pub async fn list_sockets_page(
        &self,
        target: SocketSelector,
        after: Option<String>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let (target, after) = (Arc::new(target), after.map(Arc::<str>::from));
        let find =
            move |state: &mut ShardState| state.find_sockets_page(&target, after.as_deref(), limit);
        // Every shard offers a whole page, so first choose among their ids.
        let (mut count, mut chosen, find_ids) = (0, Vec::new(), find.clone());
        for (shard, (found, ids)) in self
            .query_shards(move |state| (state.index, find_ids(state)))
            .await
        {
            count += found;
            chosen.extend(ids.into_iter().map(|(id, key)| (id, shard, key)));
        }
        if chosen.len() > limit {
            chosen.select_nth_unstable_by(limit, |a, b| a.0.cmp(&b.0));
            chosen.truncate(limit);
        }
        let (chosen_count, chosen) = (chosen.len(), Arc::new(chosen));
        let describe = move |state: &mut ShardState| {
            let own = chosen.iter().filter(|(_, shard, _)| *shard == state.index);
            state
                .queries()
                .describe_sockets(own.map(|(_, _, key)| *key))
        };
        let mut pages = self.query_shards(describe).await;
        if pages.iter().map(Vec::len).sum::<usize>() < chosen_count {
            // Sockets have left meanwhile, and a short page would pass for the last one.
            let find_and_describe = move |state: &mut ShardState| {
                let keys = find(state).1.into_iter().map(|(_, key)| key);
                state.queries().describe_sockets(keys)
            };
            pages = self.query_shards(find_and_describe).await;
        }
        let mut sockets: Vec<_> = pages.into_iter().flatten().collect();
        sockets.sort_by(|a, b| a.id.cmp(&b.id));
        (count, sockets)
    }

    /// Returns the users of the matching sockets, and the sockets of one page of them.
    pub(crate) async fn list_users_page(&self, query: &UserPageQuery) -> UserPage {
        let shared = Arc::new(query.clone());
        let pages = self.query_shards(move |state| state.queries().list_users_page(&shared));
        query.merge(pages.await)
    }

    /// Returns the member count of each room in a namespace.
    pub async fn room_member_counts(&self, namespace: &str) -> BTreeMap<Arc<str>, usize> {
        let Some(namespace) = self.room_index.namespaces.id_of(namespace) else {
            return BTreeMap::new();
        };
        let mut all = BTreeMap::new();
        for rooms in self
            .query_shards(move |state| state.rooms().count_members_per_room(namespace))
            .await
        {
            for (room, members) in rooms {
                *all.entry(room).or_default() += members;
            }
        }
        all
    }

    /// Disconnects a user's sockets in the given sessions.
    pub async fn disconnect_sessions(&self, user: &str, sessions: Vec<String>) {
        let (user, sessions): (Arc<str>, Arc<[String]>) = (user.into(), sessions.into());
        self.query_shards(move |state| state.disconnect_session_sockets(&user, &sessions))
            .await;
    }

    /// Updates the expiry of the sockets in a session.
    pub async fn renew_session(&self, user: &str, session: &str, expires_ms: u64) {
        let (user, session): (Arc<str>, Arc<str>) = (user.into(), session.into());
        self.query_shards(move |state| state.sockets.renew_session(&user, &session, expires_ms))
            .await;
    }

    /// Disconnects the sockets of `ended` sessions and applies `new_expiries`.
    pub async fn apply_session_changes(
        &self,
        ended: NewUserByEndedSession,
        new_expiries: HashMap<String, u64>,
    ) {
        if ended.is_empty() && new_expiries.is_empty() {
            return;
        }
        let (ended, new_expiries) = (Arc::new(ended), Arc::new(new_expiries));
        self.query_shards(move |state| state.apply_session_changes(&ended, &new_expiries))
            .await;
    }

    /// Extends or disconnects the sockets of shared sessions that seemed to have expired. Each id
    /// comes with its session, if that is still valid.
    pub async fn resolve_expired_sessions(&self, sessions: Vec<(String, Option<Session>)>) {
        let sessions = Arc::new(sessions);
        self.query_shards(move |state| {
            for (id, current) in sessions.iter() {
                state.resolve_expired_session(id, current.as_ref());
            }
        })
        .await;
    }

    /// Gives the sockets of these sessions their new claims.
    pub async fn replace_session_claims(&self, sessions: &[Session]) {
        let claims = |it: &Session| (it.id.clone(), Claims::from_json(it.claims.clone()));
        let claims: Arc<HashMap<_, _>> = Arc::new(sessions.iter().map(claims).collect());
        if !claims.is_empty() {
            self.query_shards(move |state| state.replace_session_claims(&claims))
                .await;
        }
    }

    /// Disconnects the sockets that these revocations cover, and whose logins the node does not
    /// store: tokens, other external logins and shared sessions.
    pub(crate) async fn disconnect_revoked_logins(&self, revocations: &[Revocation]) {
        if revocations.is_empty() {
            return;
        }
        let user_wide = revocations.iter().filter(|it| it.session_id.is_none());
        let logouts = user_wide.map(|it| (it.user.clone(), it.revoked_ms));
        let logouts: Arc<HashMap<_, _>> = Arc::new(logouts.collect());
        let revocations: Arc<[Revocation]> = revocations.into();
        self.query_shards(move |state| {
            state.disconnect_revoked_logins(&logouts);
            for revocation in revocations.iter() {
                state.disconnect_shared_sessions(revocation);
            }
        })
        .await;
    }

    /// Returns the sessions that have sockets on this node.
    pub async fn connected_session_ids(&self) -> HashSet<Arc<str>> {
        let live = self
            .query_shards(|state| state.sockets.live_sessions())
            .await;
        live.into_iter().flatten().collect()
    }

    /// Closes the connection that owned a recovery record, after another connection has taken the
    /// record over.
    pub(crate) async fn close_superseded_connection(&self, owner: RecoveryRecordOwner) {
        self.query_shards(move |state| state.close_replaced_connection(owner))
            .await;
    }

    /// Runs `query` on every shard and collects the results. Stopped shards are skipped.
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
            if shard
                .mailbox
                .send(Command::from_closure(run_query))
                .await
                .is_ok()
            {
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

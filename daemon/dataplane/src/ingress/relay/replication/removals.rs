//! Applies the removals and joins that this node has missed to its connected clients.
//!
//! A peer confirms a removal without a node that it takes for dead. It also closes its link to that
//! node, so its later events come on a new link. Those wait until the peer's removals are applied.
//! The exception is a peer whose held frames contain all those removals, each in its place.

mod contact;

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use contact::Contact;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidings_cluster::{Peer, proto::MIN_VOTERS_TO_AWAIT_QUORUM};
use tidings_common::{backoff::Backoff, clock::now_ms};
use tidings_storage::{ReplicatedTable, Revocation};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    MIN_BACKOFF, Replica,
    message::{SyncError, SyncRequest, SyncResponse},
    pull::PullScope,
};
use crate::{
    hub::{
        LocalNode,
        actions::add_numeric_aliases_to_stored_command,
        missed_actions,
        order::{ORDER_TIMEOUT, OrderTimeout},
    },
    ingress::relay::confirmation::CallScope,
    recovery::commands::{SocketChange, SocketCommand, Subject, rows::decode_subject_row},
    shard::context::NodePhase,
};

/// Time for which a live peer's events wait for the next of its removals. Beyond it, a disk has failed.
const PULL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that the other peers then get to supply the removals.
const FALLBACK_PULL_TIMEOUT: Duration = Duration::from_secs(3);
const PULL_BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, Duration::from_millis(100));

/// The removals that this node has missed, and its progress in applying them.
pub(super) struct MissedRemovals {
    /// The subject and time of each command that was pulled and is not applied yet, with its arrival.
    unapplied: Mutex<HashMap<(Subject, u64), Instant>>,
    /// Held while commands are applied, so that no event passes them.
    applying: tokio::sync::Mutex<()>,
    contact: Mutex<Contact>,
    /// The number of commands that were pulled, and of those that the peers were asked to pull too.
    pulled_count: AtomicU64,
    shared_count: AtomicU64,
    page_stored: Notify,
}

impl MissedRemovals {
    pub(super) fn new() -> Self {
        Self {
            unapplied: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
            pulled_count: AtomicU64::new(0),
            shared_count: AtomicU64::new(0),
            page_stored: Notify::new(),
            contact: Mutex::new(Contact::new(now_ms())),
        }
    }

    pub(super) fn add(&self, local: &LocalNode, rows: &[Revocation]) {
        if may_have_clients(local) {
            let commands = rows.iter().filter_map(decode_subject_row);
            let keys =
                commands.filter_map(|mut it| Some((it.subjects.pop()?, it.period.issued_ms)));
            let keys = Vec::from_iter(keys);
            self.pulled_count.fetch_add(keys.len() as u64, Relaxed);
            let newest_ms = keys.iter().map(|it| it.1).max().unwrap_or(0);
            local
                .hub
                .newest_foreign_removal_ms
                .fetch_max(newest_ms, Relaxed);
            self.unapplied
                .lock()
                .extend(keys.into_iter().map(|it| (it, Instant::now())));
        }
    }

    /// Returns whether commands wait, and forgets those before `oldest_ms`. They have expired, so a
    /// node whose disk has failed for that long could never apply them.
    fn has_unapplied_since(&self, oldest_ms: u64) -> bool {
        let mut unapplied = self.unapplied.lock();
        unapplied.retain(|(_, issued_ms), _| *issued_ms >= oldest_ms);
        !unapplied.is_empty()
    }

    /// Notes that a pull makes progress, even if another pull has stored the same rows first.
    pub(super) fn on_page_stored(&self) {
        self.page_stored.notify_waiters();
    }

    /// Prepares the shards for the frames of the unapplied commands. Returns the time of the oldest.
    async fn announce(&self, local: &LocalNode) -> Option<u64> {
        let times_ms = Vec::from_iter(self.unapplied.lock().keys().map(|it| it.1));
        let newest_ms = *times_ms.iter().max()?;
        let expires_ms = now_ms() + local.recovery_service.command_retention_ms();
        local
            .hub
            .query_shards(move |state| {
                state
                    .overtaking_commands
                    .record_period(newest_ms, expires_ms)
            })
            .await;
        times_ms.into_iter().min()
    }

    /// Cancel-safe: what is not applied stays for the next call.
    async fn apply(&self, local: &LocalNode) -> Result<(), SyncError> {
        let _applying = self.applying.lock().await;
        let missed = self.unapplied.lock().clone();
        let Some(pulled_at) = missed.values().max() else {
            return Ok(());
        };
        // A removal whose frame is still on its way keeps its place among the events.
        sleep_until(*pulled_at + ORDER_TIMEOUT).await;
        self.announce(local).await;
        let is_missed = |command: &SocketCommand| {
            let key = |subject: &Subject| (subject.clone(), command.period.issued_ms);
            command
                .subjects
                .iter()
                .any(|it| missed.contains_key(&key(it)))
        };
        let subjects = missed.keys().map(|(subject, _)| subject.clone()).collect();
        let mut commands = list_related_commands(local, subjects, &is_missed).await?;
        let are_missed: Arc<[bool]> = commands.iter().map(is_missed).collect();
        for command in &mut commands {
            add_numeric_aliases_to_stored_command(local, command);
        }
        let new = commands
            .iter()
            .zip(&*are_missed)
            .filter(|it| *it.1)
            .map(|it| it.0);
        new.clone()
            .for_each(|it| it.report_removal(&*local.client_handler));
        missed_actions::send_to_subscribers(local, new.collect());
        let commands: Arc<[_]> = commands.into();
        let effects = local
            .hub
            .query_shards(move |state| state.apply_missed_commands(&commands, &are_missed))
            .await;
        if effects.contains(&true) {
            // The removal may have overtaken earlier events.
            local.hub.order_timeouts.report(OrderTimeout::Action);
        }
        self.unapplied
            .lock()
            .retain(|it, _| !missed.contains_key(it));
        Ok(())
    }
}

/// Returns the missed commands of `subjects`, and those that may have undone them, sorted by time.
async fn list_related_commands(
    local: &LocalNode,
    mut subjects: HashSet<Subject>,
    is_missed: &(impl Fn(&SocketCommand) -> bool + Sync),
) -> Result<Vec<SocketCommand>, SyncError> {
    let recovery = &local.recovery_service;
    let is_join = |command: &SocketCommand| matches!(command.change, SocketChange::Join(_));
    let mut commands = recovery
        .list_socket_commands(subjects.clone().into_iter())
        .await?;
    let joins: Arc<[_]> = commands
        .iter()
        .filter(|it| is_join(it) && is_missed(it))
        .cloned()
        .collect();
    let first_join_ms = joins.iter().map(|it| it.period.issued_ms).min();
    if first_join_ms.is_some() {
        let more = local
            .hub
            .query_shards(move |state| state.find_subjects_of_joiners(&joins));
        subjects.extend(more.await.into_iter().flatten());
        commands = recovery.list_socket_commands(subjects.into_iter()).await?;
    }
    commands.retain(|it| {
        is_join(it) || is_missed(it) || first_join_ms.is_some_and(|ms| ms <= it.period.issued_ms)
    });
    commands.sort_by_key(SocketCommand::order_key);
    Ok(commands)
}

/// Makes all clients start over, also those that linked servers hold.
async fn reset_clients(local: &LocalNode) {
    missed_actions::reset_all_servers(local);
    local
        .hub
        .query_shards(|state| state.close_all_without_recovery())
        .await;
}

impl Replica {
    /// Waits until a peer takes this node for alive, and its removals and logouts are applied here.
    pub(in crate::ingress::relay) async fn prepare_for_events_from(
        self: &Arc<Self>,
        peer: &Peer,
        release_forwards: &Notify,
    ) {
        let Some(local) = self.local_node.upgrade().filter(|it| may_have_clients(it)) else {
            return;
        };
        let progress = Notify::new();
        let mut pull = Box::pin(async {
            let mut backoff = PULL_BACKOFF;
            loop {
                match self
                    .pull_removals(&local, &peer.name, Some(release_forwards))
                    .await
                {
                    // No events are due before both nodes see each other.
                    Ok(false) => progress.notify_one(),
                    Ok(true) => return,
                    Err(error) => {
                        tracing::debug!(peer = %peer.name, %error, "failed to pull removals; retrying")
                    }
                }
                sleep(backoff.next_delay()).await;
            }
        });
        loop {
            tokio::select! {
                biased;
                () = &mut pull => break,
                () = progress.notified() => {}
                () = self.missed_removals.page_stored.notified() => {}
                () = sleep(PULL_TIMEOUT) => break self.on_pull_timeout(&local, peer).await,
            }
        }
        drop(pull);
        self.reset_clients_after_long_outage(&local, peer).await;
        self.share_removals(&local, &peer.name).await;
    }

    /// Makes all clients start over, as any may be among the removed, unless the other peers can
    /// stand in for this one. A confirmed removal is stored on a quorum, and any two quorums overlap.
    async fn on_pull_timeout(self: &Arc<Self>, local: &LocalNode, peer: &Peer) {
        local.hub.order_timeouts.report(OrderTimeout::Emit);
        let pull = async |name: Arc<str>| {
            let pulled = timeout(
                FALLBACK_PULL_TIMEOUT,
                self.pull_removals(local, &name, None),
            );
            matches!(pulled.await, Ok(Ok(true))).then_some(name)
        };
        let mut others = local.peers.live_peer_names();
        others.retain(|it| *it != peer.name);
        let sources = join_all(others.into_iter().map(pull)).await;
        let sources = CallScope::new(local, sources.into_iter().flatten().collect()).await;
        if sources.has_quorum(&[]) {
            tracing::warn!(peer = %peer.name, "timed out fetching a peer's removals; took them from the other nodes");
        } else {
            tracing::warn!(peer = %peer.name, "timed out fetching missed removals; this node's clients must reconnect without recovery");
            reset_clients(local).await;
        }
    }

    /// Passes pulled removals on to the other peers. One that was cut off together with this node gets
    /// its events on their old link.
    async fn share_removals(&self, local: &LocalNode, source: &Arc<str>) {
        let missed = &self.missed_removals;
        let count = missed.pulled_count.load(Relaxed);
        if count > missed.shared_count.load(Relaxed) {
            let peers = local.peers.live_peer_names();
            let others = peers.iter().filter(|it| *it != source);
            let responses = join_all(others.map(|it| {
                self.replicator
                    .send_sync_request(it, SyncRequest::PullRemovals)
            }))
            .await;
            if responses.iter().any(Result::is_err) {
                local.hub.order_timeouts.report(OrderTimeout::Emit);
            }
            missed.shared_count.fetch_max(count, Relaxed);
        }
    }

    /// Returns whether this node's clients may be about to be reset, and so must be sent nothing.
    pub(in crate::ingress::relay) fn is_ending_long_outage(&self, local: &LocalNode) -> bool {
        let mut contact = *self.missed_removals.contact.lock();
        contact.take_long_outage(now_ms(), local.recovery_service.command_retention_ms())
            || self.missed_removals.applying.try_lock().is_err()
    }

    /// Pulls and applies a peer's removals and logouts. Returns `false` if either node takes the other
    /// for dead.
    pub(in crate::ingress::relay) async fn pull_removals(
        self: &Arc<Self>,
        local: &LocalNode,
        peer: &Arc<str>,
        release_forwards: Option<&Notify>,
    ) -> Result<bool, SyncError> {
        if self.replicator.task_signals(peer).is_none() {
            return Ok(false);
        }
        let response = self
            .replicator
            .send_sync_request(peer, SyncRequest::GetTableDigests)
            .await?;
        let SyncResponse::TableDigests {
            tables,
            is_requester_dead,
            removals_forwarded_after_ms,
            ..
        } = response
        else {
            return Err(SyncError::UnexpectedResponse);
        };
        let table = ReplicatedTable::Revocations;
        let theirs = tables[table as usize];
        if theirs.row_count > 0 && theirs != self.store().table_digests().await?[table as usize] {
            self.pull_table(peer, table, theirs, &mut PullScope::Full)
                .await?;
        }
        // Another pull may have stored the rows, and still be closing their sockets.
        drop(self.merge_lock.write().await);
        if is_requester_dead && release_forwards.is_some() {
            // Its link asks again, while the held frames can still keep their order.
            return Ok(false);
        }
        let oldest_ms = self.missed_removals.announce(local).await;
        if oldest_ms
            .zip(removals_forwarded_after_ms)
            .is_some_and(|(oldest, after)| oldest > after)
        {
            release_forwards.inspect(|it| it.notify_one());
        }
        self.missed_removals.apply(local).await?;
        Ok(!is_requester_dead)
    }

    pub(super) fn removals_forwarded_after_ms(&self, peer: &str) -> Option<u64> {
        let local = self.local_node.upgrade()?;
        let without_gap = local.peers.cluster()?.time_without_forward_gap(peer)?;
        let last_gap_ms = now_ms().saturating_sub(without_gap.as_millis() as u64);
        Some(last_gap_ms.max(local.hub.newest_foreign_removal_ms.load(Relaxed)))
    }

    /// Applies the removals that anti-entropy has found, such as those of a node that has crashed.
    pub(super) fn on_pull_ended(self: &Arc<Self>, has_succeeded: bool) {
        let Some(local) = self.local_node.upgrade() else {
            return;
        };
        let recovery = &local.recovery_service;
        if has_succeeded && recovery.event_log().has_quorum() {
            self.missed_removals
                .contact
                .lock()
                .record_pull(now_ms(), recovery.command_retention_ms());
        }
        let oldest_ms = now_ms().saturating_sub(recovery.command_retention_ms());
        if self.missed_removals.has_unapplied_since(oldest_ms) {
            let this = self.clone();
            tokio::spawn(async move {
                if let Err(error) = this.missed_removals.apply(&local).await {
                    tracing::warn!(%error, "failed to apply missed removals; retrying after the next pull");
                }
            });
        }
    }

    /// Makes all clients start over if removals may have expired while this node was cut off.
    async fn reset_clients_after_long_outage(&self, local: &LocalNode, peer: &Peer) {
        let _applying = self.missed_removals.applying.lock().await;
        let recovery = &local.recovery_service;
        let voter_count = recovery.event_log().roster_status().await.voters.len();
        let (now_ms, retention_ms) = (now_ms(), recovery.command_retention_ms());
        // The only other node cannot have made such a removal if it has started since.
        let may_have_run_alone = voter_count >= MIN_VOTERS_TO_AWAIT_QUORUM
            || now_ms.saturating_sub(peer.generation) > retention_ms;
        let was_cut_off = self
            .missed_removals
            .contact
            .lock()
            .take_long_outage(now_ms, retention_ms);
        if was_cut_off && may_have_run_alone {
            tracing::warn!(
                "this node was cut off for longer than removals are kept; its clients must reconnect without recovery"
            );
            reset_clients(local).await;
        }
    }
}

/// A starting node catches up with all shared state before it accepts a client.
fn may_have_clients(local: &LocalNode) -> bool {
    local.phase() != NodePhase::Starting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unapplied_commands_expire() {
        let missed = MissedRemovals::new();
        let keys = [10, 20].map(|ms| ((Subject::User("ann".into()), ms), Instant::now()));
        missed.unapplied.lock().extend(keys);
        assert!(missed.has_unapplied_since(20));
        assert_eq!(missed.unapplied.lock().len(), 1);
        assert!(!missed.has_unapplied_since(21));
    }
}

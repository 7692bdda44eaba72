//! Passes a draining node's duties to a peer, since the node may never restart.
//!
//! The peers have seen the same changes. They lack only which of them this node has reported, what it
//! has restored from its store, and the ends from before their own start.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tidings_dataplane::{
    hub::LocalNode,
    ingress::relay::ClusterRelay,
    room_index::{PresenceEntry, ReporterEntry},
};
use tidings_storage::Store;
use tokio::time::{Instant, sleep, timeout_at};

use super::queries::{Inquiry, send_inquiry};
use crate::hooks::{Hooks, ledger::Ledger};

const MAX_QUESTIONS_PER_REQUEST: usize = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Time for the last write of a hook's rows, even after the deadline.
const MIN_WRITE_TIMEOUT: Duration = Duration::from_millis(400);

impl Hooks {
    /// Call once the clients have left. A node without peers leaves its duties to its next run.
    pub(crate) async fn hand_over_reports(
        &self,
        (local, relay): (&LocalNode, &ClusterRelay),
        store: &Store,
        deadline: Instant,
    ) {
        if self.reports.routes.is_empty() {
            return;
        }
        let is_handed_over = timeout_at(deadline, self.hand_over(local, relay)).await == Ok(true);
        self.reports.is_leaving.store(true, Relaxed);
        for hook in self.iter() {
            if is_handed_over {
                hook.update_ledger(Ledger::delete_rows);
            }
            // A node that stops must not wait for a failed disk.
            let _ = timeout_at(
                deadline.max(Instant::now() + MIN_WRITE_TIMEOUT),
                hook.write_rows(store),
            )
            .await;
            let reports = hook.ledger.lock().unsettled_count();
            if reports > 0 && !is_handed_over && relay.cluster().is_some() {
                tracing::warn!(
                    hook = hook.name(),
                    reports,
                    "neither the hook nor another node took some disconnects or reports on rooms; \
                     they are sent when this node starts again with its data"
                );
            }
        }
    }

    /// Returns whether a peer has taken over.
    async fn hand_over(&self, local: &LocalNode, relay: &ClusterRelay) -> bool {
        let (reports, name) = (&self.reports, local.node_name());
        let count =
            |of: fn(&Ledger) -> usize| self.iter().map(|it| of(&it.ledger.lock())).sum::<usize>();
        // If no peer has such hooks, this node reports what becomes due meanwhile.
        while reports.election.lock().reporter_without(name).is_none() {
            if count(Ledger::unsettled_count) == 0 || relay.peers.live_peer_names().is_empty() {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        reports.is_leaving.store(true, Relaxed);
        while count(Ledger::busy_count) > 0 {
            sleep(POLL_INTERVAL).await;
        }
        let was_reporter = reports
            .election
            .lock()
            .reporter()
            .is_some_and(|it| **it == *name);
        let successor = reports.election.lock().reporter_without(name).cloned();
        if let Some(successor) = successor {
            self.send_beliefs(relay, &successor, was_reporter).await;
        }
        let offer = ReporterEntry { rank: 0, run: 0 };
        reports.presence().withdraw(PresenceEntry::Reporter(offer));
        loop {
            let is_caught_up = relay.catch_up_on_presence(local).await;
            let successor = reports.election.lock().reporter().cloned();
            let Some(successor) = successor else {
                return false;
            };
            if is_caught_up
                && *successor != *name
                && self.transfer(relay, &successor, was_reporter).await
            {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells the successor what has been reported. If that fails, the successor repeats some reports.
    async fn send_beliefs(&self, relay: &ClusterRelay, successor: &str, was_reporter: bool) {
        for hook in self.iter() {
            let mut pending = hook.ledger.lock().list_beliefs(was_reporter);
            while !pending.is_empty() {
                let page =
                    pending.split_off(pending.len().saturating_sub(MAX_QUESTIONS_PER_REQUEST));
                let inquiry = Inquiry::Beliefs {
                    namespace: hook.settings().namespace.clone(),
                    beliefs: page.clone(),
                };
                let Some(answers) = send_inquiry(relay, successor, &inquiry).await else {
                    return;
                };
                if answers.contains(&false) {
                    sleep(POLL_INTERVAL).await;
                }
                let refused = page
                    .into_iter()
                    .zip(answers)
                    .filter(|(_, is_taken)| !is_taken);
                pending.extend(refused.map(|(belief, _)| belief));
            }
        }
    }

    async fn transfer(&self, relay: &ClusterRelay, successor: &str, was_reporter: bool) -> bool {
        for hook in self.iter() {
            let questions = hook.ledger.lock().list_for_handover();
            let ends = hook.ledger.lock().list_unreported_ends();
            let pages = questions.chunks(MAX_QUESTIONS_PER_REQUEST);
            let pages = pages.map(|page| (page, was_reporter));
            // A successor that knows of an end needs no cause for doubt, as its clients may return.
            let ends = ends.chunks(MAX_QUESTIONS_PER_REQUEST).map(|it| (it, false));
            for (page, is_handover) in Vec::from_iter(pages.chain(ends)) {
                let inquiry = Inquiry::Questions {
                    namespace: hook.settings().namespace.clone(),
                    questions: page.to_vec(),
                    is_handover,
                };
                if send_inquiry(relay, successor, &inquiry).await.is_none() {
                    return false;
                }
            }
        }
        true
    }
}

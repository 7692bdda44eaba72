//! Follows the presence data, and settles the ledgers' records as they become due.
//!
//! Before a report, the node catches up with all live peers. They then know of whatever it reports
//! as present, and could report its end. And it reports no end of something that has moved to them.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_dataplane::{
    hub::LocalNode,
    ingress::relay::{ClusterRelay, may_speak_for_cluster},
    room_index::{EntryStatus, LEAVE_GRACE_PERIOD, PresenceEntry, ReporterEntry},
    shard::context::NodePhase,
};
use tidings_storage::ConnectionRecord;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout_at},
};

use super::queries::{Inquiry, send_inquiry};
use crate::hooks::{
    Hook, Hooks,
    ledger::{Holder, Ledger, Question, Role},
};

/// Minimum time between two rounds, which batches the reports.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum time between two rounds, and the same while the node waits for its peers.
const MAX_ROUND_INTERVAL: Duration = Duration::from_millis(500);
const WAITING_ROUND_INTERVAL: Duration = Duration::from_millis(50);

struct Reporter<'a> {
    hooks: &'a Hooks,
    local: &'a LocalNode,
    relay: &'a Arc<ClusterRelay>,
    name: Arc<str>,
    role: Role,
    /// After the node was cut off, clients get this long to return before anything ends.
    ends_resume_at: Instant,
    inquiries: JoinSet<()>,
}

impl Hooks {
    /// Reports for as long as the node runs. `rows` are those of its previous run.
    pub(in crate::hooks) async fn run_reporter(
        &self,
        local: &LocalNode,
        relay: &Arc<ClusterRelay>,
        rows: Vec<ConnectionRecord>,
    ) {
        if self.reports.routes.is_empty() {
            return self.restore_rows(&rows, true);
        }
        let mut reporter = Reporter {
            hooks: self,
            local,
            relay,
            name: local.node_name().into(),
            role: Role::Waiting,
            ends_resume_at: Instant::now(),
            inquiries: JoinSet::new(),
        };
        reporter.join(rows).await;
        loop {
            reporter.run_round().await;
            reporter.wait_for_work().await;
        }
    }
}

impl Reporter<'_> {
    /// Waits until the node has its peers' entries, and then offers to report.
    async fn join(&mut self, rows: Vec<ConnectionRecord>) {
        while self.local.phase() == NodePhase::Starting
            || !may_speak_for_cluster(self.local).await
            || !self.relay.catch_up_on_presence(self.local).await
        {
            self.apply_changes();
            sleep(WAITING_ROUND_INTERVAL).await;
        }
        self.apply_changes();
        self.hooks
            .restore_rows(&rows, self.relay.cluster().is_none());
        let reports = &self.hooks.reports;
        let entry = ReporterEntry {
            rank: reports.election.lock().next_rank(),
            run: reports.presence().boot_id,
        };
        if !reports.is_leaving.load(Relaxed) {
            reports.presence().publish(PresenceEntry::Reporter(entry));
        }
    }

    async fn wait_for_work(&mut self) {
        let latest = Instant::now() + MAX_ROUND_INTERVAL;
        sleep(MIN_ROUND_INTERVAL).await;
        let times = self
            .hooks
            .iter()
            .filter_map(|it| it.ledger.lock().next_wake_time());
        let wake_at = times.fold(latest, Instant::min);
        let changed = self
            .hooks
            .reports
            .presence()
            .followed_entries_changed
            .notified();
        let _ = timeout_at(wake_at.into(), changed).await;
        while self.inquiries.try_join_next().is_some() {}
    }

    async fn run_round(&mut self) {
        self.refresh().await;
        if self.hooks.reports.is_leaving.load(Relaxed) {
            return;
        }
        let now = Instant::now();
        let announcement = self
            .hooks
            .reports
            .announce_sockets_at
            .lock()
            .take_if(|at| *at <= now);
        if announcement.is_some() {
            self.hooks.announce_sockets(self.local).await;
        }
        self.send_reunions().await;
        let own: Vec<_> = self.hooks.iter().map(|hook| self.ask_peers(hook)).collect();
        if own.iter().all(Vec::is_empty) {
            return;
        }
        let is_caught_up = self.relay.catch_up_on_presence(self.local).await;
        self.refresh().await;
        let is_up_to_date = is_caught_up && self.role != Role::Waiting;
        for (hook, questions) in self.hooks.iter().zip(own) {
            self.send_reports(hook, &questions, is_up_to_date);
        }
    }

    /// Brings the ledgers and this node's role up to date.
    async fn refresh(&mut self) {
        let is_in_contact = may_speak_for_cluster(self.local).await;
        self.apply_changes();
        let (mut election, now) = (self.hooks.reports.election.lock(), Instant::now());
        self.role = match is_in_contact {
            false => Role::Waiting,
            true if election.reporter() == Some(&self.name) => Role::Reporter,
            true => Role::Follower,
        };
        match is_in_contact {
            true => election.on_in_contact(now),
            false => self.ends_resume_at = now + LEAVE_GRACE_PERIOD,
        }
        drop(election);
        for hook in self.hooks.iter() {
            hook.ledger.lock().set_role(self.role);
        }
    }

    fn apply_changes(&self) {
        let (reports, hooks) = (&self.hooks.reports, &self.hooks.hooks);
        for change in reports.presence().take_changes() {
            let now = Instant::now();
            match &change.entry {
                PresenceEntry::Reporter(entry) => {
                    let node = change.peer.unwrap_or_else(|| self.name.clone());
                    let offer = (*entry, change.status);
                    let must_repeat = reports.election.lock().apply(&self.name, node, offer, now);
                    if must_repeat {
                        self.hooks.doubt_rooms();
                    }
                    if change.status == EntryStatus::Published {
                        self.hooks.republish_ended_sockets();
                    }
                }
                PresenceEntry::Socket(entry) => {
                    let Some(index) = reports.routes.find_socket(entry) else {
                        continue;
                    };
                    hooks[index].update_ledger(|ledger| {
                        if let Some(moved) = ledger.apply_peer_socket(change, now) {
                            reports.presence().withdraw(PresenceEntry::Socket(moved));
                        }
                    });
                }
                entry => {
                    if let Some((index, fact)) = reports.route_room(entry) {
                        let is_added = change.status == EntryStatus::Published;
                        hooks[index].update_ledger(|it| it.count_node(&fact, is_added, now));
                    }
                }
            }
        }
    }

    /// Tells the peers that are back that this node has reported without them. A former reporter
    /// first awaits its last reports, so that the repeats follow them.
    async fn send_reunions(&self) {
        let reports = &self.hooks.reports;
        let is_idle = || {
            self.hooks
                .iter()
                .all(|it| it.ledger.lock().busy_count() == 0)
        };
        let reunions = reports.election.lock().reunions.clone();
        for (peer, reunion) in reunions {
            let is_reporter = reports.election.lock().reporter() == Some(&peer);
            if is_reporter && !is_idle() {
                continue;
            }
            if send_inquiry(self.relay, &peer, &Inquiry::Reunion(reunion))
                .await
                .is_some()
            {
                reports.election.lock().reunions.remove(&peer);
            }
        }
    }

    /// Asks peers about the due records that they report. Returns the others.
    fn ask_peers(&mut self, hook: &Arc<Hook>) -> Vec<Question> {
        let (mut own, now) = (Vec::new(), Instant::now());
        let mut questions_by_peer: HashMap<_, Vec<_>> = HashMap::new();
        hook.update_ledger(|ledger| {
            let reunions = self.hooks.reports.election.lock().reunions.clone();
            let owes_reporter_a_reunion = self
                .reporter_of_rooms()
                .is_some_and(|it| reunions.contains_key(&it));
            for question in ledger.take_due(now) {
                let fact = question.fact();
                match self.reporter_of(ledger, &question) {
                    Some(node) if node == self.name && !owes_reporter_a_reunion => {
                        own.push(question)
                    }
                    // The peer needs a moment to report it.
                    Some(peer) if !owes_reporter_a_reunion && !ledger.is_first_attempt(&fact) => {
                        ledger.begin(&question, now);
                        questions_by_peer.entry(peer).or_default().push(question);
                    }
                    _ => ledger.postpone(&fact, now),
                }
            }
        });
        for (peer, questions) in questions_by_peer {
            let (hook, relay, reports) =
                (hook.clone(), self.relay.clone(), self.hooks.reports.clone());
            self.inquiries.spawn(async move {
                let facts: Vec<_> = questions.iter().map(Question::fact).collect();
                let inquiry = Inquiry::Questions {
                    namespace: hook.settings().namespace.clone(),
                    questions,
                    is_handover: false,
                };
                let answers = send_inquiry(&relay, &peer, &inquiry)
                    .await
                    .unwrap_or_default();
                hook.update_ledger(|ledger| {
                    for (index, fact) in facts.iter().enumerate() {
                        ledger.finish(fact, answers.get(index) == Some(&true), Instant::now());
                    }
                });
                reports.wake();
            });
        }
        own
    }

    /// Sends the reports whose records have not changed. A node that may be out of date sends none.
    fn send_reports(&self, hook: &Arc<Hook>, questions: &[Question], is_up_to_date: bool) {
        let now = Instant::now();
        // The clients of the last node return after its restart.
        let is_last_to_stop =
            self.local.is_draining() && self.relay.peers.live_peer_names().is_empty();
        let may_end = now >= self.ends_resume_at && !is_last_to_stop;
        let is_leaving = self.hooks.reports.is_leaving.load(Relaxed);
        hook.update_ledger(|ledger| {
            for question in questions {
                let fact = question.fact();
                if !ledger.is_unchanged(&fact) {
                    continue;
                }
                let may_send = is_up_to_date
                    && !is_leaving
                    && (question.is_present() || may_end)
                    && self.reporter_of(ledger, question).as_ref() == Some(&self.name);
                match may_send {
                    true => self.hooks.send_report(hook, ledger, question),
                    false => ledger.postpone(&fact, now),
                }
            }
        });
    }

    /// A socket's own node reports its end, which so follows the client's other events.
    fn reporter_of(&self, ledger: &Ledger, question: &Question) -> Option<Arc<str>> {
        let holder = match question {
            Question::Socket(entry) => ledger.socket(&entry.id).map(|(_, holder)| holder),
            Question::Room { .. } => None,
        };
        match holder {
            Some(Holder::Local(_)) => Some(self.name.clone()),
            Some(Holder::Peer(peer)) if self.hooks.reports.election.lock().is_candidate(peer) => {
                Some(peer.clone())
            }
            _ => self.reporter_of_rooms(),
        }
    }

    fn reporter_of_rooms(&self) -> Option<Arc<str>> {
        self.hooks.reports.election.lock().reporter().cloned()
    }
}

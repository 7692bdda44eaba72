//! Stands in for the daemon's side of founding: stores the origin, exchanges hellos, and copies
//! accounts over links. [`tidings_cluster::founding`] makes all decisions.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::founding::{
    ClusterId, Contact, Decision, Origin, Standing, StoreSummary, Survey,
};

use super::{CheckResult, Event, World};
use crate::slots::{Rule, StartMode, StoredSlot, has_history};

/// Time for which a survey waits for answers.
const SURVEY_TIMEOUT_MS: u64 = 300;
/// Time for which a node counts as present after its last hello.
pub(super) const CONTACT_TTL_MS: u64 = 2000;

/// The machines that every node is configured to call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seeds {
    /// All that have not left for good.
    All,
    /// This many, from the first.
    First(usize),
    /// A DNS name that lists those that run.
    Running,
}

/// What a store holds besides its history.
#[derive(Clone, Debug, Default)]
pub(super) struct Metadata {
    pub(super) origin: Option<Origin>,
    pub(super) accounts: BTreeSet<u64>,
    pub(super) is_restored: bool,
}

/// A process's progress towards its cluster.
#[derive(Default)]
pub(super) struct Joining {
    /// The standing that each node has told last, with the time at which it did.
    contacts: BTreeMap<usize, (u64, Standing)>,
    survey_started_at_ms: u64,
    silent_seeds: BTreeSet<usize>,
    /// The origin that is being stored.
    decided_origin: Option<Origin>,
    has_met_peer: bool,
    pub(super) is_ready: bool,
}

/// A step of a process towards its cluster.
#[derive(Clone, Debug)]
pub(super) enum Step {
    StartSurvey,
    /// The survey that started at this time ends.
    EndSurvey(u64),
    Call(Hello),
    /// The answer to a call that was sent at this time.
    Answer(Hello, u64),
    OriginStored,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Hello {
    host: usize,
    boot_number: u64,
    sent_at_ms: u64,
    standing: Standing,
}

impl World {
    /// Returns a host's seeds, without itself.
    pub(super) fn seeds_of(&self, host: usize) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(move |it| *it != host && self.is_seed(*it))
    }

    pub(super) fn is_seed(&self, host: usize) -> bool {
        let it = &self.hosts[host];
        match self.seeds {
            Seeds::All => !it.has_left_permanently,
            Seeds::First(count) => host < count,
            Seeds::Running => it.process.is_some() && !it.is_standalone,
        }
    }

    /// Stores the origin of a starting host, and returns how it gets its roster.
    pub(super) fn choose_start_mode(&mut self, host: usize, slots: &[StoredSlot]) -> StartMode {
        let (unused_id, rules) = (ClusterId::from_random(self.rng.next()), self.enabled_rules);
        let it = &mut self.hosts[host];
        let (metadata, membership) = (&mut it.metadata, &it.disk.membership);
        let is_restored = metadata.is_restored && rules.is_enabled(Rule::RestoreLosesHistory);
        let standalone = StartMode::Standalone {
            has_lost_history: is_restored,
        };
        if it.is_standalone {
            metadata.origin = None;
            return standalone;
        }
        let sees_use = rules.is_enabled(Rule::UsedStoreIsCluster);
        let summary = StoreSummary {
            roster: membership.stored_roster(it.id),
            origin: metadata.origin.take(),
            has_history: has_history(membership, slots) && sees_use,
            has_accounts: !metadata.accounts.is_empty() && sees_use,
            is_restored,
        };
        let name = match &summary.origin {
            Some(Origin::Founded { node_name, .. }) if !rules.is_enabled(Rule::CloneDrawsNewId) => {
                node_name.clone()
            }
            _ => host.to_string(),
        };
        metadata.origin = summary.origin_at_start(&name, unused_id);
        match metadata.origin {
            Some(Origin::Founded {
                id,
                has_lost_history,
                ..
            }) => StartMode::Founder {
                id,
                has_lost_history,
            },
            None if !rules.is_enabled(Rule::BlankNodeWaits) => standalone,
            _ => StartMode::Member,
        }
    }

    /// Returns what a host tells others about its cluster, or has told last.
    pub(super) fn standing(&self, host: usize) -> Standing {
        let it = &self.hosts[host];
        let Some(origin) = &it.metadata.origin else {
            let decided = it.process.as_ref();
            return match decided.is_some_and(|it| it.joining.decided_origin.is_some()) {
                true => Standing::Undecided,
                false => Standing::Blank {
                    is_restored: it.metadata.is_restored
                        && self.enabled_rules.is_enabled(Rule::RestoreLosesHistory),
                    is_seed: self.is_seed(host),
                },
            };
        };
        let process = it.process.as_ref();
        let membership = process.map_or(&it.disk.membership, |it| it.slot_protocol.membership());
        membership.standing().unwrap_or_else(|| origin.standing())
    }

    pub(super) fn may_link(&self, host: usize, other: usize) -> bool {
        let (own, theirs) = (self.standing(host), self.standing(other));
        match self.enabled_rules.is_enabled(Rule::ClustersStayApart) {
            true => own.may_link(theirs),
            false => own.has_cluster() && theirs.has_cluster(),
        }
    }

    /// Copies accounts over a link.
    pub(super) fn on_link_used(&mut self, from: usize, to: usize) -> CheckResult {
        let Ok([source, target]) = self.hosts.get_disjoint_mut([from, to]) else {
            return Ok(());
        };
        let Some(process) = &mut target.process else {
            return Ok(());
        };
        process.joining.has_met_peer = true;
        let accounts = &mut target.metadata.accounts;
        accounts.extend(&source.metadata.accounts);
        self.check_link(from, to)
    }

    /// Makes a host ready once it has a roster. The founder of a cluster of one first waits for a peer.
    pub(super) fn update_readiness(&mut self, host: usize) -> CheckResult {
        let is_new = matches!(self.standing(host), Standing::Member { is_new: true, .. });
        let expects_peer = is_new && self.seeds_of(host).next().is_some();
        if let Some(it) = &mut self.hosts[host].process
            && !it.joining.is_ready
            && it.slot_protocol.has_roster()
            && (it.joining.has_met_peer || !expects_peer)
        {
            it.joining.is_ready = true;
            return self.check_ready_node(host);
        }
        Ok(())
    }

    /// Calls the seeds that are blank. The others learn nothing from a member's hello.
    pub(super) fn call_blank_seeds(&mut self, host: usize) {
        if self.standing(host).has_cluster() {
            let seeds = self.seeds_of(host);
            let blank: Vec<_> = seeds
                .filter(|it| !self.standing(*it).has_cluster())
                .collect();
            for seed in blank {
                self.send_hello(host, seed, Step::Call);
            }
        }
    }

    fn send_hello(&mut self, from: usize, to: usize, step: impl FnOnce(Hello) -> Step) {
        let percent = self.fault_rates.hello_fault_percent;
        let mut has_fault = || self.rng.true_with_percent_chance(percent) && !self.faults_stopped;
        let (is_lost, is_late) = (has_fault(), has_fault());
        if is_lost || self.blocked_links.contains(&(from, to)) || self.hosts[to].is_standalone {
            return;
        }
        let hello = Hello {
            host: from,
            boot_number: self.hosts[from].boot_number,
            sent_at_ms: self.now_ms,
            standing: self.standing(from),
        };
        let max_delay_ms = self.max_message_delay_ms + u64::from(is_late) * SURVEY_TIMEOUT_MS;
        let after = self.rng.next_below(max_delay_ms + 1);
        self.schedule_step(after, to, step(hello));
    }

    pub(super) fn schedule_step(&mut self, after_ms: u64, host: usize, step: Step) {
        let boot = self.hosts[host].boot_number;
        self.schedule_event(after_ms, Event::FoundingStep(host, boot, step));
    }

    pub(super) fn take_founding_step(&mut self, host: usize, boot: u64, step: Step) -> CheckResult {
        let process = self.hosts[host].process.as_mut();
        let Some(process) = process.filter(|it| it.boot_number == boot) else {
            return Ok(());
        };
        let joining = &mut process.joining;
        if let Step::Call(hello) | Step::Answer(hello, _) = step {
            let told = (hello.sent_at_ms, hello.standing);
            let known = joining.contacts.entry(hello.host).or_insert(told);
            if known.0 <= told.0 {
                *known = told;
            }
        }
        match step {
            Step::StartSurvey => self.start_survey(host),
            Step::Call(hello) => {
                if self.is_current_boot(hello.host, hello.boot_number) {
                    self.send_hello(host, hello.host, |it| Step::Answer(it, hello.sent_at_ms));
                }
            }
            Step::Answer(hello, called_at_ms) if called_at_ms == joining.survey_started_at_ms => {
                if joining.silent_seeds.remove(&hello.host) && joining.silent_seeds.is_empty() {
                    return self.end_survey(host);
                }
            }
            Step::EndSurvey(started_at_ms) if started_at_ms == joining.survey_started_at_ms => {
                return self.end_survey(host);
            }
            Step::Answer(..) | Step::EndSurvey(_) => {}
            Step::OriginStored => return self.on_origin_stored(host),
        }
        Ok(())
    }

    fn start_survey(&mut self, host: usize) {
        let seeds: BTreeSet<usize> = self.seeds_of(host).collect();
        for seed in &seeds {
            self.send_hello(host, *seed, Step::Call);
        }
        let timeout_ms = u64::from(!seeds.is_empty()) * SURVEY_TIMEOUT_MS;
        self.schedule_step(timeout_ms, host, Step::EndSurvey(self.now_ms));
        if let Some(it) = &mut self.hosts[host].process {
            (it.joining.survey_started_at_ms, it.joining.silent_seeds) = (self.now_ms, seeds);
        }
    }

    fn end_survey(&mut self, host: usize) -> CheckResult {
        let contact = |host: usize, standing| Contact {
            name: host.to_string().into(),
            standing,
        };
        let (own, rules) = (contact(host, self.standing(host)), self.enabled_rules);
        let it = &mut self.hosts[host];
        let Some(joining) = it.process.as_mut().map(|it| &mut it.joining) else {
            return Ok(());
        };
        joining.survey_started_at_ms = 0;
        let contacts = &mut joining.contacts;
        contacts.retain(|_, (at_ms, _)| self.now_ms < *at_ms + CONTACT_TTL_MS);
        let survey = Survey {
            own,
            cluster_size: match rules.is_enabled(Rule::FoundingAwaitsSize) {
                true => Some(it.cluster_size),
                false => Some(1),
            },
            contacts: Vec::from_iter(contacts.iter().map(|(host, it)| contact(*host, it.1))),
            has_silent_seed: !joining.silent_seeds.is_empty()
                && rules.is_enabled(Rule::FoundingAwaitsSeeds),
        };
        let Ok(decision) = survey.decide() else {
            let after = 100 + self.rng.next_below(200);
            self.schedule_step(after, host, Step::StartSurvey);
            return Ok(());
        };
        joining.decided_origin = Some(match decision {
            Decision::Join(id) => Origin::Joined(id),
            Decision::Found { has_lost_history } => Origin::Founded {
                id: ClusterId::from_random(self.rng.next()),
                node_name: host.to_string(),
                has_lost_history,
            },
        });
        self.trace(|| format!("host{host} decides {decision:?} on {survey:?}"));
        let after = self.random_disk_latency_ms();
        self.schedule_step(after, host, Step::OriginStored);
        Ok(())
    }

    fn on_origin_stored(&mut self, host: usize) -> CheckResult {
        let it = &mut self.hosts[host];
        let Some(process) = &mut it.process else {
            return Ok(());
        };
        it.metadata.origin = process.joining.decided_origin.take();
        if let Some(Origin::Founded {
            id,
            has_lost_history,
            ..
        }) = it.metadata.origin
        {
            process.slot_protocol.found_cluster(id, has_lost_history, 0);
            self.check_founding(host)?;
        }
        self.run_actions(host)
    }
}

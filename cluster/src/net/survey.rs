//! Exchanges hellos with nodes that may not link to this one, and finds a blank node's cluster.

use std::{net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tidings_util::backoff::Backoff;
use tokio::time::timeout;

use super::{
    ClusterCore,
    dial::{self, DialError},
    hello::HelloError,
};
use crate::{
    contacts::{AccountSource, CONTACT_TTL_MS, Introduction, Meeting},
    founding::{Contact, Decision, Standing, Survey},
    proto::{Hello, LinkRejection},
    seeds::{is_own_address, resolve_seeds},
};

/// Delays between a blank node's surveys. News from another node ends the delay.
const SURVEY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

impl ClusterCore {
    /// Records a dialer's hello. Returns this node's answer, and whether the nodes may link.
    pub(super) fn meet_dialer(&self, hello: &Hello, theirs: Introduction) -> (Introduction, bool) {
        let mut contacts = self.contacts.lock();
        // A blank node dials only its seeds.
        if matches!(theirs.standing, Standing::Blank { .. }) {
            contacts.mark_as_seed();
        }
        let meeting = contacts.meet(hello, theirs, self.uptime_ms());
        let own = contacts.own.clone();
        drop(contacts);
        if matches!(meeting, Meeting::News(_)) {
            self.survey_notify.notify_one();
        }
        (own, may_link(meeting))
    }

    /// Records the hello of a dialed node. Returns whether the nodes may link.
    pub(super) fn meet_dialed_node(&self, hello: &Hello, theirs: Introduction) -> bool {
        let meeting = self.contacts.lock().meet(hello, theirs, self.uptime_ms());
        may_link(meeting)
    }

    /// Calls the seeds until this blank node can join or found a cluster.
    pub(crate) async fn survey_until_decided(&self, accounts: AccountSource) -> Decision {
        let mut backoff = SURVEY_BACKOFF;
        loop {
            if let Some(decision) = self.survey(accounts).await {
                return decision;
            }
            let _ = timeout(backoff.next_delay(), self.survey_notify.notified()).await;
        }
    }

    /// Calls each seed once. Tries to decide after each answer, so that dead seeds delay no join.
    async fn survey(&self, accounts: AccountSource) -> Option<Decision> {
        let config = &self.config;
        let (addresses, errors) = resolve_seeds(config).await;
        let (own_addresses, others): (Vec<_>, Vec<_>) = addresses
            .into_iter()
            .partition(|it| is_own_address(config, *it));
        let own = {
            let mut contacts = self.contacts.lock();
            if config.seeds.is_empty() || !own_addresses.is_empty() {
                contacts.mark_as_seed();
            }
            contacts.own.clone()
        };
        // The called nodes must still remember this one when it decides.
        let expires_at_ms = self.uptime_ms() + CONTACT_TTL_MS / 2;
        let mut calls: FuturesUnordered<_> = others.iter().map(|it| self.call(*it, &own)).collect();
        let (mut has_silent_seed, mut name_conflict) = (!errors.is_empty(), None);
        loop {
            {
                let mut contacts = self.contacts.lock();
                let now_ms = self.uptime_ms();
                let survey = Survey {
                    own: Contact {
                        name: config.node_name.clone(),
                        standing: own.standing,
                    },
                    cluster_size: config.cluster_size,
                    contacts: Vec::new(),
                    has_silent_seed: has_silent_seed
                        || !calls.is_empty()
                        || now_ms >= expires_at_ms,
                };
                match contacts.decide(survey, accounts, now_ms) {
                    Ok(decision) => return Some(decision),
                    Err(obstacle) if calls.is_empty() => {
                        contacts.obstacle =
                            Some(name_conflict.unwrap_or_else(|| obstacle.to_string()));
                        return None;
                    }
                    Err(_) => {}
                }
            }
            if let Some(Err(error)) = calls.next().await {
                has_silent_seed = true;
                if let DialError::HelloFailed(HelloError::Rejected(
                    why @ LinkRejection::NameTaken { .. },
                )) = error
                {
                    name_conflict = Some(format!("{why}; give each node its own node.name"));
                }
            }
        }
    }

    /// Exchanges hellos with a seed. Succeeds if it has told its standing, or is this node.
    async fn call(&self, address: SocketAddr, own: &Introduction) -> Result<(), DialError> {
        match dial::connect(self, address, own).await {
            Ok((connection, hello, theirs)) => {
                connection.close(0_u32.into(), b"blank");
                self.meet_dialed_node(&hello, theirs);
                Ok(())
            }
            Err(DialError::HelloFailed(HelloError::Rejected(LinkRejection::SelfDial))) => {
                self.contacts.lock().mark_as_seed();
                Ok(())
            }
            Err(error) => {
                self.report_dial_error(address, &error);
                Err(error)
            }
        }
    }
}

fn may_link(meeting: Meeting) -> bool {
    if let Meeting::News(Some(why)) = &meeting {
        tracing::error!(%why, "a node belongs to another cluster");
    }
    meeting == Meeting::Link
}

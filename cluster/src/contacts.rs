//! PURE: this node's standing, and the nodes that it has lately met without linking to them.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use crate::{
    founding::{ClusterId, Contact, Decision, Obstacle, Standing, Survey},
    proto::Hello,
};

/// Time for which a node is remembered. A running node calls or is called again much sooner.
pub(crate) const CONTACT_TTL_MS: u64 = 10_000;

/// What a node says about its cluster, after its hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Introduction {
    pub(crate) standing: Standing,
    /// The node's data in a few words, for an operator who must choose between two clusters.
    pub(crate) holdings: Arc<str>,
    /// Whether the node has, in this run, founded its cluster with nodes that were restored.
    pub(crate) has_founded_from_backup: bool,
}

/// Where the accounts in a blank node's store come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountSource {
    /// It has none but those that were created for its future cluster.
    None,
    /// A backup or a damaged store, with the cluster that this belonged to, if it is known.
    Restored(Option<ClusterId>),
}

/// What follows from an exchange of hellos.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Meeting {
    Link,
    /// The nodes stay apart, and the other one's standing was known.
    Repeated,
    /// The nodes stay apart. If they belong to different clusters, this says what to do.
    News(Option<String>),
}

#[derive(Debug)]
struct LastMeeting {
    address: SocketAddr,
    introduction: Introduction,
    at_ms: u64,
}

/// Decides which nodes may link, and remembers the others.
#[derive(Debug)]
pub(crate) struct Contacts {
    pub(crate) own: Introduction,
    /// Why this node stayed blank after its last survey.
    pub(crate) obstacle: Option<String>,
    by_name: BTreeMap<Arc<str>, LastMeeting>,
}

impl Introduction {
    pub(crate) fn new(standing: Standing) -> Self {
        Self {
            standing,
            holdings: Arc::default(),
            has_founded_from_backup: false,
        }
    }
}

impl Contacts {
    pub(crate) fn new(standing: Standing) -> Self {
        Self {
            own: Introduction::new(standing),
            obstacle: None,
            by_name: BTreeMap::new(),
        }
    }

    /// Records that blank nodes turn to this one.
    pub(crate) fn mark_as_seed(&mut self) {
        if let Standing::Blank { is_seed, .. } = &mut self.own.standing {
            *is_seed = true;
        }
    }

    /// Records another node's hello.
    pub(crate) fn meet(&mut self, hello: &Hello, theirs: Introduction, now_ms: u64) -> Meeting {
        self.by_name
            .retain(|_, it| now_ms < it.at_ms + CONTACT_TTL_MS);
        let before = self.by_name.remove(&hello.node_name);
        self.by_name.retain(|_, it| it.address != hello.address);
        if self.own.standing.may_link(theirs.standing) {
            return Meeting::Link;
        }
        let is_known = before.is_some_and(|it| it.introduction.standing == theirs.standing);
        let meeting = LastMeeting {
            address: hello.address,
            introduction: theirs,
            at_ms: now_ms,
        };
        let conflict = self.describe_conflict(&hello.node_name, &meeting);
        self.by_name.insert(hello.node_name.clone(), meeting);
        match is_known {
            true => Meeting::Repeated,
            false => Meeting::News(conflict),
        }
    }

    /// Completes a survey with the contacts. After a decision, this node is no longer blank.
    pub(crate) fn decide(
        &mut self,
        mut survey: Survey,
        accounts: AccountSource,
        now_ms: u64,
    ) -> Result<Decision, Obstacle> {
        let contacts = self.recent(now_ms).map(|(name, it)| Contact {
            name: name.clone(),
            standing: it.introduction.standing,
        });
        survey.contacts.extend(contacts);
        let decision = survey.decide()?;
        match decision {
            Decision::Join(Some(id)) => self.check_source(accounts, id, now_ms)?,
            Decision::Join(None) => {}
            Decision::Found { has_lost_history } => {
                self.own.has_founded_from_backup = has_lost_history
            }
        }
        (self.own.standing, self.obstacle) = (Standing::Undecided, None);
        Ok(decision)
    }

    /// Fails if joining the cluster `id` would bring it the accounts of another.
    fn check_source(
        &self,
        accounts: AccountSource,
        id: ClusterId,
        now_ms: u64,
    ) -> Result<(), Obstacle> {
        let is_member = |it: &Introduction| matches!(it.standing, Standing::Member { id: other, .. } if other == id);
        let members = || {
            self.recent(now_ms)
                .filter(|(_, it)| is_member(&it.introduction))
        };
        match accounts {
            AccountSource::Restored(source)
                if source != Some(id)
                    && !members().any(|(_, it)| it.introduction.has_founded_from_backup) =>
            {
                let names: Vec<_> = members().map(|(name, _)| &**name).collect();
                Err(Obstacle::OtherBackup(names.join(", ")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the addresses of the contacts that belong to no other cluster.
    pub(crate) fn likely_peer_addresses(&self, now_ms: u64) -> Vec<SocketAddr> {
        let recent = self.recent(now_ms);
        let likely = recent.filter(|(name, it)| self.describe_conflict(name, it).is_none());
        likely.map(|(_, it)| it.address).collect()
    }

    /// Returns the names of the blank contacts.
    pub(crate) fn blank_names(&self, now_ms: u64) -> Vec<Arc<str>> {
        let recent = self.recent(now_ms);
        let blank = recent.filter(|(_, it)| !it.introduction.standing.has_cluster());
        blank.map(|(name, _)| name.clone()).collect()
    }

    /// Returns a sentence for each contact that belongs to another cluster.
    pub(crate) fn describe_conflicts(&self, now_ms: u64) -> Vec<String> {
        let recent = self.recent(now_ms);
        recent
            .filter_map(|(name, it)| self.describe_conflict(name, it))
            .collect()
    }

    fn describe_conflict(&self, name: &str, other: &LastMeeting) -> Option<String> {
        let (own, theirs) = (&self.own, &other.introduction);
        let (Standing::Member { id: own_id, .. }, Standing::Member { id, .. }) =
            (own.standing, theirs.standing)
        else {
            return None;
        };
        (id != own_id).then(|| {
            format!(
                "node {name} at {} holds another cluster's data, so the two do not link. It is in \
                 cluster {id} ({}), and this node in cluster {own_id} ({}). Stop every node of the \
                 cluster that you do not need, run `tidings cluster reset` on each, and then start them",
                other.address, theirs.holdings, own.holdings
            )
        })
    }

    fn recent(&self, now_ms: u64) -> impl Iterator<Item = (&Arc<str>, &LastMeeting)> {
        let all = self.by_name.iter();
        all.filter(move |(_, it)| now_ms < it.at_ms + CONTACT_TTL_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::fixtures::test_hello;

    const BLANK: Standing = Standing::Blank {
        is_restored: false,
        is_seed: true,
    };

    fn member(id: u32) -> Introduction {
        Introduction {
            standing: Standing::Member {
                id: ClusterId(id),
                is_new: true,
            },
            holdings: format!("data {id}").into(),
            has_founded_from_backup: false,
        }
    }

    #[test]
    fn other_cluster_is_reported_once_and_until_its_node_is_reset() {
        let mut contacts = Contacts::new(Standing::Undecided);
        contacts.own = member(1);
        let hello = test_hello("b", 1, 2);
        let Meeting::News(Some(report)) = contacts.meet(&hello, member(2), 0) else {
            panic!("no report");
        };
        for part in ["node b", "00000002 (data 2)", "00000001 (data 1)", "reset"] {
            assert!(report.contains(part), "{report}");
        }
        assert_eq!(contacts.meet(&hello, member(2), 1), Meeting::Repeated);
        assert_eq!(contacts.describe_conflicts(2), [report]);
        assert!(contacts.likely_peer_addresses(2).is_empty());
        assert!(contacts.describe_conflicts(1 + CONTACT_TTL_MS).is_empty());

        let blank = Introduction::new(BLANK);
        assert_eq!(contacts.meet(&hello, blank, 3), Meeting::News(None));
        assert!(contacts.describe_conflicts(3).is_empty());
        assert_eq!(contacts.meet(&hello, member(1), 4), Meeting::Link);
        assert!(contacts.blank_names(4).is_empty());
    }

    #[test]
    fn founder_counts_recent_contacts_and_stops_being_blank_at_once() {
        let mut contacts = Contacts::new(BLANK);
        let survey = Survey {
            own: Contact {
                name: "a".into(),
                standing: BLANK,
            },
            cluster_size: Some(2),
            contacts: Vec::new(),
            has_silent_seed: false,
        };
        contacts.meet(&test_hello("b", 1, 2), Introduction::new(BLANK), 0);
        assert!(
            contacts
                .decide(survey.clone(), AccountSource::None, CONTACT_TTL_MS)
                .is_err()
        );
        assert_eq!(contacts.own.standing, BLANK);
        assert!(contacts.decide(survey, AccountSource::None, 1).is_ok());
        assert_eq!(contacts.own.standing, Standing::Undecided);
    }
}

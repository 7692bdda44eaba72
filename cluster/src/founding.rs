//! PURE: how a node comes to belong to a cluster. "Founding" in `docs/recovery.md` has the rules.
//!
//! A cluster has a random id, which its *founder* draws. A node without an id is *blank*. It links to
//! nobody, so nothing is copied from or to a node before it has stored which cluster it belongs to.

use std::{collections::BTreeSet, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

/// Identifies a cluster, and with it one history and one set of accounts. It is below
/// [`ClusterId::LIMIT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterId(pub u32);

/// How a node came to belong to its cluster. It is stored before the node opens a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The node is the only voter of its cluster's first roster.
    Founded {
        /// The cluster's id.
        id: ClusterId,
        /// The node's name at that time, which tells it from a clone.
        node_name: String,
        /// Whether the accounts come from a backup, so that there may have been earlier events.
        has_lost_history: bool,
    },
    /// The node gets its roster from other nodes. The id is `None` if they did not tell it.
    Joined(Option<ClusterId>),
}

/// What a store's roster says about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredRoster {
    /// There is none, or it has never had a voter but this node.
    Alone,
    /// An earlier release has listed several voters, who have not agreed on an id.
    Provisional,
    /// Another node is or was a voter of this cluster.
    Shared(ClusterId),
}

/// What a store holds when its node starts with a cluster key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSummary {
    /// The roster.
    pub roster: StoredRoster,
    /// The origin of the last start, unless the node has run without a key since.
    pub origin: Option<Origin>,
    /// Whether any log has had an entry, or the node has founded a cluster.
    pub has_history: bool,
    /// Whether there is any user, admin, key, session or logout.
    pub has_accounts: bool,
    /// Whether the store has lost its history and roster: it comes from a backup, or was damaged.
    pub is_restored: bool,
}

/// What a node tells the others about its cluster, before they link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node is reading or storing its [`Origin`].
    Undecided,
    /// The node belongs to no cluster.
    Blank {
        /// Whether it holds the accounts of a backup.
        is_restored: bool,
        /// Whether other blank nodes turn to it: it is a seed, or has none.
        is_seed: bool,
    },
    /// The node belongs to a cluster.
    Member {
        /// The cluster's id.
        id: ClusterId,
        /// Whether the founder is the only voter that the cluster has had, as far as the node knows.
        is_new: bool,
    },
    /// The node belongs to a cluster whose id it does not know.
    Unidentified,
}

/// A node, with the last standing that it has told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The node's name.
    pub name: Arc<str>,
    /// The node's standing.
    pub standing: Standing,
}

/// What a blank node knows after it has called its seeds.
#[derive(Clone, Debug)]
pub struct Survey {
    /// This node, as it has introduced itself in these calls.
    pub own: Contact,
    /// `cluster.size`, if it is set.
    pub cluster_size: Option<usize>,
    /// The other nodes that have answered, or have called this one, up to this moment.
    pub contacts: Vec<Contact>,
    /// Whether a seed has not answered, or its name has not resolved.
    pub has_silent_seed: bool,
}

/// How a blank node gets its cluster. It must be [`Standing::Undecided`] from the moment of its survey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// See [`Origin::Joined`].
    Join(Option<ClusterId>),
    /// See [`Origin::Founded`].
    Found {
        /// Whether any of the blank nodes was restored from a backup.
        has_lost_history: bool,
    },
}

/// The reason why a node stays blank.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A node that may hold data has not told its standing.
    #[error(
        "waiting until every seed answers, because one may hold the cluster's data; start them all, or correct \
         cluster.seeds"
    )]
    SilentSeed,
    /// This node could join either of several clusters.
    #[error(
        "the nodes {0} hold the data of different clusters; keep one, stop the others, and run \
         `tidings cluster reset` on those"
    )]
    SeveralClusters(String),
    /// This node's accounts may be those of another cluster than the one that it could join.
    #[error(
        "this node's users and keys come from a backup that is not known to be of the cluster of {0}. To \
         join that cluster without them, run `tidings cluster reset` here. To go on from the backup, \
         stop every node of that cluster, and reset each"
    )]
    OtherBackup(String),
    /// No node belongs to a cluster, and nothing says how many a new one has.
    #[error("no seed belongs to a cluster; to found one, set cluster.size to its number of nodes")]
    SizeNotSet,
    /// Fewer nodes than `cluster.size` are present.
    #[error(
        "waiting to found a cluster: {present} of {size} nodes (cluster.size) are present; start the others"
    )]
    TooFewNodes {
        /// The number of nodes, including this one.
        present: usize,
        /// `cluster.size`.
        size: usize,
    },
    /// Another blank node has precedence.
    #[error("waiting for {0} to found the cluster; its log says what that node waits for")]
    OtherFounder(Arc<str>),
}

impl ClusterId {
    /// Number of possible ids, which is limited by the encoding of rosters.
    pub const LIMIT: u32 = 1 << 29;

    /// Derives an id from a random number.
    pub fn from_random(number: u64) -> Self {
        Self(number as u32 % Self::LIMIT)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl Origin {
    /// Returns a node's standing until its roster says more.
    pub fn standing(&self) -> Standing {
        match *self {
            Self::Founded { id, .. } | Self::Joined(Some(id)) => {
                Standing::Member { id, is_new: true }
            }
            Self::Joined(None) => Standing::Unidentified,
        }
    }
}

impl StoreSummary {
    /// Returns the origin of a starting node, or `None` if it is blank (rules *used* and *blank*).
    /// `unused_id` is random.
    pub fn origin_at_start(self, own_name: &str, unused_id: ClusterId) -> Option<Origin> {
        let found = |has_lost_history| Origin::Founded {
            id: unused_id,
            node_name: own_name.to_owned(),
            has_lost_history,
        };
        match (self.roster, self.origin) {
            (StoredRoster::Shared(id), _) => Some(Origin::Joined(Some(id))),
            (StoredRoster::Provisional, _) => Some(Origin::Joined(None)),
            // Clones have different names, and their histories may have diverged.
            (
                StoredRoster::Alone,
                Some(Origin::Founded {
                    node_name,
                    has_lost_history,
                    ..
                }),
            ) if node_name != own_name => Some(found(has_lost_history)),
            // The other voters of a provisional roster may have been forgotten.
            (StoredRoster::Alone, Some(Origin::Joined(None))) => {
                self.has_history.then(|| found(false))
            }
            (StoredRoster::Alone, Some(origin)) => Some(origin),
            (StoredRoster::Alone, None) => {
                let is_used = self.has_history || (self.has_accounts && !self.is_restored);
                is_used.then(|| found(self.is_restored))
            }
        }
    }
}

impl Standing {
    /// Returns whether two nodes may link (rule *apart*).
    pub fn may_link(self, other: Self) -> bool {
        match (self, other) {
            (Self::Member { id: own, .. }, Self::Member { id, .. }) => own == id,
            _ => self.has_cluster() && other.has_cluster(),
        }
    }

    /// Returns whether the node belongs to a cluster.
    pub fn has_cluster(self) -> bool {
        matches!(self, Self::Member { .. } | Self::Unidentified)
    }
}

impl Contact {
    /// Returns the place of a blank node among those that may found a cluster; the lowest does. A
    /// restored node goes first, so that the cluster has its accounts from the start.
    fn founder_rank(&self) -> Option<(bool, bool, &Arc<str>)> {
        match self.standing {
            Standing::Blank {
                is_restored,
                is_seed,
            } => Some((!is_seed, !is_restored, &self.name)),
            _ => None,
        }
    }
}

impl Survey {
    /// Decides whether the node joins a cluster or founds one (rules *adopt* and *found*).
    pub fn decide(&self) -> Result<Decision, Obstacle> {
        let standings = || self.contacts.iter().map(|it| it.standing);
        if let Some(id) = self.only_cluster(false)? {
            return Ok(Decision::Join(Some(id)));
        }
        if standings().any(|it| it == Standing::Unidentified) {
            return Ok(Decision::Join(None));
        }
        // A cluster of one may be a machine that somebody has tried out.
        let new_cluster = self.only_cluster(true)?;
        if self.has_silent_seed || standings().any(|it| it == Standing::Undecided) {
            return Err(Obstacle::SilentSeed);
        }
        match new_cluster {
            Some(id) => Ok(Decision::Join(Some(id))),
            None => self.decide_among_blank_nodes(),
        }
    }

    /// Returns the id of the new or of the established members, if they have one and the same.
    fn only_cluster(&self, of_new: bool) -> Result<Option<ClusterId>, Obstacle> {
        let members = self.contacts.iter().filter_map(|it| match it.standing {
            Standing::Member { id, is_new } if is_new == of_new => Some((id, &*it.name)),
            _ => None,
        });
        let (mut ids, names): (BTreeSet<_>, Vec<_>) = members.unzip();
        match ids.len() {
            0 | 1 => Ok(ids.pop_first()),
            _ => Err(Obstacle::SeveralClusters(names.join(", "))),
        }
    }

    /// Of two nodes that may both found, one has called the other. The called node has then either
    /// decided already and said so, or counts the caller among its contacts.
    fn decide_among_blank_nodes(&self) -> Result<Decision, Obstacle> {
        let size = self.cluster_size.ok_or(Obstacle::SizeNotSet)?;
        let nodes = || self.contacts.iter().chain([&self.own]);
        let first = nodes().min_by_key(|it| it.founder_rank());
        if let Some(founder) = first.filter(|it| it.name != self.own.name) {
            return Err(Obstacle::OtherFounder(founder.name.clone()));
        }
        let present = nodes().count();
        if present < size {
            return Err(Obstacle::TooFewNodes { present, size });
        }
        let is_restored = |it: &Contact| matches!(it.standing, Standing::Blank { is_restored, .. } if is_restored);
        Ok(Decision::Found {
            has_lost_history: nodes().any(is_restored),
        })
    }
}

#[cfg(test)]
mod tests;

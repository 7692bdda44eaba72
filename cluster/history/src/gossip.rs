//! PURE: a node's state in gossip: its id, whether it can hold slots, and those that it owns.
//! Written as texts, and read from them.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::extension::{
    DATA_ID_KEY, FORGOTTEN_KEY_PREFIX, GossipEntries, LAST_DATA_ID_KEY,
};

use crate::slots::{EpochId, NodeId, OwnershipClaim, RosterId, SlotNo};

const BOOT_KEY: &str = "boot";
const PREVIOUS_BOOT_KEY: &str = "previous-boot";
/// Lineage and version of the node's roster. Versions without agreed rosters lack it.
const ROSTER_KEY: &str = "roster";
/// One text for each live boot whose disk is outdated; its value is that node's id.
const OUTDATED_PREFIX: &str = "outdated/";
const AVAILABILITY_KEY: &str = "holds";
/// There if the node knows `Message::Ahead`, as earlier versions do not.
const EARLY_NOTIFY_KEY: &str = "ahead";
/// One text for each owned slot; its value is the epoch.
const SLOT_PREFIX: &str = "slot/";
/// Prefix of a claim whose epoch is not kept. Earlier versions read it as the counter's sign.
const NO_QUORUM_PREFIX: &str = "+";
const FLAG_VALUE: &str = "yes";

/// Whether a node is to hold slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Availability {
    /// It is.
    Available,
    /// It is not, but it can answer for what it has.
    #[default]
    Unavailable,
    /// Its disk fails: it cannot.
    DiskFailing,
}

impl Availability {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Available => "yes",
            Self::Unavailable => "no",
            Self::DiskFailing => "fails",
        }
    }

    pub(crate) fn from_name(name: &str) -> Self {
        let mut all = [Self::Available, Self::DiskFailing].into_iter();
        all.find(|it| it.name() == name).unwrap_or_default()
    }
}

/// What gossip tells of a node's recoverable rooms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GossipedNode {
    /// Its id, which is kept with its data.
    pub(crate) id: NodeId,
    /// Which start with this id: see `HistoryConfig`.
    pub(crate) boot: u64,
    /// The boot that last used its data, if known.
    pub(crate) previous_boot: Option<u64>,
    /// Its roster; none if its version has no agreed rosters.
    pub(crate) roster: Option<RosterId>,
    /// Boots of other nodes that it rejects, as their disks are outdated.
    pub(crate) outdated_boots: BTreeSet<(NodeId, u64)>,
    /// Whether it is to hold slots.
    pub(crate) availability: Availability,
    /// Which slots it owns.
    pub(crate) claims: BTreeMap<SlotNo, OwnershipClaim>,
    /// Ids that it will not hear again.
    pub(crate) forgotten: BTreeSet<NodeId>,
}

impl GossipedNode {
    /// As it is gossiped. The id comes last: whoever knows it knows the rest.
    pub(crate) fn to_entries(&self) -> GossipEntries {
        self.entries_with_id_key(DATA_ID_KEY)
    }

    /// The same of a node that has left, and holds nothing any more.
    pub(crate) fn to_final_entries(&self) -> GossipEntries {
        self.entries_with_id_key(LAST_DATA_ID_KEY)
    }

    fn entries_with_id_key(&self, id: &str) -> GossipEntries {
        let entry = |name: &str, value: String| (name.to_owned(), value);
        let mut entries = vec![
            entry(BOOT_KEY, self.boot.to_string()),
            entry(AVAILABILITY_KEY, self.availability.name().to_owned()),
            entry(EARLY_NOTIFY_KEY, FLAG_VALUE.to_owned()),
        ];
        let previous = self.previous_boot.iter();
        entries.extend(previous.map(|boot| entry(PREVIOUS_BOOT_KEY, boot.to_string())));
        let roster = self.roster.iter();
        entries
            .extend(roster.map(|id| entry(ROSTER_KEY, format!("{:x}:{}", id.lineage, id.version))));
        let outdated = self.outdated_boots.iter();
        entries.extend(
            outdated
                .map(|(id, boot)| (format!("{OUTDATED_PREFIX}{boot}"), format!("{:016x}", id.0))),
        );
        let forgotten = self.forgotten.iter();
        entries.extend(forgotten.map(|id| {
            (
                format!("{FORGOTTEN_KEY_PREFIX}{:016x}", id.0),
                FLAG_VALUE.to_owned(),
            )
        }));
        entries.extend(self.claims.iter().map(
            |(
                slot,
                OwnershipClaim {
                    quorum_committed,
                    epoch,
                },
            )| {
                let prefix = if *quorum_committed {
                    ""
                } else {
                    NO_QUORUM_PREFIX
                };
                let value = format!("{prefix}{}:{:016x}", epoch.counter, epoch.random);
                (format!("{SLOT_PREFIX}{slot:02x}"), value)
            },
        ));
        entries.push(entry(id, format!("{:016x}", self.id.0)));
        entries
    }

    /// Reads what [`GossipedNode::texts`] has made; none if that has not come whole.
    pub(crate) fn from_entries(entries: &BTreeMap<String, String>) -> Option<Self> {
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let claim = |(name, value): (&String, &String)| {
            let slot = SlotNo::from_str_radix(name.strip_prefix(SLOT_PREFIX)?, 16).ok()?;
            let (counter, random) = value.split_once(':')?;
            let (counter, random) = (counter.parse().ok()?, hex(random)?);
            let (quorum_committed, epoch) = (
                !value.starts_with(NO_QUORUM_PREFIX),
                EpochId { counter, random },
            );
            Some((
                slot,
                OwnershipClaim {
                    quorum_committed,
                    epoch,
                },
            ))
        };
        let forgotten =
            |name: &String| Some(NodeId(hex(name.strip_prefix(FORGOTTEN_KEY_PREFIX)?)?));
        let outdated = |(name, id): (&String, &String)| {
            Some((
                NodeId(hex(id)?),
                name.strip_prefix(OUTDATED_PREFIX)?.parse().ok()?,
            ))
        };
        let roster = |text: &String| {
            let (lineage, version) = text.split_once(':')?;
            let lineage = u32::from_str_radix(lineage, 16).ok()?;
            let version = version.parse().ok()?;
            Some(RosterId { lineage, version })
        };
        let availability = entries
            .get(AVAILABILITY_KEY)
            .map(|name| Availability::from_name(name));
        Some(Self {
            id: NodeId(hex(entries.get(DATA_ID_KEY)?)?),
            boot: entries.get(BOOT_KEY)?.parse().ok()?,
            previous_boot: entries
                .get(PREVIOUS_BOOT_KEY)
                .and_then(|it| it.parse().ok()),
            roster: entries.get(ROSTER_KEY).and_then(roster),
            outdated_boots: entries.iter().filter_map(outdated).collect(),
            availability: availability.unwrap_or_default(),
            claims: entries.iter().filter_map(claim).collect(),
            forgotten: entries.keys().filter_map(forgotten).collect(),
        })
    }
}

/// Whether a node with these texts knows `Message::Ahead`.
pub(crate) fn supports_early_notify(entries: &BTreeMap<String, String>) -> bool {
    entries.contains_key(EARLY_NOTIFY_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_state_round_trips_unless_node_has_left() {
        let claim = |quorum_committed, counter| OwnershipClaim {
            quorum_committed,
            epoch: EpochId { counter, random: 3 },
        };
        let own = GossipedNode {
            id: NodeId(7),
            boot: 2,
            previous_boot: Some(1),
            roster: Some(RosterId {
                lineage: 0xabc,
                version: 12,
            }),
            outdated_boots: BTreeSet::from([(NodeId(9), 4), (NodeId(9), 5)]),
            availability: Availability::DiskFailing,
            claims: BTreeMap::from([(0, claim(false, 1)), (255, claim(true, u64::MAX))]),
            forgotten: BTreeSet::from([NodeId(u64::MAX)]),
        };
        let entries = own.to_entries();
        assert_eq!(
            entries.last().unwrap(),
            &(DATA_ID_KEY.to_owned(), format!("{:016x}", 7))
        );
        assert_eq!(
            GossipedNode::from_entries(&entries.into_iter().collect()),
            Some(own.clone())
        );
        assert_eq!(
            GossipedNode::from_entries(&own.to_final_entries().into_iter().collect()),
            None
        );
    }
}

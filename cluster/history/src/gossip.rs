//! PURE: a node's gossip state (its id, availability and owned slots), encoded as key-value
//! strings.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::extension::{
    DATA_ID_KEY, FORGOTTEN_KEY_PREFIX, GossipEntries, LAST_DATA_ID_KEY,
};

use crate::slots::{EpochId, NodeId, OwnershipClaim, RosterId, SlotNo};

const BOOT_KEY: &str = "boot";
const PREVIOUS_BOOT_KEY: &str = "previous-boot";
/// Key for the lineage and version of the node's roster. Absent in versions without agreed rosters.
const ROSTER_KEY: &str = "roster";
/// Prefix of one key per live boot with an outdated disk. The value is that node's id.
const OUTDATED_PREFIX: &str = "outdated/";
const AVAILABILITY_KEY: &str = "holds";
/// Key that is present if the node supports `SlotMessage::EarlyNotify`. Earlier versions do not.
const EARLY_NOTIFY_KEY: &str = "ahead";
/// Prefix of one key per owned slot. The value is the epoch.
const SLOT_PREFIX: &str = "slot/";
/// Prefix of a claim whose epoch is not quorum-committed. Earlier versions parse it as the
/// counter's sign.
const NO_QUORUM_PREFIX: &str = "+";
const FLAG_VALUE: &str = "yes";

/// Whether a node is available to hold slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Availability {
    /// The node can own and follow slots.
    Available,
    /// The node takes no slots, but still answers requests for the data that it has.
    #[default]
    Unavailable,
    /// The node's disk is failing, so it cannot take part at all.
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

/// The state of recoverable rooms that a node publishes by gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GossipedNode {
    /// The node's id, which is stored with its data.
    pub(crate) id: NodeId,
    /// The node's current boot; see `HistoryConfig::boot`.
    pub(crate) boot: u64,
    /// The boot that last used the node's data, if known.
    pub(crate) previous_boot: Option<u64>,
    /// The node's roster, or `None` if it runs a version without agreed rosters.
    pub(crate) roster: Option<RosterId>,
    /// Boots of other nodes that this node rejects because their disks are outdated.
    pub(crate) outdated_boots: BTreeSet<(NodeId, u64)>,
    pub(crate) availability: Availability,
    /// Claims on the slots that the node owns.
    pub(crate) claims: BTreeMap<SlotNo, OwnershipClaim>,
    /// Ids of permanently removed nodes, whose messages the node ignores.
    pub(crate) forgotten: BTreeSet<NodeId>,
}

impl GossipedNode {
    /// Encodes the state as gossip entries. The id comes last, so a peer that has it has all the
    /// others.
    pub(crate) fn to_entries(&self) -> GossipEntries {
        self.entries_with_id_key(DATA_ID_KEY)
    }

    /// Encodes the state of a node that has left and no longer holds slots.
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

    /// Decodes the output of [`GossipedNode::to_entries`]. Returns `None` if the entries are
    /// incomplete.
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

/// Returns whether the node with these gossip entries supports `SlotMessage::EarlyNotify`.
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

//! PURE: a node's gossip state (its id, availability and owned slots), encoded as key-value
//! strings.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::extension::{
    DATA_ID_GOSSIP_KEY, DEPARTED_DATA_ID_GOSSIP_KEY, FORGOTTEN_DATA_ID_KEY_PREFIX, GossipEntries,
};
use tidings_cluster::link_quality::LossLevel;

use crate::packet_loss::LinkReport;
use crate::slots::{EpochId, NodeId, OwnershipClaim, RosterId, SlotNo};

const BOOT_NUMBER_KEY: &str = "boot";
const PREVIOUS_BOOT_KEY: &str = "previous-boot";
/// Prefix of one key per live boot with an outdated disk. The value is that node's id.
const OUTDATED_BOOT_KEY_PREFIX: &str = "outdated/";
/// Key for the lineage and version of the node's roster.
const ROSTER_ID_KEY: &str = "roster";
const AVAILABILITY_KEY: &str = "holds";
/// Prefix of one key per owned slot. The value is the epoch.
const SLOT_CLAIM_KEY_PREFIX: &str = "slot/";
/// Prefix of a gossiped claim whose epoch is not quorum-committed. It also parses as the sign of the
/// epoch counter.
const NO_QUORUM_CLAIM_PREFIX: &str = "+";
/// Key that is present while the node's disk fails, hangs or is full.
const BAD_DISK_KEY: &str = "bad-disk";
/// Prefix of one key per peer, by name, whose path loses packets.
const LOSSY_PEER_KEY_PREFIX: &str = "loss/";
const SUSPECTED_LOSS_VALUE: &str = "suspected";
const CONFIRMED_LOSS_VALUE: &str = "confirmed";
/// Key that is present while the node reaches a quorum of healthy voters without heavy loss.
const HEALTHY_QUORUM_KEY: &str = "healthy-quorum";
const GOSSIP_TRUE_VALUE: &str = "yes";

/// Whether a node is available to hold slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Availability {
    /// The node can own and follow slots.
    Available,
    /// The node takes no slots, but still answers requests for the data that it has.
    #[default]
    Unavailable,
    /// The node's disk or network is failing, so it cannot take part at all.
    Withdrawn,
}

impl Availability {
    pub(crate) fn gossip_value(self) -> &'static str {
        match self {
            Self::Available => "yes",
            Self::Unavailable => "no",
            Self::Withdrawn => "fails",
        }
    }

    pub(crate) fn from_gossip_value(name: &str) -> Self {
        let mut all = [Self::Available, Self::Withdrawn].into_iter();
        all.find(|it| it.gossip_value() == name).unwrap_or_default()
    }
}

/// The state of recoverable rooms that a node publishes by gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeGossipState {
    /// The node's id, which is stored with its data.
    pub(crate) id: NodeId,
    /// The node's current boot; see `HistoryConfig::boot_number`.
    pub(crate) boot_number: u64,
    /// The boot that last used the node's data, if known.
    pub(crate) previous_boot_number: Option<u64>,
    pub(crate) roster_id: RosterId,
    /// Boots of other nodes that this node rejects because their disks are outdated.
    pub(crate) boots_with_outdated_disk: BTreeSet<(NodeId, u64)>,
    pub(crate) availability: Availability,
    /// Whether the node's disk fails, hangs or is full. The node may still be available, if its
    /// peers are no better off.
    pub(crate) has_bad_disk: bool,
    pub(crate) link_report: LinkReport,
    /// Claims on the slots that the node owns.
    pub(crate) slot_claims: BTreeMap<SlotNo, OwnershipClaim>,
    /// Ids of permanently removed nodes, whose messages the node ignores.
    pub(crate) forgotten_nodes: BTreeSet<NodeId>,
}

impl NodeGossipState {
    /// Encodes the state as gossip entries. The id comes last, so a peer that has it has all the
    /// others.
    pub(crate) fn to_entries(&self) -> GossipEntries {
        self.to_entries_with_id_key(DATA_ID_GOSSIP_KEY)
    }

    /// Encodes the state of a node that has left and no longer holds slots.
    pub(crate) fn to_departure_entries(&self) -> GossipEntries {
        self.to_entries_with_id_key(DEPARTED_DATA_ID_GOSSIP_KEY)
    }

    fn to_entries_with_id_key(&self, id: &str) -> GossipEntries {
        let entry = |name: &str, value: String| (name.to_owned(), value);
        let mut entries = vec![
            entry(BOOT_NUMBER_KEY, self.boot_number.to_string()),
            entry(
                AVAILABILITY_KEY,
                self.availability.gossip_value().to_owned(),
            ),
        ];
        entries.extend(
            self.has_bad_disk
                .then(|| entry(BAD_DISK_KEY, GOSSIP_TRUE_VALUE.to_owned())),
        );
        entries.extend(encode_link_report(&self.link_report));
        let previous = self.previous_boot_number.iter();
        entries.extend(previous.map(|boot| entry(PREVIOUS_BOOT_KEY, boot.to_string())));
        let id_text = |it: RosterId| format!("{:x}:{}", it.random_cluster_id, it.version);
        entries.push(entry(ROSTER_ID_KEY, id_text(self.roster_id)));
        let outdated = self.boots_with_outdated_disk.iter();
        entries.extend(outdated.map(|(id, boot)| {
            (
                format!("{OUTDATED_BOOT_KEY_PREFIX}{boot}"),
                format!("{:016x}", id.0),
            )
        }));
        let forgotten = self.forgotten_nodes.iter();
        entries.extend(forgotten.map(|id| {
            (
                format!("{FORGOTTEN_DATA_ID_KEY_PREFIX}{:016x}", id.0),
                GOSSIP_TRUE_VALUE.to_owned(),
            )
        }));
        entries.extend(self.slot_claims.iter().map(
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
                    NO_QUORUM_CLAIM_PREFIX
                };
                let value = format!("{prefix}{}:{:016x}", epoch.counter, epoch.random_tiebreaker);
                (format!("{SLOT_CLAIM_KEY_PREFIX}{slot:02x}"), value)
            },
        ));
        entries.push(entry(id, format!("{:016x}", self.id.0)));
        entries
    }

    /// Decodes the output of [`NodeGossipState::to_entries`]. Returns `None` if the entries are
    /// incomplete.
    pub(crate) fn from_entries(entries: &BTreeMap<String, String>) -> Option<Self> {
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let claim = |(name, value): (&String, &String)| {
            let slot =
                SlotNo::from_str_radix(name.strip_prefix(SLOT_CLAIM_KEY_PREFIX)?, 16).ok()?;
            let (counter, random) = value.split_once(':')?;
            let (counter, random_tiebreaker) = (counter.parse().ok()?, hex(random)?);
            let (quorum_committed, epoch) = (
                !value.starts_with(NO_QUORUM_CLAIM_PREFIX),
                EpochId {
                    counter,
                    random_tiebreaker,
                },
            );
            Some((
                slot,
                OwnershipClaim {
                    quorum_committed,
                    epoch,
                },
            ))
        };
        let forgotten = |name: &String| {
            Some(NodeId(hex(
                name.strip_prefix(FORGOTTEN_DATA_ID_KEY_PREFIX)?
            )?))
        };
        let outdated = |(name, id): (&String, &String)| {
            Some((
                NodeId(hex(id)?),
                name.strip_prefix(OUTDATED_BOOT_KEY_PREFIX)?.parse().ok()?,
            ))
        };
        let roster = |text: &String| {
            let (lineage, version) = text.split_once(':')?;
            let random_cluster_id = u32::from_str_radix(lineage, 16).ok()?;
            let version = version.parse().ok()?;
            Some(RosterId {
                random_cluster_id,
                version,
            })
        };
        let availability = entries
            .get(AVAILABILITY_KEY)
            .map(|name| Availability::from_gossip_value(name));
        Some(Self {
            id: NodeId(hex(entries.get(DATA_ID_GOSSIP_KEY)?)?),
            boot_number: entries.get(BOOT_NUMBER_KEY)?.parse().ok()?,
            previous_boot_number: entries
                .get(PREVIOUS_BOOT_KEY)
                .and_then(|it| it.parse().ok()),
            roster_id: entries.get(ROSTER_ID_KEY).and_then(roster)?,
            boots_with_outdated_disk: entries.iter().filter_map(outdated).collect(),
            availability: availability.unwrap_or_default(),
            has_bad_disk: entries.contains_key(BAD_DISK_KEY),
            link_report: decode_link_report(entries),
            slot_claims: entries.iter().filter_map(claim).collect(),
            forgotten_nodes: entries.keys().filter_map(forgotten).collect(),
        })
    }
}

fn encode_link_report(report: &LinkReport) -> impl Iterator<Item = (String, String)> {
    let lossy = report.lossy_peers.iter().map(|(name, level)| {
        let value = match level {
            LossLevel::Suspected => SUSPECTED_LOSS_VALUE,
            LossLevel::Confirmed => CONFIRMED_LOSS_VALUE,
        };
        (format!("{LOSSY_PEER_KEY_PREFIX}{name}"), value.to_owned())
    });
    let quorum = || (HEALTHY_QUORUM_KEY.to_owned(), GOSSIP_TRUE_VALUE.to_owned());
    lossy.chain(report.has_healthy_quorum.then(quorum))
}

fn decode_link_report(entries: &BTreeMap<String, String>) -> LinkReport {
    let lossy = entries.iter().filter_map(|(key, value)| {
        let name = key.strip_prefix(LOSSY_PEER_KEY_PREFIX)?;
        let level = match value.as_str() {
            CONFIRMED_LOSS_VALUE => LossLevel::Confirmed,
            _ => LossLevel::Suspected,
        };
        Some((name.into(), level))
    });
    LinkReport {
        lossy_peers: lossy.collect(),
        has_healthy_quorum: entries.contains_key(HEALTHY_QUORUM_KEY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_state_round_trips_unless_node_has_left() {
        let claim = |quorum_committed, counter| OwnershipClaim {
            quorum_committed,
            epoch: EpochId {
                counter,
                random_tiebreaker: 3,
            },
        };
        let own = NodeGossipState {
            id: NodeId(7),
            boot_number: 2,
            previous_boot_number: Some(1),
            roster_id: RosterId {
                random_cluster_id: 0xabc,
                version: 12,
            },
            boots_with_outdated_disk: BTreeSet::from([(NodeId(9), 4), (NodeId(9), 5)]),
            availability: Availability::Withdrawn,
            link_report: LinkReport {
                lossy_peers: BTreeMap::from([
                    ("a".into(), LossLevel::Suspected),
                    ("b".into(), LossLevel::Confirmed),
                ]),
                has_healthy_quorum: true,
            },
            has_bad_disk: true,
            slot_claims: BTreeMap::from([(0, claim(false, 1)), (255, claim(true, u64::MAX))]),
            forgotten_nodes: BTreeSet::from([NodeId(u64::MAX)]),
        };
        let entries = own.to_entries();
        assert_eq!(
            entries.last().unwrap(),
            &(DATA_ID_GOSSIP_KEY.to_owned(), format!("{:016x}", 7))
        );
        assert_eq!(
            NodeGossipState::from_entries(&entries.into_iter().collect()),
            Some(own.clone())
        );
        assert_eq!(
            NodeGossipState::from_entries(&own.to_departure_entries().into_iter().collect()),
            None
        );
    }
}

//! PURE: a node's state in gossip: its id, whether it can hold slots, and those that it owns.
//! Written as texts, and read from them.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::extension::{FORGOTTEN, ID, LAST_ID, Texts};

use crate::slots::{Claim, Eid, NodeId, RosterId, SlotNo};

const BOOT: &str = "boot";
const PREVIOUS_BOOT: &str = "previous-boot";
/// Lineage and version of the node's roster. Versions without agreed rosters lack it.
const ROSTER: &str = "roster";
/// One text for each live boot whose disk is outdated; its value is that node's id.
const OUTDATED: &str = "outdated/";
const HOLDS: &str = "holds";
/// There if the node knows `Message::Ahead`, as earlier versions do not.
const HEARS_AHEAD: &str = "ahead";
/// One text for each owned slot; its value is the epoch.
const SLOT: &str = "slot/";
/// Prefix of a claim whose epoch is not kept. Earlier versions read it as the counter's sign.
const NOT_KEPT: &str = "+";
const YES: &str = "yes";

/// Whether a node is to hold slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Holds {
    /// It is.
    Yes,
    /// It is not, but it can answer for what it has.
    #[default]
    No,
    /// Its disk fails: it cannot.
    Fails,
}

impl Holds {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Fails => "fails",
        }
    }

    pub(crate) fn from_name(name: &str) -> Self {
        let mut all = [Self::Yes, Self::Fails].into_iter();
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
    pub(crate) outdated: BTreeSet<(NodeId, u64)>,
    /// Whether it is to hold slots.
    pub(crate) holds: Holds,
    /// Which slots it owns.
    pub(crate) claims: BTreeMap<SlotNo, Claim>,
    /// Ids that it will not hear again.
    pub(crate) forgotten: BTreeSet<NodeId>,
}

impl GossipedNode {
    /// As it is gossiped. The id comes last: whoever knows it knows the rest.
    pub(crate) fn texts(&self) -> Texts {
        self.texts_as(ID)
    }

    /// The same of a node that has left, and holds nothing any more.
    pub(crate) fn last_texts(&self) -> Texts {
        self.texts_as(LAST_ID)
    }

    fn texts_as(&self, id: &str) -> Texts {
        let text = |name: &str, value: String| (name.to_owned(), value);
        let mut texts = vec![
            text(BOOT, self.boot.to_string()),
            text(HOLDS, self.holds.name().to_owned()),
            text(HEARS_AHEAD, YES.to_owned()),
        ];
        let previous = self.previous_boot.iter();
        texts.extend(previous.map(|boot| text(PREVIOUS_BOOT, boot.to_string())));
        let roster = self.roster.iter();
        texts.extend(roster.map(|id| text(ROSTER, format!("{:x}:{}", id.lineage, id.version))));
        let outdated = self.outdated.iter();
        texts.extend(
            outdated.map(|(id, boot)| (format!("{OUTDATED}{boot}"), format!("{:016x}", id.0))),
        );
        let forgotten = self.forgotten.iter();
        texts.extend(forgotten.map(|id| (format!("{FORGOTTEN}{:016x}", id.0), YES.to_owned())));
        texts.extend(self.claims.iter().map(|(slot, Claim { kept, eid })| {
            let mark = if *kept { "" } else { NOT_KEPT };
            let value = format!("{mark}{}:{:016x}", eid.counter, eid.random);
            (format!("{SLOT}{slot:02x}"), value)
        }));
        texts.push(text(id, format!("{:016x}", self.id.0)));
        texts
    }

    /// Reads what [`GossipedNode::texts`] has made; none if that has not come whole.
    pub(crate) fn read(texts: &BTreeMap<String, String>) -> Option<Self> {
        let hex = |text: &str| u64::from_str_radix(text, 16).ok();
        let claim = |(name, value): (&String, &String)| {
            let slot = SlotNo::from_str_radix(name.strip_prefix(SLOT)?, 16).ok()?;
            let (counter, random) = value.split_once(':')?;
            let (counter, random) = (counter.parse().ok()?, hex(random)?);
            let (kept, eid) = (!value.starts_with(NOT_KEPT), Eid { counter, random });
            Some((slot, Claim { kept, eid }))
        };
        let forgotten = |name: &String| Some(NodeId(hex(name.strip_prefix(FORGOTTEN)?)?));
        let outdated = |(name, id): (&String, &String)| {
            Some((NodeId(hex(id)?), name.strip_prefix(OUTDATED)?.parse().ok()?))
        };
        let roster = |text: &String| {
            let (lineage, version) = text.split_once(':')?;
            let lineage = u32::from_str_radix(lineage, 16).ok()?;
            let version = version.parse().ok()?;
            Some(RosterId { lineage, version })
        };
        let holds = texts.get(HOLDS).map(|name| Holds::from_name(name));
        Some(Self {
            id: NodeId(hex(texts.get(ID)?)?),
            boot: texts.get(BOOT)?.parse().ok()?,
            previous_boot: texts.get(PREVIOUS_BOOT).and_then(|it| it.parse().ok()),
            roster: texts.get(ROSTER).and_then(roster),
            outdated: texts.iter().filter_map(outdated).collect(),
            holds: holds.unwrap_or_default(),
            claims: texts.iter().filter_map(claim).collect(),
            forgotten: texts.keys().filter_map(forgotten).collect(),
        })
    }
}

/// Whether a node with these texts knows `Message::Ahead`.
pub(crate) fn hears_ahead(texts: &BTreeMap<String, String>) -> bool {
    texts.contains_key(HEARS_AHEAD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_gossiped_comes_back_unless_the_node_has_left() {
        let claim = |kept, counter| Claim {
            kept,
            eid: Eid { counter, random: 3 },
        };
        let own = GossipedNode {
            id: NodeId(7),
            boot: 2,
            previous_boot: Some(1),
            roster: Some(RosterId {
                lineage: 0xabc,
                version: 12,
            }),
            outdated: BTreeSet::from([(NodeId(9), 4), (NodeId(9), 5)]),
            holds: Holds::Fails,
            claims: BTreeMap::from([(0, claim(false, 1)), (255, claim(true, u64::MAX))]),
            forgotten: BTreeSet::from([NodeId(u64::MAX)]),
        };
        let texts = own.texts();
        assert_eq!(
            texts.last().unwrap(),
            &(ID.to_owned(), format!("{:016x}", 7))
        );
        assert_eq!(
            GossipedNode::read(&texts.into_iter().collect()),
            Some(own.clone())
        );
        assert_eq!(
            GossipedNode::read(&own.last_texts().into_iter().collect()),
            None
        );
    }
}

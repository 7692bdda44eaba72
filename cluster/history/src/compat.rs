//! PURE: what the release of each peer understands.
//!
//! A node gossips one key per capability. To add a message that earlier releases lack, add a
//! [`Capability`], and ask `NodeContext::supports` before sending the message.

use std::collections::{BTreeMap, BTreeSet};

use crate::slots::MULTI_ROOM_ID_SUFFIX;

/// A part of the protocol that some releases lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Capability {
    /// Votes on rosters, confirms events, and reports its slots during a handover. A node without
    /// it keeps the roster provisional, and holds slots even if it is no voter.
    AgreedRosters,
    /// `SlotMessage::EarlyNotify`. A follower without it is notified after the commit.
    EarlyNotify,
    /// `SlotMessage::Ping`, `SlotMessage::OrderedRequest` and reports of packet loss. A node without
    /// it gets timed resends.
    Ping,
    /// `SlotMessage::LimitedRead`. A node without it gets one of a client's reads at a time.
    LimitedRead,
    /// `SlotMessage::BoundedBackfillRequest`. A node without it may send up to a chunk of entries
    /// that the requester already has.
    BoundedBackfill,
    /// `SlotMessage::UnprovenEventsRequest`. A node without it is asked once it is upgraded.
    UnprovenEvents,
    /// Reads version 2 of clients' offsets. While a member lacks it, all nodes issue version 1.
    CompactOffsets,
    /// Reads compressed batches of messages. A node without it gets them uncompressed.
    CompressedBatches,
}

/// The capabilities of one node.
pub(crate) type Capabilities = BTreeSet<Capability>;

/// Gossip key for the lineage and version of a node's roster.
pub(crate) const ROSTER_ID_KEY: &str = "roster";
/// Idle time after which a successor without [`Capability::AgreedRosters`] is assumed to have
/// fetched all entries.
pub(crate) const HANDOVER_IDLE_TIMEOUT_MS: u64 = 1000;

/// Each capability with the gossip key whose presence announces it.
const GOSSIP_KEYS: [(Capability, &str); 8] = [
    (Capability::AgreedRosters, ROSTER_ID_KEY),
    (Capability::EarlyNotify, "ahead"),
    (Capability::Ping, "ping"),
    (Capability::LimitedRead, "reads"),
    (Capability::BoundedBackfill, "backfill"),
    (Capability::UnprovenEvents, "unproven"),
    (Capability::CompactOffsets, "compact-offsets"),
    (Capability::CompressedBatches, "deflate"),
];

/// Returns the capabilities of this release.
pub(crate) fn own_capabilities() -> Capabilities {
    GOSSIP_KEYS.iter().map(|(it, _)| *it).collect()
}

/// Returns the capabilities of the node that gossips `entries`.
pub(crate) fn capabilities_in(entries: &BTreeMap<String, String>) -> Capabilities {
    let present = GOSSIP_KEYS
        .iter()
        .filter(|(_, key)| entries.contains_key(*key));
    present.map(|(it, _)| *it).collect()
}

/// Returns the gossip keys that exist only to announce `capabilities`.
pub(crate) fn flag_keys(capabilities: &Capabilities) -> impl Iterator<Item = &'static str> {
    let keys = GOSSIP_KEYS
        .iter()
        .filter(|(it, _)| capabilities.contains(it));
    keys.map(|(_, key)| *key)
        .filter(|key| *key != ROSTER_ID_KEY)
}

/// Returns the id that the same emit to several rooms has in a release with the other form: a copy's
/// suffix, or a space and the room's name, which follows the first NUL in its key.
pub(crate) fn other_form_of_emit_id(room: &[u8], id: &[u8]) -> Option<Vec<u8>> {
    let (name, suffix) = (
        room.splitn(2, |it| *it == 0).last()?,
        MULTI_ROOM_ID_SUFFIX.as_bytes(),
    );
    Some(match id.strip_suffix(suffix) {
        Some(id) => [id, b" ", name].concat(),
        None => [id.strip_suffix(name)?.strip_suffix(b" ")?, suffix].concat(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_an_id_lead_to_each_other() {
        let other = |id: &str| other_form_of_emit_id(b"/\0chat:a", id.as_bytes());
        assert_eq!(other("x…"), Some("x chat:a".into()));
        assert_eq!(other("x chat:a"), Some("x…".into()));
        assert_eq!(other("x").or(other("x chat:b")).or(other("x-chat:a")), None);
    }
}

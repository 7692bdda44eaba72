//! The names of connections, sockets, records and emits. All are unguessable; those of connections and
//! sockets say where they live, so that any node finds them.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use tidings_cluster::proto::RoomKey;

use crate::random::{self, fill};

/// Who has not said who it is.
pub const ANONYMOUS: &str = "anonymous";

/// A name for one client that has not said who it is.
pub fn anonymous_user() -> Arc<str> {
    format!("{ANONYMOUS}-{}", random::base62(12)).into()
}

/// Whether a user's name is such a one.
pub(crate) fn is_anonymous(user: &str) -> bool {
    let rest = user.strip_prefix(ANONYMOUS);
    rest.is_some_and(|rest| rest.starts_with('-'))
}

/// Makes ids.
#[derive(Clone, Copy, Debug)]
pub struct IdGenerator {
    /// This boot of this node, in ids of connections, which end with it.
    boot: BootTag,
    /// This node, in ids of sockets, which may come back after a restart.
    name: NameTag,
}

/// Random bytes in an id: 120 bits.
const ID_BYTES: usize = 15;

/// Tells the boots of a cluster's nodes apart.
pub type BootTag = [u8; 5];

/// Tells the nodes of a cluster apart; two that share it are both asked.
pub(crate) type NameTag = [u8; 3];

/// Bytes before the random part of a connection's id: boot and shard.
const LOCATION_BYTES: usize = size_of::<BootTag>() + 1;

/// Characters of a socket's id.
const SOCKET_ID_LEN: usize = (size_of::<NameTag>() + ID_BYTES) / 3 * 4;

/// Where an Engine.IO session lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLocation {
    /// On this shard of this node.
    Local(usize),
    /// On another node, if that still is.
    Remote(BootTag),
}

impl IdGenerator {
    /// The ids of one boot of a node. `generation` tells boots apart.
    pub fn new(name: &str, generation: u64) -> Self {
        Self {
            boot: boot_tag(name, generation),
            name: name_tag(name),
        }
    }

    /// An Engine.IO session id: names its node and shard, so that any node can carry a request to
    /// it.
    pub(crate) fn connection(self, shard: usize) -> Arc<str> {
        let mut bytes = [0; LOCATION_BYTES + ID_BYTES];
        bytes[..LOCATION_BYTES - 1].copy_from_slice(&self.boot);
        bytes[LOCATION_BYTES - 1] = shard as u8;
        fill(&mut bytes[LOCATION_BYTES..]);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Where an Engine.IO session lives by its id, if this node has so many shards.
    pub(crate) fn locate(self, sid: &str, shards: usize) -> Option<ConnectionLocation> {
        let mut bytes = [0; LOCATION_BYTES + ID_BYTES];
        let len = BASE64_URL_SAFE_NO_PAD.decode_slice(sid, &mut bytes).ok()?;
        if len != bytes.len() {
            return None;
        }
        let (boot, rest) = bytes.split_first_chunk()?;
        if *boot != self.boot {
            return Some(ConnectionLocation::Remote(*boot));
        }
        let shard = usize::from(rest[0]);
        (shard < shards).then_some(ConnectionLocation::Local(shard))
    }

    /// A socket's public id: names its node, so that an emit to it need not go to all.
    pub(crate) fn socket(self) -> Arc<str> {
        let mut bytes = [0; size_of::<NameTag>() + ID_BYTES];
        let (name, random) = bytes.split_at_mut(size_of::<NameTag>());
        name.copy_from_slice(&self.name);
        fill(random);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl IdGenerator {
    /// Whether a name can be that of a socket that this node named: an emit to it comes here.
    pub(crate) fn is_local_socket_id(self, name: &str) -> bool {
        socket_node_tag(name) == Some(self.name)
    }
}

/// The secret name of a recovery record.
pub(crate) fn pid() -> Arc<str> {
    Arc::from(emit())
}

/// Whether a text can be such a name; whatever else a client presents is nobody's.
pub(crate) fn is_pid(text: &str) -> bool {
    let mut bytes = [0; ID_BYTES];
    let read = BASE64_URL_SAFE_NO_PAD.decode_slice(text, &mut bytes);
    read == Ok(ID_BYTES)
}

/// An emit's id.
pub fn emit() -> String {
    let mut bytes = [0; ID_BYTES];
    fill(&mut bytes);
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// What tells this boot of a node from others in ids of connections.
pub(crate) fn boot_tag(name: &str, generation: u64) -> BootTag {
    let hash = RoomKey::from_name(format!("{name} {generation}").as_bytes()).0;
    let [a, b, c, d, e, ..] = hash.to_be_bytes();
    [a, b, c, d, e]
}

/// What tells a node from others in ids of sockets.
pub(crate) fn name_tag(name: &str) -> NameTag {
    let [a, b, c, ..] = RoomKey::from_name(name.as_bytes()).0.to_be_bytes();
    [a, b, c]
}

/// The node that a name would be at home at if it is a socket's id, which it may be if no room has
/// it.
pub(crate) fn socket_node_tag(name: &str) -> Option<NameTag> {
    if name.len() != SOCKET_ID_LEN {
        return None;
    }
    let mut bytes = [0; size_of::<NameTag>() + ID_BYTES];
    BASE64_URL_SAFE_NO_PAD.decode_slice(name, &mut bytes).ok()?;
    bytes.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_ids_name_their_shard() {
        let (ids, other) = (IdGenerator::new("a", 1), IdGenerator::new("a", 2));
        let sid = ids.connection(3);
        assert_eq!(sid.len(), 28);
        assert_eq!(ids.locate(&sid, 4), Some(ConnectionLocation::Local(3)));
        assert_eq!(ids.locate(&sid, 3), None);
        assert_eq!(ids.locate("no such id", 4), None);
        assert_eq!(ids.locate(&sid[1..], 4), None);
        let there = ConnectionLocation::Remote(boot_tag("a", 1));
        assert_eq!(other.locate(&sid, 4), Some(there));
    }

    #[test]
    fn is_pid_rejects_other_strings() {
        assert!(is_pid(&pid()));
        for text in ["", "nobodys", "!AAAAAAAAAAAAAAAAAAA", &"p".repeat(5000)] {
            assert!(!is_pid(text), "{text}");
        }
    }

    #[test]
    fn socket_ids_name_their_node() {
        let id = IdGenerator::new("a", 1).socket();
        assert_eq!(socket_node_tag(&id), Some(name_tag("a")));
        assert_ne!(name_tag("a"), name_tag("b"));
        assert_eq!(socket_node_tag("portfolio:alice"), None);
    }
}

//! Ids of connections, sockets, recovery records and emits.
//!
//! All are unguessable. Connection and socket ids also encode their node, so that any node can
//! route to them.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use tidings_cluster::proto::RoomKey;

use crate::random::{self, fill};

/// User name, and name prefix, of unauthenticated clients.
pub const ANONYMOUS: &str = "anonymous";

/// Generates a unique user name for an unauthenticated client.
pub fn anonymous_user() -> Arc<str> {
    format!("{ANONYMOUS}-{}", random::base62(12)).into()
}

/// Returns whether `anonymous_user` generated this name.
pub(crate) fn is_anonymous(user: &str) -> bool {
    let rest = user.strip_prefix(ANONYMOUS);
    rest.is_some_and(|rest| rest.starts_with('-'))
}

/// Generates ids that encode this node.
#[derive(Clone, Copy, Debug)]
pub struct IdGenerator {
    /// Identifies this boot of the node in connection ids, which do not survive a restart.
    boot: BootTag,
    /// Identifies the node in socket ids, which recovery preserves across restarts.
    name: NameTag,
}

/// Random bytes in an id: 120 bits.
const ID_BYTES: usize = 15;

/// Hash that identifies one boot of one node.
pub type BootTag = [u8; 5];

/// Hash of a node's name. On a collision, both nodes get the emit.
pub(crate) type NameTag = [u8; 3];

/// Length of a connection id's prefix: boot tag and shard.
const LOCATION_BYTES: usize = size_of::<BootTag>() + 1;

/// Length of a socket id in characters.
const SOCKET_ID_LEN: usize = (size_of::<NameTag>() + ID_BYTES) / 3 * 4;

/// The location of an Engine.IO session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLocation {
    /// On this shard of this node.
    Local(usize),
    /// On another node, or on a boot that has ended.
    Remote(BootTag),
}

impl IdGenerator {
    /// Creates the generator for one boot of a node. `generation` distinguishes boots.
    pub fn new(name: &str, generation: u64) -> Self {
        Self {
            boot: boot_tag(name, generation),
            name: name_tag(name),
        }
    }

    /// Generates an Engine.IO session id. It encodes node and shard, so that any node can proxy
    /// requests to it.
    pub(crate) fn connection(self, shard: usize) -> Arc<str> {
        let mut bytes = [0; LOCATION_BYTES + ID_BYTES];
        bytes[..LOCATION_BYTES - 1].copy_from_slice(&self.boot);
        bytes[LOCATION_BYTES - 1] = shard as u8;
        fill(&mut bytes[LOCATION_BYTES..]);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Decodes the location from a session id. Returns `None` if the id is malformed or its shard
    /// does not exist.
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

    /// Generates a socket's public id. It encodes the node, so that an emit to the socket need not
    /// be broadcast.
    pub(crate) fn socket(self) -> Arc<str> {
        let mut bytes = [0; size_of::<NameTag>() + ID_BYTES];
        let (name, random) = bytes.split_at_mut(size_of::<NameTag>());
        name.copy_from_slice(&self.name);
        fill(random);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl IdGenerator {
    /// Returns whether `name` looks like a socket id of this node, so that peers route emits for it
    /// here.
    pub(crate) fn is_local_socket_id(self, name: &str) -> bool {
        socket_node_tag(name) == Some(self.name)
    }
}

/// Generates the secret id of a recovery record.
pub(crate) fn pid() -> Arc<str> {
    Arc::from(emit())
}

/// Returns whether `text` has the format of a `pid`.
pub(crate) fn is_pid(text: &str) -> bool {
    let mut bytes = [0; ID_BYTES];
    let read = BASE64_URL_SAFE_NO_PAD.decode_slice(text, &mut bytes);
    read == Ok(ID_BYTES)
}

/// Generates an emit id.
pub fn emit() -> String {
    let mut bytes = [0; ID_BYTES];
    fill(&mut bytes);
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns the tag that identifies a node's boot in connection ids.
pub(crate) fn boot_tag(name: &str, generation: u64) -> BootTag {
    let hash = RoomKey::from_name(format!("{name} {generation}").as_bytes()).0;
    let [a, b, c, d, e, ..] = hash.to_be_bytes();
    [a, b, c, d, e]
}

/// Returns the tag that identifies a node in socket ids.
pub(crate) fn name_tag(name: &str) -> NameTag {
    let [a, b, c, ..] = RoomKey::from_name(name.as_bytes()).0.to_be_bytes();
    [a, b, c]
}

/// Returns the node tag in `name`, if it has the format of a socket id. A room name may have that
/// format too.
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

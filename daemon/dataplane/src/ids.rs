//! Ids of connections, sockets, recovery records and emits.
//!
//! All are unguessable. Connection and socket ids also encode their node, so that any node can
//! route to them.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use tidings_cluster::proto::RoomKey;
use tidings_common::random::{self, fill};

/// User name, and name prefix, of unauthenticated clients.
pub const ANONYMOUS_USER_NAME: &str = "anonymous";

/// Generates a unique user name for an unauthenticated client.
pub fn generate_anonymous_user() -> Arc<str> {
    format!("{ANONYMOUS_USER_NAME}-{}", random::base62_string(12)).into()
}

/// Returns the user name of a guest. Like its socket's id, it is unchanged by a recovery.
pub(crate) fn guest_user(socket_id: &str) -> Arc<str> {
    format!("{ANONYMOUS_USER_NAME}-{socket_id}").into()
}

/// Returns whether `generate_anonymous_user` generated this name.
pub fn is_anonymous(user: &str) -> bool {
    let rest = user.strip_prefix(ANONYMOUS_USER_NAME);
    rest.is_some_and(|rest| rest.starts_with('-'))
}

/// Generates ids that encode this node.
#[derive(Clone, Copy, Debug)]
pub struct IdGenerator {
    /// Identifies this boot of the node in connection ids, which do not survive a restart.
    node_boot_hash: NodeBootHash,
    /// Identifies the node in socket ids, which recovery preserves across restarts.
    node_name_hash: NodeNameHash,
}

/// Random bytes in an id: 120 bits.
const ID_RANDOM_BYTES: usize = 15;

/// Hash that identifies one boot of one node.
pub type NodeBootHash = [u8; 5];

/// Hash of a node's name, embedded in its socket ids. If two names collide, an emit to such a
/// socket goes to both nodes.
pub(crate) type NodeNameHash = [u8; 3];

/// Length of a connection id's prefix: boot tag and shard.
const CONNECTION_ID_PREFIX_BYTES: usize = size_of::<NodeBootHash>() + 1;

/// Length of a socket id in characters.
const SOCKET_ID_LEN: usize = (size_of::<NodeNameHash>() + ID_RANDOM_BYTES) / 3 * 4;

/// The location of an Engine.IO session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLocation {
    /// On this shard of this node.
    Local(usize),
    /// On another node, or on a boot that has ended.
    Remote(NodeBootHash),
}

impl IdGenerator {
    /// Creates the generator for one boot of a node. `generation` distinguishes boots.
    pub fn new(name: &str, generation: u64) -> Self {
        Self {
            node_boot_hash: node_boot_hash(name, generation),
            node_name_hash: node_name_hash(name),
        }
    }

    /// Generates an Engine.IO session id. It encodes node and shard, so that any node can proxy
    /// requests to it.
    pub(crate) fn new_connection_id(self, shard: usize) -> Arc<str> {
        let mut bytes = [0; CONNECTION_ID_PREFIX_BYTES + ID_RANDOM_BYTES];
        bytes[..CONNECTION_ID_PREFIX_BYTES - 1].copy_from_slice(&self.node_boot_hash);
        bytes[CONNECTION_ID_PREFIX_BYTES - 1] = shard as u8;
        fill(&mut bytes[CONNECTION_ID_PREFIX_BYTES..]);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Decodes the location from a session id. Returns `None` if the id is malformed or its shard
    /// does not exist.
    pub(crate) fn locate_connection(self, sid: &str, shards: usize) -> Option<ConnectionLocation> {
        let mut bytes = [0; CONNECTION_ID_PREFIX_BYTES + ID_RANDOM_BYTES];
        let len = BASE64_URL_SAFE_NO_PAD.decode_slice(sid, &mut bytes).ok()?;
        if len != bytes.len() {
            return None;
        }
        let (boot, rest) = bytes.split_first_chunk()?;
        if *boot != self.node_boot_hash {
            return Some(ConnectionLocation::Remote(*boot));
        }
        let shard = usize::from(rest[0]);
        (shard < shards).then_some(ConnectionLocation::Local(shard))
    }

    /// Generates a socket's public id. It encodes the node, so that an emit to the socket need not
    /// be broadcast.
    pub(crate) fn new_socket_id(self) -> Arc<str> {
        let mut bytes = [0; size_of::<NodeNameHash>() + ID_RANDOM_BYTES];
        let (name, random) = bytes.split_at_mut(size_of::<NodeNameHash>());
        name.copy_from_slice(&self.node_name_hash);
        fill(random);
        Arc::from(BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl IdGenerator {
    /// Returns whether `name` looks like a socket id of this node, so that peers route emits for it
    /// here.
    pub(crate) fn is_local_socket_id(self, name: &str) -> bool {
        node_name_hash_of_socket_id(name) == Some(self.node_name_hash)
    }
}

/// Generates a private session id (`pid`): the secret with which a client recovers its connection
/// state.
pub(crate) fn new_private_session_id() -> Arc<str> {
    Arc::from(new_emit_id())
}

/// Returns whether `text` has the format of a private session id (`pid`).
pub(crate) fn is_private_session_id(text: &str) -> bool {
    let mut bytes = [0; ID_RANDOM_BYTES];
    let read = BASE64_URL_SAFE_NO_PAD.decode_slice(text, &mut bytes);
    read == Ok(ID_RANDOM_BYTES)
}

/// Generates an emit id.
pub fn new_emit_id() -> String {
    let mut bytes = [0; ID_RANDOM_BYTES];
    fill(&mut bytes);
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns the tag that identifies a node's boot in connection ids.
pub(crate) fn node_boot_hash(name: &str, generation: u64) -> NodeBootHash {
    let hash = RoomKey::from_name(format!("{name} {generation}").as_bytes()).0;
    let [a, b, c, d, e, ..] = hash.to_be_bytes();
    [a, b, c, d, e]
}

/// Returns the tag that identifies a node in socket ids.
pub(crate) fn node_name_hash(name: &str) -> NodeNameHash {
    let [a, b, c, ..] = RoomKey::from_name(name.as_bytes()).0.to_be_bytes();
    [a, b, c]
}

/// Returns the node tag in `name`, if it has the format of a socket id. A room name may have that
/// format too.
pub(crate) fn node_name_hash_of_socket_id(name: &str) -> Option<NodeNameHash> {
    if name.len() != SOCKET_ID_LEN {
        return None;
    }
    let mut bytes = [0; size_of::<NodeNameHash>() + ID_RANDOM_BYTES];
    BASE64_URL_SAFE_NO_PAD.decode_slice(name, &mut bytes).ok()?;
    bytes.first_chunk().copied()
}

/// Returns whether a room's name has the form of a socket id.
pub fn is_socket_id(name: &str) -> bool {
    node_name_hash_of_socket_id(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_id_encodes_its_shard() {
        let (ids, other) = (IdGenerator::new("a", 1), IdGenerator::new("a", 2));
        let sid = ids.new_connection_id(3);
        assert_eq!(sid.len(), 28);
        assert_eq!(
            ids.locate_connection(&sid, 4),
            Some(ConnectionLocation::Local(3))
        );
        assert_eq!(ids.locate_connection(&sid, 3), None);
        assert_eq!(ids.locate_connection("no such id", 4), None);
        assert_eq!(ids.locate_connection(&sid[1..], 4), None);
        let there = ConnectionLocation::Remote(node_boot_hash("a", 1));
        assert_eq!(other.locate_connection(&sid, 4), Some(there));
    }

    #[test]
    fn malformed_private_session_ids_are_rejected() {
        assert!(is_private_session_id(&new_private_session_id()));
        for text in ["", "nobodys", "!AAAAAAAAAAAAAAAAAAA", &"p".repeat(5000)] {
            assert!(!is_private_session_id(text), "{text}");
        }
    }

    #[test]
    fn socket_id_encodes_its_node() {
        let id = IdGenerator::new("a", 1).new_socket_id();
        assert_eq!(node_name_hash_of_socket_id(&id), Some(node_name_hash("a")));
        assert_ne!(node_name_hash("a"), node_name_hash("b"));
        assert_eq!(node_name_hash_of_socket_id("portfolio:alice"), None);
    }
}

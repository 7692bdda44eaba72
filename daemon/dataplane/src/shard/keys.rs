//! Keys that identify connections and sockets within one shard.

/// Initial capacity of a shard's tables of connections and sockets. Unused entries take no physical
/// memory, whereas the allocator may keep the buffers that a growing table leaves behind.
pub(super) const INITIAL_TABLE_CAPACITY: usize = 16_384;

/// Identifies a connection in its shard: slab index in the low 32 bits, generation in the high 32.
pub(crate) type ConnectionKey = u64;

/// A socket's index in its shard's slab.
pub(crate) type SocketIndex = u32;

/// Identifies a socket in its shard. The generation detects reuse of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketKey {
    pub(crate) index: SocketIndex,
    pub(crate) generation: u32,
}

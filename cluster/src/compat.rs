//! PURE: what the release of each peer understands on a link.
//!
//! A node lists its capabilities in its hello. To add a stream or frame that earlier releases lack,
//! add a [`Capability`], and ask `Hello::supports` before sending it.

/// A part of the link protocol that some releases lack. Its value is its flag in a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capability {
    /// Reads compressed gossip.
    CompressedGossip = 1,
    /// Reads streams of resumable frames and of bulk requests. A peer without it gets forwarded frames
    /// on a unidirectional stream without positions or acknowledgements, so they are lost with the
    /// link. Nor are frames held for it, because it would not apply missed logouts first.
    ExtendedStreams = 2,
}

/// The capabilities of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capabilities(u8);

impl Capabilities {
    pub(crate) const NONE: Self = Self(0);
    /// The capabilities of this release.
    pub(crate) const OWN: Self =
        Self(Capability::CompressedGossip as u8 | Capability::ExtendedStreams as u8);

    pub(crate) fn contains(self, capability: Capability) -> bool {
        self.0 & capability as u8 != 0
    }

    /// Returns the byte that follows the address in a hello, if it needs one.
    pub(crate) fn encode(self) -> Option<u8> {
        (self != Self::NONE).then_some(self.0)
    }

    /// Decodes the byte that follows the address in a hello. The earliest releases send none.
    pub(crate) fn decode(byte: Option<u8>) -> Self {
        byte.map_or(Self::NONE, Self)
    }
}

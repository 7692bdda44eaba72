//! PURE: the stored form of a deletion.
//!
//! Like a removal, it is the revocation of a session id that no session can have, so every release
//! stores, replicates and sweeps it. Revocations with one id merge to the maximum of each field, which
//! leaves one row for a room's repeated deletions in an epoch.

use std::sync::Arc;

use tidings_history::slots::{Deletion, EpochId, Position};
use tidings_storage::Revocation;

/// Start of a tombstone's id. Session ids have no control characters.
pub(super) const ID_PREFIX: &str = "\u{2}";

/// The deletion of a room's events and last values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::ingress::relay) struct Tombstone {
    pub(super) namespace: String,
    pub(super) room: Arc<str>,
    pub(super) events: Deletion,
    /// The cluster's time before which last values are deleted.
    pub(super) value_version: u64,
}

impl Tombstone {
    pub(super) fn encode(&self) -> Revocation {
        let Self {
            namespace,
            room,
            events,
            value_version,
        } = self;
        let (Position { epoch, seq }, is_whole) = (events.up_to, events.is_whole_room);
        let (counter, tiebreaker) = (epoch.counter, epoch.random_tiebreaker);
        Revocation {
            session_id: Some(format!(
                "{ID_PREFIX}{counter} {tiebreaker} {is_whole} {namespace}\0{room}"
            )),
            // Padded, so that the text sorts as the numbers do.
            user: format!("{seq:020} {value_version:020}"),
            revoked_ms: events.cutoff_ms,
            expires_ms: events.expires_ms,
        }
    }

    /// Returns `None` for any other revocation.
    pub(in crate::ingress::relay) fn decode(row: &Revocation) -> Option<Self> {
        let mut fields = row
            .session_id
            .as_ref()?
            .strip_prefix(ID_PREFIX)?
            .splitn(4, ' ');
        let epoch = EpochId {
            counter: fields.next()?.parse().ok()?,
            random_tiebreaker: fields.next()?.parse().ok()?,
        };
        let is_whole_room = fields.next()?.parse().ok()?;
        let (namespace, room) = fields.next()?.split_once('\0')?;
        let (seq, value_version) = row.user.split_once(' ')?;
        Some(Self {
            namespace: namespace.to_owned(),
            room: room.into(),
            events: Deletion {
                up_to: Position {
                    epoch,
                    seq: seq.parse().ok()?,
                },
                cutoff_ms: row.revoked_ms,
                is_whole_room,
                expires_ms: row.expires_ms,
            },
            value_version: value_version.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: String, user: String) -> Revocation {
        Revocation {
            session_id: Some(id),
            user,
            revoked_ms: 1,
            expires_ms: 2,
        }
    }

    proptest::proptest! {
        #[test]
        fn stored_form_round_trips(
            id in "\u{2}[1-9]{1,19} [1-9]{1,19} (true|false) /[a-z ]{0,5}\\x00.{1,20}",
            user in "0[0-9]{19} 0[0-9]{19}",
        ) {
            let row = row(id, user);
            assert_eq!(Tombstone::decode(&row).unwrap().encode(), row);
        }

        #[test]
        fn decode_never_panics(id in "\u{2}[0-9 ]{0,6}(true )?.{0,9}", user: String) {
            let _ = Tombstone::decode(&row(id, user));
        }
    }
}

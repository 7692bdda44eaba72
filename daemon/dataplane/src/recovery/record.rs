//! PURE: the socket state that recovery restores, apart from log positions. The cluster stores it
//! in the socket's record as opaque bytes.

mod compact;

use std::{borrow::Cow, sync::Arc};

use serde::{Deserialize, Serialize};

use self::compact::CompactSocket;
use super::{catch_up::CatchUpLog, skips::SavedCursor};
use crate::login::JoinLog;

/// The state needed to restore a socket. Borrows from the socket while it is being saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSocket<'a> {
    /// The socket's public id, which a recovered socket keeps.
    #[serde(rename = "sid")]
    pub socket_id: Cow<'a, str>,
    /// The socket's user; verified again on recovery.
    pub user: Cow<'a, str>,
    /// The login session; verified again on recovery.
    #[serde(rename = "session")]
    pub session_id: Cow<'a, str>,
    /// The logout key of the login's device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<Cow<'a, str>>,
    /// The name under which rate limits count a guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_key: Option<Arc<str>>,
    /// Namespace name.
    pub namespace: Cow<'a, str>,
    /// All of the socket's rooms. Recovery restores those that it has not lost meanwhile.
    pub rooms: Vec<Cow<'a, str>>,
    /// When and how the socket joined them.
    #[serde(default, rename = "joined", skip_serializing_if = "is_default")]
    pub join_log: Cow<'a, JoinLog>,
    /// The earlier events that the socket has asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_ups: Option<Cow<'a, CatchUpLog>>,
    /// The socket's cursor, and the entries that it has skipped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cursor: SavedCursor,
}

/// Error from decoding a `SavedSocket`.
#[derive(Debug, thiserror::Error)]
pub enum SavedSocketDecodeError {
    /// The input is empty or has an unknown version.
    #[error("unknown recovery record version")]
    UnknownVersion,
    /// The JSON is invalid.
    #[error("corrupt recovery record: {0}")]
    InvalidJson(#[from] serde_json::Error),
    /// The compact form refers to a room that the record lacks, or has invalid cursors.
    #[error("inconsistent recovery record")]
    Inconsistent,
}

const FORMAT_VERSION: u8 = 2;
const COMPACT_FORMAT_VERSION: u8 = 3;

/// Number of recoverable rooms from which the compact form pays off.
pub(crate) const MIN_ROOMS_TO_COMPACT: usize = 8;

/// Initial capacity for encoding, which suits a socket with a few rooms.
const TYPICAL_ENCODED_BYTES: usize = 384;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl SavedSocket<'_> {
    /// Encodes in the plain form: a version byte followed by JSON.
    pub fn encode(&self) -> Vec<u8> {
        encode_with_version(FORMAT_VERSION, self)
    }

    /// Encodes in the compact form. `listed` has the rooms that get a position in the same record,
    /// in ascending order.
    pub fn encode_compact(self, listed: &[&str]) -> Vec<u8> {
        encode_with_version(COMPACT_FORMAT_VERSION, &CompactSocket::new(self, listed))
    }

    /// Decodes either form, given the rooms that have a position in the record.
    pub fn decode<'r>(
        bytes: &[u8],
        listed: impl IntoIterator<Item = &'r str>,
    ) -> Result<Self, SavedSocketDecodeError> {
        match bytes.split_first() {
            Some((&FORMAT_VERSION, json)) => Ok(serde_json::from_slice(json)?),
            Some((&COMPACT_FORMAT_VERSION, json)) => {
                let listed: Vec<_> = listed.into_iter().map(Arc::from).collect();
                serde_json::from_slice::<CompactSocket<'_>>(json)?
                    .expand(&listed)
                    .ok_or(SavedSocketDecodeError::Inconsistent)
            }
            _ => Err(SavedSocketDecodeError::UnknownVersion),
        }
    }
}

fn encode_with_version(version: u8, socket: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(TYPICAL_ENCODED_BYTES);
    bytes.push(version);
    serde_json::to_writer(&mut bytes, socket).expect("all keys are strings, and a Vec is writable");
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{any, prop_assert_eq, proptest},
    };
    use tidings_test_support::{assert_memory_bound, json_text_strategy};

    use super::*;

    #[test]
    fn compact_form_round_trips_without_the_listed_names() {
        let json = r#"{"sid":"s","user":"ann","session":"x","device":"d","namespace":"/",
            "rooms":["chat:b","live","chat:a"],
            "joined":{"connected_ms":5,"channels":[["c"]],"keeps_removals":true,
                "joins":{"chat:b":{"at_ms":2,"is_assigned":true},"live":{"at_ms":9,"by":1}},
                "losses":[{"room":"old","reason":"removed","at_ms":7}],
                "past":{"memberships":[{"room":"old","from":6,"to":7}],"forgotten_ms":1}},
            "catch_ups":{"last_number":3,
                "entries":[{"number":2,"room":"chat:a","range":"all","is_incomplete":true}]},
            "cursor":{"at_write":"1AAC.B.B","notes":[[8,"1AAB.B.B~ABB"]]}}"#;
        let saved: SavedSocket<'_> = serde_json::from_str(json).unwrap();
        let listed = ["chat:a", "chat:b"];
        let bytes = saved.clone().encode_compact(&listed);
        assert!(!String::from_utf8_lossy(&bytes).contains("chat:"));
        assert_eq!(SavedSocket::decode(&bytes, listed).unwrap(), saved);
        assert!(SavedSocket::decode(&bytes, ["chat:a"]).is_err());
    }

    proptest! {
        #[test]
        fn saved_socket_round_trips(strings in vec("\\PC{0,8}", 4), rooms in vec("\\PC{0,8}", 0..4)) {
            let [socket_id, user, session_id, namespace] = <[String; 4]>::try_from(strings).unwrap().map(Cow::from);
            let rooms = rooms.into_iter().map(Cow::from).collect();
            let saved = SavedSocket { socket_id, user, session_id, namespace, rooms, join_log: Cow::Owned(JoinLog::new(1)), catch_ups: None, device: None, limit_key: None, cursor: SavedCursor::default() };
            prop_assert_eq!(SavedSocket::decode(&saved.encode(), []).unwrap(), saved);
        }

        #[test]
        fn decode_memory_is_bounded(
            json in json_text_strategy(&["sid", "user", "session", "namespace", "rooms"]),
        ) {
            let bytes = [&[FORMAT_VERSION], json.as_bytes()].concat();
            assert_memory_bound(40, &bytes, || SavedSocket::decode(&bytes, []).is_ok());
        }

        #[test]
        fn decode_never_panics(bytes in vec(any::<u8>(), 0..40)) {
            assert!(SavedSocket::decode(&bytes, []).is_err());
            for version in [FORMAT_VERSION, COMPACT_FORMAT_VERSION] {
                assert!(SavedSocket::decode(&[&[version], &bytes[..]].concat(), []).is_err());
            }
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("node", "recovery-record").assert_round_trip::<SavedSocket<'_>>();
        GoldenSamples::load("node", "compact-record").assert_round_trip::<CompactSocket<'_>>();
    }
}

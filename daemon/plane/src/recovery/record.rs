//! PURE: what of a socket is restored besides its recoverable rooms. The cluster keeps it in the
//! socket's record without looking inside.

use serde::{Deserialize, Serialize};

/// A socket in one namespace, as it must be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSocket {
    /// The socket's public id, which a recovered socket keeps.
    pub sid: String,
    /// Whose socket it is; checked again when it comes back.
    pub user: String,
    /// The login it came with; checked again when it comes back.
    pub session: String,
    /// The namespace that it is a socket of.
    pub namespace: String,
    /// All rooms it is in: a recovery restores exactly these.
    pub rooms: Vec<String>,
}

/// Why bytes are not what is saved of a socket.
#[derive(Debug, thiserror::Error)]
pub enum SavedSocketError {
    /// Written by a later version, or empty.
    #[error("the record has an unknown format, this version knows {VERSION}")]
    Version,
    /// Not what this version writes.
    #[error("the record is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
}

const VERSION: u8 = 2;

impl SavedSocket {
    /// The bytes to keep.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        // It has text keys and no custom serializer, and a vector takes every write.
        serde_json::to_writer(&mut bytes, self).expect("what is saved is always valid JSON");
        bytes
    }

    /// Reads kept bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, SavedSocketError> {
        match bytes.split_first() {
            Some((&VERSION, json)) => Ok(serde_json::from_slice(json)?),
            _ => Err(SavedSocketError::Version),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{any, prop_assert_eq, proptest},
    };
    use tidings_bounds::{assert_memory_bound, json};

    use super::*;

    proptest! {
        #[test]
        fn saved_socket_round_trips(strings in vec("\\PC{0,8}", 4), rooms in vec("\\PC{0,8}", 0..4)) {
            let [sid, user, session, namespace] = strings.try_into().unwrap();
            let saved = SavedSocket { sid, user, session, namespace, rooms };
            prop_assert_eq!(SavedSocket::decode(&saved.encode()).unwrap(), saved);
        }

        #[test]
        fn decode_memory_is_bounded(
            json in json(&["sid", "user", "session", "namespace", "rooms"]),
        ) {
            let bytes = [&[VERSION], json.as_bytes()].concat();
            assert_memory_bound(40, &bytes, || SavedSocket::decode(&bytes).is_ok());
        }

        #[test]
        fn decode_never_panics(bytes in vec(any::<u8>(), 0..40)) {
            assert!(SavedSocket::decode(&bytes).is_err());
            assert!(SavedSocket::decode(&[&[VERSION], &bytes[..]].concat()).is_err());
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "recovery-record").assert_round_trip::<SavedSocket>();
    }
}

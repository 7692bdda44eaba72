//! Decodes log entries for delivery.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    event::{EmitOptions, EncodedEvent, EventKind, Exclusions},
    recovery::event::{EventDecodeError, LoggedEvent},
};

/// The payload of an entry, ready for delivery.
#[derive(Clone)]
pub(super) struct DecodedEntry {
    pub(super) options: EmitOptions,
    pub(super) exclusions: Exclusions,
    pub(super) encoded_event: Arc<EncodedEvent>,
}

/// Decodes the entries of one batch. The copies of an emit share their frames and exclusions.
#[derive(Default)]
pub(super) struct EntryDecoder {
    last_copy: Option<DecodedCopy>,
}

struct DecodedCopy {
    namespace: String,
    id: Bytes,
    payload: Bytes,
    decoded: DecodedEntry,
}

impl EntryDecoder {
    /// Decodes a payload. `copy_id` is the id of an emit that was copied to several rooms.
    pub(super) fn decode(
        &mut self,
        namespace: &str,
        copy_id: Option<&Bytes>,
        payload: &Bytes,
    ) -> Result<DecodedEntry, EventDecodeError> {
        if let Some(last) = &self.last_copy
            && (Some(&last.id), &*last.namespace, &last.payload) == (copy_id, namespace, payload)
        {
            return Ok(last.decoded.clone());
        }
        let LoggedEvent {
            exclusions,
            options,
            event,
        } = LoggedEvent::view(payload)?;
        let decoded = DecodedEntry {
            encoded_event: EncodedEvent::new(
                namespace,
                &event,
                EventKind::Logged,
                options.encoding,
            )
            .into(),
            options,
            exclusions,
        };
        if let Some(id) = copy_id {
            self.last_copy = Some(DecodedCopy {
                namespace: namespace.to_owned(),
                id: id.clone(),
                payload: payload.clone(),
                decoded: decoded.clone(),
            });
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Event;

    #[test]
    fn only_copies_of_one_emit_share_memory() {
        let shares_memory = |second| {
            let mut decoder = EntryDecoder::default();
            let [a, b] =
                [["/", "id", "x"], second].map(|[namespace, id, except]: [&'static str; 3]| {
                    let payload =
                        LoggedEvent::encode([except].into_iter(), &Event::for_test("e", &[]));
                    decoder
                        .decode(namespace, Some(&id.into()), &payload)
                        .unwrap()
                });
            Arc::ptr_eq(&a.encoded_event, &b.encoded_event)
                && a.exclusions.except().as_ptr() == b.exclusions.except().as_ptr()
        };
        assert!(shares_memory(["/", "id", "x"]));
        for other in [["/b", "id", "x"], ["/", "id2", "x"], ["/", "id", "y"]] {
            assert!(!shares_memory(other), "{other:?}");
        }
    }
}

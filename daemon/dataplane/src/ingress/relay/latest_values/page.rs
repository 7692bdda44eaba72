//! Encodes and stores the pages in which nodes send each other values.

use std::{collections::HashMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    event::{EmitOptions, EncodedEvent, Event, EventKind, Exclusions, RoomClass, markers},
    hub::{LocalNode, conflated::ConflatedValue},
    peers::NamespacedRoom,
    room_index::{LatestValue, ValueContent},
};

/// Wire format of a room's latest value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::ingress::relay) struct PeerLatestValue {
    namespace: String,
    room: Arc<str>,
    version: u64,
    /// Begins with the markers of the event's `EncodingOptions`.
    #[serde(default, rename = "except", skip_serializing_if = "Vec::is_empty")]
    excluded_rooms: Vec<String>,
    #[serde(rename = "event")]
    encoded_event: Vec<u8>,
    /// Number of `excluded_rooms` that apply, if the others are for the emit's later rooms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exclusion_count: Option<usize>,
    /// Index of an earlier value in the page, whose event and exclusions this one omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content_index: Option<usize>,
}

/// A page that is being filled. It has each content once.
#[derive(Default)]
pub(super) struct PageEncoder {
    pub(super) values: Vec<PeerLatestValue>,
    /// Size of the events and exclusions in `values`.
    pub(super) content_bytes: usize,
    /// The first value of each event, by the event's address, which the reference keeps unique.
    index_by_event: HashMap<usize, (usize, Arc<EncodedEvent>)>,
}

impl PageEncoder {
    /// Returns whether `value` would refer to a content that is in the page.
    pub(super) fn has_content_of(&self, value: &LatestValue) -> bool {
        self.index_by_event.contains_key(&event_address(value))
    }

    /// Adds a value. Returns `None` if its namespace is gone or its event is corrupt.
    pub(super) fn push(&mut self, local: &LocalNode, value: &LatestValue) -> Option<()> {
        let emit = &value.encoded_emit;
        let namespace = local.room_index.namespaces.name_of(emit.namespace_id)?;
        let exclusions = emit.exclusions.for_last_part();
        let options = markers::encode_options(&EmitOptions {
            encoding: emit.encoded_event.options(),
            ..EmitOptions::default()
        });
        let address = event_address(value);
        let mut encoded = PeerLatestValue {
            namespace: namespace.to_string(),
            room: emit.rooms[0].clone(),
            version: value.version,
            excluded_rooms: Vec::new(),
            encoded_event: Vec::new(),
            exclusion_count: (emit.exclusions.served().len() < exclusions.served().len())
                .then(|| options.len() + encode_exclusions(&emit.exclusions).count()),
            content_index: self.index_by_event.get(&address).map(|(index, _)| *index),
        };
        if encoded.content_index.is_none() {
            encoded.encoded_event = emit.encoded_event.to_event()?.to_bytes().into();
            let rooms = encode_exclusions(&exclusions).map(String::from);
            encoded.excluded_rooms = options.into_iter().chain(rooms).collect();
            self.content_bytes += emit.encoded_event.frame_memory_bytes();
            self.content_bytes += encode_exclusions(&exclusions).map(str::len).sum::<usize>();
            let first = (self.values.len(), emit.encoded_event.clone());
            self.index_by_event.insert(address, first);
        }
        self.values.push(encoded);
        Some(())
    }
}

impl PeerLatestValue {
    /// Returns the event's name and the content, unless the event is corrupt.
    fn decode_content(&self, local: &LocalNode) -> Option<(String, Arc<ValueContent>)> {
        let event = Event::from_bytes(&self.encoded_event.clone().into())?;
        let mut list = markers::ListDecoder::default();
        for name in &self.excluded_rooms {
            list.push(name);
        }
        let (exclusions, options) = list.finish();
        let content = local.room_index.latest_values.contents.find_or_create(
            self.version,
            EncodedEvent::new(&self.namespace, &event, EventKind::Plain, options.encoding),
            exclusions,
        );
        Some((event.name, content))
    }
}

/// Stores a page's values if they are newer. Returns the room of each value that is intact, if that
/// room is conflated here.
pub(super) fn store_page(local: &LocalNode, page: &[PeerLatestValue]) -> Vec<NamespacedRoom> {
    // One content at a time, because eviction cannot free those that are held here.
    let mut by_content: Vec<_> = page
        .iter()
        .enumerate()
        .map(|(index, it)| (it.content_index.unwrap_or(index), it))
        .collect();
    by_content.sort_by_key(|(index, _)| *index);
    let mut rooms = Vec::new();
    for values in by_content.chunk_by(|a, b| a.0 == b.0) {
        let (_, first) = values[0];
        let Some((event_name, content)) = first.decode_content(local) else {
            continue;
        };
        let namespace = first.namespace.as_str();
        for (_, value) in values {
            if let RoomClass::Conflated(conflation) =
                local.client_handler.room_class(namespace, &value.room)
                && let Some(namespace_id) = local.room_index.namespaces.get_or_create_id(namespace)
            {
                let version = value.version;
                local.peers.clock.observe(version);
                local.hub.store_peer_value(ConflatedValue {
                    namespace_id,
                    room: value.room.clone(),
                    event_name: &event_name,
                    content: &content,
                    served_count: markers::count_served(
                        &first.excluded_rooms,
                        value.exclusion_count.unwrap_or(usize::MAX),
                    ),
                    conflation,
                    version,
                });
                rooms.push((namespace.into(), value.room.clone()));
            }
        }
    }
    rooms
}

fn encode_exclusions(exclusions: &Exclusions) -> impl Iterator<Item = &str> {
    let except = exclusions.except().iter().map(|room| &**room);
    except.chain(markers::encode_served(exclusions.served()))
}

fn event_address(value: &LatestValue) -> usize {
    Arc::as_ptr(&value.encoded_emit.encoded_event).addr()
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "latest-value").assert_round_trip::<PeerLatestValue>();
    }
}

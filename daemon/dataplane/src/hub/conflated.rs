//! Stores the values of conflated rooms, and sends them to the shards.

use std::{hash::BuildHasher, sync::Arc};

use super::{Hub, backpressure::EmitDelay, plan::ConflatedPart, subscribers::EmitPart, tail};
use crate::{
    event::{Conflation, DeliveryMode, Emit, EncodedEmit, EncodedEvent, EventKind, NamespaceId},
    room_index::ValueContent,
    shard::context::DataPlane,
};

/// A value of a conflated room.
pub(crate) struct ConflatedValue<'a> {
    pub(crate) namespace_id: NamespaceId,
    pub(crate) room: Arc<str>,
    pub(crate) event_name: &'a str,
    pub(crate) content: &'a Arc<ValueContent>,
    /// Number of the content's served rooms that apply in this room.
    pub(crate) served_count: usize,
    pub(crate) conflation: Conflation,
    pub(crate) version: u64,
}

/// The part of an emit that goes to conflated rooms.
pub(super) struct ConflatedEmit<'a> {
    pub(super) emit: &'a Emit,
    pub(super) id: &'a str,
    pub(super) namespace_id: NamespaceId,
    /// Never empty.
    pub(super) parts: &'a [ConflatedPart],
    pub(super) version: u64,
}

impl Hub {
    /// Stores and delivers an emit's values, except in the rooms that have a newer one.
    pub(super) async fn emit_conflated(
        &self,
        plane: &DataPlane,
        conflated: ConflatedEmit<'_>,
        delay: &mut EmitDelay,
    ) {
        let values = self.store_emitted_values(plane, &conflated);
        let Some(newest) = values.last() else {
            return;
        };
        // A server selects the recipients itself, so one message serves all rooms.
        let rooms: Vec<_> = values.iter().map(|it| it.rooms[0].clone()).collect();
        let exclusions = &conflated.parts[0].exclusions;
        EmitPart::of(conflated.emit, conflated.id, &rooms, exclusions).send_to_subscribers(plane);
        self.room_index.enforce_last_value_limit(newest);
        for value in values {
            self.send_value_to_shards(value, delay).await;
        }
    }

    /// Returns the values that have become the latest of their rooms.
    fn store_emitted_values(
        &self,
        plane: &DataPlane,
        conflated: &ConflatedEmit<'_>,
    ) -> Vec<Arc<EncodedEmit>> {
        let &ConflatedEmit {
            emit,
            id,
            namespace_id,
            parts,
            version,
        } = conflated;
        let (namespace, event) = (&emit.request.namespace, &emit.request.event);
        let encoded = EncodedEvent::new(namespace, event, EventKind::Plain, emit.options.encoding);
        tail::trace(plane, &encoded, namespace, &event.name, id);
        let latest = &self.room_index.latest_values;
        let all_exclusions = parts[parts.len() - 1].exclusions.clone();
        let content = latest.contents.create(encoded.into(), all_exclusions);
        let values = parts.iter().map(|part| {
            self.encode_value(ConflatedValue {
                namespace_id,
                room: part.room.clone(),
                event_name: &event.name,
                content: &content,
                served_count: part.exclusions.served().len(),
                conflation: part.conflation,
                version,
            })
        });
        values
            .filter(|it| !self.room_index.is_value_deleted(it) && latest.put(it, &content, version))
            .collect()
    }

    /// Stores a value from a peer's cache, if it is newer. Clients get it at `release_latest_value`.
    pub(crate) fn store_peer_value(&self, value: ConflatedValue<'_>) {
        let (version, content, emit) = (value.version, value.content, self.encode_value(value));
        if self.room_index.is_value_deleted(&emit) {
            return;
        }
        self.room_index
            .latest_values
            .put_withheld(&emit, content, version);
        self.room_index.enforce_last_value_limit(&emit);
    }

    /// Delivers a room's withheld values.
    pub(crate) async fn release_latest_value(&self, namespace: NamespaceId, room: &Arc<str>) {
        let mut delay = EmitDelay::default();
        for emit in self.room_index.latest_values.release(namespace, room) {
            self.send_value_to_shards(emit, &mut delay).await;
        }
    }

    async fn send_value_to_shards(&self, emit: Arc<EncodedEmit>, delay: &mut EmitDelay) {
        let mask = self.shard_mask_for_rooms(emit.namespace_id, &emit.rooms);
        self.send_to_shards(mask, emit, delay).await;
    }

    fn encode_value(&self, value: ConflatedValue<'_>) -> Arc<EncodedEmit> {
        let key = (value.namespace_id, &*value.room, value.event_name);
        let delivery_mode = DeliveryMode::Conflated {
            version: value.version,
            interval: value.conflation.interval,
            conflation_key: self.conflation_key_hasher.hash_one(key),
            series: value
                .conflation
                .is_per_event
                .then(|| value.event_name.into()),
        };
        Arc::new(EncodedEmit {
            namespace_id: value.namespace_id,
            rooms: vec![value.room],
            exclusions: value.content.exclusions.for_part(value.served_count),
            deciding_rooms: Box::default(),
            encoded_event: value.content.event.clone(),
            delivery_mode,
        })
    }
}

//! Dispatches events from the recovery log to the shards and to subscribed servers.

mod decoder;

use std::{slice, sync::Arc};

use tidings_history::{
    HistoryEvent,
    slots::{Entry, EntryBody as HistoryEntryBody, Room},
};
use tokio::{sync::mpsc, task::coop::unconstrained};

use self::decoder::EntryDecoder;
use super::{
    LocalNode,
    backpressure::EmitDelay,
    subscribers::{DeliveredCopies, EmitPart, start_room_feed},
    tail,
};
use crate::{
    cursor::{
        room,
        slot::{LogOffset, SlotNo},
    },
    event::{DeliveryMode, EncodedEmit},
    recovery::event::{EventDecodeError, view_event},
};

/// Dispatches history events in order until the channel closes.
pub async fn dispatch_history_events(
    node: Arc<LocalNode>,
    mut events: mpsc::Receiver<HistoryEvent>,
) {
    let mut delivered_copies = DeliveredCopies::default();
    while let Some(event) = events.recv().await {
        match event {
            HistoryEvent::DeliverEntries {
                entries,
                delivery_guard,
            } => {
                // Emitters await the whole batch, so it pauses only for a full mailbox.
                unconstrained(deliver_batch(&node, entries, &mut delivered_copies)).await;
                drop(delivery_guard);
            }
            HistoryEvent::RoomFeedInterrupted { slot, room } => {
                // After a reset of the history, sequence numbers start again.
                node.hub.delivery_watermarks.set(slot, 0);
                interrupt_room(&node, &room).await;
            }
            HistoryEvent::RecoveryRecordTakenOver {
                evicted_connection, ..
            } => {
                node.hub
                    .close_superseded_connection(evicted_connection)
                    .await
            }
            HistoryEvent::EmitDeduplicated { room, emit_id } => {
                if let Some((namespace, name)) = room::split_room_log_key(&room) {
                    let id = tidings_history::slots::visible_emit_id(&emit_id);
                    tail::report_duplicate_entry(namespace, name, id);
                }
            }
            HistoryEvent::EpochChanged { slot, .. } => {
                node.hub.rewrite_recovery_records(slot).await
            }
            HistoryEvent::RenewRecoveryRecords { slot } => {
                node.hub.renew_recovery_records(slot).await
            }
        }
    }
}

/// Disconnects the members of a room whose feed has a gap. Their recovery fills or reports it.
async fn interrupt_room(node: &LocalNode, room: &Room) {
    if let Some((namespace, name)) = room::split_room_log_key(room) {
        let start_feed = || start_room_feed(node, namespace, name);
        let subscriptions = &node.linked_servers.subscriptions;
        subscriptions.restart_feed(namespace, name, start_feed);
        node.hub.disconnect_room_members(namespace, name).await;
    }
}

async fn deliver_batch(
    node: &LocalNode,
    entries: Vec<(SlotNo, Arc<Entry>)>,
    delivered_copies: &mut DeliveredCopies,
) {
    let mut decoder = EntryDecoder::default();
    for (slot, entry) in entries {
        if let Err(error) =
            deliver_log_entry(node, slot, &entry, &mut decoder, delivered_copies).await
            && let HistoryEntryBody::Event { room, .. } = &entry.body
        {
            tracing::error!(%error, "failed to decode a recoverable event; disconnecting its room's clients");
            interrupt_room(node, room).await;
        }
        node.hub.delivery_watermarks.set(slot, entry.position.seq);
    }
}

/// Delivers a log entry to the shards and servers with members in its room.
async fn deliver_log_entry(
    node: &LocalNode,
    slot: SlotNo,
    entry: &Entry,
    decoder: &mut EntryDecoder,
    delivered_copies: &mut DeliveredCopies,
) -> Result<(), EventDecodeError> {
    let HistoryEntryBody::Event {
        room,
        payload: Some(payload),
        emit_id,
        ..
    } = &entry.body
    else {
        return Ok(());
    };
    let Some((namespace, name)) = room::split_room_log_key(room) else {
        return Ok(());
    };
    let Some(number) = node.room_index.namespaces.get_or_create_id(namespace) else {
        return Ok(());
    };
    let room: Arc<str> = name.into();
    // A room's feed continues briefly after its last member has left.
    let shards = node
        .hub
        .shard_mask_for_rooms(number, slice::from_ref(&room));
    let subscriptions = &node.linked_servers.subscriptions;
    let has_subscribers = !subscriptions.subscribers(namespace, &[name]).is_empty();
    if shards == 0 && !has_subscribers {
        return Ok(());
    }
    let offset = LogOffset {
        slot,
        position: entry.position,
    };
    let emit_id = tidings_history::slots::visible_emit_id(emit_id);
    let multi_room_emit_id = entry.as_multi_room_event().map(|(_, id)| id.clone());
    let decoded = decoder.decode(namespace, multi_room_emit_id.as_ref(), payload)?;
    if has_subscribers {
        let earlier_rooms = multi_room_emit_id
            .as_ref()
            .map_or_else(Vec::new, |id| delivered_copies.record(id, &room));
        let for_servers = EmitPart {
            namespace,
            rooms: slice::from_ref(&room),
            exclusions: &decoded.exclusions.with_served(earlier_rooms),
            event: &view_event(payload)?.to_event().ok_or(EventDecodeError)?,
            volatile: false,
            options: &decoded.options,
            emit_id: &String::from_utf8_lossy(emit_id),
        };
        for_servers.send_to_subscribers(node);
    }
    if tidings_common::tail::is_watched() {
        let emit_id = tail::emit_id_of_entry(emit_id, name);
        let event = view_event(payload)?;
        tail::trace(node, &decoded.encoded_event, namespace, event.name, emit_id);
    }
    let delivery_mode = DeliveryMode::Recoverable {
        offset,
        // Only the feed sees the copies for all shards in order, so it numbers them.
        multi_room_emit_number: multi_room_emit_id
            .map(|id| node.multi_room_emits.number_of(&id, &room, entry.position)),
        is_skipped: false,
    };
    let emit = Arc::new(EncodedEmit {
        namespace_id: number,
        rooms: vec![room],
        exclusions: decoded.exclusions,
        deciding_rooms: Box::default(),
        encoded_event: decoded.encoded_event,
        delivery_mode,
    });
    node.hub
        .send_to_shards(shards, emit, &mut EmitDelay::default())
        .await;
    Ok(())
}

//! Dispatches events from the recovery log to the shards.

use std::sync::Arc;

use tidings_history::{
    HistoryEvent,
    slots::{Entry, EntryBody as Said},
};
use tokio::sync::mpsc;

use super::{LocalNode, RoomTarget};
use crate::{
    cursor::{
        room,
        slot::{Offset, SlotNo},
    },
    event::{Delivery, EncodedEvent},
    recovery::event::LoggedEvent,
};

/// Dispatches history events in order until the channel closes.
pub async fn run(node: Arc<LocalNode>, mut events: mpsc::Receiver<HistoryEvent>) {
    while let Some(event) = events.recv().await {
        match event {
            HistoryEvent::Deliver {
                slot,
                entries,
                guard,
            } => {
                for entry in &entries {
                    deliver(&node, slot, entry).await;
                }
                if let Some(last) = entries.last() {
                    node.hub.watermarks.advance(slot, last.position.seq);
                }
                drop(guard);
            }
            HistoryEvent::FeedInterrupted { room, .. } => {
                if let Some((namespace, name)) = room::parse(&room) {
                    node.hub.reset_room(namespace, name).await;
                }
            }
            HistoryEvent::RecordEvicted { record_owner, .. } => {
                node.hub.close_record_owner(record_owner).await
            }
            HistoryEvent::EpochChanged { slot, .. } => node.hub.rewrite_records(slot).await,
            HistoryEvent::RenewRecords { slot } => node.hub.renew_records(slot).await,
        }
    }
}

/// Delivers a log entry to the shards with members in its room.
async fn deliver(node: &LocalNode, slot: SlotNo, entry: &Entry) {
    let Said::Event {
        room,
        payload: Some(payload),
        ..
    } = &entry.body
    else {
        return;
    };
    let Some((namespace, name)) = room::parse(room) else {
        return;
    };
    let Some(number) = node.room_index.namespaces.intern(namespace) else {
        return;
    };
    let room: Arc<str> = name.into();
    // A room's feed continues briefly after its last member has left.
    let shards = node.hub.shard_mask(number, std::slice::from_ref(&room));
    if shards == 0 {
        return;
    }
    let logged = match LoggedEvent::decode(payload) {
        Ok(logged) => logged,
        Err(error) => {
            return tracing::error!(%error, "failed to decode a recoverable event; it was not delivered");
        }
    };
    let part = RoomTarget {
        namespace: number,
        room,
        except: logged
            .except
            .iter()
            .map(|name| name.as_str().into())
            .collect(),
    };
    let offset = Offset {
        slot,
        position: entry.position,
    };
    let body = EncodedEvent::new(namespace, &logged.event, Some(offset));
    let copy_id = entry.multi_room_copy().map(|(_, id)| id.clone());
    let delivery = Delivery::Recoverable { offset, copy_id };
    node.hub.deliver_entry(shards, part, body, delivery).await;
}

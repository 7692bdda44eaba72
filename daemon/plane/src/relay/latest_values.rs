//! The last values of conflated rooms from the peers. A node is told no values of rooms that it has
//! no members in, so when the first one comes it asks what the others have, and gives its clients
//! what was accepted last.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    Relay,
    rpc::{Question, ask_every},
};
use crate::{event::Event, hub::Local};

/// Rooms in one question.
const AT_ONCE: usize = 1000;

/// A room's last value as it travels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Late {
    namespace: String,
    room: String,
    /// How long ago a node accepted it.
    age_ms: u64,
    event: Vec<u8>,
}

impl Relay {
    /// Asks the peers for the last values of rooms as their first members come, until the node
    /// stops.
    pub async fn run_late(self: Arc<Self>) {
        let Some(mut receiver) = self.peers.firsts.take() else {
            return;
        };
        let mut rooms = Vec::new();
        while receiver.recv_many(&mut rooms, AT_ONCE).await > 0 {
            let (Some(local), Some(cluster)) = (self.local(), self.cluster()) else {
                return;
            };
            // The peers must know of the room first, or a value could slip between.
            self.peers.all_known().await;
            let named = rooms.drain(..);
            let named = named.map(|(namespace, room)| (namespace.to_string(), room.to_string()));
            let question = Question::Latest {
                rooms: named.collect(),
            };
            let (answers, _) = ask_every::<Vec<Late>>(cluster, &question).await;
            for late in answers.into_iter().flatten() {
                take(&local, late).await;
            }
        }
    }
}

/// The last values that this node has of some rooms.
pub(super) fn values(local: &Local, rooms: Vec<(String, String)>) -> Vec<Late> {
    let value = |(namespace, room): (String, String)| {
        let number = local.board.namespaces.find(&namespace)?;
        let value = local.board.latest.find(number, &room.as_str().into())?;
        Some(Late {
            age_ms: value.at.elapsed().as_millis() as u64,
            event: value.emit.body.event().to_bytes().into(),
            namespace,
            room,
        })
    };
    rooms.into_iter().filter_map(value).collect()
}

async fn take(local: &Local, late: Late) {
    let at = Instant::now().checked_sub(Duration::from_millis(late.age_ms));
    let (Some(at), Some(event)) = (at, Event::from_bytes(&late.event.into())) else {
        return;
    };
    local
        .hub
        .late_value(local, &late.namespace, late.room.into(), &event, at)
        .await;
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "latest-value").assert_round_trip::<Late>();
    }
}

//! Tests that a connection stays recoverable after more epochs than a chain holds.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cluster::{
    TestCluster, expect_committed_position, new_recovery_record_owner, test_slot_settings,
};
use crate::slots::*;

const OWNER_CHANGE_COUNT: u64 = MAX_CHAIN_EPOCHS as u64 + 60;
/// Node that holds the sockets. It makes no difference whether it owns the slots.
const SOCKET_NODE_ID: NodeId = NodeId(2);

/// A connection whose record is in slot 0 and whose rooms are in both slots.
struct TestSocket {
    private_session_id: Bytes,
    recovery_record: RecoveryRecord,
    record_takeover_position: Option<Position>,
    last_write_position: Option<Position>,
}

impl TestSocket {
    fn new(cluster: &mut TestCluster, connection: u64) -> Self {
        let mut member = Self {
            private_session_id: Bytes::from(format!("pid{connection}")),
            recovery_record: RecoveryRecord {
                owning_connection: new_recovery_record_owner(SOCKET_NODE_ID, connection),
                ..RecoveryRecord::default()
            },
            record_takeover_position: None,
            last_write_position: None,
        };
        for (slot, room) in ROOMS {
            let at = cluster.join_room(SOCKET_NODE_ID, slot, room);
            let room = Bytes::from_static(room.as_bytes());
            member
                .recovery_record
                .room_positions
                .insert(room, (slot, at));
        }
        member.write_recovery_record(cluster);
        member
    }

    fn write_recovery_record(&mut self, cluster: &mut TestCluster) {
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id: self.private_session_id.clone(),
            record: Box::new(self.recovery_record.clone()),
            takeover_position: self.record_takeover_position,
            last_write_position: self.last_write_position,
        };
        let position =
            expect_committed_position(cluster.request_and_wait(SOCKET_NODE_ID, 0, request));
        self.record_takeover_position.get_or_insert(position);
        self.last_write_position = Some(position);
    }

    /// Recovers the client at another node, with the cursor of its last event.
    fn reconnect(&self, cluster: &mut TestCluster, slot: SlotNo, seen: Position) -> RecoveryStep {
        let new_owner = new_recovery_record_owner(NodeId(3), 99);
        let text = Bytes::from_static(b"offset");
        let reconnect_offset = Some((text.clone(), self.last_write_position.unwrap()));
        let private_session_id = self.private_session_id.clone();
        let response = cluster.request_and_wait(
            new_owner.node,
            0,
            SlotRequest::TakeOverRecoveryRecord {
                private_session_id,
                new_owner,
                reconnect_offset,
            },
        );
        let SlotResponse::RecoveryRecordTakenOver { record, .. } = response else {
            return RecoveryStep::Unrecoverable;
        };
        let cursor = DeliveryCursor::from([(slot, seen)]);
        let presented = ReconnectOffset::Valid(&text, &cursor);
        let mut recovery =
            ClientRecovery::from_recovery_record(&record, presented, EnabledRules::default())
                .unwrap();
        let mut step = recovery.try_finish();
        for (slot, room) in recovery.rooms_to_join() {
            let name = std::str::from_utf8(&room).unwrap();
            let up_to = cluster.join_room(new_owner.node, slot, name);
            step = recovery.on_room_joined(slot, &room);
            if let RecoveryStep::ReadMissedEntries(slot) = step {
                let request = recovery.build_read_request(slot, up_to);
                let response = cluster.request_and_wait(new_owner.node, slot, request);
                step = recovery.on_read_response(slot, response);
                if matches!(step, RecoveryStep::Unrecoverable) {
                    break;
                }
            }
        }
        step
    }
}

const ROOMS: [(SlotNo, &str); 3] = [(0, "busy"), (0, "quiet"), (1, "elsewhere")];

#[test]
fn rewritten_recovery_record_survives_many_owner_changes() {
    let mut cluster = TestCluster::new(3, &test_slot_settings());
    let mut member = TestSocket::new(&mut cluster, 1);
    let idle = TestSocket::new(&mut cluster, 2);
    let all: BTreeSet<NodeId> = cluster.nodes.keys().copied().collect();
    let mut seen = Position::default();
    let mut epochs = BTreeSet::new();
    for turn in 0..OWNER_CHANGE_COUNT {
        // Each slot's preferred node alternates between ready and not ready.
        let firsts = [0, 1].map(|slot| rank_nodes_for_slot(slot, all.iter().copied())[0]);
        let away = if turn % 2 == 0 { &firsts[..] } else { &[] };
        let ready = all.iter().copied().filter(|node| !away.contains(node));
        cluster.set_ready_nodes(&ready.collect());
        cluster.run_for(2500);
        let (mut must_rewrite, actions) = (
            false,
            cluster
                .unhandled_actions
                .remove(&SOCKET_NODE_ID)
                .unwrap_or_default(),
        );
        for action in actions {
            match action {
                Action::EpochChanged { slot, epoch } => {
                    must_rewrite |= slot == 0;
                    epochs.insert((slot, epoch));
                }
                Action::RenewRecoveryRecords { .. } => must_rewrite = true,
                Action::InterruptRoomFeed { .. } => {
                    panic!("a feed was interrupted in round {turn}")
                }
                _ => {}
            }
        }
        if must_rewrite {
            member.write_recovery_record(&mut cluster);
        }
        seen = expect_committed_position(cluster.emit_event(
            SOCKET_NODE_ID,
            "busy",
            turn,
            Bytes::new(),
        ));
    }
    let of = |slot| epochs.iter().filter(|(of, _)| *of == slot).count();
    assert!(
        of(0) > MAX_CHAIN_EPOCHS && of(1) > MAX_CHAIN_EPOCHS,
        "{} {}",
        of(0),
        of(1)
    );
    // The client misses two events.
    cluster.emit_event(SOCKET_NODE_ID, "quiet", OWNER_CHANGE_COUNT, Bytes::new());
    cluster.emit_event(SOCKET_NODE_ID, "busy", OWNER_CHANGE_COUNT + 1, Bytes::new());
    let step = member.reconnect(&mut cluster, 0, seen);
    let RecoveryStep::Recovered {
        missed_entries,
        room_positions,
        ..
    } = step
    else {
        panic!("{step:?}");
    };
    assert_eq!(missed_entries.len(), 2);
    assert_eq!(room_positions.len(), 3);
    // A record that was never rewritten cannot be recovered.
    let step = idle.reconnect(&mut cluster, 0, seen);
    assert!(matches!(step, RecoveryStep::Unrecoverable), "{step:?}");
}

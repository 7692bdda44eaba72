//! Tests that a connection stays recoverable after more epochs than a chain holds.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cluster::{TestCluster, committed_position, record_owner, settings};
use crate::slots::*;

const OWNER_CHANGES: u64 = MAX_EPOCHS as u64 + 60;
/// Node that holds the sockets. It makes no difference whether it owns the slots.
const SOCKET_NODE: NodeId = NodeId(2);

/// A connection whose record is in slot 0 and whose rooms are in both slots.
struct TestSocket {
    pid: Bytes,
    record: RecoveryRecord,
    taken_at: Option<Position>,
    last_write: Option<Position>,
}

impl TestSocket {
    fn new(cluster: &mut TestCluster, connection: u64) -> Self {
        let mut member = Self {
            pid: Bytes::from(format!("pid{connection}")),
            record: RecoveryRecord {
                record_owner: record_owner(SOCKET_NODE, connection),
                ..RecoveryRecord::default()
            },
            taken_at: None,
            last_write: None,
        };
        for (slot, room) in ROOMS {
            let at = cluster.join(SOCKET_NODE, slot, room);
            let room = Bytes::from_static(room.as_bytes());
            member.record.rooms.insert(room, (slot, at));
        }
        member.put_record(cluster);
        member
    }

    fn put_record(&mut self, cluster: &mut TestCluster) {
        let request = SlotRequest::PutRecord {
            pid: self.pid.clone(),
            record: self.record.clone(),
            taken_at: self.taken_at,
            last_write: self.last_write,
        };
        let position = committed_position(cluster.request(SOCKET_NODE, 0, request));
        self.taken_at.get_or_insert(position);
        self.last_write = Some(position);
    }

    /// Recovers the client at another node, with the cursor of its last event.
    fn reconnect(&self, cluster: &mut TestCluster, slot: SlotNo, seen: Position) -> RecoveryStep {
        let record_owner = record_owner(NodeId(3), 99);
        let text = Bytes::from_static(b"offset");
        let offset = Some((text.clone(), self.last_write.unwrap()));
        let pid = self.pid.clone();
        let response = cluster.request(
            record_owner.node,
            0,
            SlotRequest::TakeOverRecord {
                pid,
                record_owner,
                offset,
            },
        );
        let SlotResponse::RecordTaken { record, .. } = response else {
            return RecoveryStep::Unrecoverable;
        };
        let cursor = Cursor::from([(slot, seen)]);
        let presented = PresentedOffset::Valid(&text, &cursor);
        let mut recovery = Recovery::with_rules(&record, presented, Rules::default()).unwrap();
        let mut step = recovery.try_finish();
        for (slot, room) in recovery.rooms_to_join() {
            let name = std::str::from_utf8(&room).unwrap();
            let up_to = cluster.join(record_owner.node, slot, name);
            step = recovery.on_joined(slot, &room);
            if let RecoveryStep::Read(slot) = step {
                let request = recovery.read_request(slot, up_to);
                let response = cluster.request(record_owner.node, slot, request);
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
fn renewed_record_outlives_epoch_chain_limit() {
    let mut cluster = TestCluster::new(3, &settings());
    let mut member = TestSocket::new(&mut cluster, 1);
    let idle = TestSocket::new(&mut cluster, 2);
    let all: BTreeSet<NodeId> = cluster.nodes.keys().copied().collect();
    let mut seen = Position::default();
    let mut epochs = BTreeSet::new();
    for turn in 0..OWNER_CHANGES {
        // Each slot's preferred node alternates between ready and not ready.
        let firsts = [0, 1].map(|slot| rendezvous(slot, all.iter().copied())[0]);
        let away = if turn % 2 == 0 { &firsts[..] } else { &[] };
        let ready = all.iter().copied().filter(|node| !away.contains(node));
        cluster.set_ready(&ready.collect());
        cluster.run_for(2500);
        let (mut must_rewrite, actions) = (
            false,
            cluster
                .other_actions
                .remove(&SOCKET_NODE)
                .unwrap_or_default(),
        );
        for action in actions {
            match action {
                Action::EpochChanged { slot, epoch } => {
                    must_rewrite |= slot == 0;
                    epochs.insert((slot, epoch));
                }
                Action::RenewRecords { .. } => must_rewrite = true,
                Action::InterruptFeed { .. } => panic!("a feed was interrupted in round {turn}"),
                _ => {}
            }
        }
        if must_rewrite {
            member.put_record(&mut cluster);
        }
        seen = committed_position(cluster.emit(SOCKET_NODE, "busy", turn, Bytes::new()));
    }
    let of = |slot| epochs.iter().filter(|(of, _)| *of == slot).count();
    assert!(
        of(0) > MAX_EPOCHS && of(1) > MAX_EPOCHS,
        "{} {}",
        of(0),
        of(1)
    );
    // The client misses two events.
    cluster.emit(SOCKET_NODE, "quiet", OWNER_CHANGES, Bytes::new());
    cluster.emit(SOCKET_NODE, "busy", OWNER_CHANGES + 1, Bytes::new());
    let step = member.reconnect(&mut cluster, 0, seen);
    let RecoveryStep::Recovered { missed, rooms, .. } = step else {
        panic!("{step:?}");
    };
    assert_eq!(missed.len(), 2);
    assert_eq!(rooms.len(), 3);
    // A record that was never rewritten cannot be recovered.
    let step = idle.reconnect(&mut cluster, 0, seen);
    assert!(matches!(step, RecoveryStep::Unrecoverable), "{step:?}");
}

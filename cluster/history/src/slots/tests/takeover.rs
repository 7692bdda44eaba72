//! Tests of record takeovers that arrive out of order.

use bytes::Bytes;

use super::cluster::{
    TestCluster, expect_committed_position, new_recovery_record_owner, test_slot_settings,
};
use crate::slots::*;

const PID: &[u8] = b"pid";

fn take_over(cluster: &mut TestCluster, connection_id: u64) -> (RecoveryRecord, Position) {
    let node = cluster.slot_owner(0).unwrap();
    let request = SlotRequest::TakeOverRecoveryRecord {
        private_session_id: Bytes::from_static(PID),
        new_owner: new_recovery_record_owner(node, connection_id),
        reconnect_offset: None,
    };
    match cluster.request_and_wait(node, 0, request) {
        SlotResponse::RecoveryRecordTakenOver {
            record, position, ..
        } => (RecoveryRecord::clone(&record), position),
        response => panic!("{response:?}"),
    }
}

fn put(
    cluster: &mut TestCluster,
    record: RecoveryRecord,
    takeover_position: Option<Position>,
) -> SlotResponse {
    let request = SlotRequest::PutRecoveryRecord {
        private_session_id: Bytes::from_static(PID),
        record: Box::new(record),
        takeover_position,
        last_write_position: takeover_position,
    };
    cluster.request_and_wait(cluster.slot_owner(0).unwrap(), 0, request)
}

/// Connection 2 replaces connection 1. A duplicate of connection 1's takeover then arrives, followed
/// by its last write.
#[test]
fn delayed_takeover_does_not_let_replaced_connection_write() {
    for unwritten_changes in [1, 2, 3, 1000] {
        let mut cluster = TestCluster::new(3, &test_slot_settings());
        let first = RecoveryRecord {
            owning_connection: new_recovery_record_owner(cluster.slot_owner(0).unwrap(), 0),
            opaque_session_data: Bytes::from_static(b"acknowledged"),
            ..RecoveryRecord::default()
        };
        expect_committed_position(put(&mut cluster, first, None));
        let (mut late, position) = take_over(&mut cluster, 1);
        late.version += unwritten_changes;
        late.opaque_session_data = Bytes::from_static(b"late");
        take_over(&mut cluster, 2);
        take_over(&mut cluster, 1);

        assert_eq!(
            put(&mut cluster, late, Some(position)),
            SlotResponse::RecoveryRecordLost,
            "{unwritten_changes} changes"
        );
        let (mut record, position) = take_over(&mut cluster, 3);
        assert_eq!(record.opaque_session_data, "acknowledged");
        record.version += 1;
        record.opaque_session_data = Bytes::from_static(b"current");
        expect_committed_position(put(&mut cluster, record, Some(position)));
        assert_eq!(take_over(&mut cluster, 4).0.opaque_session_data, "current");
    }
}

#[test]
fn former_record_owner_cannot_write() {
    let is_rejected = |rules| {
        let mut cluster = TestCluster::with_rules(3, &test_slot_settings(), rules);
        let first = RecoveryRecord {
            owning_connection: new_recovery_record_owner(cluster.slot_owner(0).unwrap(), 0),
            ..RecoveryRecord::default()
        };
        expect_committed_position(put(&mut cluster, first, None));
        let (mut late, position) = take_over(&mut cluster, 1);
        late.version += 1;
        take_over(&mut cluster, 2);
        put(&mut cluster, late, Some(position)) == SlotResponse::RecoveryRecordLost
    };
    assert!(is_rejected(EnabledRules::default()));
    assert!(!is_rejected(EnabledRules::all_except(
        Rule::RejectFormerRecordOwner
    )));
}

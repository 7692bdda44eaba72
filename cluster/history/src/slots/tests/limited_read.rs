//! Tests of reads whose responses have a size limit.

use bytes::Bytes;

use super::cluster::{TestCluster, test_slot_settings};
use crate::slots::*;

/// Returns a cluster with one event, and the node that does not own its slot.
fn start() -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(2, &test_slot_settings());
    let owner = cluster.slot_owner(0).unwrap();
    cluster.emit_event(owner, "a:0", 0, vec![0; 1000].into());
    (cluster, NodeId(3 - owner.0))
}

fn read(cluster: &mut TestCluster, at: NodeId, max_bytes: u32) -> Option<SlotResponse> {
    let request = SlotRequest::ReadRoomHistory {
        room: Bytes::from_static(b"a:0"),
        after_position: None,
        limit: 9,
    };
    let now = cluster.now();
    cluster.node(at).submit_request_within(
        REQUEST_TIMEOUT_MS,
        RequestOptions {
            max_read_bytes: Some(max_bytes),
            batch: None,
        },
        0,
        0,
        request,
        now,
    );
    cluster.run_actions();
    match cluster.unhandled_actions.remove(&at)?.pop()? {
        Action::CompleteRequest { response, .. } => Some(response),
        _ => None,
    }
}

#[test]
fn read_above_its_limit_returns_its_size() {
    let (mut cluster, at) = start();
    let Some(SlotResponse::ReadTooLarge { bytes }) = read(&mut cluster, at, 1000) else {
        panic!("the limit was ignored")
    };
    let response = read(&mut cluster, at, bytes).unwrap();
    assert_eq!(response.read_bytes(), Some(bytes as usize));
}

#[test]
fn reads_of_one_client_fit_the_window_of_a_quiet_route() {
    let (mut cluster, at) = start();
    cluster.should_hold_message = |it| matches!(it, SlotMessage::LimitedRead { .. });
    for _ in 0..50 {
        read(&mut cluster, at, (1 << 20) / 50);
    }
    assert_eq!(cluster.held_messages.len(), 50);
}

use super::*;
use crate::proto::{Delivery, LostTopics, ReceiveProgress, StreamCursor, fixtures::test_address};

fn link_peer(queues: &mut ForwardQueues, name: &str, generation: u64, link: u64) -> u64 {
    let peer = Peer {
        name: name.into(),
        generation,
    };
    let dropped_count = queues.on_peer_up(0, &peer, test_address(2), 0);
    queues.on_peer_linked(0, LinkId(link), Arc::default());
    dropped_count
}

fn take_chunk(queues: &ForwardQueues, link: u64) -> Option<Bytes> {
    queues.log_of_link(LinkId(link))?.lock().take_chunk()
}

/// Returns queues whose peer `b` died at time 0, between a sent frame and another.
fn with_dead_peer(grace_period_ms: u64) -> ForwardQueues {
    let mut queues = ForwardQueues::new(100, Duration::from_millis(grace_period_ms));
    link_peer(&mut queues, "b", 1, 1);
    queues.push(1, &"sent,".into(), None);
    assert!(take_chunk(&queues, 1).is_some());
    queues.on_peer_unlinked(0, 0);
    queues.on_peer_down(0);
    queues.push(1, &"held".into(), None);
    queues
}

#[test]
fn held_frames_use_memory_but_cause_no_backpressure() {
    let mut queues = with_dead_peer(1000);
    assert_eq!(queues.tick(999, |_| false), 0);
    assert!(queues.memory_bytes() > 0);
    assert_eq!(queues.longest_backlog_bytes(u64::MAX), None);
    link_peer(&mut queues, "b", 1, 2);
    assert_eq!(take_chunk(&queues, 1), None);
    assert_eq!(take_chunk(&queues, 2).unwrap(), "sent,held");
}

#[test]
fn only_a_peer_that_has_lost_its_link_is_interrupted() {
    let mut queues = with_dead_peer(1000);
    let joining = Peer {
        name: "c".into(),
        generation: 1,
    };
    queues.on_peer_up(1, &joining, test_address(3), 0);
    assert_eq!(queues.interrupted_peer_names(), ["b".into()]);
    queues.tick(1000, |_| false);
    assert_eq!(queues.interrupted_peer_names(), []);
}

#[test]
fn replaced_frames_keep_their_places() {
    let mut queues = with_dead_peer(1000);
    queues.replace(&"sent,".into(), &"-,".into());
    link_peer(&mut queues, "b", 1, 2);
    assert_eq!(take_chunk(&queues, 2).unwrap(), "-,held");
    queues.replace(&"held".into(), &"replaced".into());
    assert_eq!(queues.longest_backlog_bytes(u64::MAX), Some(0));
    queues.on_peer_unlinked(0, 0);
    link_peer(&mut queues, "b", 1, 3);
    assert_eq!(take_chunk(&queues, 3).unwrap(), "-,replaced");
}

#[test]
fn held_frames_reach_no_other_run_or_node() {
    for (name, generation) in [("b", 2), ("c", 1)] {
        let mut queues = with_dead_peer(1000);
        assert_eq!(link_peer(&mut queues, name, generation, 2), 2);
        assert_eq!(queues.push(1, &"new".into(), None), 0);
        assert_eq!(take_chunk(&queues, 2).unwrap(), "new");
    }
}

#[test]
fn queue_expires_and_is_later_removed() {
    for grace_period_ms in [0, 1000] {
        let mut queues = with_dead_peer(grace_period_ms);
        assert_eq!(queues.tick(grace_period_ms, |_| false), 2);
        assert_eq!((queues.peer_mask(), queues.memory_bytes()), (0, 0));
        queues.tick(grace_period_ms + EXPIRED_QUEUE_TTL_MS, |_| false);
        assert!(queues.queues.is_empty());
    }
}

#[test]
fn nothing_is_held_after_a_clean_departure() {
    let mut queues = with_dead_peer(1000);
    assert_eq!(queues.tick(0, |_| true), 0);
    assert!(queues.queues.is_empty());
}

#[test]
fn memory_pressure_drops_the_frames_of_dead_peers_only() {
    let mut queues = with_dead_peer(1000);
    assert_eq!((queues.expire_dead_peers(0), queues.memory_bytes()), (2, 0));
    link_peer(&mut queues, "b", 1, 2);
    queues.push(1, &"new".into(), None);
    assert_eq!(queues.expire_dead_peers(0), 0);
}

#[test]
fn peer_that_is_met_late_learns_of_a_loss_unless_it_has_just_started() {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let topic = Some(RoomKey(7));
    for (topic, age_ms, is_lost) in [
        (topic, 60_000, true),
        (topic, 0, false),
        (None, 60_000, false),
    ] {
        let mut queues = ForwardQueues::new(100, Duration::ZERO);
        queues.push(0, &Bytes::new(), topic);
        link_peer(&mut queues, "b", now_ms - age_ms, 1);
        let log = queues.log_of_link(LinkId(1)).unwrap();
        let position = log.lock().take_position().unwrap();
        let frames = vec![Bytes::new(), position.slice(8..)];
        let deliveries = ReceiveProgress::default().accept(&mut StreamCursor::default(), frames);
        let expected = is_lost.then_some(Delivery::Loss(LostTopics::Unknown));
        assert_eq!(deliveries, Some(Vec::from_iter(expected)));
    }
}

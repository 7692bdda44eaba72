use super::{
    DropPolicy::{Never, ReplaceByKey, WhenFull},
    PushOutcome::{Dropped, Overflow, Queued, Replaced},
    *,
};

use crate::{recovery::replay::ReplayCache, recovery::replay::ReplayFormat};

/// Returns a replay of the events 1 to `count`.
fn replay_of(count: u64) -> Replay {
    let cache = ReplayCache::default();
    let events = (1..=count).map(|seq| cache.event_for_test(0, seq, 0));
    Replay::new(
        events.collect(),
        ReplayFormat {
            record: Some((0, None)),
            ..ReplayFormat::default()
        },
        None,
    )
}

fn text_frame(text: &str) -> Frame {
    Frame::text(text)
}

fn push_text(outbox: &mut Outbox, text: &str, policy: DropPolicy, limit: usize) -> PushOutcome {
    outbox.push(text_frame(text), policy, limit)
}

fn drain_payloads(outbox: &mut Outbox) -> Vec<String> {
    let mut all = Vec::new();
    while !outbox.is_empty() {
        for frame in outbox.take_poll_response_frames(0, 16) {
            all.push(String::from_utf8(frame.into_payload().concat()).unwrap());
        }
    }
    all
}

#[test]
fn keeps_order_and_counts_bytes() {
    let mut outbox = Outbox::default();
    for text in ["4a", "4b", "4c"] {
        assert_eq!(push_text(&mut outbox, text, Never, 100), Queued);
    }
    assert_eq!(outbox.queued_bytes(), 12);
    outbox.consume_written_bytes(5);
    let mut slices = [IoSlice::new(&[]); 8];
    assert_eq!(outbox.fill_io_slices(&mut slices, usize::MAX), 2);
    assert_eq!(&*slices[0], &text_frame("4b").websocket_bytes()[1..]);
    outbox.consume_written_bytes(7);
    assert!(outbox.is_empty());
    assert_eq!(outbox.queued_bytes(), 0);
}

#[test]
fn pinned_value_is_not_replaced() {
    let (mut outbox, value) = (Outbox::default(), ReplaceByKey(1));
    for _ in 0..MAX_UNINDEXED_QUEUE_LEN {
        push_text(&mut outbox, "4a", Never, 0);
    }
    push_text(&mut outbox, "4b", value, 0);
    outbox.pin_values();
    assert_eq!(push_text(&mut outbox, "4c", value, 0), Queued);
    assert_eq!(push_text(&mut outbox, "4d", value, 0), Replaced);
}

#[test]
fn reports_overflow_but_accepts_one_oversized_frame() {
    let mut outbox = Outbox::default();
    assert_eq!(push_text(&mut outbox, &"x".repeat(50), Never, 10), Queued);
    assert_eq!(push_text(&mut outbox, "4b", Never, 10), Overflow);
}

#[test]
fn full_outbox_drops_volatile_entries_to_fit_others() {
    let mut outbox = Outbox::default();
    push_text(&mut outbox, "4aaaa", WhenFull, 20);
    push_text(&mut outbox, "4bbbb", Never, 20);
    assert_eq!(push_text(&mut outbox, "4cccccc", WhenFull, 20), Dropped);
    assert_eq!(push_text(&mut outbox, "4dddddd", Never, 20), Queued);
    assert_eq!(drain_payloads(&mut outbox), ["4bbbb", "4dddddd"]);
}

#[test]
fn newer_value_replaces_older_in_place() {
    let mut outbox = Outbox::default();
    for n in 0..6 {
        push_text(&mut outbox, &format!("4k{n}"), ReplaceByKey(n), 0);
    }
    assert_eq!(push_text(&mut outbox, "4new", ReplaceByKey(2), 0), Replaced);
    outbox.consume_written_bytes(text_frame("4k0").websocket_len() + 1);
    assert_eq!(
        push_text(&mut outbox, "4late", ReplaceByKey(1), 0),
        Queued,
        "a half-written entry stays"
    );
    assert_eq!(
        drain_payloads(&mut outbox),
        ["4k1", "4new", "4k3", "4k4", "4k5", "4late"]
    );
}

#[test]
fn push_front_keeps_conflation_index_valid() {
    let mut outbox = Outbox::default();
    for n in 0..6 {
        push_text(&mut outbox, &format!("4k{n}"), ReplaceByKey(n), 0);
    }
    outbox.push_front(text_frame("2"));
    let bytes = outbox.queued_bytes();
    assert_eq!(push_text(&mut outbox, "4n3", ReplaceByKey(3), 0), Replaced);
    assert_eq!(outbox.queued_bytes(), bytes);
    assert_eq!(
        drain_payloads(&mut outbox),
        ["2", "4k0", "4k1", "4k2", "4n3", "4k4", "4k5"]
    );
    assert_eq!(outbox.queued_bytes(), 0);
    outbox.push_front(text_frame("2"));
    assert_eq!(drain_payloads(&mut outbox), ["2"]);
}

#[test]
fn poll_respects_packet_limit() {
    let mut outbox = Outbox::default();
    for n in 0..20 {
        push_text(&mut outbox, &format!("4{n}"), Never, 0);
    }
    assert_eq!(outbox.take_poll_response_frames(0, 16).len(), 16);
    assert_eq!(outbox.take_poll_response_frames(0, 16).len(), 4);
}

#[test]
fn replay_does_not_count_against_the_limit() {
    let mut outbox = Outbox::default();
    outbox.push_replay(replay_of(10));
    assert_eq!(push_text(&mut outbox, "4live", Never, 20), Queued);
    outbox.consume_written_bytes(outbox.queued_bytes());
    push_text(&mut outbox, "4live", Never, 7);
    assert_eq!(push_text(&mut outbox, "4live", Never, 7), Overflow);
}

#[test]
fn appended_entries_follow_a_partly_written_entry() {
    let mut outbox = Outbox::default();
    push_text(&mut outbox, "3probe", Never, 0);
    outbox.consume_written_bytes(3);
    let mut other = Outbox::default();
    other.push_replay(replay_of(1));
    other.push(text_frame("4live"), Never, 0);
    let bytes = outbox.queued_bytes() + other.queued_bytes();
    outbox.append_all(other);
    assert_eq!(outbox.queued_bytes(), bytes);
    let pushed = push_text(&mut outbox, "4more", Never, bytes);
    assert_eq!(pushed, Queued, "the replay is on top of the cap");
    assert_eq!(
        drain_payloads(&mut outbox),
        ["3probe", r#"42["1","1AAB.A.A"]"#, "4live", "4more"]
    );
}

#[test]
fn replay_advances_as_it_is_written_in_any_step() {
    let mut outbox = Outbox::default();
    push_text(&mut outbox, "40", Never, 0);
    outbox.push_replay(replay_of(200));
    for key in 0..6 {
        push_text(&mut outbox, "4old", ReplaceByKey(key), 0);
    }
    let mut expected = drain_payloads(&mut outbox.clone());
    assert!((1..=200).all(|n| expected[n].starts_with(&format!(r#"42["{n}","#))));
    expected[203] = "4new".to_owned();
    let expected: Vec<u8> = expected
        .iter()
        .flat_map(|it| text_frame(it).websocket_bytes().to_vec())
        .collect();
    for step in [1, 7, 1000] {
        let (mut outbox, mut written) = (outbox.clone(), Vec::new());
        while !outbox.is_empty() {
            assert!(outbox.entries.len() <= REPLAY_STEP_EVENTS + 7);
            if (1000..3000).contains(&written.len()) {
                assert_eq!(push_text(&mut outbox, "4new", ReplaceByKey(2), 0), Replaced);
            }
            let mut slices = [IoSlice::new(&[]); 20];
            let (filled, before) = (
                outbox.fill_io_slices(&mut slices, usize::MAX),
                written.len(),
            );
            written.extend(
                slices[..filled]
                    .iter()
                    .flat_map(|it| it.iter().copied())
                    .take(step),
            );
            outbox.consume_written_bytes(written.len() - before);
        }
        assert_eq!(written, expected);
        assert_eq!(
            (outbox.queued_bytes, outbox.own_bytes, outbox.sent_bytes),
            (0, 0, written.len())
        );
    }
}

/// Reference model of an outbox, as a plain list of strings.
#[derive(Default)]
struct OutboxModel {
    queued_entries: Vec<(DropPolicy, String)>,
    /// Bytes of the first entry that have been written.
    front_bytes_written: usize,
}

impl OutboxModel {
    fn consume_written_bytes(&mut self, mut written: usize) {
        while written > 0 {
            let left = self.queued_entries[0].1.len() - self.front_bytes_written;
            if written < left {
                self.front_bytes_written += written;
                return;
            }
            written -= left;
            self.front_bytes_written = 0;
            self.queued_entries.remove(0);
        }
    }

    fn queued_bytes(&self) -> usize {
        self.queued_entries.iter().map(|(_, text)| text.len()).sum()
    }

    fn unwritten_text(&self) -> String {
        let all: String = self
            .queued_entries
            .iter()
            .map(|(_, text)| &text[..])
            .collect();
        all[self.front_bytes_written..].to_owned()
    }
}

fn unwritten_text(outbox: &Outbox) -> String {
    let mut slices = [IoSlice::new(&[]); 64];
    let filled = outbox.fill_io_slices(&mut slices, usize::MAX);
    let rest: Vec<u8> = slices[..filled]
        .iter()
        .flat_map(|slice| slice.to_vec())
        .collect();
    if let Some(only) = outbox.unwritten_bytes_if_single_entry() {
        assert_eq!(only, rest);
    }
    String::from_utf8_lossy(&rest).into_owned()
}

proptest::proptest! {
    /// Compares against `OutboxModel`, for any sequence of pushes and partial writes.
    #[test]
    fn matches_reference_model(steps in proptest::collection::vec((0u8..4, 1usize..30), 0..60)) {
        const LIMIT: usize = 120;
        let (mut outbox, mut model) = (Outbox::default(), OutboxModel::default());
        for (op, size) in steps {
            let text: String = "abcdefghijklmnopqrstuvwxyzabcd"[..size].into();
            let bytes = bytes::Bytes::from(text.clone());
            let policy = if op == 1 { WhenFull } else { Never };
            match op {
                0 | 1 => {
                    let pushed = outbox.append_within_limit(LIMIT, OutboxItem::WebSocketBytes(bytes), policy);
                    let half = usize::from(model.front_bytes_written > 0);
                    let is_over = |model: &OutboxModel| model.queued_bytes() + size > LIMIT;
                    let expected = if !is_over(&model) || model.queued_entries.is_empty() {
                        Queued
                    } else if policy == WhenFull {
                        Dropped
                    } else {
                        let mut nth = 0;
                        model.queued_entries.retain(|(policy, _)| {
                            nth += 1;
                            *policy == Never || nth <= half
                        });
                        if is_over(&model) { Overflow } else { Queued }
                    };
                    proptest::prop_assert_eq!(pushed, expected);
                    if expected == Queued {
                        model.queued_entries.push((policy, text));
                    }
                }
                2 => {
                    let written = size.min(unwritten_text(&outbox).len());
                    outbox.consume_written_bytes(written);
                    model.consume_written_bytes(written);
                }
                _ => {
                    let half = usize::from(model.front_bytes_written > 0);
                    outbox.discard_unstarted_entries();
                    model.queued_entries.truncate(half);
                }
            }
            proptest::prop_assert_eq!(outbox.queued_bytes(), model.queued_bytes());
            proptest::prop_assert_eq!(unwritten_text(&outbox), model.unwritten_text());
            proptest::prop_assert_eq!(outbox.is_empty(), model.queued_entries.is_empty());
        }
    }
}

#[test]
fn binary_packet_is_queued_whole_or_not_at_all() {
    let packet = [Frame::text("451-[]"), Frame::binary(&[0; 100])];
    let mut outbox = Outbox::default();
    assert_eq!(outbox.push_all(&packet, 50), PushOutcome::Queued);
    let queued = outbox.queued_bytes();
    assert_eq!(outbox.push_all(&packet, queued + 50), PushOutcome::Overflow);
    assert_eq!(outbox.queued_bytes(), queued);
}

#[test]
fn frame_at_the_front_follows_a_partly_written_entry() {
    let mut outbox = Outbox::default();
    outbox.push_all(&[Frame::text("4a"), Frame::text("4b")], 0);
    outbox.consume_written_bytes(3);
    outbox.push_front(Frame::text("2"));
    let mut slices = [IoSlice::new(&[]); 3];
    assert_eq!(outbox.fill_io_slices(&mut slices, usize::MAX), 3);
    let unwritten: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
    assert_eq!(unwritten, b"a\x81\x012\x81\x024b");
    assert_eq!(
        outbox.queued_bytes() - outbox.front_bytes_written,
        unwritten.len()
    );
}

#[test]
fn replaced_and_dropped_frames_release_their_own_bytes() {
    let spliced = |suffix: &str| text_frame("4").with_suffix(1, &[suffix.as_bytes()]);
    let mut outbox = Outbox::default();
    for key in 0..5 {
        outbox.push(spliced("a"), ReplaceByKey(key), 0);
    }
    assert_eq!(outbox.push(spliced("new"), ReplaceByKey(1), 0), Replaced);
    outbox.push(spliced("volatile"), WhenFull, 0);
    let limit = outbox.queued_bytes();
    assert_eq!(outbox.push(spliced("b"), Never, limit), Queued);
    assert_eq!(
        drain_payloads(&mut outbox),
        ["4a", "4new", "4a", "4a", "4a", "4b"]
    );
    assert_eq!((outbox.queued_bytes, outbox.own_bytes), (0, 0));
}

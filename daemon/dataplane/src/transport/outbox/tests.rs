use super::{
    DropPolicy::{Conflate, Never, Volatile},
    PushOutcome::{Dropped, Overflow, Queued, Replaced},
    *,
};

fn frame(text: &str) -> Frame {
    Frame::text(text)
}

fn push(outbox: &mut Outbox, text: &str, policy: DropPolicy, limit: usize) -> PushOutcome {
    outbox.push(frame(text), policy, limit)
}

fn drain_payloads(outbox: &mut Outbox) -> Vec<String> {
    let mut all = Vec::new();
    while !outbox.is_empty() {
        for frame in outbox.take_poll(0, 16) {
            all.push(String::from_utf8(frame.payload().to_vec()).unwrap());
        }
    }
    all
}

#[test]
fn keeps_order_and_counts_bytes() {
    let mut outbox = Outbox::default();
    for text in ["4a", "4b", "4c"] {
        assert_eq!(push(&mut outbox, text, Never, 100), Queued);
    }
    assert_eq!(outbox.bytes(), 12);
    outbox.advance(5);
    let mut slices = [IoSlice::new(&[]); 8];
    assert_eq!(outbox.slices(&mut slices), 2);
    assert_eq!(&*slices[0], &frame("4b").ws()[1..]);
    outbox.advance(7);
    assert!(outbox.is_empty());
    assert_eq!(outbox.bytes(), 0);
}

#[test]
fn reports_overflow_but_accepts_one_oversized_frame() {
    let mut outbox = Outbox::default();
    assert_eq!(push(&mut outbox, &"x".repeat(50), Never, 10), Queued);
    assert_eq!(push(&mut outbox, "4b", Never, 10), Overflow);
}

#[test]
fn volatile_entries_make_room_for_others() {
    let mut outbox = Outbox::default();
    push(&mut outbox, "4aaaa", Volatile, 20);
    push(&mut outbox, "4bbbb", Never, 20);
    assert_eq!(push(&mut outbox, "4cccccc", Volatile, 20), Dropped);
    assert_eq!(push(&mut outbox, "4dddddd", Never, 20), Queued);
    assert_eq!(drain_payloads(&mut outbox), ["4bbbb", "4dddddd"]);
}

#[test]
fn newer_value_replaces_older_in_place() {
    let mut outbox = Outbox::default();
    for n in 0..6 {
        push(&mut outbox, &format!("4k{n}"), Conflate(n), 0);
    }
    assert_eq!(push(&mut outbox, "4new", Conflate(2), 0), Replaced);
    outbox.advance(frame("4k0").ws_len() + 1);
    assert_eq!(
        push(&mut outbox, "4late", Conflate(1), 0),
        Queued,
        "a half-written entry stays"
    );
    assert_eq!(
        drain_payloads(&mut outbox),
        ["4k1", "4new", "4k3", "4k4", "4k5", "4late"]
    );
}

#[test]
fn push_first_keeps_conflation_index_valid() {
    let mut outbox = Outbox::default();
    for n in 0..6 {
        push(&mut outbox, &format!("4k{n}"), Conflate(n), 0);
    }
    outbox.push_first(frame("2"));
    let bytes = outbox.bytes();
    assert_eq!(push(&mut outbox, "4n3", Conflate(3), 0), Replaced);
    assert_eq!(outbox.bytes(), bytes);
    assert_eq!(
        drain_payloads(&mut outbox),
        ["2", "4k0", "4k1", "4k2", "4n3", "4k4", "4k5"]
    );
    assert_eq!(outbox.bytes(), 0);
    outbox.push_first(frame("2"));
    assert_eq!(drain_payloads(&mut outbox), ["2"]);
}

#[test]
fn poll_respects_packet_limit() {
    let mut outbox = Outbox::default();
    for n in 0..20 {
        push(&mut outbox, &format!("4{n}"), Never, 0);
    }
    assert_eq!(outbox.take_poll(0, 16).len(), 16);
    assert_eq!(outbox.take_poll(0, 16).len(), 4);
}

#[test]
fn replay_does_not_count_against_the_limit() {
    let mut outbox = Outbox::default();
    for _ in 0..10 {
        outbox.push_replay(frame("4replayed"));
    }
    assert_eq!(push(&mut outbox, "4live", Never, 20), Queued);
    outbox.advance(outbox.bytes());
    push(&mut outbox, "4live", Never, 7);
    assert_eq!(push(&mut outbox, "4live", Never, 7), Overflow);
}

#[test]
fn append_all_goes_behind_a_partial_write() {
    let mut outbox = Outbox::default();
    push(&mut outbox, "3probe", Never, 0);
    outbox.advance(3);
    let mut other = Outbox::default();
    other.push_replay(frame("4replayed"));
    other.push(frame("4live"), Never, 0);
    let bytes = outbox.bytes() + other.bytes();
    outbox.append_all(other);
    assert_eq!(outbox.bytes(), bytes);
    let pushed = push(&mut outbox, "4more", Never, bytes);
    assert_eq!(pushed, Queued, "the replay is on top of the cap");
    assert_eq!(
        drain_payloads(&mut outbox),
        ["3probe", "4replayed", "4live", "4more"]
    );
}

/// Reference model of an outbox, as a plain list of strings.
#[derive(Default)]
struct Model {
    waiting: Vec<(DropPolicy, String)>,
    /// Bytes of the first entry that have been written.
    offset: usize,
}

impl Model {
    fn advance(&mut self, mut written: usize) {
        while written > 0 {
            let left = self.waiting[0].1.len() - self.offset;
            if written < left {
                self.offset += written;
                return;
            }
            written -= left;
            self.offset = 0;
            self.waiting.remove(0);
        }
    }

    fn bytes(&self) -> usize {
        self.waiting.iter().map(|(_, text)| text.len()).sum()
    }

    fn rest(&self) -> String {
        let all: String = self.waiting.iter().map(|(_, text)| &text[..]).collect();
        all[self.offset..].to_owned()
    }
}

fn rest(outbox: &Outbox) -> String {
    let mut slices = [IoSlice::new(&[]); 64];
    let filled = outbox.slices(&mut slices);
    let rest: Vec<u8> = slices[..filled]
        .iter()
        .flat_map(|slice| slice.to_vec())
        .collect();
    if let Some(only) = outbox.single_slice() {
        assert_eq!(only, rest);
    }
    String::from_utf8_lossy(&rest).into_owned()
}

proptest::proptest! {
    /// Compares against `Model`, for any sequence of pushes and partial writes.
    #[test]
    fn matches_reference_model(steps in proptest::collection::vec((0u8..4, 1usize..30), 0..60)) {
        const LIMIT: usize = 120;
        let (mut outbox, mut model) = (Outbox::default(), Model::default());
        for (op, size) in steps {
            let text: String = "abcdefghijklmnopqrstuvwxyzabcd"[..size].into();
            let bytes = bytes::Bytes::from(text.clone());
            let policy = if op == 1 { Volatile } else { Never };
            match op {
                0 | 1 => {
                    let pushed = outbox.append_within_limit(LIMIT, Item::Raw(bytes), policy);
                    let half = usize::from(model.offset > 0);
                    let is_over = |model: &Model| model.bytes() + size > LIMIT;
                    let expected = if !is_over(&model) || model.waiting.is_empty() {
                        Queued
                    } else if policy == Volatile {
                        Dropped
                    } else {
                        let mut nth = 0;
                        model.waiting.retain(|(policy, _)| {
                            nth += 1;
                            *policy == Never || nth <= half
                        });
                        if is_over(&model) { Overflow } else { Queued }
                    };
                    proptest::prop_assert_eq!(pushed, expected);
                    if expected == Queued {
                        model.waiting.push((policy, text));
                    }
                }
                2 => {
                    let written = size.min(rest(&outbox).len());
                    outbox.advance(written);
                    model.advance(written);
                }
                _ => {
                    let half = usize::from(model.offset > 0);
                    outbox.discard_unstarted();
                    model.waiting.truncate(half);
                }
            }
            proptest::prop_assert_eq!(outbox.bytes(), model.bytes());
            proptest::prop_assert_eq!(rest(&outbox), model.rest());
            proptest::prop_assert_eq!(outbox.is_empty(), model.waiting.is_empty());
        }
    }
}

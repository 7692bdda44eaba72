use std::collections::VecDeque;

use proptest::{
    collection::vec,
    prelude::{any, proptest},
    sample::select,
};
use tidings_codec::Decode;
use tidings_test_support::assert_memory_bound;

use super::*;
use crate::encode_length_prefixed;

const FRAME_BYTES: usize = 12;

#[derive(Clone, Copy, Debug)]
enum Step {
    Forward,
    Write,
    Read,
    /// Reads from the stream of the link that was replaced last.
    ReadReplaced,
    Acknowledge,
    ReplaceLink,
    Expire,
}
use Step::*;

const STEPS: [Step; 10] = [
    Expire,
    Forward,
    Forward,
    Write,
    Read,
    Read,
    Read,
    ReadReplaced,
    Acknowledge,
    ReplaceLink,
];

/// A sender and a receiver. A frame's content and its topic are its number.
#[derive(Default)]
struct Pair {
    log: ForwardLog,
    progress: ReceiveProgress,
    /// The current stream and its predecessor.
    streams: [(StreamCursor, VecDeque<Bytes>); 2],
    forwarded_count: u64,
    dropped_count: u64,
    /// The frames that were delivered or reported as lost.
    seen: Vec<u64>,
    losses: Vec<LostTopics>,
}

impl Pair {
    fn with_capacity(frame_count: usize) -> Self {
        Self {
            log: ForwardLog::new(1, frame_count * FRAME_BYTES),
            ..Self::default()
        }
    }

    fn apply(&mut self, step: Step) {
        let topic = RoomKey(self.forwarded_count);
        match step {
            Forward => {
                let frame = encode_length_prefixed(&topic.0.to_be_bytes());
                self.dropped_count += self.log.push(frame, Some(topic));
                self.forwarded_count += 1;
            }
            Write => {
                for mut bytes in self
                    .log
                    .take_position()
                    .into_iter()
                    .chain(self.log.take_chunk())
                {
                    let frames = std::iter::from_fn(|| bytes.take_length_prefixed::<u32>());
                    self.streams[0].1.extend(frames);
                }
            }
            Read => self.read(0, 1),
            ReadReplaced => self.read(1, 3),
            Acknowledge => self.log.acknowledge(self.streams[0].0.next_seq()),
            ReplaceLink => {
                self.dropped_count += self.log.rewind();
                self.streams[1] = std::mem::take(&mut self.streams[0]);
            }
            Expire => {
                self.apply(ReplaceLink);
                self.dropped_count += self.log.clear() + 1;
                self.log.skip(topic);
                self.forwarded_count += 1;
            }
        }
    }

    fn read(&mut self, stream: usize, max_count: usize) {
        let (cursor, frames) = &mut self.streams[stream];
        let frames = frames.drain(..max_count.min(frames.len())).collect();
        for delivery in self.progress.accept(cursor, frames).unwrap() {
            match delivery {
                Delivery::Frames(frames) => self
                    .seen
                    .extend(frames.into_iter().map(|mut it| it.get_u64())),
                Delivery::Loss(lost) => {
                    let numbers = 0..self.forwarded_count;
                    self.seen
                        .extend(numbers.filter(|it| lost.contains(RoomKey(*it))));
                    self.losses.push(lost);
                }
            }
        }
    }

    fn run_and_settle(&mut self, steps: &[Step]) {
        steps.iter().for_each(|step| self.apply(*step));
        self.apply(Write);
        self.read(0, usize::MAX);
        self.apply(Acknowledge);
        assert_eq!(self.log.memory_bytes(), 0);
    }
}

proptest! {
    #[test]
    fn frames_arrive_once_and_in_order_across_links(steps in vec(select(&STEPS[1..]), 0..300)) {
        let mut pair = Pair::with_capacity(300);
        pair.run_and_settle(&steps);
        assert_eq!(pair.seen, Vec::from_iter(0..pair.forwarded_count));
        assert_eq!((pair.losses.len(), pair.dropped_count), (0, 0));
    }

    #[test]
    fn exactly_the_lost_frames_are_reported_in_their_place(
        steps in vec(select(&STEPS[..]), 0..300),
        capacity in 0..6_usize,
    ) {
        let mut pair = Pair::with_capacity(capacity);
        pair.run_and_settle(&steps);
        assert_eq!(pair.seen, Vec::from_iter(0..pair.forwarded_count));
        pair.seen.retain(|it| pair.losses.iter().any(|lost| lost.contains(RoomKey(*it))));
        assert!(pair.dropped_count >= pair.seen.len() as u64);
    }

    #[test]
    fn decoding_uses_bounded_memory(bytes in vec(any::<u8>(), 0..200)) {
        assert_memory_bound(40, &bytes, || {
            let frames = vec![Bytes::new(), Bytes::copy_from_slice(&bytes), "a".into()];
            ReceiveProgress::default().accept(&mut StreamCursor::default(), frames)
        });
    }
}

#[test]
fn frames_in_flight_may_exceed_the_limit() {
    let mut pair = Pair::with_capacity(1);
    pair.run_and_settle(&[Forward, Write].repeat(5));
    pair.run_and_settle(&[ReplaceLink]);
    assert_eq!(
        (pair.seen.len(), pair.losses.len(), pair.dropped_count),
        (5, 0, 0)
    );
}

#[test]
fn too_many_lost_topics_are_reported_once_as_unknown() {
    let mut pair = Pair::with_capacity(1);
    pair.run_and_settle(&[Forward; MAX_LISTED_TOPICS + 2]);
    pair.run_and_settle(&[ReplaceLink, Forward]);
    assert_eq!(pair.losses, [LostTopics::Unknown]);
}

#[test]
fn new_log_from_the_same_run_is_an_unknown_loss() {
    let mut pair = Pair::with_capacity(9);
    pair.run_and_settle(&[Forward, Forward]);
    pair.log = ForwardLog::new(2, FRAME_BYTES);
    pair.run_and_settle(&[ReplaceLink]);
    pair.run_and_settle(&[Forward]);
    assert_eq!(pair.losses, [LostTopics::Unknown]);
    assert_eq!(pair.seen.last(), Some(&2));
}

#[test]
fn encoding_is_stable() {
    let mut log = ForwardLog::new(7, 0);
    log.skip(RoomKey(9));
    let expected = [40, 7, 1, 0, 9, 1].map(u64::to_be_bytes);
    assert_eq!(log.take_position().unwrap(), expected.as_flattened());
}

//! What a writer wrote, with a fault or two: cut, repeated, with other lengths than there are.

use proptest::{
    collection::vec,
    prelude::{Strategy, any},
    sample::Index,
};

/// The longest that comes of it.
const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// The same bytes, now and then as they were, else changed in up to four places.
pub fn mutated(valid: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let mutation = (any::<Index>(), any::<Index>(), 0..7_u8, any::<u8>());
    (valid, vec(mutation, 0..5)).prop_map(|(mut bytes, mutations)| {
        for (one, other, kind, byte) in mutations {
            apply_mutation(&mut bytes, (one, other), kind, byte);
        }
        bytes
    })
}

fn apply_mutation(bytes: &mut Vec<u8>, (one, other): (Index, Index), kind: u8, byte: u8) {
    if bytes.is_empty() {
        return bytes.push(byte);
    }
    let at = one.index(bytes.len());
    let end = at + 1 + other.index(bytes.len() - at);
    match kind {
        0 => bytes[at] = byte,
        // Lengths are often zeros and small numbers.
        1 => bytes[at] = 0xff,
        2 => bytes[at..end.min(at + 4)].fill(0xff),
        3 => bytes.truncate(at),
        4 => bytes.insert(at, byte),
        5 => drop(bytes.drain(at..end)),
        _ => {
            let chunk = bytes[at..end].to_vec();
            let times = usize::from(byte) * 8;
            let times = times.min(MAX_OUTPUT_BYTES.saturating_sub(bytes.len()) / chunk.len());
            bytes.splice(end..end, chunk.repeat(times));
        }
    }
}

//! Proptest strategy for pathological MessagePack: maps as map keys, lengths that exceed the input,
//! and long runs of tiny values. Format: <https://github.com/msgpack/msgpack/blob/master/spec.md>

use proptest::{
    collection::vec,
    prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof},
    sample::select,
};

use crate::repeat_within_size_limit;

/// Maximum depth added by one nesting step.
const MAX_NESTING_DEPTH: usize = 20;

/// Maximum number of repetitions of one value.
const MAX_VALUE_REPETITIONS: usize = 4000;

/// Generates an encoded value, nine times out of ten unmutated.
pub fn msgpack_bytes_strategy() -> impl Strategy<Value = Vec<u8>> {
    let valid = leaf_value_strategy().prop_recursive(6, 40, 5, |inner| {
        let pair = (inner.clone(), inner.clone());
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(|items| encode_array(&items)),
            vec(pair, 0..5).prop_map(|pairs| encode_map(&pairs)),
            (inner.clone(), 0..MAX_NESTING_DEPTH, 0..3_u8).prop_map(nest_value),
            (inner, 1..MAX_VALUE_REPETITIONS)
                .prop_map(|(item, count)| encode_array(&repeat_within_size_limit(item, count))),
        ]
    });
    prop_oneof![9 => valid.clone(), 1 => crate::with_random_mutations(valid)]
}

fn leaf_value_strategy() -> BoxedStrategy<Vec<u8>> {
    let byte = select(b"\xc0\xc2\xc3\x00\x7f\xe0\xff\xa0\x90\x80".to_vec()).prop_map(|it| vec![it]);
    let number = (
        select(b"\xca\xcb\xcc\xcd\xce\xcf\xd0\xd1\xd2\xd3".to_vec()),
        any::<[u8; 8]>(),
    )
        .prop_map(|(kind, bytes)| {
            let len = match kind {
                0xcc | 0xd0 => 1,
                0xcd | 0xd1 => 2,
                0xca | 0xce | 0xd2 => 4,
                _ => 8,
            };
            [&[kind], &bytes[..len]].concat()
        });
    // Characters that need escaping in JSON, and the keys that emitters use.
    let text = prop_oneof![
        "[a\"\\\\\u{0}-\u{1f}é]{0,20}",
        "(data|nsp|rooms|except|flags|volatile|type|/|_placeholder|num)",
    ];
    let text = text.prop_map(|text| [&[0xd9, text.len() as u8], text.as_bytes()].concat());
    let bytes = vec(any::<u8>(), 0..12);
    let binary = bytes.prop_map(|bytes| [&[0xc4, bytes.len() as u8], &bytes[..]].concat());
    let extension = (any::<i8>(), vec(any::<u8>(), 0..12));
    let extension = extension
        .prop_map(|(kind, data)| [&[0xc7, data.len() as u8, kind as u8], &data[..]].concat());
    // Headers that declare more data than follows.
    let heads = select(b"\xc6\xc9\xdb\xdd\xdf".to_vec());
    let truncated = (heads, any::<u32>(), Just(b"\x01\x01\x01"))
        .prop_map(|(head, len, rest)| [&[head], &len.to_be_bytes()[..], rest].concat());
    prop_oneof![
        8 => byte,
        4 => number,
        8 => text,
        4 => binary,
        4 => extension,
        1 => truncated,
    ]
    .boxed()
}

fn encode_array(items: &[Vec<u8>]) -> Vec<u8> {
    let head = (items.len() as u32).to_be_bytes();
    [&[0xdd], &head[..], &items.concat()].concat()
}

fn encode_map(pairs: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = [&[0xdf], &(pairs.len() as u32).to_be_bytes()[..]].concat();
    for (key, value) in pairs {
        bytes.extend(key);
        bytes.extend(value);
    }
    bytes
}

/// Nests a value `levels` deep: as a map key, a map value or an array item, depending on `form`.
fn nest_value((mut value, levels, form): (Vec<u8>, usize, u8)) -> Vec<u8> {
    for _ in 0..levels {
        value = match form {
            0 => [&b"\x81"[..], &value, b"\x01"].concat(),
            1 => [&b"\x81\x01"[..], &value].concat(),
            _ => [&b"\x91"[..], &value].concat(),
        };
    }
    value
}

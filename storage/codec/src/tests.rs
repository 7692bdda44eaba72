//! Tests of the primitives, on both `Bytes` and slices.

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

type SampleFields = (bool, Vec<u8>, String, Vec<String>);

fn encode((flag, bytes, string, list): &SampleFields) -> Vec<u8> {
    let mut encoded = vec![u8::from(*flag)];
    encoded.put_length_prefixed::<u8>(bytes);
    encoded.put_length_prefixed::<u16>(string);
    encoded.put_list(list.iter());
    encoded
}

fn decode(mut input: impl Decode) -> Option<SampleFields> {
    Some((
        input.take_bool()?,
        input.take_length_prefixed::<u8>()?.chunk().to_vec(),
        input.take_string::<u16>()?,
        input.take_list(Decode::take_string::<u32>)?,
    ))
}

/// Decodes `input` as a slice and as `Bytes`, and asserts that the results agree.
fn decode_as_slice_and_bytes(input: &[u8]) -> Option<SampleFields> {
    let fields = decode(input);
    assert_eq!(decode(Bytes::copy_from_slice(input)), fields);
    fields
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn fields_round_trip_and_truncation_is_detected(
        fields in (any::<bool>(), vec(any::<u8>(), 0..20), ".{0,9}", vec(".{0,9}", 0..4)),
    ) {
        let encoded = encode(&fields);
        assert_eq!(decode_as_slice_and_bytes(&encoded), Some(fields));
        for len in 0..encoded.len() {
            assert_eq!(decode_as_slice_and_bytes(&encoded[..len]), None);
        }
    }

    /// Uses mostly zeros, so that many inputs are valid.
    #[test]
    fn accepted_input_is_canonical(input in vec(select(vec![0_u8, 0, 0, 0, 1, 0xff]), 0..30)) {
        assert!(decode_as_slice_and_bytes(&input).is_none_or(|fields| input.starts_with(&encode(&fields))));
    }
}

#[test]
fn encoding_is_stable() {
    let fields = (true, b"x".to_vec(), "yz".into(), vec!["w".into()]);
    assert_eq!(encode(&fields), b"\x01\x01x\0\x02yz\0\0\0\x01\0\0\0\x01w");
}

#[test]
fn invalid_input_is_rejected() {
    assert!(decode_as_slice_and_bytes(b"\x01\0\0\x01y\0\0\0\0").is_some());
    assert_eq!(decode_as_slice_and_bytes(b"\x02\0\0\x01y\0\0\0\0"), None);
    assert_eq!(decode_as_slice_and_bytes(b"\x01\0\0\x01\xff\0\0\0\0"), None);
    assert_eq!(
        decode_as_slice_and_bytes(b"\x01\0\0\x01y\xff\xff\xff\xff"),
        None
    );
}

#[test]
fn overlong_field_keeps_the_low_bits_of_its_length() {
    let mut encoded = Vec::new();
    encoded.put_length_prefixed::<u8>([7; 258]);
    assert_eq!((encoded[0], encoded.len()), (2, 259));
}

#[test]
fn decoding_fields_does_not_copy_the_input() {
    let input = Bytes::from(b"\x02xyz".to_vec());
    let field = input.clone().take_length_prefixed::<u8>().unwrap();
    assert_eq!(field.as_ptr(), input[1..].as_ptr());
}

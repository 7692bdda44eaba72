//! Decodes base64 as Node.js does in `Buffer.from(text, "base64")`, which Engine.IO's parser uses.
//!
//! Clients rely on its leniency. The Java and Android client, for example, wraps lines.

use base64::{Engine as _, prelude::BASE64_STANDARD};

/// Decodes `text` up to its first `=`. Accepts both alphabets, skips all other characters, and
/// drops the bits that do not fill a byte.
pub(crate) fn decode(text: &str) -> Vec<u8> {
    BASE64_STANDARD
        .decode(text)
        .unwrap_or_else(|_| decode_noncanonical(text))
}

fn decode_noncanonical(text: &str) -> Vec<u8> {
    // Node.js looks only at the low byte of each UTF-16 code unit.
    let characters = text.encode_utf16().map(|unit| unit as u8);
    let digits = characters
        .take_while(|character| *character != b'=')
        .filter_map(digit_value);
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3 + 2);
    let (mut bits, mut bit_count) = (0_u16, 0);
    for digit in digits {
        bits = bits << 6 | u16::from(digit);
        bit_count += 6;
        if bit_count >= 8 {
            bit_count -= 8;
            bytes.push((bits >> bit_count) as u8);
        }
    }
    bytes
}

fn digit_value(character: u8) -> Option<u8> {
    match character {
        b'A'..=b'Z' => Some(character - b'A'),
        b'a'..=b'z' => Some(character - b'a' + 26),
        b'0'..=b'9' => Some(character - b'0' + 52),
        b'+' | b'-' => Some(62),
        b'/' | b'_' => Some(63),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::BASE64_URL_SAFE_NO_PAD;
    use proptest::prelude::*;

    use super::*;

    /// The expected bytes are the output of Node.js 20.
    #[test]
    fn matches_node() {
        let cases: [(&str, &[u8]); 12] = [
            ("AQID\nBA==\n", &[1, 2, 3, 4]),
            ("AQ\r\n==\r\n", &[1]),
            ("AQID BA==", &[1, 2, 3, 4]),
            ("-_-_", &[0xfb, 0xff, 0xbf]),
            ("A", &[]),
            ("!", &[]),
            ("=AQID", &[]),
            ("AQ==AQ==", &[1]),
            ("AQID=AQID", &[1, 2, 3]),
            ("AQ€=", &[1]),
            ("AQÁID", &[1, 2, 3]),
            ("AQŁD", &[1, 0, 3]),
        ];
        for (text, bytes) in cases {
            assert_eq!(decode(text), bytes, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn wrapped_lines_round_trip(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            is_url_safe in any::<bool>(),
            width in 1_usize..80,
            line_end in "(\r?\n)?",
        ) {
            let engine = if is_url_safe { BASE64_URL_SAFE_NO_PAD } else { BASE64_STANDARD };
            let mut text = String::new();
            for line in engine.encode(&bytes).as_bytes().chunks(width) {
                text += std::str::from_utf8(line).unwrap();
                text += &line_end;
            }
            prop_assert_eq!(decode(&text), bytes);
        }
    }
}

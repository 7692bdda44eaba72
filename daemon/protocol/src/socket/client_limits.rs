//! The default limits of the JavaScript client's parser, which closes its connection at a packet
//! that exceeds one. They are those of socket.io-parser 4.2.8 (`Decoder`, `reconstructPacket`).

use serde_json::value::RawValue;

use super::{super::json::nesting_depth, MAX_ATTACHMENTS};

/// Maximum length of a packet's array.
const MAX_ELEMENTS: usize = 100;

/// Elements that an event can have besides its arguments: its name, rooms and offset.
const MAX_EXTRA_ELEMENTS: usize = 3;

/// Maximum nesting of a packet that has attachments.
const MAX_BINARY_DEPTH: usize = 100;

/// Describes the limit that an event may exceed, if there is one.
pub fn exceeded_client_limit(
    args: &[Box<RawValue>],
    attachment_count: usize,
) -> Option<&'static str> {
    let mut depths = args.iter().map(|arg| nesting_depth(arg.get()));
    if attachment_count > MAX_ATTACHMENTS {
        Some("more than 10 binary attachments")
    } else if args.len() + MAX_EXTRA_ELEMENTS > MAX_ELEMENTS {
        Some("more than 97 arguments")
    } else if attachment_count > 0 && depths.any(|depth| depth >= MAX_BINARY_DEPTH) {
        Some("binary data and 100 or more levels of nesting")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_its_boundary() {
        for (count, depth, attachments, is_exceeded) in [
            (97, 99, 10, false),
            (1, 500, 0, false),
            (98, 0, 0, true),
            (1, 100, 1, true),
            (1, 0, 11, true),
        ] {
            let arg = format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
            let args = vec![RawValue::from_string(arg).unwrap(); count];
            assert_eq!(
                exceeded_client_limit(&args, attachments).is_some(),
                is_exceeded
            );
        }
    }
}

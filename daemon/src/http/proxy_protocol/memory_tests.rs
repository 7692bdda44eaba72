//! What a proxy may say costs little, whatever it is.

use proptest::prelude::{Just, prop_oneof, proptest};
use tidings_bounds::{spoilt, within};

use super::header::{missing, parse};

const LINE: &[u8] = b"PROXY TCP6 2001:db8::1 ::1 49152 80\r\nGET / HTTP/1.1\r\n";

/// An address, then a field of each kind that proxies add.
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1a\xc0\0\x02\x07\x0a\0\0\x01\xc0\0\0\x50\
    \x02\0\x01a\x20\0\x07\x01\0\0\0\0\0\0";

proptest! {
    #[test]
    fn whatever_comes_takes_little_memory(
        bytes in spoilt(prop_oneof![Just(LINE.to_vec()), Just(BINARY.to_vec())]),
    ) {
        within(20, &bytes, || {
            // As it is taken off a stream.
            let mut taken = 0;
            while let Ok(more @ 1..) = missing(&bytes[..taken]) {
                if taken + more > bytes.len() {
                    return;
                }
                taken += more;
            }
            let _ = parse(&bytes[..taken]);
        });
    }
}

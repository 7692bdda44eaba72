//! Checks that parsing any PROXY protocol header uses bounded memory.

use proptest::prelude::{Just, prop_oneof, proptest};
use tidings_test_support::{assert_memory_bound, with_random_mutations};

use super::header::{missing_header_byte_count, parse};

const V1_HEADER: &[u8] = b"PROXY TCP6 2001:db8::1 ::1 49152 80\r\nGET / HTTP/1.1\r\n";

/// A version 2 header with an address, followed by typical TLVs.
const V2_HEADER: &[u8] =
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1a\xc0\0\x02\x07\x0a\0\0\x01\xc0\0\0\x50\
    \x02\0\x01a\x20\0\x07\x01\0\0\0\0\0\0";

proptest! {
    #[test]
    fn memory_is_bounded_for_any_input(
        bytes in with_random_mutations(prop_oneof![Just(V1_HEADER.to_vec()), Just(V2_HEADER.to_vec())]),
    ) {
        assert_memory_bound(20, &bytes, || {
            // Read incrementally, as from a stream.
            let mut consumed = 0;
            while let Ok(more @ 1..) = missing_header_byte_count(&bytes[..consumed]) {
                if consumed + more > bytes.len() {
                    return;
                }
                consumed += more;
            }
            let _ = parse(&bytes[..consumed]);
        });
    }
}

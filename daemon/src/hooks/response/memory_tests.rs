//! Checks that parsing any hook response uses bounded memory.

use proptest::prelude::{Just, proptest};
use tidings_test_support::{assert_memory_bound, json_text_strategy, with_random_mutations};

use super::parse_responses;

const SAMPLE_RESPONSE: &str = r#"{"results":[{"id":"a","ack":[1.50,{"b":2}],"do":[{"join":"r"},{"leave":["s","t"]},
    {"emit":{"room":"r","event":"e","data":1e400}},{"disconnect":true}]},{"id":"b","refuse":{"message":"no"}}]}"#;

proptest! {
    #[test]
    fn memory_is_bounded_for_any_input(
        results in json_text_strategy(&["id", "ack", "refuse", "code", "snapshot", "do", "join", "emit", "rooms"]),
        body in with_random_mutations(Just(SAMPLE_RESPONSE.into())),
    ) {
        let results = format!("{{\"results\":{results}}}").into_bytes();
        for body in [results, body] {
            assert_memory_bound(100, &body, || parse_responses(&body).is_ok());
        }
    }
}

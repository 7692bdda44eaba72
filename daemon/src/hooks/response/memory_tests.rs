//! What an application answers costs little, whatever it is.

use proptest::prelude::{Just, proptest};
use tidings_bounds::{json, spoilt, within};

use super::answers;

const ANSWERS: &str = r#"{"results":[{"id":"a","ack":[1.50,{"b":2}],"do":[{"join":"r"},{"leave":["s","t"]},
    {"emit":{"room":"r","event":"e","data":1e400}},{"disconnect":true}]},{"id":"b","refuse":{"message":"no"}}]}"#;

proptest! {
    #[test]
    fn whatever_comes_takes_little_memory(
        results in json(&["id", "ack", "refuse", "code", "snapshot", "do", "join", "emit", "rooms"]),
        body in spoilt(Just(ANSWERS.into())),
    ) {
        let results = format!("{{\"results\":{results}}}").into_bytes();
        for body in [results, body] {
            within(100, &body, || answers(&body).is_ok());
        }
    }
}

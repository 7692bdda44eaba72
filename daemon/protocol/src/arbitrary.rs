//! Proptest strategies for client JSON and for text that resembles a packet.

use proptest::prelude::*;
use serde_json::{Map, Value};

/// Any JSON value of modest size.
pub(super) fn json_value_strategy() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        (-1e9..1e9).prop_map(Value::from),
        any::<String>().prop_map(Value::from),
    ];
    nested_json_strategy(leaf, "[a-z\\PC\u{0}-\u{1f}\"]{0,6}")
}

/// JSON with many valid and invalid placeholders, and objects that resemble them.
pub(super) fn placeholder_json_strategy() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        4 => (0..3_u64).prop_map(Value::from),
        4 => Just(Value::Bool(true)),
        1 => Just(Value::Bool(false)),
        1 => Just(Value::from("0")),
        1 => Just(Value::from("{\"_placeholder\":true,\"num\":99}")),
        1 => Just(Value::from(-1)),
        4 => (0..3_u64).prop_map(|num| serde_json::json!({"_placeholder": true, "num": num})),
    ];
    nested_json_strategy(leaf, "_placeholder|num|x")
}

/// Text that starts like a packet and continues with random packet characters, or that is a nearly
/// valid packet.
pub(super) fn packet_like_text_strategy() -> impl Strategy<Value = String> {
    let head = "[0-6b]?[0-6]([0-9]{0,3}-)?(/[a-z?€\u{1e}]{0,4},?)?[0-9]{0,20}";
    let tail = r#"[\[\]{}"ab\\,: 1\u{1e}]{0,24}"#;
    let event = r#"(2|5[0-9]-)(/[a-z]{1,3},)?[0-9]{0,3}\["[a-z\\\u{1e}]{0,6}""#;
    let ack = "(3|6[0-9]-)(/[a-z]{1,3},)?[0-9]{1,3}\\[0";
    prop_oneof![
        any::<String>(),
        (head, tail).prop_map(|(head, tail)| head + &tail),
        (prop_oneof![event, ack], json_value_strategy())
            .prop_map(|(head, json)| format!("{head},{json}]")),
        json_value_strategy().prop_map(|json| format!("0/n,{json}")),
    ]
}

fn nested_json_strategy(
    leaf: impl Strategy<Value = Value> + 'static,
    key: &'static str,
) -> BoxedStrategy<Value> {
    leaf.prop_recursive(5, 40, 6, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            prop::collection::vec((key, inner), 0..6)
                .prop_map(|pairs| Value::Object(Map::from_iter(pairs))),
        ]
    })
    .boxed()
}

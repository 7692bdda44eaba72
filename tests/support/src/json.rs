//! Proptest strategy for pathological JSON: deep nesting, long runs of tiny values, and strings
//! made of escapes.

use proptest::{
    collection::vec,
    prelude::{Strategy, prop_oneof},
    sample::select,
};

use crate::repeat_within_size_limit;

/// Maximum depth added by one nesting step.
const MAX_NESTING_DEPTH: usize = 1500;

/// Maximum number of repetitions of one value.
const MAX_VALUE_REPETITIONS: usize = 4000;

/// Generates JSON text, nine times out of ten unmutated. `names` are the keys that the parser under
/// test knows.
pub fn json_text_strategy(names: &'static [&'static str]) -> impl Strategy<Value = String> {
    let name = move || {
        prop_oneof![
            select(names.to_vec()).prop_map(str::to_owned),
            "[a\u{e9}]{0,3}"
        ]
    };
    let leaf = prop_oneof![
        select(vec![
            "0", "1", "null", "true", "\"\"", "[]", "{}", "-1.5e300", "1e999"
        ])
        .prop_map(str::to_owned),
        name().prop_map(|name| format!("\"{name}\"")),
        (
            select(vec![r"\n", r"\u0001", r#"\""#, r"\ud83d", "é"]),
            0..MAX_VALUE_REPETITIONS
        )
            .prop_map(|(escape, count)| format!("\"{}\"", escape.repeat(count))),
    ];
    let valid = leaf.prop_recursive(7, 60, 5, move |inner| {
        let pair = (name(), inner.clone());
        let pair = pair.prop_map(|(name, value)| format!("\"{name}\":{value}"));
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(|items| format!("[{}]", items.join(","))),
            vec(pair, 0..6).prop_map(|pairs| format!("{{{}}}", pairs.join(","))),
            (
                inner.clone(),
                0..MAX_NESTING_DEPTH,
                select(vec![("[", "]"), ("{\"a\":", "}")])
            )
                .prop_map(|(it, levels, (open, close))| open.repeat(levels)
                    + &it
                    + &close.repeat(levels)),
            (inner, 1..MAX_VALUE_REPETITIONS).prop_map(|(item, count)| format!(
                "[{}]",
                repeat_within_size_limit(item, count).join(",")
            )),
        ]
    });
    let corrupted = crate::with_random_mutations(valid.clone().prop_map(String::into_bytes))
        .prop_map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    prop_oneof![9 => valid, 1 => corrupted]
}

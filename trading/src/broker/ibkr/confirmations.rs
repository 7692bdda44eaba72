//! PURE: questions that the broker asks back before it takes an order.

use serde_json::Value;

use crate::limits::Limits;

/// Questions that are answered with yes: about market data, percentages, sizes and how stops work.
const HARMLESS: [&str; 10] = [
    "o163", "o354", "o382", "o383", "o403", "o451", "o10151", "o10152", "o10153", "o10331",
];

/// An order waits for a yes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Question {
    /// What the answer names.
    pub(super) id: String,
    /// What it is about, in the broker's numbers.
    pub(super) kinds: Vec<String>,
    pub(super) text: String,
}

impl Question {
    pub(super) fn read(question: &Value) -> Option<Self> {
        let texts = |name: &str| {
            let texts = question[name].as_array().into_iter().flatten();
            texts.filter_map(|text| text.as_str().map(str::to_owned))
        };
        Some(Self {
            id: question["id"].as_str()?.to_owned(),
            kinds: texts("messageIds").collect(),
            text: texts("message").collect::<Vec<_>>().join(" "),
        })
    }

    /// Whether the answer is yes, by the limits that the account has and by whether the order only closes a position.
    pub(super) fn is_answered_with_yes(&self, limits: &Limits, only_closes: bool) -> bool {
        let is_harmless =
            |kind: &String| HARMLESS.contains(&&**kind) && limits.answers(kind, only_closes);
        !self.kinds.is_empty() && self.kinds.iter().all(is_harmless)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_known_questions_are_answered_with_yes() {
        let asked = |kinds: &[&str], limits: &Limits| {
            let question = json!({"id": "q", "message": ["Are you sure?"], "messageIds": kinds});
            Question::read(&question)
                .unwrap()
                .is_answered_with_yes(limits, false)
        };
        let is_yes = |kinds: &[&str]| asked(kinds, &Limits::default());
        assert!(is_yes(&["o354"]));
        assert!(!is_yes(&["o354", "o9"]));
        assert!(!is_yes(&[]));
        // Who limits the shares of an order has not said how far from the last price it may be.
        let limits: Limits = toml::from_str("order_shares = 100").unwrap();
        assert!(asked(&["o383", "o354"], &limits));
        assert!(!asked(&["o163"], &limits));
    }
}

//! PURE: the confirmation prompts that IBKR sends before accepting an order.

use serde::Deserialize;
use serde_json::Value;

use super::fields::{parse_fields, text};
use crate::{broker::response::lenient, limits::RiskLimits};

/// Ids of the prompts that may be confirmed automatically. They concern market data, price
/// percentages, order size and how stops work.
const AUTO_CONFIRMED_WARNING_IDS: [&str; 10] = [
    "o163", "o354", "o382", "o383", "o403", "o451", "o10151", "o10152", "o10153", "o10331",
];

/// A prompt that must be confirmed before IBKR accepts the order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConfirmationPrompt {
    /// Id of the prompt, used in the path of the reply request.
    pub(super) id: String,
    /// IBKR's ids for the kinds of warning in the prompt.
    pub(super) warning_type_ids: Vec<String>,
    pub(super) text: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PromptRow {
    #[serde(deserialize_with = "text")]
    id: Option<String>,
    #[serde(rename = "messageIds", deserialize_with = "lenient")]
    message_ids: Vec<String>,
    #[serde(deserialize_with = "lenient")]
    message: Vec<String>,
}

impl ConfirmationPrompt {
    pub(super) fn parse(prompt: &Value) -> Option<Self> {
        let row: PromptRow = parse_fields(prompt);
        Some(Self {
            id: row.id?,
            warning_type_ids: row.message_ids,
            text: row.message.join(" "),
        })
    }

    /// Returns whether to confirm the prompt, given the account's risk limits and whether the order
    /// only closes a position.
    pub(super) fn should_confirm(&self, limits: &RiskLimits, only_closes: bool) -> bool {
        let is_harmless = |kind: &String| {
            AUTO_CONFIRMED_WARNING_IDS.contains(&&**kind)
                && limits.may_confirm_broker_prompt(kind, only_closes)
        };
        !self.warning_type_ids.is_empty() && self.warning_type_ids.iter().all(is_harmless)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_known_prompts_are_confirmed() {
        let should_confirm = |message_ids: &[&str], limits: &RiskLimits| {
            let prompt =
                json!({"id": "q", "message": ["Are you sure?"], "messageIds": message_ids});
            ConfirmationPrompt::parse(&prompt)
                .unwrap()
                .should_confirm(limits, false)
        };
        let confirms = |message_ids: &[&str]| should_confirm(message_ids, &RiskLimits::default());
        assert!(confirms(&["o354"]));
        assert!(!confirms(&["o354", "o9"]));
        assert!(!confirms(&[]));
        // A limit on shares does not authorize a price far from the last one.
        let limits: RiskLimits = toml::from_str("order_shares = 100").unwrap();
        assert!(should_confirm(&["o383", "o354"], &limits));
        assert!(!should_confirm(&["o163"], &limits));
    }
}

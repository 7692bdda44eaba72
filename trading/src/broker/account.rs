//! PURE: selects the account to trade when a login gives access to several.

use super::BrokerError;

/// Returns the account to trade. With several available, one must have been selected explicitly:
/// the first could be a retirement account.
pub(crate) fn select_account<'a>(
    available: &'a [String],
    selected: Option<&str>,
) -> Result<&'a str, BrokerError> {
    match (available, selected) {
        ([], _) => Err(BrokerError::OutcomeUnknown(
            "the broker login has no accounts".into(),
        )),
        (available, Some(selected)) => {
            let mut matching = available.iter().filter(|number| *number == selected);
            matching
                .next()
                .map(String::as_str)
                .ok_or_else(|| BrokerError::ManualActionRequired {
                    problem: format!("the broker login has no access to account {selected}"),
                    // The login is probably another user's, so its accounts are not listed.
                    remedy:
                        "log in as its owner, or correct the account's `number` in the settings"
                            .into(),
                })
        }
        ([one], None) => Ok(one),
        (several, None) => Err(BrokerError::ManualActionRequired {
            problem: "the broker login has several accounts, and none is selected".into(),
            remedy: format!(
                "set the account's `number` in the settings to {}",
                several.join(" or ")
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiple_accounts_require_explicit_selection() {
        let both = ["11111111", "22222222"].map(str::to_owned);
        let reason = select_account(&both, None).unwrap_err().to_string();
        assert!(reason.contains("11111111 or 22222222"), "{reason}");
        assert_eq!(select_account(&both, Some("22222222")), Ok("22222222"));
        let reason = select_account(&both, Some("3")).unwrap_err().to_string();
        assert!(!reason.contains("1111"), "{reason}");
        assert_eq!(select_account(&both[..1], None), Ok("11111111"));
        // A selection must match even if there is only one account.
        assert!(select_account(&both[..1], Some("22222222")).is_err());
        assert!(matches!(
            select_account(&[], None),
            Err(BrokerError::OutcomeUnknown(_))
        ));
    }
}

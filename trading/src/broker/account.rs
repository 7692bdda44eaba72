//! PURE: choice of the account that is traded, where a login reaches several.

use super::BrokerError;

/// The account that is traded. Where there are several, somebody must have chosen: the first may be a pension.
pub(crate) fn select_account<'a>(
    available: &'a [String],
    selected: Option<&str>,
) -> Result<&'a str, BrokerError> {
    let list = |available: &[String]| available.join(" or ");
    match (available, selected) {
        ([], _) => Err(BrokerError::Indeterminate(
            "this login has no account".into(),
        )),
        (available, Some(selected)) => {
            let mut matching = available.iter().filter(|number| *number == selected);
            matching
                .next()
                .map(String::as_str)
                .ok_or_else(|| BrokerError::ActionRequired {
                    problem: format!("the login at the broker does not reach account {selected}"),
                    remedy: format!("its `number` in the settings may be {}", list(available)),
                })
        }
        ([one], None) => Ok(one),
        (several, None) => Err(BrokerError::ActionRequired {
            problem: "the login at the broker has several accounts, and none was chosen".into(),
            remedy: format!("set its `number` in the settings to {}", list(several)),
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
        assert!(select_account(&both, Some("3")).is_err());
        assert_eq!(select_account(&both[..1], None), Ok("11111111"));
        // Not even if it is the only one.
        assert!(select_account(&both[..1], Some("22222222")).is_err());
        assert!(matches!(
            select_account(&[], None),
            Err(BrokerError::Indeterminate(_))
        ));
    }
}

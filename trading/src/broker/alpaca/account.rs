//! PURE: an account and its positions as Alpaca reports them.

use rust_decimal::Decimal;
use serde::Deserialize;
use time::OffsetDateTime;

use super::parse::{date_time, parse_instrument};
use crate::broker::{
    AccountSnapshot, BrokerError, Position,
    response::{ParseError, decimal, id, lenient, parse_body, required},
};

/// The response of `/v2/account`. `last_equity` is the equity at the close of the day `balance_asof`.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct AccountRow {
    #[serde(deserialize_with = "lenient")]
    pub(super) account_number: String,
    #[serde(deserialize_with = "lenient")]
    status: Option<String>,
    #[serde(deserialize_with = "decimal")]
    cash: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    buying_power: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) equity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) last_equity: Option<Decimal>,
    #[serde(deserialize_with = "lenient")]
    pub(super) balance_asof: Option<String>,
    #[serde(deserialize_with = "date_time")]
    pub(super) created_at: Option<OffsetDateTime>,
    #[serde(deserialize_with = "lenient")]
    account_blocked: bool,
    #[serde(deserialize_with = "lenient")]
    trading_blocked: bool,
    #[serde(deserialize_with = "lenient")]
    trade_suspended_by_user: bool,
}

/// A row of `/v2/positions`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PositionRow {
    #[serde(deserialize_with = "id")]
    symbol: Option<String>,
    #[serde(deserialize_with = "id")]
    asset_id: Option<String>,
    asset_class: Option<String>,
    #[serde(deserialize_with = "lenient")]
    side: String,
    #[serde(deserialize_with = "decimal")]
    qty: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    current_price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    market_value: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    unrealized_intraday_pl: Option<Decimal>,
    #[serde(rename = "avg_entry_price", deserialize_with = "decimal")]
    average_price: Option<Decimal>,
}

impl AccountRow {
    pub(super) fn parse(body: &[u8]) -> Result<Self, BrokerError> {
        match parse_body::<Self>(body) {
            Ok(account) if !account.account_number.is_empty() => Ok(account),
            _ => Err(BrokerError::OutcomeUnknown(
                "invalid broker response: expected an account; check `url`".into(),
            )),
        }
    }

    pub(super) fn into_snapshot(
        self,
        positions: Vec<Position>,
        is_simulated: bool,
    ) -> AccountSnapshot {
        AccountSnapshot {
            // Alpaca's paper account numbers start with `PA`.
            is_live: !self.account_number.starts_with("PA"),
            account_number: self.account_number,
            is_simulated,
            cash: self.cash,
            buying_power: self.buying_power,
            total_value: self.equity,
            daily_pnl: self
                .equity
                .zip(self.last_equity)
                .map(|(now, last)| now - last),
            positions,
            ..AccountSnapshot::default()
        }
    }

    /// Returns why the account may not trade: a block by Alpaca, a suspension by the owner, or an
    /// inactive status.
    pub(super) fn trading_restriction(&self) -> Option<String> {
        let switches = [
            (self.account_blocked, "the account is blocked"),
            (self.trading_blocked, "trading is blocked"),
            (
                self.trade_suspended_by_user,
                "its owner has suspended trading",
            ),
        ];
        let on = switches.into_iter().find(|(is_on, _)| *is_on);
        let status = self.status.as_deref().filter(|it| *it != "ACTIVE");
        let status = || status.map(|status| format!("its status is {status}"));
        on.map(|(_, reason)| reason.to_owned()).or_else(status)
    }
}

impl PositionRow {
    pub(super) fn into_position(self) -> Result<Position, ParseError> {
        let quantity = required(self.qty, "qty")?;
        Ok(Position {
            symbol: required(self.symbol, "symbol")?,
            quantity: if self.side == "short" {
                -quantity.abs()
            } else {
                quantity
            },
            price: self.current_price,
            market_value: self.market_value,
            average_price: self.average_price,
            unrealized_pnl: self.unrealized_intraday_pl,
            instrument: parse_instrument(self.asset_id, self.asset_class.as_deref()),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse_trading_restriction(account: &Value) -> Option<String> {
        AccountRow::deserialize(account)
            .unwrap()
            .trading_restriction()
    }

    #[test]
    fn restricted_account_reports_reason() {
        let good = json!({"status": "ACTIVE", "trading_blocked": false, "account_blocked": false});
        assert_eq!(parse_trading_restriction(&good), None);
        assert_eq!(parse_trading_restriction(&json!({})), None);
        for (name, value, text) in [
            ("trading_blocked", json!(true), "trading is blocked"),
            ("account_blocked", json!(true), "account is blocked"),
            ("trade_suspended_by_user", json!(true), "owner"),
            ("status", json!("ACCOUNT_CLOSED"), "ACCOUNT_CLOSED"),
        ] {
            let mut account = good.clone();
            account[name] = value;
            assert!(parse_trading_restriction(&account).unwrap().contains(text));
        }
    }
}

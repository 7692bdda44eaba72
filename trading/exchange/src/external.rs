//! Control routes for account activity outside the broker's API: orders placed in the broker's app,
//! and transfers.

use std::time::{Duration, SystemTime};

use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::{
    json_fields::{self, JsonDecimal, PriceField},
    order_types::{OrderType, Side, TimeInForce, limit_order_with_price, stop_order_with_price},
};

use super::{
    InvalidRequest,
    account::{Account, OrderRequest},
    market::Market,
};

const MAX_CASH_TRANSFER_AMOUNT: i64 = 1_000_000_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExternalOrderRequest {
    symbol: String,
    side: Side,
    quantity: JsonDecimal,
    limit: Option<JsonDecimal>,
    stop: Option<JsonDecimal>,
    /// Backdates the order by this many days.
    #[serde(default)]
    days_ago: u8,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "expected a transfer with either `cash`, or `symbol` and `quantity`")]
pub(super) enum Transfer {
    Cash {
        cash: JsonDecimal,
    },
    Shares {
        symbol: String,
        quantity: JsonDecimal,
    },
}

impl ExternalOrderRequest {
    pub(super) fn place(
        self,
        account: &mut Account,
        market: &mut Market,
    ) -> Result<(), InvalidRequest> {
        let price = |name, number| json_fields::parse_price(PriceField::new(name, Some(number)));
        let order_type = match (self.limit, self.stop) {
            (None, None) => OrderType::Market,
            (Some(limit), None) => limit_order_with_price(price("limit", limit)?),
            (None, Some(stop)) => stop_order_with_price(price("stop", stop)?),
            (Some(_), Some(_)) => {
                return Err(InvalidRequest::Rule(
                    "an order cannot have both `limit` and `stop`",
                ));
            }
        };
        let quote = market.current_quote(&self.symbol);
        let request = OrderRequest {
            client_order_id: Some(format!("app-{}", account.orders().len())),
            symbol: self.symbol,
            side: self.side,
            order_type,
            time_in_force: TimeInForce::GoodTillCanceled,
            quantity: json_fields::parse_quantity("quantity", self.quantity)?,
            bracket_exits: None,
            oco_stop_leg: None,
        };
        let age = Duration::from_secs(u64::from(self.days_ago) * 24 * 3_600);
        let placed = account.place_order(request, quote, SystemTime::now() - age);
        placed
            .map(drop)
            .map_err(|_| InvalidRequest::Rule("insufficient cash or shares"))
    }
}

impl Transfer {
    pub(super) fn apply(
        self,
        account: &mut Account,
        market: &mut Market,
    ) -> Result<(), InvalidRequest> {
        match self {
            Self::Cash {
                cash: JsonDecimal(cash),
            } if cash.abs() <= Decimal::from(MAX_CASH_TRANSFER_AMOUNT) => {
                account.deposit(cash, SystemTime::now());
            }
            Self::Cash { .. } => {
                return Err(InvalidRequest::TooMuchCash(MAX_CASH_TRANSFER_AMOUNT));
            }
            Self::Shares { symbol, quantity } => {
                json_fields::parse_quantity("quantity", JsonDecimal(quantity.0.abs()))?;
                let price = market.current_quote(&symbol).mid_price();
                account.add_to_position(&symbol, quantity.0, price);
            }
        }
        Ok(())
    }
}

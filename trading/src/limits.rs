//! PURE: per-account risk limits, applied to every order regardless of its source.
//!
//! Size limits apply to all orders. Limits that could trap a user in a position (daily loss and
//! symbol lists) apply only to orders that open or enlarge one. A bracket's exit has the size of
//! its entry, so only its price is checked. Checks fail closed: missing data rejects the order.

use std::fmt::Write;

use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::{
    json_fields::{self, JsonDecimal},
    order_types::{OrderType, Side, TrailingStopOffset},
};

use crate::{
    order::OrderRequest,
    responses::{Amount, LimitsBody},
};

/// Per-account risk limits, set in `accounts.NAME.limits`. Fields also accept the camelCase names
/// that the HTTP API uses.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct RiskLimits {
    /// Maximum shares per order.
    #[serde(alias = "orderShares")]
    order_shares: Option<JsonDecimal>,
    /// Maximum value of an order.
    #[serde(alias = "orderValue")]
    order_value: Option<JsonDecimal>,
    /// Daily loss at which new positions are no longer opened.
    #[serde(alias = "dayLoss")]
    day_loss: Option<JsonDecimal>,
    /// Maximum distance of a limit price from the last price, in percent.
    #[serde(alias = "pricePercent")]
    price_percent: Option<JsonDecimal>,
    /// Allowlist of symbols that may be bought or sold short.
    symbols: Option<Vec<String>>,
    /// Blocklist of symbols that may not be bought or sold short.
    #[serde(alias = "noSymbols")]
    no_symbols: Option<Vec<String>>,
}

/// Broker data needed to check an order against the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequiredBrokerData {
    /// Whether the account's positions are needed.
    pub(crate) needs_positions: bool,
    /// Whether today's profit is needed.
    pub(crate) needs_daily_pnl: bool,
    pub(crate) needs_last_price: bool,
}

/// Broker data for a risk check. A field is `None` if the broker did not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RiskCheckInputs {
    /// Last price of the symbol.
    pub(crate) last_price: Option<Decimal>,
    /// Quantity that the order can trade without opening a position, even if all other orders fill.
    pub(crate) closable_quantity: Option<Decimal>,
    /// Today's profit, excluding deposits and withdrawals.
    pub(crate) daily_pnl: Option<Decimal>,
}

impl RiskCheckInputs {
    /// Returns whether an order is known only to reduce a position. A bracket never qualifies,
    /// since its exits would reopen one.
    pub(crate) fn only_reduces_position(&self, request: &OrderRequest) -> bool {
        request.bracket_exits.is_none()
            && self
                .closable_quantity
                .is_some_and(|closable| request.quantity <= closable)
    }
}

/// The reason why the limits refuse an order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("limits.order_shares is {max}, and this order is for {shares}")]
    OrderShares { max: Decimal, shares: Decimal },
    #[error("limits.order_value is {max}, and this order is worth {value}")]
    OrderValue { max: Decimal, value: Decimal },
    #[error(
        "limits.day_loss is {max}, and {lost} were lost today: only orders that close a position are sent"
    )]
    DayLoss { max: Decimal, lost: Decimal },
    #[error(
        "limits.price_percent is {max}, and {limit_price} is {distance} % from the last price, {price}"
    )]
    PricePercent {
        max: Decimal,
        limit_price: Decimal,
        distance: Decimal,
        price: Decimal,
    },
    /// `symbols` or `no_symbols` excludes the stock.
    #[error("{0}")]
    Symbol(String),
    #[error("limits.{name} is {limit}, and the broker did not report {what}")]
    MissingData {
        name: &'static str,
        limit: Decimal,
        what: String,
    },
}

/// Kind of request being checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RiskCheckKind {
    /// A new or replacement order.
    NewOrReplacedOrder,
    /// New prices for a bracket's exit.
    ExitPriceChange,
}

impl RiskLimits {
    /// Returns why the limits are invalid, if they are.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let numbers = [
            ("order_shares", self.order_shares),
            ("order_value", self.order_value),
            ("day_loss", self.day_loss),
            ("price_percent", self.price_percent),
        ];
        let is_invalid =
            |number: Option<JsonDecimal>| number.is_some_and(|JsonDecimal(it)| it <= Decimal::ZERO);
        let invalid = numbers.into_iter().find(|(_, number)| is_invalid(*number));
        if let Some((name, _)) = invalid {
            return Some(format!("{name} must be above 0"));
        }
        let lists = [("symbols", &self.symbols), ("no_symbols", &self.no_symbols)];
        lists.into_iter().find_map(|(name, list)| {
            let mut entries = list.iter().flatten();
            let entry = entries.find(|it| json_fields::validate_symbol(&it.to_uppercase()).is_err())?;
            Some(format!(
                "{name} has {entry:?}, which no order can match: write one symbol in each entry, such as \"BRK.B\""
            ))
        })
    }

    pub(crate) fn required_broker_data(
        &self,
        request: &OrderRequest,
        check_kind: RiskCheckKind,
    ) -> RequiredBrokerData {
        let is_order = check_kind == RiskCheckKind::NewOrReplacedOrder;
        let has_limit_price = matches!(request.order_type, OrderType::Limit { .. })
            || request.bracket_exits.is_some();
        let is_value_known = notional_value(request, None).is_some();
        RequiredBrokerData {
            needs_positions: is_order
                && (self.day_loss.is_some()
                    || self.symbol_rejection_reason(&request.symbol).is_some()),
            needs_daily_pnl: is_order && self.day_loss.is_some(),
            needs_last_price: self.price_percent.is_some() && has_limit_price
                || is_order && self.order_value.is_some() && !is_value_known,
        }
    }

    /// Rejects an order that exceeds a limit or cannot be checked against it.
    pub(crate) fn check_order(
        &self,
        request: &OrderRequest,
        check_kind: RiskCheckKind,
        inputs: &RiskCheckInputs,
    ) -> Result<(), LimitError> {
        let symbol = &request.symbol;
        let price = inputs.last_price.filter(|price| *price > Decimal::ZERO);
        if check_kind == RiskCheckKind::ExitPriceChange {
            return self.check_limit_price(
                request,
                request.side,
                request.order_type,
                check_kind,
                price,
            );
        }
        if let Some(JsonDecimal(max)) = self.order_shares
            && request.quantity > max
        {
            let shares = request.quantity;
            return Err(LimitError::OrderShares { max, shares });
        }
        if let Some(JsonDecimal(max)) = self.order_value {
            let value = notional_value(request, price);
            let value = value.ok_or_else(|| {
                missing_broker_data_error("order_value", max, &format!("the price of {symbol}"))
            })?;
            if value > max {
                let value = value.round_dp(2).normalize();
                return Err(LimitError::OrderValue { max, value });
            }
        }
        self.check_limit_price(request, request.side, request.order_type, check_kind, price)?;
        // Exits of a priced entry were already validated against the entry price.
        if let (Some(exits), OrderType::Market) = (request.bracket_exits, request.order_type) {
            self.check_limit_price(
                request,
                request.side.opposite(),
                exits.take_profit,
                RiskCheckKind::ExitPriceChange,
                price,
            )?;
        }
        if inputs.only_reduces_position(request) {
            return Ok(());
        }
        if let Some(reason) = self.symbol_rejection_reason(symbol) {
            return Err(LimitError::Symbol(reason));
        }
        if let Some(JsonDecimal(max)) = self.day_loss {
            let lost = inputs.daily_pnl.map(|change| -change);
            let lost =
                lost.ok_or_else(|| missing_broker_data_error("day_loss", max, "today's loss"))?;
            if lost >= max {
                let lost = lost.round_dp(2).normalize();
                return Err(LimitError::DayLoss { max, lost });
            }
        }
        Ok(())
    }

    /// Rejects a limit price too far from the last price. An exit may be any distance away on the
    /// favorable side.
    fn check_limit_price(
        &self,
        request: &OrderRequest,
        side: Side,
        kind: OrderType,
        check_kind: RiskCheckKind,
        price: Option<Decimal>,
    ) -> Result<(), LimitError> {
        let (Some(JsonDecimal(max)), OrderType::Limit { limit_price }) = (self.price_percent, kind)
        else {
            return Ok(());
        };
        let symbol = &request.symbol;
        let price = price.ok_or_else(|| {
            missing_broker_data_error("price_percent", max, &format!("the price of {symbol}"))
        })?;
        let is_waiting = (limit_price - price) * side.sign_of_position_to_close() >= Decimal::ZERO;
        let ratio = (limit_price - price)
            .abs()
            .checked_div(price)
            .unwrap_or(Decimal::MAX);
        let distance = ratio.saturating_mul(Decimal::ONE_HUNDRED);
        if distance <= max || (check_kind == RiskCheckKind::ExitPriceChange && is_waiting) {
            return Ok(());
        }
        let (distance, price) = (distance.round_dp(2).normalize(), price.normalize());
        Err(LimitError::PricePercent {
            max,
            limit_price,
            distance,
            price,
        })
    }

    /// Returns whether to confirm an Interactive Brokers prompt, given its message id, for an order
    /// that passed these limits.
    ///
    /// If any limits are set, a prompt about price, quantity or value is confirmed only when the
    /// corresponding limit is set. Size prompts never block a closing order.
    pub(crate) fn may_confirm_broker_prompt(&self, message_id: &str, only_closes: bool) -> bool {
        let has_size_limit = self.order_shares.is_some() || self.order_value.is_some();
        let limit = match message_id {
            "o163" if only_closes && !has_size_limit => return true,
            "o383" | "o451" if only_closes => return true,
            // The price is far from the last price.
            "o163" => self.price_percent,
            // The quantity is unusually large.
            "o383" => self.order_shares,
            // The value is unusually large.
            "o451" => self.order_value,
            _ => return true,
        };
        limit.is_some() || *self == Self::default()
    }

    /// Returns why a symbol may not be traded, if it may not.
    fn symbol_rejection_reason(&self, symbol: &str) -> Option<String> {
        let has = |all: &[String]| all.iter().any(|one| one.eq_ignore_ascii_case(symbol));
        if self.no_symbols.as_deref().is_some_and(has) {
            return Some(format!("limits.no_symbols has {symbol}"));
        }
        let only = self.symbols.as_deref().filter(|only| !has(only))?;
        let mut names = String::new();
        for name in only.iter().take(10) {
            // Writing to a `String` cannot fail.
            let _ = write!(names, " {name}");
        }
        Some(format!(
            "limits.symbols is{names}, and this order is for {symbol}"
        ))
    }

    /// Renders the limits for the API, if any is set.
    pub(crate) fn to_body(&self) -> Option<LimitsBody> {
        let number =
            |number: Option<JsonDecimal>| number.map(|JsonDecimal(number)| Amount::from(number));
        (*self != Self::default()).then(|| LimitsBody {
            order_shares: number(self.order_shares),
            order_value: number(self.order_value),
            day_loss: number(self.day_loss),
            price_percent: number(self.price_percent),
            symbols: self.symbols.clone(),
            no_symbols: self.no_symbols.clone(),
        })
    }
}

fn missing_broker_data_error(name: &'static str, limit: Decimal, what: &str) -> LimitError {
    LimitError::MissingData {
        name,
        limit,
        what: what.to_owned(),
    }
}

/// Returns an order's value at the highest price at which it can plausibly fill. Only a buy limit
/// bounds that without the last price, since a stop that the price has passed acts as a market
/// order.
fn notional_value(request: &OrderRequest, last_price: Option<Decimal>) -> Option<Decimal> {
    let price = match (request.side, request.order_type) {
        (
            Side::Buy,
            OrderType::Limit { limit_price } | OrderType::StopLimit { limit_price, .. },
        ) => limit_price,
        (Side::Buy, OrderType::TrailingStop(TrailingStopOffset::Amount(amount))) => {
            last_price?.saturating_add(amount)
        }
        (Side::Buy, OrderType::TrailingStop(TrailingStopOffset::Percent(percent))) => {
            last_price?.saturating_mul(Decimal::ONE + percent / Decimal::ONE_HUNDRED)
        }
        (_, kind) => last_price?.max(
            kind.limit_price()
                .max(kind.stop_price())
                .unwrap_or_default(),
        ),
    };
    Some(price.saturating_mul(request.quantity))
}

#[cfg(test)]
mod tests;

//! PURE: limits that an account sets to its own orders, whoever asks for them.
//!
//! Sizes hold for every order. What would keep somebody in a position holds only for orders that open or enlarge
//! one: the loss of the day, and the symbols. An exit of a bracket has the size of its entry, so only its price
//! is checked. What is not known refuses the order.

use std::fmt::Write;

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    json_fields::{self, JsonDecimal, decimal_to_json},
    order::OrderRequest,
    order_types::{OrderType, Side, TrailOffset},
};

/// The settings `accounts.NAME.limits`. The aliases are their names in the API.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct RiskLimits {
    /// Shares in one order.
    #[serde(alias = "orderShares")]
    order_shares: Option<JsonDecimal>,
    /// What one order may be worth.
    #[serde(alias = "orderValue")]
    order_value: Option<JsonDecimal>,
    /// What may be lost in a day before nothing new is opened.
    #[serde(alias = "dayLoss")]
    day_loss: Option<JsonDecimal>,
    /// How far a limit may be from the last price, in percent of it.
    #[serde(alias = "pricePercent")]
    price_percent: Option<JsonDecimal>,
    /// What alone may be bought, or sold short.
    symbols: Option<Vec<String>>,
    /// What may not.
    #[serde(alias = "noSymbols")]
    no_symbols: Option<Vec<String>>,
}

/// What the broker must be asked before it is clear whether an order is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequiredData {
    /// The account's positions.
    pub(crate) account: bool,
    /// The account's profit today.
    pub(crate) day_change: bool,
    pub(crate) price: bool,
}

/// What the broker says; what it does not say is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RiskInputs {
    /// The last price of the symbol.
    pub(crate) price: Option<Decimal>,
    /// The quantity that the order can trade without opening a position, whatever other orders do.
    pub(crate) closable: Option<Decimal>,
    /// The account's profit today, without deposits and withdrawals.
    pub(crate) day_change: Option<Decimal>,
}

impl RiskInputs {
    /// Whether an order is known to only make a position smaller. Its exits would open one again.
    pub(crate) fn only_reduces_position(&self, request: &OrderRequest) -> bool {
        request.exits.is_none()
            && self
                .closable
                .is_some_and(|closable| request.quantity <= closable)
    }
}

/// The kind of request that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckKind {
    /// A new order, or the replacement of one.
    Order,
    /// New prices for an exit.
    Exit,
}

impl RiskLimits {
    /// Why these cannot be meant, if that is so.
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

    pub(crate) fn required_data(
        &self,
        request: &OrderRequest,
        check_kind: CheckKind,
    ) -> RequiredData {
        let is_order = check_kind == CheckKind::Order;
        let has_limit_price =
            matches!(request.kind, OrderType::Limit { .. }) || request.exits.is_some();
        let is_value_known = notional_value(request, None).is_some();
        RequiredData {
            account: is_order
                && (self.day_loss.is_some() || self.symbol_violation(&request.symbol).is_some()),
            day_change: is_order && self.day_loss.is_some(),
            price: self.price_percent.is_some() && has_limit_price
                || is_order && self.order_value.is_some() && !is_value_known,
        }
    }

    /// Refuses an order that exceeds a limit, or of which that cannot be told.
    pub(crate) fn check(
        &self,
        request: &OrderRequest,
        check_kind: CheckKind,
        inputs: &RiskInputs,
    ) -> Result<(), String> {
        let symbol = &request.symbol;
        let price = inputs.price.filter(|price| *price > Decimal::ZERO);
        if check_kind == CheckKind::Exit {
            return self.check_price(request, request.side, request.kind, check_kind, price);
        }
        if let Some(JsonDecimal(max)) = self.order_shares
            && request.quantity > max
        {
            let shares = request.quantity;
            return Err(format!(
                "limits.order_shares is {max}, and this order is for {shares}"
            ));
        }
        if let Some(JsonDecimal(max)) = self.order_value {
            let value = notional_value(request, price);
            let value = value.ok_or_else(|| {
                missing_data_error("order_value", max, &format!("what {symbol} costs"))
            })?;
            if value > max {
                let value = value.round_dp(2).normalize();
                return Err(format!(
                    "limits.order_value is {max}, and this order is worth {value}"
                ));
            }
        }
        self.check_price(request, request.side, request.kind, check_kind, price)?;
        // With a price of its own, the entry has its exits on the right sides of that.
        if let (Some(exits), OrderType::Market) = (request.exits, request.kind) {
            self.check_price(
                request,
                request.side.opposite(),
                exits.take_profit,
                CheckKind::Exit,
                price,
            )?;
        }
        if inputs.only_reduces_position(request) {
            return Ok(());
        }
        if let Some(reason) = self.symbol_violation(symbol) {
            return Err(reason);
        }
        if let Some(JsonDecimal(max)) = self.day_loss {
            let lost = inputs.day_change.map(|change| -change);
            let lost =
                lost.ok_or_else(|| missing_data_error("day_loss", max, "what was lost today"))?;
            if lost >= max {
                let lost = lost.round_dp(2).normalize();
                return Err(format!(
                    "limits.day_loss is {max}, and {lost} were lost today: only orders that close a position are sent"
                ));
            }
        }
        Ok(())
    }

    /// Refuses a limit price that is too far from the last price. An exit may wait at any distance, but may not
    /// give that much away.
    fn check_price(
        &self,
        request: &OrderRequest,
        side: Side,
        kind: OrderType,
        check_kind: CheckKind,
        price: Option<Decimal>,
    ) -> Result<(), String> {
        let (Some(JsonDecimal(max)), OrderType::Limit { limit }) = (self.price_percent, kind)
        else {
            return Ok(());
        };
        let symbol = &request.symbol;
        let price = price.ok_or_else(|| {
            missing_data_error("price_percent", max, &format!("what {symbol} costs"))
        })?;
        let is_waiting = (limit - price) * side.closed_position_sign() >= Decimal::ZERO;
        let ratio = (limit - price)
            .abs()
            .checked_div(price)
            .unwrap_or(Decimal::MAX);
        let distance = ratio.saturating_mul(Decimal::ONE_HUNDRED);
        if distance <= max || (check_kind == CheckKind::Exit && is_waiting) {
            return Ok(());
        }
        let (distance, price) = (distance.round_dp(2).normalize(), price.normalize());
        Err(format!(
            "limits.price_percent is {max}, and {limit} is {distance} % from the last price, {price}"
        ))
    }

    /// Whether an order that has kept to these limits answers a question of Interactive Brokers with yes, by the
    /// broker's number for it. Whoever has set limits has said there how far, how many and how much; without the one
    /// that the question is about, a person has to be asked. No size keeps anybody in a position, though.
    pub(crate) fn allows_confirmation(&self, message_id: &str, only_closes: bool) -> bool {
        let has_size_limit = self.order_shares.is_some() || self.order_value.is_some();
        let limit = match message_id {
            "o163" if only_closes && !has_size_limit => return true,
            "o383" | "o451" if only_closes => return true,
            // The price is far from the last one.
            "o163" => self.price_percent,
            // More shares than usual.
            "o383" => self.order_shares,
            // More money than usual.
            "o451" => self.order_value,
            _ => return true,
        };
        limit.is_some() || *self == Self::default()
    }

    /// Why a symbol may not be traded, if that is so.
    fn symbol_violation(&self, symbol: &str) -> Option<String> {
        let has = |all: &[String]| all.iter().any(|one| one.eq_ignore_ascii_case(symbol));
        if self.no_symbols.as_deref().is_some_and(has) {
            return Some(format!("limits.no_symbols has {symbol}"));
        }
        let only = self.symbols.as_deref().filter(|only| !has(only))?;
        let mut names = String::new();
        for name in only.iter().take(10) {
            // A text takes all that is written to it.
            let _ = write!(names, " {name}");
        }
        Some(format!(
            "limits.symbols is{names}, and this order is for {symbol}"
        ))
    }

    /// As people are shown it; null, if there is none.
    pub(crate) fn to_json(&self) -> Value {
        if *self == Self::default() {
            return Value::Null;
        }
        let number =
            |number: Option<JsonDecimal>| number.map(|JsonDecimal(number)| decimal_to_json(number));
        json!({
            "orderShares": number(self.order_shares),
            "orderValue": number(self.order_value),
            "dayLoss": number(self.day_loss),
            "pricePercent": number(self.price_percent),
            "symbols": self.symbols,
            "noSymbols": self.no_symbols,
        })
    }
}

fn missing_data_error(name: &str, limit: Decimal, what: &str) -> String {
    format!("limits.{name} is {limit}, and the broker does not say {what}")
}

/// The value of an order at the highest price at which it can plausibly fill. Only the limit of a purchase bounds
/// that without the last price: a stop that the price has passed is a market order.
fn notional_value(request: &OrderRequest, last_price: Option<Decimal>) -> Option<Decimal> {
    let price = match (request.side, request.kind) {
        (Side::Buy, OrderType::Limit { limit } | OrderType::StopLimit { limit, .. }) => limit,
        (Side::Buy, OrderType::TrailingStop(TrailOffset::Amount(amount))) => {
            last_price?.saturating_add(amount)
        }
        (Side::Buy, OrderType::TrailingStop(TrailOffset::Percent(percent))) => {
            last_price?.saturating_mul(Decimal::ONE + percent / Decimal::ONE_HUNDRED)
        }
        (_, kind) => last_price?.max(kind.limit().max(kind.stop()).unwrap_or_default()),
    };
    Some(price.saturating_mul(request.quantity))
}

#[cfg(test)]
mod tests;

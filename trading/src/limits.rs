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
    json_fields::{self, Number, shown},
    order::Wish,
    order_types::{Kind, Side, Trail},
};

/// The settings `accounts.NAME.limits`. The aliases are their names in the API.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Limits {
    /// Shares in one order.
    #[serde(alias = "orderShares")]
    order_shares: Option<Number>,
    /// What one order may be worth.
    #[serde(alias = "orderValue")]
    order_value: Option<Number>,
    /// What may be lost in a day before nothing new is opened.
    #[serde(alias = "dayLoss")]
    day_loss: Option<Number>,
    /// How far a limit may be from the last price, in percent of it.
    #[serde(alias = "pricePercent")]
    price_percent: Option<Number>,
    /// What alone may be bought, or sold short.
    symbols: Option<Vec<String>>,
    /// What may not.
    #[serde(alias = "noSymbols")]
    no_symbols: Option<Vec<String>>,
}

/// What the broker must be asked before it is clear whether an order is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// The account's positions.
    pub(crate) account: bool,
    /// The account's profit today.
    pub(crate) day_change: bool,
    pub(crate) price: bool,
}

/// What the broker says; what it does not say is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownFacts {
    /// The last price of the symbol.
    pub(crate) price: Option<Decimal>,
    /// The quantity that the order can trade without opening a position, whatever other orders do.
    pub(crate) closable: Option<Decimal>,
    /// The account's profit today, without deposits and withdrawals.
    pub(crate) day_change: Option<Decimal>,
}

impl KnownFacts {
    /// Whether an order is known to only make a position smaller. Its exits would open one again.
    pub(crate) fn closes(&self, wish: &Wish) -> bool {
        wish.exits.is_none()
            && self
                .closable
                .is_some_and(|closable| wish.quantity <= closable)
    }
}

/// The kind of request that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A new order, or the replacement of one.
    Order,
    /// New prices for an exit.
    Exit,
}

impl Limits {
    /// Why these cannot be meant, if that is so.
    pub(crate) fn wrong(&self) -> Option<String> {
        let numbers = [
            ("order_shares", self.order_shares),
            ("order_value", self.order_value),
            ("day_loss", self.day_loss),
            ("price_percent", self.price_percent),
        ];
        let is_wrong =
            |number: Option<Number>| number.is_some_and(|Number(it)| it <= Decimal::ZERO);
        let wrong = numbers.into_iter().find(|(_, number)| is_wrong(*number));
        if let Some((name, _)) = wrong {
            return Some(format!("{name} must be above 0"));
        }
        let lists = [("symbols", &self.symbols), ("no_symbols", &self.no_symbols)];
        lists.into_iter().find_map(|(name, list)| {
            let mut entries = list.iter().flatten();
            let entry = entries.find(|it| json_fields::symbol(&it.to_uppercase()).is_err())?;
            Some(format!(
                "{name} has {entry:?}, which no order can match: write one symbol in each entry, such as \"BRK.B\""
            ))
        })
    }

    pub(crate) fn needs(&self, wish: &Wish, role: Role) -> Needs {
        let is_order = role == Role::Order;
        let has_limit_price = matches!(wish.kind, Kind::Limit { .. }) || wish.exits.is_some();
        let is_value_known = value(wish, None).is_some();
        Needs {
            account: is_order && (self.day_loss.is_some() || self.forbids(&wish.symbol).is_some()),
            day_change: is_order && self.day_loss.is_some(),
            price: self.price_percent.is_some() && has_limit_price
                || is_order && self.order_value.is_some() && !is_value_known,
        }
    }

    /// Refuses an order that exceeds a limit, or of which that cannot be told.
    pub(crate) fn check(&self, wish: &Wish, role: Role, known: &KnownFacts) -> Result<(), String> {
        let symbol = &wish.symbol;
        let price = known.price.filter(|price| *price > Decimal::ZERO);
        if role == Role::Exit {
            return self.check_price(wish, wish.side, wish.kind, role, price);
        }
        if let Some(Number(most)) = self.order_shares
            && wish.quantity > most
        {
            let shares = wish.quantity;
            return Err(format!(
                "limits.order_shares is {most}, and this order is for {shares}"
            ));
        }
        if let Some(Number(most)) = self.order_value {
            let value = value(wish, price);
            let value = value
                .ok_or_else(|| unknown("order_value", most, &format!("what {symbol} costs")))?;
            if value > most {
                let value = value.round_dp(2).normalize();
                return Err(format!(
                    "limits.order_value is {most}, and this order is worth {value}"
                ));
            }
        }
        self.check_price(wish, wish.side, wish.kind, role, price)?;
        // With a price of its own, the entry has its exits on the right sides of that.
        if let (Some(exits), Kind::Market) = (wish.exits, wish.kind) {
            self.check_price(wish, wish.side.other(), exits.profit, Role::Exit, price)?;
        }
        if known.closes(wish) {
            return Ok(());
        }
        if let Some(why) = self.forbids(symbol) {
            return Err(why);
        }
        if let Some(Number(most)) = self.day_loss {
            let lost = known.day_change.map(|change| -change);
            let lost = lost.ok_or_else(|| unknown("day_loss", most, "what was lost today"))?;
            if lost >= most {
                let lost = lost.round_dp(2).normalize();
                return Err(format!(
                    "limits.day_loss is {most}, and {lost} were lost today: only orders that close a position are sent"
                ));
            }
        }
        Ok(())
    }

    /// Refuses a limit price that is too far from the last price. An exit may wait at any distance, but may not
    /// give that much away.
    fn check_price(
        &self,
        wish: &Wish,
        side: Side,
        kind: Kind,
        role: Role,
        price: Option<Decimal>,
    ) -> Result<(), String> {
        let (Some(Number(most)), Kind::Limit { limit }) = (self.price_percent, kind) else {
            return Ok(());
        };
        let symbol = &wish.symbol;
        let price =
            price.ok_or_else(|| unknown("price_percent", most, &format!("what {symbol} costs")))?;
        let is_waiting = (limit - price) * side.closes() >= Decimal::ZERO;
        let ratio = (limit - price)
            .abs()
            .checked_div(price)
            .unwrap_or(Decimal::MAX);
        let distance = ratio.saturating_mul(Decimal::ONE_HUNDRED);
        if distance <= most || (role == Role::Exit && is_waiting) {
            return Ok(());
        }
        let (distance, price) = (distance.round_dp(2).normalize(), price.normalize());
        Err(format!(
            "limits.price_percent is {most}, and {limit} is {distance} % from the last price, {price}"
        ))
    }

    /// Whether an order that has kept to these limits answers a question of Interactive Brokers with yes, by the
    /// broker's number for it. Whoever has set limits has said there how far, how many and how much; without the one
    /// that the question is about, a person has to be asked. No size keeps anybody in a position, though.
    pub(crate) fn answers(&self, question: &str, only_closes: bool) -> bool {
        let has_size_limit = self.order_shares.is_some() || self.order_value.is_some();
        let limit = match question {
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
    fn forbids(&self, symbol: &str) -> Option<String> {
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
    pub(crate) fn shown(&self) -> Value {
        if *self == Self::default() {
            return Value::Null;
        }
        let number = |number: Option<Number>| number.map(|Number(number)| shown(number));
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

fn unknown(name: &str, limit: Decimal, what: &str) -> String {
    format!("limits.{name} is {limit}, and the broker does not say {what}")
}

/// The value of an order at the highest price at which it can plausibly fill. Only the limit of a purchase bounds
/// that without the last price: a stop that the price has passed is a market order.
fn value(wish: &Wish, last_price: Option<Decimal>) -> Option<Decimal> {
    let price = match (wish.side, wish.kind) {
        (Side::Buy, Kind::Limit { limit } | Kind::StopLimit { limit, .. }) => limit,
        (Side::Buy, Kind::Trail(Trail::Amount(amount))) => last_price?.saturating_add(amount),
        (Side::Buy, Kind::Trail(Trail::Percent(percent))) => {
            last_price?.saturating_mul(Decimal::ONE + percent / Decimal::ONE_HUNDRED)
        }
        (_, kind) => last_price?.max(kind.limit().max(kind.stop()).unwrap_or_default()),
    };
    Some(price.saturating_mul(wish.quantity))
}

#[cfg(test)]
mod tests;

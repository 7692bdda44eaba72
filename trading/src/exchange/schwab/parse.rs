//! PURE: reading orders from requests.

use serde::Deserialize;
use serde_json::Value;

use super::super::account::{Change, Wish};
use crate::{
    json_fields::{self, Number, PriceField},
    order_types::{Kind, Side, TimeInForce},
};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Order {
    order_type: Option<String>,
    session: Option<String>,
    duration: Option<String>,
    price: Option<Number>,
    stop_price: Option<Number>,
    stop_price_offset: Option<Number>,
    stop_price_link_type: Option<String>,
    stop_price_link_basis: Option<String>,
    order_strategy_type: String,
    #[serde(default)]
    order_leg_collection: Vec<Leg>,
    #[serde(default)]
    child_order_strategies: Vec<Order>,
    /// The broker refuses it.
    tag: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Leg {
    instruction: String,
    quantity: Number,
    instrument: Instrument,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Instrument {
    symbol: String,
    asset_type: String,
}

impl Order {
    /// What is wanted, if it makes sense.
    pub(super) fn wish(self) -> Result<Wish, String> {
        match self.order_strategy_type.as_str() {
            "OCO" => self.pair(),
            _ => self.one(),
        }
    }

    /// A profit and a stop for shares that are held, as in the broker's «Conditional Order: One Cancels Another».
    fn pair(self) -> Result<Wish, String> {
        if self.order_type.is_some() || !self.order_leg_collection.is_empty() {
            return Err("an OCO is its two children, and nothing by itself".into());
        }
        let both = self.child_order_strategies.into_iter().map(Self::wish);
        let both: Vec<Wish> = both.collect::<Result<_, _>>()?;
        let (profit, loss) = match <[Wish; 2]>::try_from(both) {
            Ok([one, other]) if matches!(one.kind, Kind::Limit { .. }) => (one, other),
            Ok([one, other]) => (other, one),
            Err(_) => return Err("an OCO has two children".into()),
        };
        let shares = |wish: &Wish| (wish.symbol.clone(), wish.side, wish.quantity);
        let is_plain = |wish: &Wish| wish.exits.is_none() && wish.or_stop.is_none();
        if !is_plain(&profit) || !is_plain(&loss) || shares(&profit) != shares(&loss) {
            return Err("both orders of an OCO are about the same shares here".into());
        }
        if !matches!(profit.kind, Kind::Limit { .. }) || !loss.kind.is_stop() {
            return Err("an OCO by itself is a LIMIT and a stop here".into());
        }
        Ok(Wish {
            or_stop: Some((loss.kind, None)),
            ..profit
        })
    }

    fn one(self) -> Result<Wish, String> {
        let exits = match self.order_strategy_type.as_str() {
            "SINGLE" if self.child_order_strategies.is_empty() => None,
            "TRIGGER" => Some(self.exits()?),
            other => return Err(format!("orderStrategyType {other} is not known here")),
        };
        let (kind, side) = (self.kind()?, self.side()?);
        let [leg] = &self.order_leg_collection[..] else {
            return Err("orderLegCollection has one leg here".into());
        };
        if leg.instrument.asset_type != "EQUITY" {
            return Err("only EQUITY is traded here".into());
        }
        let Number(quantity) = leg.quantity;
        if !quantity.fract().is_zero() {
            return Err("quantity must be whole".into());
        }
        // Class shares have a slash (several public clients of the API write them so).
        let symbol = &leg.instrument.symbol;
        if symbol.contains('.') {
            return Err(format!("Invalid symbol {symbol}"));
        }
        let symbol = symbol.replace('/', ".");
        json_fields::symbol(&symbol)?;
        if self.tag.is_some() {
            return Err("tag is not allowed".into());
        }
        if self.session.as_deref() != Some("NORMAL") {
            return Err("session must be NORMAL here".into());
        }
        Ok(Wish {
            client_id: None,
            symbol,
            side,
            kind,
            holds: self.holds()?,
            quantity: json_fields::quantity("quantity", leg.quantity)?,
            exits,
            or_stop: None,
        })
    }

    /// What is to be changed: the order in the other's place is told as a whole.
    pub(super) fn change(self) -> Result<Change, String> {
        let wish = self.wish()?;
        Ok(Change {
            client_id: None,
            quantity: Some(wish.quantity),
            limit: wish.kind.limit(),
            stop: wish.kind.stop(),
            holds: Some(wish.holds),
        })
    }

    fn side(&self) -> Result<Side, String> {
        let leg = self.order_leg_collection.first();
        match leg.map(|leg| leg.instruction.as_str()) {
            Some("BUY" | "BUY_TO_COVER") => Ok(Side::Buy),
            Some("SELL" | "SELL_SHORT") => Ok(Side::Sell),
            other => Err(format!("instruction {other:?} is not known here")),
        }
    }

    fn holds(&self) -> Result<TimeInForce, String> {
        match self.duration.as_deref() {
            Some("DAY") => Ok(TimeInForce::Day),
            Some("GOOD_TILL_CANCEL") => Ok(TimeInForce::UntilCanceled),
            Some("IMMEDIATE_OR_CANCEL") => Ok(TimeInForce::AtOnce),
            Some("FILL_OR_KILL") => Ok(TimeInForce::AllAtOnce),
            other => Err(format!("duration {other:?} is not known here")),
        }
    }

    fn kind(&self) -> Result<Kind, String> {
        let name = match self.order_type.as_deref() {
            Some("MARKET") => "market",
            Some("LIMIT") => "limit",
            Some("STOP") => "stop",
            Some("STOP_LIMIT") => "stop_limit",
            Some("TRAILING_STOP") => return self.trail(),
            other => return Err(format!("orderType {other:?} is not known here")),
        };
        json_fields::kind(
            name,
            PriceField::new("price", self.price),
            PriceField::new("stopPrice", self.stop_price),
        )
    }

    fn trail(&self) -> Result<Kind, String> {
        let offset = PriceField::new("stopPriceOffset", self.stop_price_offset);
        let none = PriceField::new(offset.name, None);
        if !matches!(self.stop_price_link_basis.as_deref(), Some("BID" | "ASK")) {
            return Err("stopPriceLinkBasis is BID or ASK here".into());
        }
        match self.stop_price_link_type.as_deref() {
            Some("VALUE") => json_fields::trail(offset, none),
            Some("PERCENT") => json_fields::trail(none, offset),
            other => Err(format!("stopPriceLinkType {other:?} is not known here")),
        }
    }

    /// The pair of orders that the first one triggers: the one that takes the profit comes first.
    fn exits(&self) -> Result<(Kind, Kind), String> {
        let [pair] = &self.child_order_strategies[..] else {
            return Err("a TRIGGER has one child here".into());
        };
        let [one, other] = &pair.child_order_strategies[..] else {
            return Err("an OCO has two children".into());
        };
        let sides = (one.side()?, other.side()?);
        let back = self.side()?.other();
        match (one.kind()?, other.kind()?) {
            _ if sides != (back, back) => Err("exits close what the first order opens".into()),
            (profit @ Kind::Limit { .. }, loss) => Ok((profit, loss)),
            (loss, profit @ Kind::Limit { .. }) => Ok((profit, loss)),
            _ => Err("one of the exits is a LIMIT here".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::{from_value, json};

    use super::*;

    fn leg(instruction: &str) -> Value {
        json!([{"instruction": instruction, "quantity": 5,
                "instrument": {"symbol": "AAPL", "assetType": "EQUITY"}}])
    }

    fn exit(kind: &str, name: &str, price: &str) -> Value {
        json!({"orderStrategyType": "SINGLE", "session": "NORMAL", "duration": "GOOD_TILL_CANCEL",
               "orderType": kind, name: price, "orderLegCollection": leg("SELL")})
    }

    #[test]
    fn a_first_order_triggers_two_of_which_one_ends_the_other() {
        let exits = [exit("STOP", "stopPrice", "8"), exit("LIMIT", "price", "12")];
        let order = json!({
            "orderStrategyType": "TRIGGER", "session": "NORMAL", "duration": "DAY", "orderType": "LIMIT",
            "price": 10.5, "orderLegCollection": leg("BUY"),
            "childOrderStrategies": [{"orderStrategyType": "OCO", "childOrderStrategies": exits}],
        });
        let wish = from_value::<Order>(order.clone()).unwrap().wish().unwrap();
        let (profit, loss) = wish.exits.unwrap();
        assert_eq!((profit.name(), loss.name()), ("limit", "stop"));
        assert_eq!(wish.kind.limit(), Some("10.5".parse().unwrap()));
        let mut tagged = order;
        tagged["tag"] = json!("mine");
        assert!(from_value::<Order>(tagged).unwrap().wish().is_err());
    }

    #[test]
    fn a_profit_and_a_stop_of_held_shares_come_together() {
        let (profit, stop) = (exit("LIMIT", "price", "12"), exit("STOP", "stopPrice", "8"));
        let wish = |parts: &[Value]| {
            let pair = json!({"orderStrategyType": "OCO", "childOrderStrategies": parts});
            from_value::<Order>(pair).unwrap().wish()
        };
        for parts in [[&stop, &profit], [&profit, &stop]] {
            let wish = wish(&parts.map(Value::clone)).unwrap();
            assert_eq!(wish.kind.limit(), Some(12.into()));
            assert_eq!(wish.or_stop.unwrap().0.stop(), Some(8.into()));
        }
        let mut other = stop.clone();
        other["orderLegCollection"][0]["quantity"] = json!(4);
        for wrong in [
            vec![profit.clone()],
            vec![profit.clone(), profit.clone()],
            vec![profit, other],
        ] {
            assert!(wish(&wrong).is_err(), "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(kind: String, price: f64, quantity: i64, side: String, depth in 0..3) {
            let mut order = json!({
                "orderStrategyType": "SINGLE", "orderType": kind, "price": price, "session": "NORMAL",
                "duration": "DAY", "orderLegCollection":
                    [{"instruction": side, "quantity": quantity, "instrument": {"symbol": "A", "assetType": "EQUITY"}}],
            });
            for _ in 0..depth {
                order = json!({"orderStrategyType": "TRIGGER", "childOrderStrategies": [order]});
            }
            if let Ok(order) = from_value::<Order>(order) {
                let _ = order.wish();
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in any::<Vec<u8>>()) {
            let _ = serde_json::from_slice::<Order>(&bytes).map(Order::wish);
        }
    }
}

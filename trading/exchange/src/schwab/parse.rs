//! PURE: parses and validates Schwab order requests.

use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::{
    json_fields::{self, JsonDecimal, PriceField},
    order_types::{OrderType, Side, TimeInForce},
};

use super::{
    super::account::{OrderRequest, ReplaceRequest},
    error::RequestError,
};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OrderBody {
    order_type: Option<String>,
    session: Option<String>,
    duration: Option<String>,
    price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
    stop_price_offset: Option<JsonDecimal>,
    stop_price_link_type: Option<String>,
    stop_price_link_basis: Option<String>,
    order_strategy_type: String,
    #[serde(default)]
    order_leg_collection: Vec<OrderLeg>,
    #[serde(default)]
    child_order_strategies: Vec<OrderBody>,
    /// Client-chosen order tag. Parsed only so that orders with one can be rejected, as Schwab
    /// does.
    tag: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct OrderLeg {
    instruction: String,
    quantity: JsonDecimal,
    instrument: Instrument,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Instrument {
    symbol: String,
    asset_type: String,
}

impl OrderBody {
    /// Returns whether the order, or a leg of its OCO pair, may only close a short position.
    pub(super) fn is_buy_to_cover(&self) -> bool {
        match self.order_leg_collection.first() {
            Some(leg) => leg.instruction == "BUY_TO_COVER",
            None => self
                .child_order_strategies
                .iter()
                .any(Self::is_buy_to_cover),
        }
    }

    /// Validates the order and converts it to an `OrderRequest`.
    pub(super) fn into_request(self) -> Result<OrderRequest, RequestError> {
        match self.order_strategy_type.as_str() {
            "OCO" => self.into_oco_request(),
            _ => self.into_single_request(),
        }
    }

    /// Converts a take-profit and a stop for an existing position, as in Schwab's «Conditional
    /// Order: One Cancels Another».
    fn into_oco_request(self) -> Result<OrderRequest, RequestError> {
        if self.order_type.is_some() || !self.order_leg_collection.is_empty() {
            return Err(RequestError::Rule(
                "an OCO must have only child orders, and no legs of its own",
            ));
        }
        let both = self
            .child_order_strategies
            .into_iter()
            .map(Self::into_request);
        let both: Vec<OrderRequest> = both.collect::<Result<_, _>>()?;
        let (profit, loss) = match <[OrderRequest; 2]>::try_from(both) {
            Ok([one, other]) if matches!(one.order_type, OrderType::Limit { .. }) => (one, other),
            Ok([one, other]) => (other, one),
            Err(_) => return Err(RequestError::Rule("an OCO must have two children")),
        };
        let shares =
            |request: &OrderRequest| (request.symbol.clone(), request.side, request.quantity);
        let is_plain = |request: &OrderRequest| {
            request.bracket_exits.is_none() && request.oco_stop_leg.is_none()
        };
        if !is_plain(&profit) || !is_plain(&loss) || shares(&profit) != shares(&loss) {
            return Err(RequestError::Rule(
                "both orders of an OCO must be for the same shares",
            ));
        }
        if !matches!(profit.order_type, OrderType::Limit { .. }) || !loss.order_type.is_stop() {
            return Err(RequestError::Rule(
                "a standalone OCO must be a LIMIT order and a stop order",
            ));
        }
        Ok(OrderRequest {
            oco_stop_leg: Some((loss.order_type, None)),
            ..profit
        })
    }

    fn into_single_request(self) -> Result<OrderRequest, RequestError> {
        let bracket_exits = match self.order_strategy_type.as_str() {
            "SINGLE" if self.child_order_strategies.is_empty() => None,
            "TRIGGER" => Some(self.parse_bracket_exits()?),
            other => return Err(RequestError::Unsupported("orderStrategyType", other.into())),
        };
        let (order_type, side) = (self.parse_order_type()?, self.parse_side()?);
        let [leg] = &self.order_leg_collection[..] else {
            return Err(RequestError::Rule(
                "orderLegCollection must have exactly one leg",
            ));
        };
        if leg.instrument.asset_type != "EQUITY" {
            return Err(RequestError::Rule("only EQUITY is supported"));
        }
        let JsonDecimal(quantity) = leg.quantity;
        if !quantity.fract().is_zero() {
            return Err(RequestError::Rule("quantity must be whole"));
        }
        // Share classes are written with a slash, as in several public clients of the API.
        let symbol = &leg.instrument.symbol;
        if symbol.contains('.') {
            return Err(RequestError::Symbol(symbol.clone()));
        }
        let symbol = symbol.replace('/', ".");
        json_fields::validate_symbol(&symbol).map_err(RequestError::invalid)?;
        if self.tag.is_some() {
            return Err(RequestError::Rule("tag is not allowed"));
        }
        if self.session.as_deref() != Some("NORMAL") {
            return Err(RequestError::Rule("session must be NORMAL"));
        }
        Ok(OrderRequest {
            client_order_id: None,
            symbol,
            side,
            order_type,
            time_in_force: self.parse_time_in_force()?,
            quantity: json_fields::parse_quantity("quantity", leg.quantity)
                .map_err(RequestError::invalid)?,
            bracket_exits,
            oco_stop_leg: None,
        })
    }

    fn parse_side(&self) -> Result<Side, RequestError> {
        let leg = self.order_leg_collection.first();
        match leg.map(|leg| leg.instruction.as_str()) {
            Some("BUY" | "BUY_TO_COVER") => Ok(Side::Buy),
            Some("SELL" | "SELL_SHORT") => Ok(Side::Sell),
            other => Err(RequestError::Unsupported(
                "instruction",
                format!("{other:?}"),
            )),
        }
    }

    fn parse_time_in_force(&self) -> Result<TimeInForce, RequestError> {
        match self.duration.as_deref() {
            Some("DAY") => Ok(TimeInForce::Day),
            Some("GOOD_TILL_CANCEL") => Ok(TimeInForce::GoodTillCanceled),
            Some("IMMEDIATE_OR_CANCEL") => Ok(TimeInForce::ImmediateOrCancel),
            Some("FILL_OR_KILL") => Ok(TimeInForce::FillOrKill),
            other => Err(RequestError::Unsupported("duration", format!("{other:?}"))),
        }
    }

    fn parse_order_type(&self) -> Result<OrderType, RequestError> {
        let name = match self.order_type.as_deref() {
            Some("MARKET") => "market",
            Some("LIMIT") => "limit",
            Some("STOP") => "stop",
            Some("STOP_LIMIT") => "stop_limit",
            Some("TRAILING_STOP") => return self.parse_trailing_stop(),
            other => return Err(RequestError::Unsupported("orderType", format!("{other:?}"))),
        };
        json_fields::parse_order_type(
            name,
            PriceField::new("price", self.price),
            PriceField::new("stopPrice", self.stop_price),
        )
        .map_err(RequestError::invalid)
    }

    fn parse_trailing_stop(&self) -> Result<OrderType, RequestError> {
        let offset = PriceField::new("stopPriceOffset", self.stop_price_offset);
        let none = PriceField::new(offset.name, None);
        if !matches!(self.stop_price_link_basis.as_deref(), Some("BID" | "ASK")) {
            return Err(RequestError::Rule("stopPriceLinkBasis must be BID or ASK"));
        }
        match self.stop_price_link_type.as_deref() {
            Some("VALUE") => {
                json_fields::parse_trailing_stop(offset, none).map_err(RequestError::invalid)
            }
            Some("PERCENT") => {
                json_fields::parse_trailing_stop(none, offset).map_err(RequestError::invalid)
            }
            other => Err(RequestError::Unsupported(
                "stopPriceLinkType",
                format!("{other:?}"),
            )),
        }
    }

    /// Returns the two exits that a TRIGGER order activates, the take-profit first.
    fn parse_bracket_exits(&self) -> Result<(OrderType, OrderType), RequestError> {
        let [oco] = &self.child_order_strategies[..] else {
            return Err(RequestError::Rule("a TRIGGER must have exactly one child"));
        };
        let [one, other] = &oco.child_order_strategies[..] else {
            return Err(RequestError::Rule("an OCO must have two children"));
        };
        let sides = (one.parse_side()?, other.parse_side()?);
        let closing_side = self.parse_side()?.opposite();
        match (one.parse_order_type()?, other.parse_order_type()?) {
            _ if sides != (closing_side, closing_side) => Err(RequestError::Rule(
                "exits must close the position that the first order opens",
            )),
            (profit @ OrderType::Limit { .. }, loss) => Ok((profit, loss)),
            (loss, profit @ OrderType::Limit { .. }) => Ok((profit, loss)),
            _ => Err(RequestError::Rule("one of the exits must be a LIMIT order")),
        }
    }
}

/// Converts a replacement, which specifies the whole new order.
pub(super) fn to_replace_request(request: &OrderRequest) -> ReplaceRequest {
    ReplaceRequest {
        client_order_id: None,
        quantity: Some(request.quantity),
        limit_price: request.order_type.limit_price(),
        stop_price: request.order_type.stop_price(),
        time_in_force: Some(request.time_in_force),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::{from_value, json};

    use super::*;

    fn leg_collection_json(instruction: &str) -> Value {
        json!([{"instruction": instruction, "quantity": 5,
                "instrument": {"symbol": "AAPL", "assetType": "EQUITY"}}])
    }

    fn exit_order_json(kind: &str, name: &str, price: &str) -> Value {
        json!({"orderStrategyType": "SINGLE", "session": "NORMAL", "duration": "GOOD_TILL_CANCEL",
               "orderType": kind, name: price, "orderLegCollection": leg_collection_json("SELL")})
    }

    #[test]
    fn trigger_with_oco_children_parses_as_bracket() {
        let exits = [
            exit_order_json("STOP", "stopPrice", "8"),
            exit_order_json("LIMIT", "price", "12"),
        ];
        let order = json!({
            "orderStrategyType": "TRIGGER", "session": "NORMAL", "duration": "DAY", "orderType": "LIMIT",
            "price": 10.5, "orderLegCollection": leg_collection_json("BUY"),
            "childOrderStrategies": [{"orderStrategyType": "OCO", "childOrderStrategies": exits}],
        });
        let request = from_value::<OrderBody>(order.clone())
            .unwrap()
            .into_request()
            .unwrap();
        let (profit, loss) = request.bracket_exits.unwrap();
        assert_eq!((profit.name(), loss.name()), ("limit", "stop"));
        assert_eq!(
            request.order_type.limit_price(),
            Some("10.5".parse().unwrap())
        );
        let mut tagged = order;
        tagged["tag"] = json!("mine");
        assert!(
            from_value::<OrderBody>(tagged)
                .unwrap()
                .into_request()
                .is_err()
        );
    }

    #[test]
    fn oco_requires_limit_and_stop_for_same_shares() {
        let (profit, stop) = (
            exit_order_json("LIMIT", "price", "12"),
            exit_order_json("STOP", "stopPrice", "8"),
        );
        let request = |parts: &[Value]| {
            let pair = json!({"orderStrategyType": "OCO", "childOrderStrategies": parts});
            from_value::<OrderBody>(pair).unwrap().into_request()
        };
        for parts in [[&stop, &profit], [&profit, &stop]] {
            let request = request(&parts.map(Value::clone)).unwrap();
            assert_eq!(request.order_type.limit_price(), Some(12.into()));
            assert_eq!(request.oco_stop_leg.unwrap().0.stop_price(), Some(8.into()));
        }
        let mut other = stop.clone();
        other["orderLegCollection"][0]["quantity"] = json!(4);
        for wrong in [
            vec![profit.clone()],
            vec![profit.clone(), profit.clone()],
            vec![profit, other],
        ] {
            assert!(request(&wrong).is_err(), "{wrong:?}");
        }
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_fields(kind: String, price: f64, quantity: i64, side: String, depth in 0..3) {
            let mut order = json!({
                "orderStrategyType": "SINGLE", "orderType": kind, "price": price, "session": "NORMAL",
                "duration": "DAY", "orderLegCollection":
                    [{"instruction": side, "quantity": quantity, "instrument": {"symbol": "A", "assetType": "EQUITY"}}],
            });
            for _ in 0..depth {
                order = json!({"orderStrategyType": "TRIGGER", "childOrderStrategies": [order]});
            }
            if let Ok(order) = from_value::<OrderBody>(order) {
                let _ = order.into_request();
            }
        }

        #[test]
        fn never_panics_on_arbitrary_bytes(bytes in any::<Vec<u8>>()) {
            let _ = serde_json::from_slice::<OrderBody>(&bytes).map(OrderBody::into_request);
        }
    }
}

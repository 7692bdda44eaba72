//! PURE: parses and validates IBKR order requests.

use serde::Deserialize;

use super::{super::account::OrderRequest, render};
use crate::{
    json_fields::{self, JsonDecimal, PriceField},
    order_types::{OrderType, Side, TimeInForce},
};

/// Maximum length of `cOID`, according to the 2026 documentation.
const MAX_CLIENT_ID_LEN: usize = 64;

/// Body of a placement request: one order, a bracket, or an OCO pair.
#[derive(Debug, Deserialize)]
pub(super) struct OrdersBody {
    orders: Vec<Ticket>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ticket {
    conid: JsonDecimal,
    #[serde(rename = "cOID")]
    name: Option<String>,
    parent_id: Option<String>,
    /// Marks the orders of the request as a one-cancels-other group.
    #[serde(default)]
    is_single_group: bool,
    order_type: String,
    price: Option<JsonDecimal>,
    aux_price: Option<JsonDecimal>,
    trailing_type: Option<String>,
    trailing_amt: Option<JsonDecimal>,
    side: String,
    tif: String,
    quantity: JsonDecimal,
}

impl Ticket {
    fn kind(&self) -> Result<OrderType, String> {
        let price = PriceField::new("price", self.price);
        match self.order_type.as_str() {
            "MKT" => json_fields::order_type("market", price, price),
            "LMT" => json_fields::order_type("limit", price, price),
            // For a stop order, `price` is the stop price.
            "STP" => json_fields::order_type("stop", price, price),
            "STOP_LIMIT" | "STP LMT" => json_fields::order_type(
                "stop_limit",
                price,
                PriceField::new("auxPrice", self.aux_price),
            ),
            "TRAIL" => {
                let (amount, none) = (
                    PriceField::new("trailingAmt", self.trailing_amt),
                    PriceField::new("trailingAmt", None),
                );
                match self.trailing_type.as_deref() {
                    Some("amt") => json_fields::trailing_stop(amount, none),
                    Some("%") => json_fields::trailing_stop(none, amount),
                    _ => Err("trailingType must be amt or %".into()),
                }
            }
            other => Err(format!("unsupported order type {other}")),
        }
    }

    fn side(&self) -> Result<Side, String> {
        json_fields::parse_side(&self.side.to_lowercase())
    }

    fn order_request(&self, exits: Option<(OrderType, OrderType)>) -> Result<OrderRequest, String> {
        let JsonDecimal(conid) = self.conid;
        let symbol = u64::try_from(conid).ok().and_then(render::symbol);
        if self
            .name
            .as_ref()
            .is_some_and(|name| name.len() > MAX_CLIENT_ID_LEN)
        {
            return Err(format!(
                "cOID can be no longer than {MAX_CLIENT_ID_LEN} characters"
            ));
        }
        let JsonDecimal(quantity) = self.quantity;
        if !quantity.fract().is_zero() {
            return Err("quantity must be whole".into());
        }
        Ok(OrderRequest {
            client_id: self.name.clone(),
            symbol: symbol.ok_or_else(|| format!("no contract {conid}"))?,
            side: self.side()?,
            kind: self.kind()?,
            time_in_force: match self.tif.as_str() {
                "DAY" => TimeInForce::Day,
                "GTC" => TimeInForce::GoodTillCanceled,
                "IOC" => TimeInForce::ImmediateOrCancel,
                other => return Err(format!("unsupported tif {other}")),
            },
            quantity: json_fields::parse_quantity("quantity", self.quantity)?,
            exits,
            oco_stop: None,
        })
    }
}

impl Ticket {
    /// Combines two tickets, a take-profit and a stop for the same shares, into an OCO request.
    fn to_oco_request(&self, other: &Self) -> Result<OrderRequest, String> {
        if self.parent_id.is_some() || other.parent_id.is_some() {
            return Err("a group without an entry order must not have a parentId".into());
        }
        let (profit, loss) = match self.kind()? {
            OrderType::Limit { .. } => (self, other),
            _ => (other, self),
        };
        let (profit, loss) = (profit.order_request(None)?, loss.order_request(None)?);
        let shares =
            |request: &OrderRequest| (request.symbol.clone(), request.side, request.quantity);
        let is_pair = matches!(profit.kind, OrderType::Limit { .. }) && loss.kind.is_stop();
        if !is_pair || shares(&profit) != shares(&loss) {
            return Err(
                "a group must be a limit order and a stop order for the same shares".into(),
            );
        }
        Ok(OrderRequest {
            oco_stop: Some((loss.kind, loss.client_id)),
            ..profit
        })
    }
}

/// A parsed request to place or modify an order.
#[derive(Clone, Debug)]
pub(super) enum Submission {
    New(OrderRequest),
    /// Modifies the prices or quantity of the order with this id.
    Modify(String, OrderRequest),
}

impl Submission {
    pub(super) fn order_request(&self) -> &OrderRequest {
        let (Self::New(request) | Self::Modify(_, request)) = self;
        request
    }
}

/// Body of a request to modify an order.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct ModifyBody(Ticket);

impl ModifyBody {
    /// Converts the body to a modification of order `id`. Rejects what users report that IBKR's
    /// other API rejects (nautechsystems/nautilus_trader#2978, erdewit/ib_insync#647).
    pub(super) fn into_submission(self, id: &str) -> Result<Submission, String> {
        let Self(ticket) = self;
        if ticket.is_single_group {
            return Err("OCA group revision is not allowed".into());
        }
        if let Some(parent) = ticket.parent_id {
            return Err(format!("Can't find order with id ={parent}"));
        }
        Ok(Submission::Modify(
            id.to_owned(),
            ticket.order_request(None)?,
        ))
    }
}

impl OrdersBody {
    /// Validates the tickets and converts them to an `OrderRequest`.
    pub(super) fn into_request(self) -> Result<OrderRequest, String> {
        let [entry, exits @ ..] = &self.orders[..] else {
            return Err("there is no order".into());
        };
        let exits = match exits {
            [] => None,
            [stop] if entry.is_single_group && stop.is_single_group => {
                return entry.to_oco_request(stop);
            }
            // The error that users report for several unrelated orders in one request.
            _ if exits.iter().any(|exit| exit.parent_id.is_none()) => {
                let message = "parentId parameter is required and not set for child order(s)";
                return Err(message.into());
            }
            [one, other] => {
                let is_exit = |exit: &&Ticket| exit.parent_id == entry.name && exit.name.is_none();
                if entry.name.is_none() || ![one, other].iter().all(is_exit) {
                    return Err("exits must have their entry order as parentId, and no cOID".into());
                }
                match (one.kind()?, other.kind()?) {
                    (profit @ OrderType::Limit { .. }, loss) => Some((profit, loss)),
                    (loss, profit) => Some((profit, loss)),
                }
            }
            _ => return Err("an order must have two exits or none".into()),
        };
        entry.order_request(exits)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use rust_decimal::Decimal;
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::order_types::stop_at;

    fn ticket(kind: &str, more: &Value) -> Value {
        let mut ticket = json!({"conid": render::conid("AAPL"), "orderType": kind, "side": "SELL", "tif": "GTC",
                                "quantity": 5});
        for (name, value) in more.as_object().into_iter().flatten() {
            ticket[name] = value.clone();
        }
        ticket
    }

    fn parse_orders(orders: &[&Value]) -> Result<OrderRequest, String> {
        let orders = json!({ "orders": orders });
        from_value::<OrdersBody>(orders).unwrap().into_request()
    }

    #[test]
    fn exits_attach_to_parent_by_client_id() {
        let entry = ticket("MKT", &json!({"cOID": "one", "side": "BUY"}));
        let profit = ticket("LMT", &json!({"parentId": "one", "price": 12.5}));
        let loss = ticket("STP", &json!({"parentId": "one", "price": 8}));
        let request = parse_orders(&[&entry, &loss, &profit]).unwrap();
        assert_eq!(request.symbol.as_str(), "AAPL");
        assert_eq!(request.client_id.as_deref(), Some("one"));
        let (profit, loss) = request.exits.unwrap();
        assert_eq!(profit.limit(), Some("12.5".parse().unwrap()));
        assert_eq!(loss.stop(), Some(Decimal::from(8)));
        let both = ticket("STOP_LIMIT", &json!({"price": 9.4, "auxPrice": 9.5}));
        let request = parse_orders(&[&both]).unwrap();
        assert_eq!(request.kind.stop(), Some("9.5".parse().unwrap()));
    }

    /// On a paper account in 2026, a limit and a stop rested together in this way.
    #[test]
    fn single_group_without_entry_parses_as_oco() {
        let profit = ticket(
            "LMT",
            &json!({"cOID": "one", "isSingleGroup": true, "price": 12}),
        );
        let loss = ticket(
            "STP",
            &json!({"cOID": "two", "isSingleGroup": true, "price": 8}),
        );
        for both in [[&profit, &loss], [&loss, &profit]] {
            let request = parse_orders(&both).unwrap();
            assert_eq!(request.client_id.as_deref(), Some("one"));
            assert_eq!(request.oco_stop, Some((stop_at(8), Some("two".into()))));
        }
        let alone = ticket("STP", &json!({"cOID": "two", "price": 8}));
        assert!(
            parse_orders(&[&profit, &alone])
                .unwrap_err()
                .contains("parentId")
        );
    }

    #[test]
    fn modify_rejects_group_and_parent_fields() {
        let stop = |more: &Value| {
            let ticket = ticket("STP", more);
            from_value::<ModifyBody>(ticket)
                .unwrap()
                .into_submission("7")
        };
        let Ok(Submission::Modify(id, request)) = stop(&json!({"price": 9})) else {
            panic!("expected a modification");
        };
        assert_eq!((&*id, request.kind.stop()), ("7", Some(9.into())));
        assert!(stop(&json!({"price": 9, "isSingleGroup": true})).is_err());
        assert!(stop(&json!({"price": 9, "parentId": "one"})).is_err());
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_fields(kind: String, price: f64, quantity: i64, conid: i64, tif: String) {
            let ticket = json!({"conid": conid, "orderType": kind, "price": price, "auxPrice": price,
                                "side": "BUY", "tif": tif, "quantity": quantity});
            if let Ok(orders) = from_value::<OrdersBody>(json!({"orders": [ticket]})) {
                let _ = orders.into_request();
            }
        }

        #[test]
        fn never_panics_on_arbitrary_bytes(bytes in any::<Vec<u8>>()) {
            let _ = serde_json::from_slice::<OrdersBody>(&bytes).map(OrdersBody::into_request);
        }
    }
}

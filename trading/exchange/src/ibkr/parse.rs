//! PURE: parses and validates IBKR order requests.

use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::{
    json_fields::{self, JsonDecimal, PriceField},
    order_types::{OrderType, Side, TimeInForce},
};

use super::{super::account::OrderRequest, render};

/// Maximum length of a client order id (`cOID`), according to IBKR's 2026 documentation.
const MAX_CLIENT_ID_LEN: usize = 64;

/// The reason why an order request is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum TicketError {
    #[error("trailingType must be amt or %")]
    TrailingType,
    #[error("quantity must be whole")]
    FractionalQuantity,
    #[error("a group without an entry order must not have a parentId")]
    GroupWithParent,
    #[error("a group must be a limit order and a stop order for the same shares")]
    GroupNotPair,
    #[error("OCA group revision is not allowed")]
    GroupRevision,
    #[error("there is no order")]
    NoOrder,
    #[error("exits must have their entry order as parentId, and no cOID")]
    ExitIds,
    #[error("an order must have two exits or none")]
    ExitCount,
    #[error("unsupported order type {0}")]
    OrderType(String),
    #[error("unsupported tif {0}")]
    TimeInForce(String),
    #[error("no contract {0}")]
    UnknownContract(Decimal),
    #[error("Can't find order with id ={0}")]
    UnknownParent(String),
    #[error("cOID can be no longer than {MAX_CLIENT_ID_LEN} characters")]
    ClientIdTooLong,
    #[error("parentId parameter is required and not set for child order(s)")]
    MissingParent,
    #[error("{0}")]
    Field(String),
}

/// Body of a placement request: one order, a bracket, or an OCO pair.
#[derive(Debug, Deserialize)]
pub(super) struct PlaceOrdersBody {
    orders: Vec<OrderTicket>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OrderTicket {
    conid: JsonDecimal,
    #[serde(rename = "cOID")]
    client_order_id: Option<String>,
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

impl OrderTicket {
    fn parse_order_type(&self) -> Result<OrderType, TicketError> {
        let price = PriceField::new("price", self.price);
        let parsed = match self.order_type.as_str() {
            "MKT" => json_fields::parse_order_type("market", price, price),
            "LMT" => json_fields::parse_order_type("limit", price, price),
            // For a stop order, `price` is the stop price.
            "STP" => json_fields::parse_order_type("stop", price, price),
            "STOP_LIMIT" | "STP LMT" => json_fields::parse_order_type(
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
                    Some("amt") => json_fields::parse_trailing_stop(amount, none),
                    Some("%") => json_fields::parse_trailing_stop(none, amount),
                    _ => return Err(TicketError::TrailingType),
                }
            }
            other => return Err(TicketError::OrderType(other.into())),
        };
        parsed.map_err(field_error)
    }

    fn side(&self) -> Result<Side, TicketError> {
        json_fields::parse_side(&self.side.to_lowercase()).map_err(field_error)
    }

    fn to_order_request(
        &self,
        bracket_exits: Option<(OrderType, OrderType)>,
    ) -> Result<OrderRequest, TicketError> {
        let JsonDecimal(conid) = self.conid;
        let symbol = u64::try_from(conid)
            .ok()
            .and_then(render::symbol_for_contract_id);
        if self
            .client_order_id
            .as_ref()
            .is_some_and(|name| name.len() > MAX_CLIENT_ID_LEN)
        {
            return Err(TicketError::ClientIdTooLong);
        }
        let JsonDecimal(quantity) = self.quantity;
        if !quantity.fract().is_zero() {
            return Err(TicketError::FractionalQuantity);
        }
        Ok(OrderRequest {
            client_order_id: self.client_order_id.clone(),
            symbol: symbol.ok_or(TicketError::UnknownContract(conid))?,
            side: self.side()?,
            order_type: self.parse_order_type()?,
            time_in_force: match self.tif.as_str() {
                "DAY" => TimeInForce::Day,
                "GTC" => TimeInForce::GoodTillCanceled,
                "IOC" => TimeInForce::ImmediateOrCancel,
                other => return Err(TicketError::TimeInForce(other.into())),
            },
            quantity: json_fields::parse_quantity("quantity", self.quantity)
                .map_err(field_error)?,
            bracket_exits,
            oco_stop_leg: None,
        })
    }
}

impl OrderTicket {
    /// Combines two tickets, a take-profit and a stop for the same shares, into an OCO request.
    fn to_oco_request(&self, other: &Self) -> Result<OrderRequest, TicketError> {
        if self.parent_id.is_some() || other.parent_id.is_some() {
            return Err(TicketError::GroupWithParent);
        }
        let (profit, loss) = match self.parse_order_type()? {
            OrderType::Limit { .. } => (self, other),
            _ => (other, self),
        };
        let (profit, loss) = (profit.to_order_request(None)?, loss.to_order_request(None)?);
        let shares =
            |request: &OrderRequest| (request.symbol.clone(), request.side, request.quantity);
        let is_pair =
            matches!(profit.order_type, OrderType::Limit { .. }) && loss.order_type.is_stop();
        if !is_pair || shares(&profit) != shares(&loss) {
            return Err(TicketError::GroupNotPair);
        }
        Ok(OrderRequest {
            oco_stop_leg: Some((loss.order_type, loss.client_order_id)),
            ..profit
        })
    }
}

/// A parsed request to place or modify an order.
#[derive(Clone, Debug)]
pub(super) enum OrderSubmission {
    New(OrderRequest),
    /// Modifies the prices or quantity of the order with this id.
    Modify(String, OrderRequest),
}

impl OrderSubmission {
    pub(super) fn order_request(&self) -> &OrderRequest {
        let (Self::New(request) | Self::Modify(_, request)) = self;
        request
    }
}

/// Body of a request to modify an order.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct ModifyOrderBody(OrderTicket);

impl ModifyOrderBody {
    /// Converts the body to a modification of order `id`. Rejects what users report that IBKR's
    /// other API rejects (nautechsystems/nautilus_trader#2978, erdewit/ib_insync#647).
    pub(super) fn into_submission(self, id: &str) -> Result<OrderSubmission, TicketError> {
        let Self(ticket) = self;
        if ticket.is_single_group {
            return Err(TicketError::GroupRevision);
        }
        if let Some(parent) = ticket.parent_id {
            return Err(TicketError::UnknownParent(parent));
        }
        Ok(OrderSubmission::Modify(
            id.to_owned(),
            ticket.to_order_request(None)?,
        ))
    }
}

impl PlaceOrdersBody {
    /// Validates the tickets and converts them to an `OrderRequest`.
    pub(super) fn into_request(self) -> Result<OrderRequest, TicketError> {
        let [entry, exits @ ..] = &self.orders[..] else {
            return Err(TicketError::NoOrder);
        };
        let exits = match exits {
            [] => None,
            [stop] if entry.is_single_group && stop.is_single_group => {
                return entry.to_oco_request(stop);
            }
            // The error that users report for several unrelated orders in one request.
            _ if exits.iter().any(|exit| exit.parent_id.is_none()) => {
                return Err(TicketError::MissingParent);
            }
            [one, other] => {
                let is_exit = |exit: &&OrderTicket| {
                    exit.parent_id == entry.client_order_id && exit.client_order_id.is_none()
                };
                if entry.client_order_id.is_none() || ![one, other].iter().all(is_exit) {
                    return Err(TicketError::ExitIds);
                }
                match (one.parse_order_type()?, other.parse_order_type()?) {
                    (profit @ OrderType::Limit { .. }, loss) => Some((profit, loss)),
                    (loss, profit) => Some((profit, loss)),
                }
            }
            _ => return Err(TicketError::ExitCount),
        };
        entry.to_order_request(exits)
    }
}

fn field_error(error: impl ToString) -> TicketError {
    TicketError::Field(error.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::{Value, from_value, json};

    use super::*;
    use tidings_trading_common::order_types::stop_order_with_price;

    fn ticket_json(kind: &str, more: &Value) -> Value {
        let mut ticket = json!({"conid": render::contract_id_for_symbol("AAPL"), "orderType": kind, "side": "SELL", "tif": "GTC",
                                "quantity": 5});
        for (name, value) in more.as_object().into_iter().flatten() {
            ticket[name] = value.clone();
        }
        ticket
    }

    fn parse_orders(orders: &[&Value]) -> Result<OrderRequest, TicketError> {
        let orders = json!({ "orders": orders });
        from_value::<PlaceOrdersBody>(orders)
            .unwrap()
            .into_request()
    }

    #[test]
    fn exits_attach_to_parent_by_client_id() {
        let entry = ticket_json("MKT", &json!({"cOID": "one", "side": "BUY"}));
        let profit = ticket_json("LMT", &json!({"parentId": "one", "price": 12.5}));
        let loss = ticket_json("STP", &json!({"parentId": "one", "price": 8}));
        let request = parse_orders(&[&entry, &loss, &profit]).unwrap();
        assert_eq!(request.symbol.as_str(), "AAPL");
        assert_eq!(request.client_order_id.as_deref(), Some("one"));
        let (profit, loss) = request.bracket_exits.unwrap();
        assert_eq!(profit.limit_price(), Some("12.5".parse().unwrap()));
        assert_eq!(loss.stop_price(), Some(Decimal::from(8)));
        let both = ticket_json("STOP_LIMIT", &json!({"price": 9.4, "auxPrice": 9.5}));
        let request = parse_orders(&[&both]).unwrap();
        assert_eq!(
            request.order_type.stop_price(),
            Some("9.5".parse().unwrap())
        );
    }

    /// Parses a limit and a stop marked `isSingleGroup`. An IBKR paper account accepted such a pair
    /// as an OCO group in 2026.
    #[test]
    fn grouped_tickets_without_entry_order_parse_as_oco() {
        let profit = ticket_json(
            "LMT",
            &json!({"cOID": "one", "isSingleGroup": true, "price": 12}),
        );
        let loss = ticket_json(
            "STP",
            &json!({"cOID": "two", "isSingleGroup": true, "price": 8}),
        );
        for both in [[&profit, &loss], [&loss, &profit]] {
            let request = parse_orders(&both).unwrap();
            assert_eq!(request.client_order_id.as_deref(), Some("one"));
            assert_eq!(
                request.oco_stop_leg,
                Some((stop_order_with_price(8), Some("two".into())))
            );
        }
        let alone = ticket_json("STP", &json!({"cOID": "two", "price": 8}));
        assert!(
            parse_orders(&[&profit, &alone])
                .unwrap_err()
                .to_string()
                .contains("parentId")
        );
    }

    #[test]
    fn modify_rejects_group_and_parent_fields() {
        let stop = |more: &Value| {
            let ticket = ticket_json("STP", more);
            from_value::<ModifyOrderBody>(ticket)
                .unwrap()
                .into_submission("7")
        };
        let Ok(OrderSubmission::Modify(id, request)) = stop(&json!({"price": 9})) else {
            panic!("expected a modification");
        };
        assert_eq!(
            (&*id, request.order_type.stop_price()),
            ("7", Some(9.into()))
        );
        assert!(stop(&json!({"price": 9, "isSingleGroup": true})).is_err());
        assert!(stop(&json!({"price": 9, "parentId": "one"})).is_err());
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_fields(kind: String, price: f64, quantity: i64, conid: i64, tif: String) {
            let ticket = json!({"conid": conid, "orderType": kind, "price": price, "auxPrice": price,
                                "side": "BUY", "tif": tif, "quantity": quantity});
            if let Ok(orders) = from_value::<PlaceOrdersBody>(json!({"orders": [ticket]})) {
                let _ = orders.into_request();
            }
        }

        #[test]
        fn never_panics_on_arbitrary_bytes(bytes in any::<Vec<u8>>()) {
            let _ = serde_json::from_slice::<PlaceOrdersBody>(&bytes).map(PlaceOrdersBody::into_request);
        }
    }
}

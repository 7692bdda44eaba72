//! PURE: reading orders from requests.

use serde::Deserialize;

use super::{super::account::Wish, render};
use crate::{
    json_fields::{self, Number, PriceField},
    order_types::{Kind, Side, TimeInForce},
};

/// So long a name may be, as the documents of 2026 have it.
const NAME: usize = 64;

/// One order, or one and its two exits.
#[derive(Debug, Deserialize)]
pub(super) struct Orders {
    orders: Vec<Ticket>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ticket {
    conid: Number,
    #[serde(rename = "cOID")]
    name: Option<String>,
    parent_id: Option<String>,
    /// The orders of a request are a group, of which one ends the others.
    #[serde(default)]
    is_single_group: bool,
    order_type: String,
    price: Option<Number>,
    aux_price: Option<Number>,
    trailing_type: Option<String>,
    trailing_amt: Option<Number>,
    side: String,
    tif: String,
    quantity: Number,
}

impl Ticket {
    fn kind(&self) -> Result<Kind, String> {
        let price = PriceField::new("price", self.price);
        match self.order_type.as_str() {
            "MKT" => json_fields::kind("market", price, price),
            "LMT" => json_fields::kind("limit", price, price),
            // Its only price is the one that is waited for.
            "STP" => json_fields::kind("stop", price, price),
            "STOP_LIMIT" | "STP LMT" => json_fields::kind(
                "stop_limit",
                price,
                PriceField::new("auxPrice", self.aux_price),
            ),
            "TRAIL" => {
                let (far, none) = (
                    PriceField::new("trailingAmt", self.trailing_amt),
                    PriceField::new("trailingAmt", None),
                );
                match self.trailing_type.as_deref() {
                    Some("amt") => json_fields::trail(far, none),
                    Some("%") => json_fields::trail(none, far),
                    _ => Err("trailingType is amt or %".into()),
                }
            }
            other => Err(format!("order type {other} is not known here")),
        }
    }

    fn side(&self) -> Result<Side, String> {
        json_fields::side(&self.side.to_lowercase())
    }

    fn wish(&self, exits: Option<(Kind, Kind)>) -> Result<Wish, String> {
        let Number(conid) = self.conid;
        let symbol = u64::try_from(conid).ok().and_then(render::symbol);
        if self.name.as_ref().is_some_and(|name| name.len() > NAME) {
            return Err(format!("cOID can be no longer than {NAME} characters"));
        }
        let Number(quantity) = self.quantity;
        if !quantity.fract().is_zero() {
            return Err("quantity must be whole".into());
        }
        Ok(Wish {
            client_id: self.name.clone(),
            symbol: symbol.ok_or_else(|| format!("no contract {conid}"))?,
            side: self.side()?,
            kind: self.kind()?,
            holds: match self.tif.as_str() {
                "DAY" => TimeInForce::Day,
                "GTC" => TimeInForce::UntilCanceled,
                "IOC" => TimeInForce::AtOnce,
                other => return Err(format!("tif {other} is not known here")),
            },
            quantity: json_fields::quantity("quantity", self.quantity)?,
            exits,
            or_stop: None,
        })
    }
}

impl Ticket {
    /// A profit and a stop for shares that are held.
    fn pair(&self, other: &Self) -> Result<Wish, String> {
        if self.parent_id.is_some() || other.parent_id.is_some() {
            return Err("a group without an entry has no parentId".into());
        }
        let (profit, loss) = match self.kind()? {
            Kind::Limit { .. } => (self, other),
            _ => (other, self),
        };
        let (profit, loss) = (profit.wish(None)?, loss.wish(None)?);
        let shares = |wish: &Wish| (wish.symbol.clone(), wish.side, wish.quantity);
        let is_pair = matches!(profit.kind, Kind::Limit { .. }) && loss.kind.is_stop();
        if !is_pair || shares(&profit) != shares(&loss) {
            return Err("a group is a limit and a stop for the same shares here".into());
        }
        Ok(Wish {
            or_stop: Some((loss.kind, loss.client_id)),
            ..profit
        })
    }
}

/// What is asked for.
#[derive(Clone, Debug)]
pub(super) enum Submission {
    New(Wish),
    /// The order with this number, as it is to be: with other prices, or for more or fewer shares.
    Changed(String, Wish),
}

impl Submission {
    pub(super) fn wish(&self) -> &Wish {
        let (Self::New(wish) | Self::Changed(_, wish)) = self;
        wish
    }
}

/// What an order is to be like, as somebody says who changes one.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct Change(Ticket);

impl Change {
    /// What is wanted of the order with this number. What people are refused through the broker's other API is refused
    /// here, too (nautechsystems/nautilus_trader#2978, erdewit/ib_insync#647).
    pub(super) fn of(self, id: &str) -> Result<Submission, String> {
        let Self(ticket) = self;
        if ticket.is_single_group {
            return Err("OCA group revision is not allowed".into());
        }
        if let Some(parent) = ticket.parent_id {
            return Err(format!("Can't find order with id ={parent}"));
        }
        Ok(Submission::Changed(id.to_owned(), ticket.wish(None)?))
    }
}

impl Orders {
    /// What is wanted, if it makes sense.
    pub(super) fn placed(self) -> Result<Wish, String> {
        let [entry, exits @ ..] = &self.orders[..] else {
            return Err("there is no order".into());
        };
        let exits = match exits {
            [] => None,
            [stop] if entry.is_single_group && stop.is_single_group => return entry.pair(stop),
            // As people are told who send several orders that have nothing to do with each other.
            _ if exits.iter().any(|exit| exit.parent_id.is_none()) => {
                let why = "parentId parameter is required and not set for child order(s)";
                return Err(why.into());
            }
            [one, other] => {
                let is_exit = |exit: &&Ticket| exit.parent_id == entry.name && exit.name.is_none();
                if entry.name.is_none() || ![one, other].iter().all(is_exit) {
                    return Err("exits name their entry as parentId, and have no cOID".into());
                }
                match (one.kind()?, other.kind()?) {
                    (profit @ Kind::Limit { .. }, loss) => Some((profit, loss)),
                    (loss, profit) => Some((profit, loss)),
                }
            }
            _ => return Err("an order has two exits here, or none".into()),
        };
        entry.wish(exits)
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

    fn placed(orders: &[&Value]) -> Result<Wish, String> {
        let orders = json!({ "orders": orders });
        from_value::<Orders>(orders).unwrap().placed()
    }

    #[test]
    fn exits_belong_to_the_order_that_they_name() {
        let entry = ticket("MKT", &json!({"cOID": "one", "side": "BUY"}));
        let profit = ticket("LMT", &json!({"parentId": "one", "price": 12.5}));
        let loss = ticket("STP", &json!({"parentId": "one", "price": 8}));
        let wish = placed(&[&entry, &loss, &profit]).unwrap();
        assert_eq!(wish.symbol.as_str(), "AAPL");
        assert_eq!(wish.client_id.as_deref(), Some("one"));
        let (profit, loss) = wish.exits.unwrap();
        assert_eq!(profit.limit(), Some("12.5".parse().unwrap()));
        assert_eq!(loss.stop(), Some(Decimal::from(8)));
        let both = ticket("STOP_LIMIT", &json!({"price": 9.4, "auxPrice": 9.5}));
        let wish = placed(&[&both]).unwrap();
        assert_eq!(wish.kind.stop(), Some("9.5".parse().unwrap()));
    }

    /// As a limit and a stop rested together on a paper account in 2026.
    #[test]
    fn a_group_without_an_entry_closes_what_is_held() {
        let profit = ticket(
            "LMT",
            &json!({"cOID": "one", "isSingleGroup": true, "price": 12}),
        );
        let loss = ticket(
            "STP",
            &json!({"cOID": "two", "isSingleGroup": true, "price": 8}),
        );
        for both in [[&profit, &loss], [&loss, &profit]] {
            let wish = placed(&both).unwrap();
            assert_eq!(wish.client_id.as_deref(), Some("one"));
            assert_eq!(wish.or_stop, Some((stop_at(8), Some("two".into()))));
        }
        let alone = ticket("STP", &json!({"cOID": "two", "price": 8}));
        assert!(placed(&[&profit, &alone]).unwrap_err().contains("parentId"));
    }

    #[test]
    fn an_order_is_changed_alone() {
        let stop = |more: &Value| {
            let ticket = ticket("STP", more);
            from_value::<Change>(ticket).unwrap().of("7")
        };
        let Ok(Submission::Changed(id, wish)) = stop(&json!({"price": 9})) else {
            panic!("it is refused");
        };
        assert_eq!((&*id, wish.kind.stop()), ("7", Some(9.into())));
        assert!(stop(&json!({"price": 9, "isSingleGroup": true})).is_err());
        assert!(stop(&json!({"price": 9, "parentId": "one"})).is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(kind: String, price: f64, quantity: i64, conid: i64, tif: String) {
            let ticket = json!({"conid": conid, "orderType": kind, "price": price, "auxPrice": price,
                                "side": "BUY", "tif": tif, "quantity": quantity});
            if let Ok(orders) = from_value::<Orders>(json!({"orders": [ticket]})) {
                let _ = orders.placed();
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in any::<Vec<u8>>()) {
            let _ = serde_json::from_slice::<Orders>(&bytes).map(Orders::placed);
        }
    }
}

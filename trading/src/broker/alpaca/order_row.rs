//! PURE: an order as Alpaca reports it.

use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tidings_trading_common::{order_types::TrailingStopOffset, timestamp};
use time::{Duration, OffsetDateTime};

use super::parse::{date_time, parse_instrument};
use crate::{
    broker::response::{ParseError, decimal, id, lenient, price, required},
    order::{
        BrokerOrderStatus, CurrentOrderTerms, FillTotals, ListedOrder, Order, OrderReport,
        ReplacementChainTotals,
    },
};

/// Statuses that by themselves say that nothing has been filled.
const UNFILLED_STATUSES: [&str; 5] = ["pending_new", "accepted", "new", "held", "rejected"];

/// An order. Each conversion requires only the fields that it uses.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct OrderRow {
    #[serde(deserialize_with = "id")]
    pub(super) id: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) client_order_id: String,
    #[serde(deserialize_with = "lenient")]
    pub(super) status: Option<String>,
    #[serde(deserialize_with = "lenient")]
    symbol: Option<String>,
    #[serde(deserialize_with = "id")]
    asset_id: Option<String>,
    asset_class: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) order_class: String,
    #[serde(deserialize_with = "lenient")]
    side: Option<String>,
    #[serde(rename = "type", deserialize_with = "lenient")]
    order_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    time_in_force: String,
    #[serde(deserialize_with = "decimal")]
    qty: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    notional: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    limit_price: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    stop_price: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    trail_price: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    trail_percent: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    filled_qty: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    filled_avg_price: Option<Decimal>,
    #[serde(deserialize_with = "date_time")]
    pub(super) created_at: Option<OffsetDateTime>,
    #[serde(deserialize_with = "date_time")]
    pub(super) submitted_at: Option<OffsetDateTime>,
    #[serde(deserialize_with = "date_time")]
    updated_at: Option<OffsetDateTime>,
    #[serde(deserialize_with = "date_time")]
    filled_at: Option<OffsetDateTime>,
    #[serde(deserialize_with = "id")]
    pub(super) replaces: Option<String>,
    #[serde(deserialize_with = "id")]
    pub(super) replaced_by: Option<String>,
    pub(super) legs: Option<Vec<Value>>,
}

impl OrderRow {
    pub(super) fn to_report(&self) -> Result<OrderReport, ParseError> {
        let id = required(self.id.clone(), "id")?;
        let status = required(self.status.as_deref(), "status")?;
        let implied = UNFILLED_STATUSES.contains(&status).then_some(Decimal::ZERO);
        let filled_quantity = required(self.filled_qty.or(implied), "filled_qty")?;
        let is_complete = !filled_quantity.is_zero()
            && self.qty.is_none_or(|quantity| filled_quantity >= quantity);
        let updated_at = self.updated_at.filter(|_| status == "partially_filled");
        Ok(OrderReport {
            id,
            status: match status {
                "filled" if is_complete => BrokerOrderStatus::Filled,
                "canceled" => BrokerOrderStatus::Canceled,
                // Replaced without a successor means that the order has ended.
                "replaced" if self.replaced_by.is_none() => BrokerOrderStatus::Canceled,
                "expired" => BrokerOrderStatus::Expired,
                "rejected" => BrokerOrderStatus::Rejected,
                _ => BrokerOrderStatus::Open,
            },
            raw_status: status.to_owned(),
            filled_quantity,
            filled_cost: match filled_quantity.is_zero() {
                true => Decimal::ZERO,
                false => filled_quantity * required(self.filled_avg_price, "filled_avg_price")?,
            },
            filled_at: self.filled_at.or(updated_at).map(timestamp::to_unix_ms),
            is_cost_from_average: true,
            current_terms: self.current_terms(),
            ..OrderReport::default()
        })
    }

    /// Returns the quantity and prices, or `None` for a notional order.
    fn current_terms(&self) -> Option<CurrentOrderTerms> {
        Some(CurrentOrderTerms {
            quantity: self.qty.filter(|quantity| !quantity.is_zero())?,
            limit_price: self.limit_price,
            stop_price: self.stop_price,
        })
    }

    pub(super) fn to_listed_order(&self) -> Result<ListedOrder, ParseError> {
        let is_multi_instrument =
            self.order_class == "mleg" && self.side.as_deref().is_none_or(str::is_empty);
        // A multi-leg order has its symbols and sides in its legs.
        let leg_field = |field: &Option<String>, name| {
            required(
                field.clone().or(is_multi_instrument.then(String::new)),
                name,
            )
        };
        Ok(ListedOrder {
            report: self.to_report()?,
            client_id: self.client_order_id.clone(),
            replaced_order_id: self.replaces.clone(),
            symbol: leg_field(&self.symbol, "symbol")?,
            instrument: parse_instrument(self.asset_id.clone(), self.asset_class.as_deref()),
            oco_group_id: self.group_key(),
            is_multi_instrument,
            side: leg_field(&self.side, "side")?,
            order_type: self.order_type.clone().unwrap_or_default(),
            time_in_force: self.time_in_force.clone(),
            // A notional order has no quantity.
            quantity: required(self.qty.or(self.notional.map(|_| Decimal::ZERO)), "qty")?,
            notional_amount: self.notional,
            trail_offset: self
                .trail_price
                .map(TrailingStopOffset::Amount)
                .or(self.trail_percent.map(TrailingStopOffset::Percent)),
            limit_price: self.limit_price,
            stop_price: self.stop_price,
        })
    }

    /// Returns a key shared by an entry and its exits. A flat list does not link them, but they have
    /// the same creation time and quantity.
    fn group_key(&self) -> Option<String> {
        if !["bracket", "oco", "oto"].contains(&&*self.order_class) {
            return None;
        }
        match (&self.symbol, self.created_at, self.qty) {
            (Some(symbol), Some(at), Some(quantity)) => {
                Some(format!("{symbol} {} {quantity}", at.unix_timestamp()))
            }
            _ => self.id.clone(),
        }
    }

    /// Builds the totals of a chain of replacements that ends with this order, given the fills of
    /// the `earlier` orders.
    pub(super) fn replacement_chain_totals(
        &self,
        earlier: FillTotals,
    ) -> Result<ReplacementChainTotals, ParseError> {
        Ok(ReplacementChainTotals {
            predecessor_filled_quantity: earlier.quantity,
            predecessor_fill_cost: earlier.cost,
            total_quantity: earlier.quantity + required(self.qty, "qty")?,
            limit_price: self.limit_price,
            stop_price: self.stop_price,
        })
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.status.as_deref() == Some("replaced")
    }

    /// Returns the active exits, take-profit first.
    pub(super) fn active_exit_legs(&self) -> Result<Vec<Self>, ParseError> {
        let mut legs = Vec::new();
        for leg in self.legs.iter().flatten() {
            let leg = Self::deserialize(leg)?;
            legs.push((required(leg.order_type.as_deref(), "type")? != "limit", leg));
        }
        // Replaced legs are listed next to their replacements.
        legs.sort_by_key(|(is_stop, leg)| (*is_stop, leg.is_replaced()));
        legs.dedup_by_key(|(is_stop, _)| *is_stop);
        Ok(legs.into_iter().map(|(_, leg)| leg).collect())
    }

    /// Returns whether this is the order that was sent, rather than another with the same client id.
    pub(super) fn matches_sent_order(&self, order: &Order) -> Result<bool, ParseError> {
        let listed = self.to_listed_order()?;
        // Alpaca keeps client ids forever, so an old order may match. The day allows for clock skew.
        let is_old = self
            .created_at
            .is_some_and(|at| at + Duration::DAY < timestamp::from_unix_ms(order.created_at));
        Ok(!is_old
            && listed.symbol == order.request.symbol
            && listed.side == order.request.side.name()
            && listed.quantity == order.quantity())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_order_report(order: &Value) -> Result<OrderReport, ParseError> {
        OrderRow::deserialize(order)?.to_report()
    }

    #[test]
    fn filled_status_requires_full_quantity() {
        for (filled, status) in [
            ("3", BrokerOrderStatus::Open),
            ("5", BrokerOrderStatus::Filled),
        ] {
            let order = json!({"id": "1", "status": "filled", "qty": "5", "filled_qty": filled, "filled_avg_price": "1"});
            assert_eq!(parse_order_report(&order).unwrap().status, status);
        }
    }

    #[test]
    fn exit_legs_list_take_profit_first_and_omit_replaced_legs() {
        let leg = |id, kind, status| json!({"id": id, "type": kind, "status": status});
        let legs = json!([
            leg("1", "stop", "replaced"),
            leg("2", "stop", "held"),
            leg("3", "limit", "new")
        ]);
        let order = json!({"id": "0", "status": "filled", "legs": legs});
        let legs = OrderRow::deserialize(&order).unwrap().active_exit_legs();
        let ids: Vec<_> = legs.unwrap().into_iter().filter_map(|leg| leg.id).collect();
        assert_eq!(ids, ["3", "2"]);
    }

    #[test]
    fn order_parses_with_minimal_fields() {
        let order = json!({"id": "1", "status": "partially_filled", "filled_qty": "2", "filled_avg_price": 1.5});
        let report = parse_order_report(&order).unwrap();
        assert_eq!(report.status, BrokerOrderStatus::Open);
        assert_eq!(report.filled_cost, Decimal::from(3));
    }
}

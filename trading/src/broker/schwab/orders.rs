//! PURE: orders as Schwab returns them.

use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::order_types::TrailingStopOffset;

use super::parse::{SchwabInstrument, list, time_ms};
use crate::{
    broker::response::{ParseError, decimal, id, lenient, price, required},
    order::{BrokerOrderStatus, CurrentOrderTerms, ListedOrder, OrderReport},
};

/// An order with its descendants, or an OCO container, which only holds two orders.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SchwabOrder {
    #[serde(deserialize_with = "id")]
    pub(super) order_id: Option<String>,
    #[serde(deserialize_with = "lenient")]
    status: Option<String>,
    #[serde(deserialize_with = "lenient")]
    status_description: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) order_strategy_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) order_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) session: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) duration: Option<String>,
    #[serde(deserialize_with = "decimal")]
    pub(super) quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    filled_quantity: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    pub(super) price: Option<Decimal>,
    #[serde(deserialize_with = "price")]
    pub(super) stop_price: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    pub(super) stop_price_offset: Option<Decimal>,
    #[serde(deserialize_with = "lenient")]
    pub(super) stop_price_link_basis: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) stop_price_link_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) stop_type: Option<String>,
    #[serde(deserialize_with = "time_ms")]
    pub(super) entered_time: Option<u64>,
    #[serde(deserialize_with = "time_ms")]
    pub(super) close_time: Option<u64>,
    #[serde(deserialize_with = "list")]
    pub(super) order_leg_collection: Vec<OrderLeg>,
    #[serde(deserialize_with = "list")]
    order_activity_collection: Vec<Activity>,
    #[serde(deserialize_with = "list")]
    pub(super) child_order_strategies: Vec<SchwabOrder>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OrderLeg {
    #[serde(deserialize_with = "lenient")]
    pub(super) instruction: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(super) instrument: SchwabInstrument,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Activity {
    #[serde(deserialize_with = "lenient")]
    execution_type: Option<String>,
    #[serde(deserialize_with = "list")]
    execution_legs: Vec<Execution>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Execution {
    #[serde(deserialize_with = "decimal")]
    quantity: Option<Decimal>,
    #[serde(deserialize_with = "decimal")]
    price: Option<Decimal>,
    #[serde(deserialize_with = "time_ms")]
    time: Option<u64>,
}

impl SchwabOrder {
    pub(super) fn is_oco_container(&self) -> bool {
        self.order_strategy_type.as_deref() == Some("OCO")
    }

    pub(super) fn is_bracket(&self) -> bool {
        self.order_strategy_type.as_deref() == Some("TRIGGER")
    }

    pub(super) fn awaits_parent(&self) -> bool {
        self.status.as_deref() == Some("AWAITING_PARENT_ORDER")
    }

    /// Returns the symbol in our form.
    pub(super) fn symbol(&self) -> Option<String> {
        self.order_leg_collection
            .first()?
            .instrument
            .our_symbol()
            .ok()
    }

    pub(super) fn instruction(&self) -> Option<&str> {
        self.order_leg_collection.first()?.instruction.as_deref()
    }

    /// Returns the legs of an OCO container, take-profit first.
    pub(super) fn oco_legs(&self) -> Vec<&Self> {
        let mut legs: Vec<&Self> = self.child_order_strategies.iter().collect();
        legs.sort_by_key(|leg| leg.order_type.as_deref() != Some("LIMIT"));
        legs
    }

    /// Returns the take-profit leg of an OCO container, or else the order itself.
    pub(super) fn main_order(&self) -> &Self {
        match self.is_oco_container() {
            true => self.oco_legs().first().copied().unwrap_or(self),
            false => self,
        }
    }

    /// Returns the order and all its descendants, including OCO containers.
    pub(super) fn nodes(&self) -> Vec<&Self> {
        let children = self.child_order_strategies.iter().flat_map(Self::nodes);
        [self].into_iter().chain(children).collect()
    }

    /// Returns the order and all its descendants, without OCO containers.
    pub(super) fn orders(&self) -> Vec<&Self> {
        let mut nodes = self.nodes();
        nodes.retain(|node| !node.is_oco_container());
        nodes
    }

    /// Returns the broker ids of the order and its descendants.
    pub(super) fn ids(&self) -> impl Iterator<Item = String> {
        self.orders()
            .into_iter()
            .filter_map(|order| order.order_id.clone())
    }

    /// Finds an order by broker id. An OCO container shares its id with one of its legs, so fetching
    /// that id may return either (recorded on the API that Schwab took over; see schwab-py's tests).
    pub(super) fn find(&self, id: &str) -> Option<&Self> {
        self.orders()
            .into_iter()
            .find(|order| order.order_id.as_deref() == Some(id))
    }

    /// Builds the order's report. Requires only the fields that are used, because brokers drop fields.
    pub(super) fn to_report(&self) -> Result<OrderReport, ParseError> {
        if self.is_oco_container() {
            let mut legs = self.oco_legs().into_iter().map(Self::to_report);
            let first = required(legs.next(), "childOrderStrategies")??;
            let exit_legs = legs.collect::<Result<_, _>>()?;
            return Ok(OrderReport { exit_legs, ..first });
        }
        let id = required(self.order_id.clone(), "orderId")?;
        let status = required(self.status.as_deref(), "status")?;
        let cannot_have_fills = self.awaits_parent() || status == "REJECTED";
        let filled_quantity = self
            .filled_quantity
            .or(cannot_have_fills.then_some(Decimal::ZERO));
        let filled_quantity = required(filled_quantity, "filledQuantity")?;
        let quantity = self.quantity.filter(|quantity| !quantity.is_zero());
        let is_complete = self
            .quantity
            .map_or(!filled_quantity.is_zero(), |all| filled_quantity >= all);
        let exits = self
            .child_order_strategies
            .iter()
            .take(1)
            .flat_map(Self::oco_legs);
        Ok(OrderReport {
            id,
            status: match status {
                "FILLED" if is_complete => BrokerOrderStatus::Filled,
                "CANCELED" => BrokerOrderStatus::Canceled,
                "REPLACED" => BrokerOrderStatus::Replaced,
                "EXPIRED" => BrokerOrderStatus::Expired,
                "REJECTED" => BrokerOrderStatus::Rejected,
                _ => BrokerOrderStatus::Open,
            },
            raw_status: match &self.status_description {
                Some(reason) => format!("{status}: {reason}"),
                None => status.to_owned(),
            },
            filled_quantity,
            filled_cost: self.fill_cost(filled_quantity)?,
            filled_at: self.fills().filter_map(|fill| fill.time).max(),
            current_terms: quantity.map(|quantity| CurrentOrderTerms {
                quantity,
                limit_price: self.price,
                stop_price: self.stop_price,
            }),
            exit_legs: exits.map(Self::to_report).collect::<Result<_, _>>()?,
            ..OrderReport::default()
        })
    }

    /// Converts the order and its descendants into listed orders of one group.
    pub(super) fn to_listed_group(&self) -> Result<Vec<ListedOrder>, ParseError> {
        let orders = self.orders();
        let group_id = &required(orders.first(), "childOrderStrategies")?.order_id;
        orders
            .iter()
            .map(|order| order.to_listed(group_id.clone()))
            .collect()
    }

    fn to_listed(&self, oco_group_id: Option<String>) -> Result<ListedOrder, ParseError> {
        let lowercase = |text: &Option<String>| text.as_deref().unwrap_or_default().to_lowercase();
        let leg = required(self.order_leg_collection.first(), "orderLegCollection")?;
        Ok(ListedOrder {
            symbol: leg.instrument.our_symbol()?,
            instrument: leg.instrument.to_instrument(),
            is_multi_instrument: self.order_leg_collection.len() > 1,
            side: required(self.instruction(), "instruction")?.to_lowercase(),
            order_type: lowercase(&self.order_type),
            time_in_force: lowercase(&self.duration),
            quantity: required(self.quantity, "quantity")?,
            limit_price: self.price,
            stop_price: self.stop_price,
            trail_offset: self.trail_offset(),
            report: self.to_report()?,
            oco_group_id,
            ..ListedOrder::default()
        })
    }

    fn trail_offset(&self) -> Option<TrailingStopOffset> {
        let offset = self.stop_price_offset.filter(|it| !it.is_zero())?.abs();
        match self.stop_price_link_type.as_deref()? {
            "VALUE" => Some(TrailingStopOffset::Amount(offset)),
            "PERCENT" => Some(TrailingStopOffset::Percent(offset)),
            // A stock that costs at least a dollar moves in cents.
            "TICK" => Some(TrailingStopOffset::Amount(offset / Decimal::ONE_HUNDRED)),
            _ => None,
        }
    }

    /// Returns the executions without cancellations, which Schwab lists as executions too.
    fn fills(&self) -> impl Iterator<Item = &Execution> {
        self.order_activity_collection
            .iter()
            .filter(|it| it.execution_type.as_deref().is_none_or(|it| it == "FILL"))
            .flat_map(|activity| &activity.execution_legs)
    }

    /// Returns the total cost of the fills. Fails unless every filled share has a price.
    fn fill_cost(&self, filled_quantity: Decimal) -> Result<Decimal, ParseError> {
        let (mut priced, mut cost) = (Decimal::ZERO, Decimal::ZERO);
        for (quantity, price) in self
            .fills()
            .filter_map(|fill| fill.quantity.zip(fill.price))
        {
            priced += quantity;
            cost = cost.saturating_add(quantity * price);
        }
        // Schwab's fractional quantities are binary floating-point numbers.
        let is_complete = priced.round_dp(6) >= filled_quantity.round_dp(6);
        required(is_complete.then_some(cost), "executionLegs")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::parse::parse_or_blank, *};

    #[test]
    fn trailing_stop_is_listed_with_its_distance() {
        for (kind, offset) in [
            ("VALUE", TrailingStopOffset::Amount(3.into())),
            ("PERCENT", TrailingStopOffset::Percent(3.into())),
            ("TICK", TrailingStopOffset::Amount(Decimal::new(3, 2))),
        ] {
            let order = serde_json::json!({
                "orderId": 1, "status": "WORKING", "quantity": 1, "filledQuantity": 0,
                "stopPriceLinkType": kind, "stopPriceOffset": 3,
                "orderLegCollection": [{"instruction": "SELL", "instrument": {"symbol": "AAPL"}}],
            });
            let listed = SchwabOrder::deserialize(order).unwrap().to_listed(None);
            assert_eq!(listed.unwrap().trail_offset, Some(offset));
        }
    }

    #[test]
    fn executions_are_summed_and_legs_sorted() {
        let leg = |quantity, price| json!({"quantity": quantity, "price": price});
        let exit = |id, kind| json!({"orderId": id, "status": "WORKING", "orderType": kind, "filledQuantity": 0});
        let order = json!({
            "orderId": 1_000_000_001, "status": "WORKING", "quantity": 5.0, "filledQuantity": 3.0,
            "orderActivityCollection": [{"executionLegs": [leg(1.0, 10.25)]}, {"executionLegs": [leg(2.0, 10.5)]}],
            "childOrderStrategies": [{"orderStrategyType": "OCO",
                                      "childOrderStrategies": [exit(3, "STOP"), exit(2, "LIMIT")]}],
        });
        let order: SchwabOrder = parse_or_blank(order);
        let report = order.to_report().unwrap();
        assert_eq!(report.status, BrokerOrderStatus::Open);
        assert_eq!(report.filled_cost, "31.25".parse().unwrap());
        let ids: Vec<&str> = report.exit_legs.iter().map(|leg| leg.id.as_str()).collect();
        assert_eq!(ids, ["2", "3"]);
        assert_eq!(order.orders().len(), 3);
    }
}

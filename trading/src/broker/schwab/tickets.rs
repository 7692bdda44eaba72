//! PURE: request bodies for Schwab's order endpoints.

use rust_decimal::Decimal;
use serde::Serialize;
use serde_json::{Value, json};
use tidings_trading_common::{
    json_fields::decimal_to_json,
    order_types::{OrderType, Side, TrailingStopOffset, time_in_force_to_schwab},
};

use crate::{
    broker::{BrokerError, response::ParseError},
    order::{Order, OrderRequest},
};

/// The body of a new order or a replacement.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ticket {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) order_strategy_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) order_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) session: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) duration: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) price: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_price: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_price_link_basis: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_price_link_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_price_offset: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_type: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) order_leg_collection: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) child_order_strategies: Vec<Ticket>,
}

/// The reason why an order or a replacement cannot be sent. Nothing has changed at the broker.
#[derive(Debug, thiserror::Error)]
pub(super) enum TicketError {
    #[error("this broker trades whole shares only")]
    FractionalQuantity,
    #[error("the requested quantity is already filled")]
    AlreadyFilled,
    #[error("the order is partly filled")]
    PartlyFilled,
    #[error("linked order {id} is {status}")]
    LinkedOrderEnded { id: String, status: String },
    #[error("the broker does not list the orders that are linked to this one")]
    GroupNotListed,
    #[error("cannot read the broker's order: {0}")]
    Unreadable(#[from] ParseError),
}

impl From<TicketError> for BrokerError {
    fn from(error: TicketError) -> Self {
        Self::Rejected(error.to_string())
    }
}

/// Converts our symbol (`BRK.B`) to Schwab's (`BRK/B`), as several public clients of its API do.
pub(super) fn to_schwab_symbol(symbol: &str) -> String {
    symbol.replace('.', "/")
}

/// Builds the body for a new order. Fails if Schwab does not support such an order.
pub(super) fn build_order_body(order: &Order) -> Result<Value, TicketError> {
    let request = &order.request;
    if !order.quantity().fract().is_zero() {
        return Err(TicketError::FractionalQuantity);
    }
    let oco = |side, kinds: [OrderType; 2]| Ticket {
        order_strategy_type: Some("OCO".into()),
        child_order_strategies: kinds.map(|kind| build_single(order, side, kind)).into(),
        ..Ticket::default()
    };
    let ticket = match (request.oco_stop, request.bracket_exits) {
        (Some(stop), _) => oco(request.side, [request.order_type, stop]),
        (None, Some(exits)) => Ticket {
            order_strategy_type: Some("TRIGGER".into()),
            child_order_strategies: vec![oco(
                request.side.opposite(),
                [exits.take_profit, exits.stop_loss],
            )],
            ..build_single(order, request.side, request.order_type)
        },
        (None, None) => build_single(order, request.side, request.order_type),
    };
    Ok(json!(ticket))
}

fn build_single(order: &Order, side: Side, kind: OrderType) -> Ticket {
    let (request, trail) = (&order.request, kind.trail_offset());
    let instruction = buy_or_sell_instruction(request, side);
    let symbol = to_schwab_symbol(&request.symbol);
    Ticket {
        order_strategy_type: Some("SINGLE".into()),
        order_type: Some(kind.name().to_uppercase()),
        session: Some("NORMAL".into()),
        duration: Some(time_in_force_to_schwab(request.time_in_force).into()),
        price: kind.limit_price().map(|price| price.to_string()),
        stop_price: kind.stop_price().map(|price| price.to_string()),
        // Trail the price at which the order could execute, as in Schwab's example of a sale.
        stop_price_link_basis: trail.map(|_| match side {
            Side::Sell => "BID".into(),
            Side::Buy => "ASK".into(),
        }),
        stop_price_link_type: trail.map(|trail| match trail {
            TrailingStopOffset::Amount(_) => "VALUE".into(),
            TrailingStopOffset::Percent(_) => "PERCENT".into(),
        }),
        stop_price_offset: trail.map(|trail| decimal_to_json(trail.value())),
        order_leg_collection: vec![build_leg(instruction, order.quantity(), &symbol)],
        ..Ticket::default()
    }
}

/// Builds an order's leg. An ETF is ordered as `EQUITY`, as in schwab-py, although Schwab lists it
/// as `COLLECTIVE_INVESTMENT`.
pub(super) fn build_leg(instruction: &str, quantity: Decimal, schwab_symbol: &str) -> Value {
    json!({
        "instruction": instruction,
        "quantity": u64::try_from(quantity.trunc()).unwrap_or_default(),
        "instrument": {"symbol": schwab_symbol, "assetType": "EQUITY"},
    })
}

/// Returns the instruction for an order or its exit. `BUY` does not close a short position.
fn buy_or_sell_instruction(request: &OrderRequest, side: Side) -> &'static str {
    let closes =
        side != request.side || request.close_only == Some(true) || request.oco_stop.is_some();
    match side {
        Side::Buy if closes => "BUY_TO_COVER",
        Side::Buy => "BUY",
        Side::Sell => "SELL",
    }
}

#[cfg(test)]
mod tests {
    use tidings_trading_common::order_types::{limit_order_with_price, stop_order_with_price};

    use super::*;

    /// Matches `equity_buy_to_cover_market` in schwab-py 1.5.1.
    #[test]
    fn short_position_is_closed_with_buy_to_cover() {
        for (close_only, expected) in [(Some(true), "BUY_TO_COVER"), (None, "BUY")] {
            let request = OrderRequest {
                close_only,
                ..OrderRequest::new("TSLA", Side::Buy, OrderType::Market, 30)
            };
            let sent = build_order_body(&Order::new("one", request, 0)).unwrap();
            assert_eq!(sent["orderLegCollection"][0]["instruction"], expected);
        }
    }

    /// Matches «Conditional Order: One Cancels Another» in Schwab's documentation.
    #[test]
    fn oco_legs_are_sent_together() {
        let request = OrderRequest {
            oco_stop: Some(stop_order_with_price(90)),
            ..OrderRequest::new("AAPL", Side::Sell, limit_order_with_price(130), 10)
        };
        let sent = build_order_body(&Order::new("one", request, 0)).unwrap();
        assert_eq!(sent["orderStrategyType"], "OCO");
        assert!(sent["orderType"].is_null() && sent["orderLegCollection"].is_null());
        let [profit, loss] = [0, 1].map(|at| &sent["childOrderStrategies"][at]);
        assert_eq!(profit["orderType"], "LIMIT");
        assert_eq!(profit["price"], "130");
        assert_eq!(loss["orderType"], "STOP");
        assert_eq!(loss["stopPrice"], "90");
        for part in [profit, loss] {
            assert_eq!(part["orderStrategyType"], "SINGLE");
            assert_eq!(part["orderLegCollection"][0]["instruction"], "SELL");
        }
    }

    #[test]
    fn trailing_stop_tracks_bid_or_ask_by_side() {
        let order = |side, trail| {
            let request = OrderRequest::new("AAPL", side, OrderType::TrailingStop(trail), 10);
            build_order_body(&Order::new("one", request, 0)).unwrap()
        };
        // As in Schwab's own example.
        let sale = order(Side::Sell, TrailingStopOffset::Amount(Decimal::TEN));
        for (name, value) in [
            ("orderType", json!("TRAILING_STOP")),
            ("stopPriceLinkBasis", json!("BID")),
            ("stopPriceLinkType", json!("VALUE")),
            ("stopPriceOffset", json!(10.0)),
            ("stopPrice", Value::Null),
        ] {
            assert_eq!(sale[name], value, "{name}");
        }
        let purchase = order(Side::Buy, TrailingStopOffset::Percent(Decimal::ONE));
        assert_eq!(purchase["stopPriceLinkBasis"], "ASK");
        assert_eq!(purchase["stopPriceLinkType"], "PERCENT");
    }
}

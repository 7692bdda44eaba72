//! PURE: request bodies for Schwab's order endpoints.

use serde_json::{Value, json};

use crate::{
    json_fields::decimal_to_json,
    order::{Order, OrderRequest},
    order_types::{OrderType, Side, TimeInForce, TrailingStopOffset},
};

/// Converts our symbol (`BRK.B`) to Schwab's (`BRK/B`), as several public clients of its API do.
pub(super) fn to_schwab_symbol(symbol: &str) -> String {
    symbol.replace('.', "/")
}

/// Builds the body for a new order. Fails if Schwab does not support such an order.
pub(super) fn build_order_body(order: &Order) -> Result<Value, String> {
    let request = &order.request;
    let single = |side: Side, kind: OrderType| -> Result<Value, String> {
        let quantity = order.quantity();
        if !quantity.fract().is_zero() {
            return Err("this broker trades whole shares only".into());
        }
        let leg = json!({
            "instruction": buy_or_sell_instruction(request, side),
            "quantity": u64::try_from(quantity.trunc()).unwrap_or_default(),
            "instrument": {"symbol": to_schwab_symbol(&request.symbol), "assetType": "EQUITY"},
        });
        let mut all = json!({
            "orderType": kind.name().to_uppercase(),
            "session": "NORMAL",
            "duration": time_in_force_to_schwab(request.time_in_force),
            "orderStrategyType": "SINGLE",
            "orderLegCollection": [leg],
        });
        for (name, price) in [
            ("price", kind.limit_price()),
            ("stopPrice", kind.stop_price()),
        ] {
            if let Some(price) = price {
                all[name] = json!(price.to_string());
            }
        }
        if let Some(trail) = kind.trail_offset() {
            let (kind, offset) = match trail {
                TrailingStopOffset::Amount(amount) => ("VALUE", amount),
                TrailingStopOffset::Percent(percent) => ("PERCENT", percent),
            };
            all["stopPriceLinkType"] = json!(kind);
            all["stopPriceOffset"] = decimal_to_json(offset);
            // Trail the price at which the order could execute, as in Schwab's example of a sale.
            all["stopPriceLinkBasis"] = json!(match side {
                Side::Sell => "BID",
                Side::Buy => "ASK",
            });
        }
        Ok(all)
    };
    let oco = |side, kinds: [OrderType; 2]| -> Result<Value, String> {
        let [profit, loss] = kinds.map(|kind| single(side, kind));
        Ok(json!({"orderStrategyType": "OCO", "childOrderStrategies": [profit?, loss?]}))
    };
    if let Some(stop) = request.oco_stop {
        return oco(request.side, [request.order_type, stop]);
    }
    let mut all = single(request.side, request.order_type)?;
    if let Some(exits) = request.bracket_exits {
        let exits = oco(
            request.side.opposite(),
            [exits.take_profit, exits.stop_loss],
        )?;
        all["orderStrategyType"] = json!("TRIGGER");
        all["childOrderStrategies"] = json!([exits]);
    }
    Ok(all)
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

/// Returns Schwab's `duration` value for a time in force.
pub(crate) fn time_in_force_to_schwab(ticket_duration: TimeInForce) -> &'static str {
    match ticket_duration {
        TimeInForce::Day => "DAY",
        TimeInForce::GoodTillCanceled => "GOOD_TILL_CANCEL",
        TimeInForce::ImmediateOrCancel => "IMMEDIATE_OR_CANCEL",
        TimeInForce::FillOrKill => "FILL_OR_KILL",
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::order_types::{limit_order_with_price, stop_order_with_price};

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

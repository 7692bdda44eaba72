//! PURE: order tickets, as Schwab's API takes them.

use serde_json::{Value, json};

use crate::{
    json_fields::shown,
    order::{Order, Wish},
    order_types::{Kind, Side, TimeInForce, Trail},
};

/// The broker's name for a share: several public clients of its API write BRK/B where we have BRK.B.
pub(super) fn theirs(symbol: &str) -> String {
    symbol.replace('.', "/")
}

/// An order as it is sent; an error, if the broker does not know such orders.
pub(super) fn written(order: &Order) -> Result<Value, String> {
    let wish = &order.wish;
    let alone = |side: Side, kind: Kind| -> Result<Value, String> {
        let quantity = order.quantity();
        if !quantity.fract().is_zero() {
            return Err("this broker trades whole shares only".into());
        }
        let leg = json!({
            "instruction": instruction(wish, side),
            "quantity": u64::try_from(quantity.trunc()).unwrap_or_default(),
            "instrument": {"symbol": theirs(&wish.symbol), "assetType": "EQUITY"},
        });
        let mut all = json!({
            "orderType": kind.name().to_uppercase(),
            "session": "NORMAL",
            "duration": holds(wish.holds),
            "orderStrategyType": "SINGLE",
            "orderLegCollection": [leg],
        });
        for (name, price) in [("price", kind.limit()), ("stopPrice", kind.stop())] {
            if let Some(price) = price {
                all[name] = json!(price.to_string());
            }
        }
        if let Some(trail) = kind.trail() {
            let (kind, offset) = match trail {
                Trail::Amount(amount) => ("VALUE", amount),
                Trail::Percent(percent) => ("PERCENT", percent),
            };
            all["stopPriceLinkType"] = json!(kind);
            all["stopPriceOffset"] = shown(offset);
            // The price at which the shares could be traded: so does the broker's example for a sale.
            all["stopPriceLinkBasis"] = json!(match side {
                Side::Sell => "BID",
                Side::Buy => "ASK",
            });
        }
        Ok(all)
    };
    let pair = |side, kinds: [Kind; 2]| -> Result<Value, String> {
        let [profit, loss] = kinds.map(|kind| alone(side, kind));
        Ok(json!({"orderStrategyType": "OCO", "childOrderStrategies": [profit?, loss?]}))
    };
    if let Some(stop) = wish.or_stop {
        return pair(wish.side, [wish.kind, stop]);
    }
    let mut all = alone(wish.side, wish.kind)?;
    if let Some(exits) = wish.exits {
        let exits = pair(wish.side.other(), [exits.profit, exits.loss])?;
        all["orderStrategyType"] = json!("TRIGGER");
        all["childOrderStrategies"] = json!([exits]);
    }
    Ok(all)
}

/// The instruction of an order, or of its exit on the other side. `BUY` does not close a short position.
fn instruction(wish: &Wish, side: Side) -> &'static str {
    let closes = side != wish.side || wish.close_only == Some(true) || wish.or_stop.is_some();
    match side {
        Side::Buy if closes => "BUY_TO_COVER",
        Side::Buy => "BUY",
        Side::Sell => "SELL",
    }
}

/// How long an order holds, in the broker's words.
pub(crate) fn holds(holds: TimeInForce) -> &'static str {
    match holds {
        TimeInForce::Day => "DAY",
        TimeInForce::UntilCanceled => "GOOD_TILL_CANCEL",
        TimeInForce::AtOnce => "IMMEDIATE_OR_CANCEL",
        TimeInForce::AllAtOnce => "FILL_OR_KILL",
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::order_types::{limit_at, stop_at};

    /// As `equity_buy_to_cover_market` in schwab-py 1.5.1 builds it.
    #[test]
    fn a_short_position_is_closed_with_buy_to_cover() {
        for (close_only, expected) in [(Some(true), "BUY_TO_COVER"), (None, "BUY")] {
            let wish = Wish {
                close_only,
                ..Wish::new("TSLA", Side::Buy, Kind::Market, 30)
            };
            let sent = written(&Order::new("one", wish, 0)).unwrap();
            assert_eq!(sent["orderLegCollection"][0]["instruction"], expected);
        }
    }

    /// As the broker's documents have it: «Conditional Order: One Cancels Another».
    #[test]
    fn a_profit_and_a_stop_of_held_shares_are_sent_together() {
        let wish = Wish {
            or_stop: Some(stop_at(90)),
            ..Wish::new("AAPL", Side::Sell, limit_at(130), 10)
        };
        let sent = written(&Order::new("one", wish, 0)).unwrap();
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
    fn a_stop_follows_the_price_at_which_it_would_trade() {
        let order = |side, trail| {
            let wish = Wish::new("AAPL", side, Kind::Trail(trail), 10);
            written(&Order::new("one", wish, 0)).unwrap()
        };
        // As in the broker's own example.
        let sale = order(Side::Sell, Trail::Amount(Decimal::TEN));
        for (name, value) in [
            ("orderType", json!("TRAILING_STOP")),
            ("stopPriceLinkBasis", json!("BID")),
            ("stopPriceLinkType", json!("VALUE")),
            ("stopPriceOffset", json!(10.0)),
            ("stopPrice", Value::Null),
        ] {
            assert_eq!(sale[name], value, "{name}");
        }
        let purchase = order(Side::Buy, Trail::Percent(Decimal::ONE));
        assert_eq!(purchase["stopPriceLinkBasis"], "ASK");
        assert_eq!(purchase["stopPriceLinkType"], "PERCENT");
    }
}

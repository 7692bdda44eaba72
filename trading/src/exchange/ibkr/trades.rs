//! PURE: the list of trades. The commission of a trade is there a moment later than the trade.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    super::{
        account::{Account, Trade},
        fees::{Charging, commission},
        instrument::ticker,
    },
    render::{conid, name, number, order_number, security_type},
};
use crate::{json_fields::shown, order_types::Side, timestamp};

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Trades of so many days are known.
const DAYS: u32 = 7;

/// The trades of so many days, the newest first; without a number, of this one.
pub(super) fn list(
    account: &Account,
    charging: &Charging,
    days: Option<u32>,
    now: SystemTime,
) -> Value {
    let since = now - DAY * days.unwrap_or(1).clamp(1, DAYS);
    let trades = account.trades.iter().enumerate().rev();
    let trades = trades.take_while(|(_, trade)| trade.at >= since);
    trades
        .filter_map(|(at, trade)| show(account, at, trade, charging.knows(trade.at, now)))
        .collect()
}

fn show(account: &Account, at: usize, trade: &Trade, is_charged: bool) -> Option<Value> {
    let order = account.order(trade.order)?;
    let contract = order.symbol.replace('.', " ");
    let (side, sold) = match order.side {
        Side::Buy => ("B", "Bought"),
        Side::Sell => ("S", "Sold"),
    };
    let time = OffsetDateTime::from(trade.at);
    let (date, (hour, minute, second)) = (time.date(), time.time().as_hms());
    let (quantity, price) = (trade.quantity, trade.price);
    let mut row = json!({
        "execution_id": format!("0000e0d5.{:08x}.01.01", at + 1),
        "symbol": ticker(&order.symbol).replace('.', " "),
        "side": side,
        "order_description": format!("{sold} {quantity} @ {price} on ISLAND"),
        "trade_time": format!("{}-{hour:02}:{minute:02}:{second:02}", date.to_string().replace('-', "")),
        "trade_time_r": timestamp::ms(trade.at),
        "size": shown(quantity),
        "price": price.to_string(),
        "order_ref": name(order),
        "exchange": "ISLAND",
        "net_amount": shown(quantity * price),
        "account": number(account),
        "accountCode": number(account),
        "sec_type": security_type(&order.symbol),
        "conid": conid(&contract),
        "conidEx": conid(&contract).to_string(),
        "order_id": order_number(account, order.id),
    });
    if is_charged {
        row["commission"] = json!(commission(order, trade).to_string());
    }
    Some(row)
}

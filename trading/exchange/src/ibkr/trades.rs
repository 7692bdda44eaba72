//! PURE: IBKR's list of trades. A trade's commission appears a little later than the trade.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tidings_trading_common::{json_fields::decimal_to_json, order_types::Side, timestamp};
use time::OffsetDateTime;

use super::{
    super::{
        account::{Account, Trade},
        fees::{FeeChargeTimes, ibkr_commission},
        instrument::base_ticker,
    },
    render::{
        account_number, contract_id_for_symbol, ibkr_order_id, reported_client_order_id,
        security_type,
    },
};

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of days that the list covers.
const MAX_HISTORY_DAYS: u32 = 7;

/// Renders the trades of the last `days` days (default 1), newest first.
pub(super) fn render_recent_trades(
    account: &Account,
    fee_schedule: &FeeChargeTimes,
    days: Option<u32>,
    now: SystemTime,
) -> Value {
    let since = now - DAY * days.unwrap_or(1).clamp(1, MAX_HISTORY_DAYS);
    let trades = account.trades.iter().enumerate().rev();
    let trades = trades.take_while(|(_, trade)| trade.executed_at >= since);
    trades
        .filter_map(|(index, trade)| {
            render_trade_row(
                account,
                index,
                trade,
                fee_schedule.is_fee_reported(trade.executed_at, now),
            )
        })
        .collect()
}

fn render_trade_row(
    account: &Account,
    index: usize,
    trade: &Trade,
    is_charged: bool,
) -> Option<Value> {
    let order = account.find_order(trade.order_id)?;
    let contract = order.symbol.replace('.', " ");
    let (side, verb) = match order.side {
        Side::Buy => ("B", "Bought"),
        Side::Sell => ("S", "Sold"),
    };
    let time = OffsetDateTime::from(trade.executed_at);
    let (date, (hour, minute, second)) = (time.date(), time.time().as_hms());
    let (quantity, price) = (trade.quantity, trade.price);
    let mut row = json!({
        "execution_id": format!("0000e0d5.{:08x}.01.01", index + 1),
        "symbol": base_ticker(&order.symbol).replace('.', " "),
        "side": side,
        "order_description": format!("{verb} {quantity} @ {price} on ISLAND"),
        "trade_time": format!("{}-{hour:02}:{minute:02}:{second:02}", date.to_string().replace('-', "")),
        "trade_time_r": timestamp::to_unix_ms(trade.executed_at),
        "size": decimal_to_json(quantity),
        "price": price.to_string(),
        "order_ref": reported_client_order_id(order),
        "exchange": "ISLAND",
        "net_amount": decimal_to_json(quantity * price),
        "account": account_number(account),
        "accountCode": account_number(account),
        "sec_type": security_type(&order.symbol),
        "conid": contract_id_for_symbol(&contract),
        "conidEx": contract_id_for_symbol(&contract).to_string(),
        "order_id": ibkr_order_id(account, order.id),
    });
    if is_charged {
        row["commission"] = json!(ibkr_commission(order, trade).to_string());
    }
    Some(row)
}

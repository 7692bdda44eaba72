//! Renders orders, accounts, quotes and errors in Schwab's JSON format.

use std::time::SystemTime;

use rust_decimal::Decimal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidings_trading_common::{
    json_fields::decimal_to_json,
    order_types::time_in_force_to_schwab,
    order_types::{Side, TrailingStopOffset},
    timestamp::{self, now_ms},
};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, OrderError, Position},
        instrument::{InstrumentKind, contract_multiplier},
        market::Market,
        order::{Order, OrderGroupRole, OrderStatus},
    },
    ORDER_ID_BASE,
    quirks::LoginQuirks,
};

/// Returns the human-readable account number.
pub(super) fn account_number(account: &Account) -> String {
    let sum = crc32fast::hash(account.number.as_bytes());
    format!("{:08}", sum % 100_000_000)
}

/// Returns the hash that identifies the account in URL paths.
pub(super) fn account_hash(account: &Account) -> String {
    let digest = Sha256::digest(account_number(account));
    digest.iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Returns Schwab's sequential id of an order.
pub(super) fn schwab_order_id(account: &Account, id: Uuid) -> usize {
    let at = account.orders().iter().position(|order| order.id == id);
    ORDER_ID_BASE + 1 + at.unwrap_or_default()
}

pub(super) fn order_json(account: &Account, order: &Order, quirks: &LoginQuirks) -> Value {
    let render_single = |order: &Order| order_json_without_children(account, order, quirks);
    let mut body = render_single(order);
    if let OrderGroupRole::Entry {
        take_profit_id,
        stop_loss_id,
    } = order.group_role
    {
        body["orderStrategyType"] = json!("TRIGGER");
        body["childOrderStrategies"] = json!([oco_order_json(
            account,
            [take_profit_id, stop_loss_id],
            quirks
        )]);
    }
    body
}

/// Renders an OCO pair. The container has no status and shares the id of its last leg, as recorded
/// from the API that Schwab took over (in schwab-py's test data).
pub(super) fn oco_order_json(account: &Account, both: [Uuid; 2], quirks: &LoginQuirks) -> Value {
    let parts = both.into_iter().filter_map(|id| account.find_order(id));
    let is_open = parts.clone().any(|order| !order.status.is_final());
    let parts = parts.map(|order| order_json_without_children(account, order, quirks));
    json!({
        "orderStrategyType": "OCO",
        "orderId": schwab_order_id(account, both[1]),
        "cancelable": is_open,
        "editable": false,
        "accountNumber": account_number(account).parse::<u64>().unwrap_or_default(),
        "childOrderStrategies": parts.collect::<Vec<_>>(),
    })
}

fn order_json_without_children(account: &Account, order: &Order, quirks: &LoginQuirks) -> Value {
    let broker_timestamp = |at| format_timestamp(quirks.to_broker_time(at));
    let ended = order
        .status
        .is_final()
        .then(|| broker_timestamp(order.updated_at));
    let instrument = instrument_json(&order.symbol);
    let leg = json!({
        "orderLegType": instrument["assetType"],
        "legId": 1,
        "instrument": instrument,
        "instruction": order.side.name().to_uppercase(),
        "positionEffect": "AUTOMATIC",
        "quantity": decimal_to_json(order.quantity),
    });
    let execution = order.average_price().map(|price| {
        let leg = json!({
            "legId": 1,
            "quantity": decimal_to_json(order.filled_quantity),
            "mismarkedQuantity": 0.0,
            "price": decimal_to_json(price),
            "time": broker_timestamp(order.updated_at),
        });
        json!({
            "activityType": "EXECUTION",
            "executionType": "FILL",
            "quantity": decimal_to_json(order.filled_quantity),
            "orderRemainingQuantity": decimal_to_json(order.remaining_quantity()),
            "executionLegs": [leg],
        })
    });
    let mut all = json!({
        "session": "NORMAL",
        "duration": time_in_force_to_schwab(order.time_in_force),
        "orderType": order.order_type.name().to_uppercase(),
        "complexOrderStrategyType": "NONE",
        "quantity": decimal_to_json(order.quantity),
        "filledQuantity": decimal_to_json(order.filled_quantity),
        "remainingQuantity": decimal_to_json(order.remaining_quantity()),
        "requestedDestination": "AUTO",
        "orderLegCollection": [leg],
        "orderStrategyType": "SINGLE",
        "orderId": schwab_order_id(account, order.id),
        "cancelable": !order.status.is_final(),
        "editable": !order.status.is_final(),
        "status": order_status_name(order.status),
        "enteredTime": broker_timestamp(order.created_at),
        "accountNumber": account_number(account).parse::<u64>().unwrap_or_default(),
    });
    for (name, value) in [
        ("price", order.order_type.limit_price().map(decimal_to_json)),
        (
            "stopPrice",
            order.order_type.stop_price().map(decimal_to_json),
        ),
        (
            "stopPriceOffset",
            order
                .order_type
                .trail_offset()
                .map(|trail| decimal_to_json(trail.value())),
        ),
        (
            "stopPriceLinkType",
            order.order_type.trail_offset().map(|trail| match trail {
                TrailingStopOffset::Amount(_) => json!("VALUE"),
                TrailingStopOffset::Percent(_) => json!("PERCENT"),
            }),
        ),
        ("closeTime", ended.map(Value::from)),
        (
            "statusDescription",
            order.rejection_reason.clone().map(Value::from),
        ),
        ("orderActivityCollection", execution.map(|one| json!([one]))),
    ] {
        if let Some(value) = value {
            all[name] = value;
        }
    }
    all
}

pub(super) fn instrument_json(symbol: &str) -> Value {
    let cusip = format!("{:09X}", crc32fast::hash(symbol.as_bytes()));
    match InstrumentKind::from_symbol(symbol) {
        InstrumentKind::Option => {
            // The root is padded to six characters.
            let (root, contract) = symbol
                .split_at_checked(symbol.len() - 15)
                .unwrap_or_default();
            let (symbol, multiplier) = (
                format!("{root:6}{contract}"),
                decimal_to_json(contract_multiplier(symbol)),
            );
            json!({"assetType": "OPTION", "cusip": cusip, "symbol": symbol, "optionPremiumMultiplier": multiplier})
        }
        // Schwab has no crypto and no foreign listings.
        _ => json!({"assetType": "EQUITY", "cusip": cusip, "symbol": symbol.replace('.', "/")}),
    }
}

fn order_status_name(status: OrderStatus) -> &'static str {
    match status {
        // Schwab has no status for a partial fill.
        OrderStatus::Open | OrderStatus::PartlyFilled => "WORKING",
        OrderStatus::AwaitingEntryFill => "AWAITING_PARENT_ORDER",
        OrderStatus::Filled => "FILLED",
        OrderStatus::Canceled => "CANCELED",
        OrderStatus::Replaced => "REPLACED",
        OrderStatus::Rejected => "REJECTED",
    }
}

pub(super) fn account_json(account: &Account, market: &mut Market, quirks: &LoginQuirks) -> Value {
    let positions = account.stale_positions(SystemTime::now()).iter();
    let positions = positions.map(|(symbol, held)| position_json(symbol, *held, market));
    let positions: Vec<Value> = positions.collect();
    let held = account.positions.iter();
    let held = held.map(|(symbol, held)| market.position_value(symbol, held.quantity));
    let total = decimal_to_json(account.cash + held.sum::<Decimal>());
    json!({
        "securitiesAccount": {
            "type": "MARGIN",
            "accountNumber": account_number(account),
            "roundTrips": 0,
            "isDayTrader": false,
            "isClosingOnlyRestricted": quirks.is_closing_only,
            "pfcbFlag": false,
            "positions": positions,
            "initialBalances": {
                "cashBalance": decimal_to_json(account.initial_cash),
                "equity": decimal_to_json(account.initial_cash),
                "liquidationValue": decimal_to_json(account.initial_cash),
            },
            "currentBalances": {
                "cashBalance": decimal_to_json(account.cash),
                "liquidationValue": total,
                "equity": total,
                "buyingPower": decimal_to_json(account.buying_power()),
                "availableFunds": decimal_to_json(account.buying_power()),
            },
            "projectedBalances": {},
        },
        "aggregatedBalance": {"currentLiquidationValue": total, "liquidationValue": total},
    })
}

fn position_json(symbol: &str, held: Position, market: &mut Market) -> Value {
    let value = market.position_value(symbol, held.quantity);
    let change = decimal_to_json(value - held.cost_basis * contract_multiplier(symbol));
    json!({
        "shortQuantity": decimal_to_json((-held.quantity).max(Decimal::ZERO)),
        "longQuantity": decimal_to_json(held.quantity.max(Decimal::ZERO)),
        "averagePrice": decimal_to_json(held.average_price()),
        "currentDayProfitLoss": change,
        "instrument": instrument_json(symbol),
        "marketValue": decimal_to_json(value),
        "longOpenProfitLoss": change,
    })
}

pub(super) fn quote_json(symbol: &str, market: &mut Market) -> Value {
    let quote = market.current_quote(&symbol.replace('/', "."));
    let price = decimal_to_json(quote.mid_price());
    let now = now_ms();
    json!({
        "assetMainType": "EQUITY",
        "symbol": symbol,
        "quoteType": "NBBO",
        "realtime": true,
        "quote": {
            "askPrice": decimal_to_json(quote.ask),
            "bidPrice": decimal_to_json(quote.bid),
            "lastPrice": price,
            "mark": price,
            "quoteTime": now,
            "tradeTime": now,
        },
    })
}

/// Renders the user preferences, which contain the stream's URL and login parameters.
pub(super) fn user_preferences_json(account: &Account, host: &str) -> Value {
    let number = account_number(account);
    json!({
        "accounts": [{"accountNumber": number, "primaryAccount": true, "type": "BROKERAGE"}],
        "streamerInfo": [{
            "streamerSocketUrl": format!("ws://{host}/ws"),
            "schwabClientCustomerId": account_hash(account),
            "schwabClientCorrelId": account.id,
            "schwabClientChannel": "N9",
            "schwabClientFunctionId": "APIAPP",
        }],
        "offers": [{"level2Permissions": false, "mktDataPermission": "NP"}],
    })
}

pub(super) fn order_error_message(order_error: &OrderError) -> String {
    match order_error {
        OrderError::InsufficientFunds { .. } => {
            "You do not have enough available cash/buying power for this order.".into()
        }
        OrderError::InsufficientShares {
            symbol, available, ..
        } => {
            format!("You can sell {available} shares of {symbol} now.")
        }
        OrderError::AlreadyInFinalState(order) => {
            format!("The order is {} already.", order_status_name(order.status))
        }
        OrderError::NewQuantityNotAboveFilled => "More than that is filled already.".into(),
        OrderError::DuplicateClientId | OrderError::NotFound(_) => "There is no such order.".into(),
    }
}

/// Formats a timestamp as in Schwab's responses, in whole seconds.
pub(super) fn format_timestamp(at: SystemTime) -> String {
    let truncated = timestamp::from_unix_ms(timestamp::to_unix_ms(at) / 1_000 * 1_000);
    timestamp::format_rfc3339(truncated).replace('Z', "+0000")
}

/// Formats a timestamp for the `Date` header.
pub(super) fn format_http_date(at: SystemTime) -> String {
    let text = OffsetDateTime::from(at)
        .format(&Rfc2822)
        .unwrap_or_default();
    text.replace("+0000", "GMT")
}

/// Returns the stream's message type for an order status.
pub(super) fn stream_message_type(side: Side, status: OrderStatus) -> &'static str {
    match (status, side) {
        (OrderStatus::Open | OrderStatus::AwaitingEntryFill, _) => "OrderAccepted",
        (OrderStatus::PartlyFilled | OrderStatus::Filled, _) => "OrderFillCompleted",
        (OrderStatus::Canceled | OrderStatus::Replaced | OrderStatus::Rejected, _) => {
            "OrderUROutCompleted"
        }
    }
}

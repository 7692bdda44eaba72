//! PURE: renders orders, accounts, quotes and errors in Schwab's JSON format.

use std::time::SystemTime;

use rust_decimal::Decimal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, OrderError, Position},
        instrument::{InstrumentKind, multiplier},
        market::Market,
        order::{Order, OrderLink, Status},
    },
    ORDER_ID_BASE,
    quirks::Quirks,
};
use crate::{
    broker::schwab::schwab_duration,
    json_fields::decimal_to_json,
    order_types::{Side, TrailOffset},
    timestamp::{self, now_ms},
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
pub(super) fn order_number(account: &Account, id: Uuid) -> usize {
    let at = account.orders().iter().position(|order| order.id == id);
    ORDER_ID_BASE + 1 + at.unwrap_or_default()
}

pub(super) fn order(account: &Account, order: &Order, quirks: &Quirks) -> Value {
    let render_single = |order: &Order| order_without_children(account, order, quirks);
    let mut body = render_single(order);
    if let OrderLink::Entry { profit, loss } = order.link {
        body["orderStrategyType"] = json!("TRIGGER");
        body["childOrderStrategies"] = json!([oco_order(account, [profit, loss], quirks)]);
    }
    body
}

/// Renders an OCO pair. The container has no status and shares the id of its last leg, as recorded
/// from the API that Schwab took over (in schwab-py's test data).
pub(super) fn oco_order(account: &Account, both: [Uuid; 2], quirks: &Quirks) -> Value {
    let parts = both.into_iter().filter_map(|id| account.order(id));
    let is_open = parts.clone().any(|order| !order.status.is_final());
    let parts = parts.map(|order| order_without_children(account, order, quirks));
    json!({
        "orderStrategyType": "OCO",
        "orderId": order_number(account, both[1]),
        "cancelable": is_open,
        "editable": false,
        "accountNumber": account_number(account).parse::<u64>().unwrap_or_default(),
        "childOrderStrategies": parts.collect::<Vec<_>>(),
    })
}

fn order_without_children(account: &Account, order: &Order, quirks: &Quirks) -> Value {
    let broker_timestamp = |at| timestamp(quirks.broker_time(at));
    let ended = order
        .status
        .is_final()
        .then(|| broker_timestamp(order.updated_at));
    let instrument = instrument(&order.symbol);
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
            "quantity": decimal_to_json(order.filled),
            "mismarkedQuantity": 0.0,
            "price": decimal_to_json(price),
            "time": broker_timestamp(order.updated_at),
        });
        json!({
            "activityType": "EXECUTION",
            "executionType": "FILL",
            "quantity": decimal_to_json(order.filled),
            "orderRemainingQuantity": decimal_to_json(order.remaining()),
            "executionLegs": [leg],
        })
    });
    let mut all = json!({
        "session": "NORMAL",
        "duration": schwab_duration(order.time_in_force),
        "orderType": order.kind.name().to_uppercase(),
        "complexOrderStrategyType": "NONE",
        "quantity": decimal_to_json(order.quantity),
        "filledQuantity": decimal_to_json(order.filled),
        "remainingQuantity": decimal_to_json(order.remaining()),
        "requestedDestination": "AUTO",
        "orderLegCollection": [leg],
        "orderStrategyType": "SINGLE",
        "orderId": order_number(account, order.id),
        "cancelable": !order.status.is_final(),
        "editable": !order.status.is_final(),
        "status": status(order.status),
        "enteredTime": broker_timestamp(order.created_at),
        "accountNumber": account_number(account).parse::<u64>().unwrap_or_default(),
    });
    for (name, value) in [
        ("price", order.kind.limit().map(decimal_to_json)),
        ("stopPrice", order.kind.stop().map(decimal_to_json)),
        (
            "stopPriceOffset",
            order
                .kind
                .trail()
                .map(|trail| decimal_to_json(trail.value())),
        ),
        (
            "stopPriceLinkType",
            order.kind.trail().map(|trail| match trail {
                TrailOffset::Amount(_) => json!("VALUE"),
                TrailOffset::Percent(_) => json!("PERCENT"),
            }),
        ),
        ("closeTime", ended.map(Value::from)),
        ("statusDescription", order.reason.clone().map(Value::from)),
        ("orderActivityCollection", execution.map(|one| json!([one]))),
    ] {
        if let Some(value) = value {
            all[name] = value;
        }
    }
    all
}

pub(super) fn instrument(symbol: &str) -> Value {
    let cusip = format!("{:09X}", crc32fast::hash(symbol.as_bytes()));
    match InstrumentKind::of(symbol) {
        InstrumentKind::Option => {
            // The root is padded to six characters.
            let (root, contract) = symbol
                .split_at_checked(symbol.len() - 15)
                .unwrap_or_default();
            let (symbol, multiplier) = (
                format!("{root:6}{contract}"),
                decimal_to_json(multiplier(symbol)),
            );
            json!({"assetType": "OPTION", "cusip": cusip, "symbol": symbol, "optionPremiumMultiplier": multiplier})
        }
        // Schwab has no crypto and no foreign listings.
        _ => json!({"assetType": "EQUITY", "cusip": cusip, "symbol": symbol.replace('.', "/")}),
    }
}

fn status(status: Status) -> &'static str {
    match status {
        // Schwab has no status for a partial fill.
        Status::Working | Status::PartlyFilled => "WORKING",
        Status::Held => "AWAITING_PARENT_ORDER",
        Status::Filled => "FILLED",
        Status::Canceled => "CANCELED",
        Status::Replaced => "REPLACED",
        Status::Rejected => "REJECTED",
    }
}

pub(super) fn account(account: &Account, market: &mut Market, quirks: &Quirks) -> Value {
    let positions = account.positions.iter();
    let positions = positions.map(|(symbol, held)| position(symbol, *held, market));
    let positions: Vec<Value> = positions.collect();
    let held = account.positions.iter();
    let held = held.map(|(symbol, held)| market.value(symbol, held.quantity));
    let total = decimal_to_json(account.cash + held.sum::<Decimal>());
    json!({
        "securitiesAccount": {
            "type": "MARGIN",
            "accountNumber": account_number(account),
            "roundTrips": 0,
            "isDayTrader": false,
            "isClosingOnlyRestricted": quirks.closing_only,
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

fn position(symbol: &str, held: Position, market: &mut Market) -> Value {
    let value = market.value(symbol, held.quantity);
    let change = decimal_to_json(value - held.cost * multiplier(symbol));
    json!({
        "shortQuantity": decimal_to_json((-held.quantity).max(Decimal::ZERO)),
        "longQuantity": decimal_to_json(held.quantity.max(Decimal::ZERO)),
        "averagePrice": decimal_to_json(held.average_price()),
        "currentDayProfitLoss": change,
        "instrument": instrument(symbol),
        "marketValue": decimal_to_json(value),
        "longOpenProfitLoss": change,
    })
}

pub(super) fn quote(symbol: &str, market: &mut Market) -> Value {
    let quote = market.quote(&symbol.replace('/', "."));
    let price = decimal_to_json(quote.mid());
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
pub(super) fn preferences(account: &Account, host: &str) -> Value {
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

pub(super) fn order_error(order_error: &OrderError) -> String {
    match order_error {
        OrderError::InsufficientFunds { .. } => {
            "You do not have enough available cash/buying power for this order.".into()
        }
        OrderError::InsufficientShares {
            symbol, available, ..
        } => {
            format!("You can sell {available} shares of {symbol} now.")
        }
        OrderError::AlreadyFinal(order) => {
            format!("The order is {} already.", status(order.status))
        }
        OrderError::QuantityAlreadyFilled => "More than that is filled already.".into(),
        OrderError::DuplicateClientId | OrderError::NotFound(_) => "There is no such order.".into(),
    }
}

/// Formats a timestamp as in Schwab's responses, in whole seconds.
pub(super) fn timestamp(at: SystemTime) -> String {
    let truncated = timestamp::from_ms(timestamp::to_ms(at) / 1_000 * 1_000);
    timestamp::format_rfc3339(truncated).replace('Z', "+0000")
}

/// Formats a timestamp for the `Date` header.
pub(super) fn http_date(at: SystemTime) -> String {
    let text = OffsetDateTime::from(at)
        .format(&Rfc2822)
        .unwrap_or_default();
    text.replace("+0000", "GMT")
}

/// Returns the stream's message type for an order status.
pub(super) fn activity_type(side: Side, status: Status) -> &'static str {
    match (status, side) {
        (Status::Working | Status::Held, _) => "OrderAccepted",
        (Status::PartlyFilled | Status::Filled, _) => "OrderFillCompleted",
        (Status::Canceled | Status::Replaced | Status::Rejected, _) => "OrderUROutCompleted",
    }
}

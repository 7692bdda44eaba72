//! PURE: orders, accounts, quotes and refusals, as answers have them.

use std::time::SystemTime;

use rust_decimal::Decimal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, ExchangeRefusal, Position},
        instrument::{Listing, multiplier},
        market::Market,
        order::{Order, Part, Status},
    },
    FIRST,
    quirks::Manners,
};
use crate::{
    broker::schwab::holds,
    json_fields::shown,
    order_types::{Side, Trail},
    timestamp::{self, now_ms},
};

/// What people call the account.
pub(super) fn number(account: &Account) -> String {
    let sum = crc32fast::hash(account.number.as_bytes());
    format!("{:08}", sum % 100_000_000)
}

/// What stands for that in paths.
pub(super) fn hash(account: &Account) -> String {
    let digest = Sha256::digest(number(account));
    digest.iter().map(|byte| format!("{byte:02X}")).collect()
}

/// An order's number: they are counted.
pub(super) fn order_number(account: &Account, id: Uuid) -> usize {
    let at = account.orders().iter().position(|order| order.id == id);
    FIRST + 1 + at.unwrap_or_default()
}

pub(super) fn order(account: &Account, order: &Order, manners: &Manners) -> Value {
    let alone = |order: &Order| alone(account, order, manners);
    let mut shown = alone(order);
    if let Part::Entry { profit, loss } = order.part {
        shown["orderStrategyType"] = json!("TRIGGER");
        shown["childOrderStrategies"] = json!([pair(account, [profit, loss], manners)]);
    }
    shown
}

/// Two orders of which one ends the other. What holds them together has no status, and the number of the last one, as
/// recorded at the API that Schwab took over (schwab-py keeps it among its tests).
pub(super) fn pair(account: &Account, both: [Uuid; 2], manners: &Manners) -> Value {
    let parts = both.into_iter().filter_map(|id| account.order(id));
    let is_open = parts.clone().any(|order| !order.status.is_final());
    let parts = parts.map(|order| alone(account, order, manners));
    json!({
        "orderStrategyType": "OCO",
        "orderId": order_number(account, both[1]),
        "cancelable": is_open,
        "editable": false,
        "accountNumber": number(account).parse::<u64>().unwrap_or_default(),
        "childOrderStrategies": parts.collect::<Vec<_>>(),
    })
}

fn alone(account: &Account, order: &Order, manners: &Manners) -> Value {
    let moment_of = |at| moment_of(manners.theirs(at));
    let ended = order.status.is_final().then(|| moment_of(order.updated));
    let instrument = instrument(&order.symbol);
    let leg = json!({
        "orderLegType": instrument["assetType"],
        "legId": 1,
        "instrument": instrument,
        "instruction": order.side.name().to_uppercase(),
        "positionEffect": "AUTOMATIC",
        "quantity": shown(order.quantity),
    });
    let execution = order.price().map(|price| {
        let leg = json!({
            "legId": 1,
            "quantity": shown(order.filled),
            "mismarkedQuantity": 0.0,
            "price": shown(price),
            "time": moment_of(order.updated),
        });
        json!({
            "activityType": "EXECUTION",
            "executionType": "FILL",
            "quantity": shown(order.filled),
            "orderRemainingQuantity": shown(order.left()),
            "executionLegs": [leg],
        })
    });
    let mut all = json!({
        "session": "NORMAL",
        "duration": holds(order.holds),
        "orderType": order.kind.name().to_uppercase(),
        "complexOrderStrategyType": "NONE",
        "quantity": shown(order.quantity),
        "filledQuantity": shown(order.filled),
        "remainingQuantity": shown(order.left()),
        "requestedDestination": "AUTO",
        "orderLegCollection": [leg],
        "orderStrategyType": "SINGLE",
        "orderId": order_number(account, order.id),
        "cancelable": !order.status.is_final(),
        "editable": !order.status.is_final(),
        "status": status(order.status),
        "enteredTime": moment_of(order.created),
        "accountNumber": number(account).parse::<u64>().unwrap_or_default(),
    });
    for (name, value) in [
        ("price", order.kind.limit().map(shown)),
        ("stopPrice", order.kind.stop().map(shown)),
        (
            "stopPriceOffset",
            order.kind.trail().map(|trail| shown(trail.away())),
        ),
        (
            "stopPriceLinkType",
            order.kind.trail().map(|trail| match trail {
                Trail::Amount(_) => json!("VALUE"),
                Trail::Percent(_) => json!("PERCENT"),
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
    match Listing::of(symbol) {
        Listing::Option => {
            // The root is padded to six characters.
            let (root, contract) = symbol
                .split_at_checked(symbol.len() - 15)
                .unwrap_or_default();
            let (symbol, multiplier) = (format!("{root:6}{contract}"), shown(multiplier(symbol)));
            json!({"assetType": "OPTION", "cusip": cusip, "symbol": symbol, "optionPremiumMultiplier": multiplier})
        }
        // Schwab has no coins and no foreign listings.
        _ => json!({"assetType": "EQUITY", "cusip": cusip, "symbol": symbol.replace('.', "/")}),
    }
}

fn status(status: Status) -> &'static str {
    match status {
        // It has no word for a part.
        Status::Working | Status::PartlyFilled => "WORKING",
        Status::Held => "AWAITING_PARENT_ORDER",
        Status::Filled => "FILLED",
        Status::Canceled => "CANCELED",
        Status::Replaced => "REPLACED",
        Status::Rejected => "REJECTED",
    }
}

pub(super) fn account(account: &Account, market: &mut Market, manners: &Manners) -> Value {
    let positions = account.positions.iter();
    let positions = positions.map(|(symbol, held)| position(symbol, *held, market));
    let positions: Vec<Value> = positions.collect();
    let held = account.positions.iter();
    let held = held.map(|(symbol, held)| market.value(symbol, held.quantity));
    let total = shown(account.cash + held.sum::<Decimal>());
    json!({
        "securitiesAccount": {
            "type": "MARGIN",
            "accountNumber": number(account),
            "roundTrips": 0,
            "isDayTrader": false,
            "isClosingOnlyRestricted": manners.closing_only,
            "pfcbFlag": false,
            "positions": positions,
            "initialBalances": {
                "cashBalance": shown(account.began),
                "equity": shown(account.began),
                "liquidationValue": shown(account.began),
            },
            "currentBalances": {
                "cashBalance": shown(account.cash),
                "liquidationValue": total,
                "equity": total,
                "buyingPower": shown(account.buying_power()),
                "availableFunds": shown(account.buying_power()),
            },
            "projectedBalances": {},
        },
        "aggregatedBalance": {"currentLiquidationValue": total, "liquidationValue": total},
    })
}

fn position(symbol: &str, held: Position, market: &mut Market) -> Value {
    let value = market.value(symbol, held.quantity);
    let change = shown(value - held.cost * multiplier(symbol));
    json!({
        "shortQuantity": shown((-held.quantity).max(Decimal::ZERO)),
        "longQuantity": shown(held.quantity.max(Decimal::ZERO)),
        "averagePrice": shown(held.price()),
        "currentDayProfitLoss": change,
        "instrument": instrument(symbol),
        "marketValue": shown(value),
        "longOpenProfitLoss": change,
    })
}

pub(super) fn quote(symbol: &str, market: &mut Market) -> Value {
    let quote = market.quote(&symbol.replace('/', "."));
    let price = shown(quote.price());
    let now = now_ms();
    json!({
        "assetMainType": "EQUITY",
        "symbol": symbol,
        "quoteType": "NBBO",
        "realtime": true,
        "quote": {
            "askPrice": shown(quote.ask),
            "bidPrice": shown(quote.bid),
            "lastPrice": price,
            "mark": price,
            "quoteTime": now,
            "tradeTime": now,
        },
    })
}

/// Where the stream is, and what it is asked with.
pub(super) fn preferences(account: &Account, host: &str) -> Value {
    let number = number(account);
    json!({
        "accounts": [{"accountNumber": number, "primaryAccount": true, "type": "BROKERAGE"}],
        "streamerInfo": [{
            "streamerSocketUrl": format!("ws://{host}/ws"),
            "schwabClientCustomerId": hash(account),
            "schwabClientCorrelId": account.id,
            "schwabClientChannel": "N9",
            "schwabClientFunctionId": "APIAPP",
        }],
        "offers": [{"level2Permissions": false, "mktDataPermission": "NP"}],
    })
}

pub(super) fn refusal(refusal: &ExchangeRefusal) -> String {
    match refusal {
        ExchangeRefusal::Money { .. } => {
            "You do not have enough available cash/buying power for this order.".into()
        }
        ExchangeRefusal::Shares { symbol, has, .. } => {
            format!("You can sell {has} shares of {symbol} now.")
        }
        ExchangeRefusal::Over(order) => format!("The order is {} already.", status(order.status)),
        ExchangeRefusal::Filled => "More than that is filled already.".into(),
        ExchangeRefusal::Twice | ExchangeRefusal::Unknown(_) => "There is no such order.".into(),
    }
}

/// A time, as answers have it: whole seconds.
pub(super) fn moment_of(at: SystemTime) -> String {
    let whole = timestamp::at(timestamp::ms(at) / 1_000 * 1_000);
    timestamp::written(whole).replace('Z', "+0000")
}

/// A time, as the header `Date` has it.
pub(super) fn date(at: SystemTime) -> String {
    let text = OffsetDateTime::from(at)
        .format(&Rfc2822)
        .unwrap_or_default();
    text.replace("+0000", "GMT")
}

/// What the stream says has happened.
pub(super) fn event(side: Side, status: Status) -> &'static str {
    match (status, side) {
        (Status::Working | Status::Held, _) => "OrderAccepted",
        (Status::PartlyFilled | Status::Filled, _) => "OrderFillCompleted",
        (Status::Canceled | Status::Replaced | Status::Rejected, _) => "OrderUROutCompleted",
    }
}

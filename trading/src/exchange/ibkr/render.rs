//! PURE: orders, accounts and prices, as answers have them.

use rust_decimal::Decimal;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, ExchangeRefusal},
        instrument::{Listing, multiplier, ticker},
        market::Market,
        order::{Order, Part, Status},
    },
    Login,
};
use crate::{
    json_fields::shown,
    order_types::{Kind, Side, TimeInForce},
};

/// The first order of an account has the next number.
const FIRST: usize = 1_700_000_000;
/// What symbols are made of here.
const LETTERS: &[u8; 37] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789 ";

/// The number of a contract: the symbol, written in another way.
pub(super) fn conid(symbol: &str) -> u64 {
    let at = |letter: u8| LETTERS.iter().position(|one| *one == letter);
    let letters = symbol
        .bytes()
        .map(|letter| 1 + at(letter).unwrap_or(36) as u64);
    letters.fold(0, |sum, letter| (sum * 38 + letter) % (1 << 53))
}

/// The symbol of a contract.
pub(super) fn symbol(mut conid: u64) -> Option<String> {
    let mut letters = Vec::new();
    while conid > 0 {
        let letter = (conid % 38).checked_sub(1)?;
        letters.push(LETTERS[letter as usize]);
        conid /= 38;
    }
    letters.reverse();
    let symbol = String::from_utf8(letters).ok()?;
    // The exchange writes a point where this broker has a space.
    (!symbol.is_empty()).then(|| symbol.replace(' ', "."))
}

pub(super) fn security_type(symbol: &str) -> &'static str {
    match Listing::of(symbol) {
        Listing::UsStock | Listing::ForeignStock => "STK",
        Listing::Option => "OPT",
        Listing::Crypto => "CRYPTO",
    }
}

/// The description of an option has its OCC symbol and its multiplier in brackets, as in recorded positions.
fn description(symbol: &str) -> String {
    let ticker = ticker(symbol);
    match Listing::of(symbol) {
        Listing::Option => format!("{ticker:6} [{ticker:6}{} 100]", &symbol[ticker.len()..]),
        _ => ticker.replace('.', " "),
    }
}

/// What people call the account; those on paper begin so.
pub(super) fn number(account: &Account) -> String {
    let sum = crc32fast::hash(account.number.as_bytes());
    format!("DU{:07}", sum % 10_000_000)
}

pub(super) fn order_number(account: &Account, id: Uuid) -> usize {
    let at = account.orders().iter().position(|order| order.id == id);
    FIRST + 1 + at.unwrap_or_default()
}

/// Where an order with this number is.
pub(super) fn index(number: &str) -> Option<usize> {
    number.parse::<usize>().ok()?.checked_sub(FIRST + 1)
}

/// An order by its number.
pub(super) fn found<'a>(account: &'a Account, number: &str) -> Option<&'a Order> {
    account.orders().get(index(number)?)
}

/// `is_elsewhere` says that the user has logged in elsewhere.
pub(super) fn status(is_elsewhere: bool) -> Value {
    json!({"authenticated": !is_elsewhere, "established": !is_elsewhere, "competing": is_elsewhere, "connected": true,
           "message": "", "MAC": "00:00:00:00:00:00", "serverInfo": {"serverName": "play", "serverVersion": "1"},
           "fail": ""})
}

pub(super) fn tickle(login: &Login) -> Value {
    json!({"session": login.0, "ssoExpires": 551_247, "collission": false, "userId": 1,
           "hmds": {"error": "no bridge"}, "iserver": {"authStatus": status(false)}})
}

pub(super) fn accounts(number: &str) -> Value {
    json!({"accounts": [number], "selectedAccount": number, "isFT": false, "isPaper": true,
           "sessionId": "play", "serverInfo": {"serverName": "play", "serverVersion": "1"}})
}

pub(super) fn portfolio_account(number: &str) -> Value {
    json!({"id": number, "accountId": number, "accountTitle": "", "currency": "USD", "type": "DEMO",
           "tradingType": "STKNOPT", "covestor": false})
}

/// The name that was sent with an order. The exits of another one have none.
pub(super) fn name(order: &Order) -> Option<&String> {
    (!order.is_exit() || order.is_of_pair()).then_some(&order.client_id)
}

/// An order in the list of a day.
pub(super) fn live(account: &Account, order: &Order) -> Value {
    let contract = order.symbol.replace('.', " ");
    let kind = kind(order.kind);
    // No document says so, but recorded rows have it.
    let parent = match order.part {
        Part::Exit { entry, .. } if !order.is_of_pair() => {
            Some(order_number(account, entry).to_string())
        }
        _ => None,
    };
    let mut row = json!({
        "acct": number(account),
        "account": number(account),
        "conid": conid(&contract),
        "conidex": conid(&contract).to_string(),
        "orderId": order_number(account, order.id),
        "cashCcy": Listing::of(&order.symbol).currency(),
        "ticker": ticker(&order.symbol).replace('.', " "),
        "secType": security_type(&order.symbol),
        "remainingQuantity": shown(order.left()),
        "filledQuantity": shown(order.filled),
        "totalSize": shown(order.quantity),
        "status": state(order),
        "order_ccp_status": match order.status {
            Status::Rejected => "Rejected",
            _ => state(order),
        },
        "avgPrice": order.price().map(|price| price.to_string()),
        "origOrderType": kind,
        "orderType": kind,
        "order_ref": name(order),
        "timeInForce": holds(order.holds),
        "side": order.side.name().to_uppercase(),
        "price": order.kind.limit().map(|price| price.to_string()).unwrap_or_default(),
    });
    if let Some(stop) = order.kind.stop() {
        // As the rows of a paper account had it in 2026.
        row["stop_price"] = json!(stop.to_string());
    }
    if let Some(parent) = parent {
        row["parentId"] = json!(parent);
    }
    row
}

/// An order by itself.
pub(super) fn standing(account: &Account, order: &Order) -> Value {
    json!({
        "order_id": order_number(account, order.id),
        "conid": conid(&order.symbol.replace('.', " ")),
        "symbol": order.symbol.replace('.', " "),
        "side": match order.side {
            Side::Buy => "B",
            Side::Sell => "S",
        },
        "size": order.left().to_string(),
        "total_size": order.quantity.to_string(),
        "cum_fill": order.filled.to_string(),
        "currency": "USD",
        "account": number(account),
        "order_type": kind(order.kind),
        "order_status": state(order),
        "tif": holds(order.holds),
        "average_price": order.price().map(|price| price.to_string()),
        "order_ref": name(order),
    })
}

fn state(order: &Order) -> &'static str {
    match order.status {
        Status::Held => "PreSubmitted",
        // It has no word for a part.
        Status::Working | Status::PartlyFilled => "Submitted",
        Status::Filled => "Filled",
        Status::Canceled | Status::Replaced => "Cancelled",
        Status::Rejected => "Inactive",
    }
}

fn kind(kind: Kind) -> String {
    match kind {
        Kind::Trail(_) => "TRAIL".into(),
        kind => kind.name().to_uppercase(),
    }
}

fn holds(holds: TimeInForce) -> &'static str {
    match holds {
        TimeInForce::Day => "DAY",
        TimeInForce::UntilCanceled => "GTC",
        TimeInForce::AtOnce | TimeInForce::AllAtOnce => "IOC",
    }
}

pub(super) fn refusal(refusal: &ExchangeRefusal) -> String {
    match refusal {
        ExchangeRefusal::Money { .. } => {
            "We cannot accept your order. Your available funds are insufficient.".into()
        }
        ExchangeRefusal::Shares { symbol, has, .. } => {
            format!("You can sell {has} shares of {symbol} now.")
        }
        ExchangeRefusal::Over(_) => "The order cannot be changed any more.".into(),
        ExchangeRefusal::Filled => "More than that is filled already.".into(),
        ExchangeRefusal::Twice | ExchangeRefusal::Unknown(_) => "There is no such order.".into(),
    }
}

/// The companies that have this symbol: one of them is in another country.
pub(super) fn stock(symbol: &str) -> Value {
    let contract = |conid: u64, exchange: &str, is_us: bool| json!({"conid": conid, "exchange": exchange, "isUS": is_us});
    let foreign = conid(&format!("{symbol} F"));
    let ours = [
        contract(conid(symbol), "NASDAQ", true),
        contract(foreign, "MEXI", false),
    ];
    json!([
        {"name": format!("{symbol}-CDR"), "assetClass": "STK", "contracts": [contract(foreign + 1, "TSE", false)]},
        {"name": symbol, "assetClass": "STK", "contracts": ours},
    ])
}

pub(super) fn quote(conid: u64, market: &mut Market) -> Value {
    let quote = market.quote(&symbol(conid).unwrap_or_default());
    json!({
        "conid": conid,
        "conidEx": conid.to_string(),
        "31": quote.price().to_string(),
        "84": quote.bid.to_string(),
        "86": quote.ask.to_string(),
    })
}

/// What is held, as the pages of a cache have it.
pub(super) fn positions(account: &Account, market: &mut Market) -> Vec<Value> {
    let held = account.positions.iter();
    let shown = held.map(|(symbol, held)| {
        let (price, value) = (
            market.quote(symbol).price(),
            market.value(symbol, held.quantity),
        );
        json!({
            "acctId": number(account),
            "conid": conid(&symbol.replace('.', " ")),
            "contractDesc": description(symbol),
            "position": shown(held.quantity),
            "mktPrice": shown(price),
            "mktValue": shown(value),
            "currency": Listing::of(symbol).currency(),
            "avgCost": shown(held.price() * multiplier(symbol)),
            "avgPrice": shown(held.price()),
            "realizedPnl": 0.0,
            "unrealizedPnl": shown(value - held.cost * multiplier(symbol)),
            "assetClass": security_type(symbol),
        })
    });
    shown.collect()
}

/// The same as it is now: this list has other names.
pub(super) fn fresh_positions(account: &Account, market: &mut Market) -> Value {
    let names = [
        ("contractDesc", "description"),
        ("mktPrice", "marketPrice"),
        ("mktValue", "marketValue"),
    ];
    let mut all = positions(account, market);
    for held in &mut all {
        held["conid"] = json!(held["conid"].to_string());
        let Some(held) = held.as_object_mut() else {
            continue;
        };
        for (old, new) in names {
            let value = held.remove(old).unwrap_or_default();
            held.insert(new.to_owned(), value);
        }
    }
    Value::Array(all)
}

/// What was won or lost today.
pub(super) fn profit(account: &Account, market: &mut Market) -> Value {
    let total = account.cash + held(account, market);
    let deposits: Decimal = account.deposits.iter().map(|(_, cash)| cash).sum();
    let parts =
        json!({"rowType": 1, "dpl": shown(total - account.began - deposits), "nl": shown(total)});
    let part = format!("{}.Core", number(account));
    json!({"topic": "spl", "args": {part: parts}})
}

/// The worth of all shares.
fn held(account: &Account, market: &mut Market) -> Decimal {
    let held = account.positions.iter();
    held.map(|(symbol, held)| market.value(symbol, held.quantity))
        .sum()
}

pub(super) fn ledger(account: &Account, market: &mut Market) -> Value {
    let held = held(account, market);
    let sums = json!({
        "cashbalance": shown(account.cash),
        "netliquidationvalue": shown(account.cash + held),
        "stockmarketvalue": shown(held),
        "settledcash": shown(account.cash),
        "unrealizedpnl": 0.0,
        "exchangerate": 1,
        "currency": "USD",
    });
    let mut base = sums.clone();
    base["currency"] = json!("BASE");
    json!({"USD": sums, "BASE": base})
}

#[cfg(test)]
mod tests {
    use proptest::proptest;

    use super::*;

    proptest! {
        #[test]
        fn a_contracts_number_is_its_symbol(name in "[A-Z0-9]{1,8}( [A-Z])?") {
            assert_eq!(symbol(conid(&name)), Some(name.replace(' ', ".")));
        }
    }
}

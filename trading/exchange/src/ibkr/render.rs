//! Renders orders, accounts and quotes in IBKR's JSON format.

use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{
    json_fields::decimal_to_json,
    order_types::{OrderType, Side, TimeInForce},
};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, OrderError},
        instrument::{InstrumentKind, base_ticker, contract_multiplier},
        market::Market,
        order::{Order, OrderGroupRole, OrderStatus},
    },
    Credentials,
};

/// An account's order ids count up from this value plus one.
const ORDER_ID_BASE: usize = 1_700_000_000;
/// Characters that a symbol may contain to be encoded as a contract id.
const CONTRACT_ID_SYMBOL_CHARS: &[u8; 37] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789 ";

/// Encodes a symbol as a contract id, in base 38.
pub(super) fn contract_id_for_symbol(symbol: &str) -> u64 {
    let at = |letter: u8| {
        CONTRACT_ID_SYMBOL_CHARS
            .iter()
            .position(|one| *one == letter)
    };
    let letters = symbol
        .bytes()
        .map(|letter| 1 + at(letter).unwrap_or(36) as u64);
    letters.fold(0, |sum, letter| (sum * 38 + letter) % (1 << 53))
}

/// Decodes a contract id to its symbol.
pub(super) fn symbol_for_contract_id(mut conid: u64) -> Option<String> {
    let mut letters = Vec::new();
    while conid > 0 {
        let letter = (conid % 38).checked_sub(1)?;
        letters.push(CONTRACT_ID_SYMBOL_CHARS[letter as usize]);
        conid /= 38;
    }
    letters.reverse();
    let symbol = String::from_utf8(letters).ok()?;
    // The exchange writes a dot where IBKR has a space.
    (!symbol.is_empty()).then(|| symbol.replace(' ', "."))
}

pub(super) fn security_type(symbol: &str) -> &'static str {
    match InstrumentKind::from_symbol(symbol) {
        InstrumentKind::UsStock | InstrumentKind::ForeignStock => "STK",
        InstrumentKind::Option => "OPT",
        InstrumentKind::Crypto => "CRYPTO",
    }
}

/// Returns the contract description. For an option it has the OCC symbol and multiplier in
/// brackets, as in recorded positions.
fn contract_description(symbol: &str) -> String {
    let ticker = base_ticker(symbol);
    match InstrumentKind::from_symbol(symbol) {
        InstrumentKind::Option => format!("{ticker:6} [{ticker:6}{} 100]", &symbol[ticker.len()..]),
        _ => ticker.replace('.', " "),
    }
}

/// Returns the IBKR account number. Paper accounts start with `DU`.
pub(super) fn account_number(account: &Account) -> String {
    let sum = crc32fast::hash(account.number.as_bytes());
    format!("DU{:07}", sum % 10_000_000)
}

pub(super) fn ibkr_order_id(account: &Account, id: Uuid) -> usize {
    let at = account.orders().iter().position(|order| order.id == id);
    ORDER_ID_BASE + 1 + at.unwrap_or_default()
}

/// Converts an IBKR order id to an index into the account's orders.
pub(super) fn order_index_from_ibkr_id(number: &str) -> Option<usize> {
    number.parse::<usize>().ok()?.checked_sub(ORDER_ID_BASE + 1)
}

/// Looks up an order by its IBKR order id.
pub(super) fn find_order<'a>(account: &'a Account, number: &str) -> Option<&'a Order> {
    account.orders().get(order_index_from_ibkr_id(number)?)
}

/// Renders the authentication status. `is_competing` means that the user has logged in elsewhere.
pub(super) fn auth_status_json(is_competing: bool) -> Value {
    json!({"authenticated": !is_competing, "established": !is_competing, "competing": is_competing, "connected": true,
           "message": "", "MAC": "00:00:00:00:00:00", "serverInfo": {"serverName": "play", "serverVersion": "1"},
           "fail": ""})
}

pub(super) fn keepalive_response_json(login: &Credentials) -> Value {
    json!({"session": login.0, "ssoExpires": 551_247, "collission": false, "userId": 1,
           "hmds": {"error": "no bridge"}, "iserver": {"authStatus": auth_status_json(false)}})
}

pub(super) fn accounts_json(number: &str) -> Value {
    json!({"accounts": [number], "selectedAccount": number, "isFT": false, "isPaper": true,
           "sessionId": "play", "serverInfo": {"serverName": "play", "serverVersion": "1"}})
}

pub(super) fn portfolio_account_json(number: &str) -> Value {
    json!({"id": number, "accountId": number, "accountTitle": "", "currency": "USD", "type": "DEMO",
           "tradingType": "STKNOPT", "covestor": false})
}

/// Returns the client order id. The exits of a bracket have none.
pub(super) fn reported_client_order_id(order: &Order) -> Option<&String> {
    (!order.is_exit_leg() || order.is_oco_leg()).then_some(&order.client_order_id)
}

/// Renders a row of the day's live order list.
pub(super) fn live_order_json(account: &Account, order: &Order) -> Value {
    let contract = order.symbol.replace('.', " ");
    let kind = order_type_name(order.order_type);
    // Undocumented, but present in recorded rows.
    let parent = match order.group_role {
        OrderGroupRole::Exit { entry_id, .. } if !order.is_oco_leg() => {
            Some(ibkr_order_id(account, entry_id).to_string())
        }
        _ => None,
    };
    let mut row = json!({
        "acct": account_number(account),
        "account": account_number(account),
        "conid": contract_id_for_symbol(&contract),
        "conidex": contract_id_for_symbol(&contract).to_string(),
        "orderId": ibkr_order_id(account, order.id),
        "cashCcy": InstrumentKind::from_symbol(&order.symbol).currency(),
        "ticker": base_ticker(&order.symbol).replace('.', " "),
        "secType": security_type(&order.symbol),
        "remainingQuantity": decimal_to_json(order.remaining_quantity()),
        "filledQuantity": decimal_to_json(order.filled_quantity),
        "totalSize": decimal_to_json(order.quantity),
        "status": order_status_name(order),
        "order_ccp_status": match order.status {
            OrderStatus::Rejected => "Rejected",
            _ => order_status_name(order),
        },
        "avgPrice": order.average_price().map(|price| price.to_string()),
        "origOrderType": kind,
        "orderType": kind,
        "order_ref": reported_client_order_id(order),
        "timeInForce": time_in_force_name(order.time_in_force),
        "side": order.side.name().to_uppercase(),
        "price": order.order_type.limit_price().map(|price| price.to_string()).unwrap_or_default(),
    });
    if let Some(stop) = order.order_type.stop_price() {
        // As recorded on a paper account in 2026.
        row["stop_price"] = json!(stop.to_string());
    }
    if let Some(parent) = parent {
        row["parentId"] = json!(parent);
    }
    row
}

/// Renders the response of the order status endpoint.
pub(super) fn order_status_json(account: &Account, order: &Order) -> Value {
    json!({
        "order_id": ibkr_order_id(account, order.id),
        "conid": contract_id_for_symbol(&order.symbol.replace('.', " ")),
        "symbol": order.symbol.replace('.', " "),
        "side": match order.side {
            Side::Buy => "B",
            Side::Sell => "S",
        },
        "size": order.remaining_quantity().to_string(),
        "total_size": order.quantity.to_string(),
        "cum_fill": order.filled_quantity.to_string(),
        "currency": "USD",
        "account": account_number(account),
        "order_type": order_type_name(order.order_type),
        "order_status": order_status_name(order),
        "tif": time_in_force_name(order.time_in_force),
        "average_price": order.average_price().map(|price| price.to_string()),
        "order_ref": reported_client_order_id(order),
    })
}

fn order_status_name(order: &Order) -> &'static str {
    match order.status {
        OrderStatus::AwaitingEntryFill => "PreSubmitted",
        // IBKR has no status for a partial fill.
        OrderStatus::Open | OrderStatus::PartlyFilled => "Submitted",
        OrderStatus::Filled => "Filled",
        OrderStatus::Canceled | OrderStatus::Replaced => "Cancelled",
        OrderStatus::Rejected => "Inactive",
    }
}

fn order_type_name(kind: OrderType) -> String {
    match kind {
        OrderType::TrailingStop(_) => "TRAIL".into(),
        kind => kind.name().to_uppercase(),
    }
}

fn time_in_force_name(time_in_force: TimeInForce) -> &'static str {
    match time_in_force {
        TimeInForce::Day => "DAY",
        TimeInForce::GoodTillCanceled => "GTC",
        TimeInForce::ImmediateOrCancel | TimeInForce::FillOrKill => "IOC",
    }
}

pub(super) fn order_error_message(order_error: &OrderError) -> String {
    match order_error {
        OrderError::InsufficientFunds { .. } => {
            "We cannot accept your order. Your available funds are insufficient.".into()
        }
        OrderError::InsufficientShares {
            symbol, available, ..
        } => {
            format!("You can sell {available} shares of {symbol} now.")
        }
        OrderError::AlreadyInFinalState(_) => "The order cannot be changed any more.".into(),
        OrderError::NewQuantityNotAboveFilled => "More than that is filled already.".into(),
        OrderError::DuplicateClientId | OrderError::NotFound(_) => "There is no such order.".into(),
    }
}

/// Renders the contracts that match a symbol, including foreign ones that clients must skip.
pub(super) fn stock_contracts_json(symbol: &str) -> Value {
    let contract = |conid: u64, exchange: &str, is_us: bool| json!({"conid": conid, "exchange": exchange, "isUS": is_us});
    let foreign = contract_id_for_symbol(&format!("{symbol} F"));
    let contracts = [
        contract(contract_id_for_symbol(symbol), "NASDAQ", true),
        contract(foreign, "MEXI", false),
    ];
    json!([
        {"name": format!("{symbol}-CDR"), "assetClass": "STK", "contracts": [contract(foreign + 1, "TSE", false)]},
        {"name": symbol, "assetClass": "STK", "contracts": contracts},
    ])
}

pub(super) fn quote_json(conid: u64, market: &mut Market) -> Value {
    let quote = market.current_quote(&symbol_for_contract_id(conid).unwrap_or_default());
    json!({
        "conid": conid,
        "conidEx": conid.to_string(),
        "31": quote.mid_price().to_string(),
        "84": quote.bid.to_string(),
        "86": quote.ask.to_string(),
    })
}

/// Renders the positions in the format of the cached, paged endpoint.
pub(super) fn position_rows_json(account: &Account, market: &mut Market) -> Vec<Value> {
    let positions = account.stale_positions(std::time::SystemTime::now()).iter();
    let rows = positions.map(|(symbol, positions)| {
        let (price, value) = (
            market.current_quote(symbol).mid_price(),
            market.position_value(symbol, positions.quantity),
        );
        json!({
            "acctId": account_number(account),
            "conid": contract_id_for_symbol(&symbol.replace('.', " ")),
            "contractDesc": contract_description(symbol),
            "position": decimal_to_json(positions.quantity),
            "mktPrice": decimal_to_json(price),
            "mktValue": decimal_to_json(value),
            "currency": InstrumentKind::from_symbol(symbol).currency(),
            "avgCost": decimal_to_json(positions.average_price() * contract_multiplier(symbol)),
            "avgPrice": decimal_to_json(positions.average_price()),
            "realizedPnl": 0.0,
            "unrealizedPnl": decimal_to_json(value - positions.cost_basis * contract_multiplier(symbol)),
            "assetClass": security_type(symbol),
        })
    });
    rows.collect()
}

/// Renders the positions in the format of the real-time endpoint, which uses different field names.
pub(super) fn realtime_positions_json(account: &Account, market: &mut Market) -> Value {
    let names = [
        ("contractDesc", "description"),
        ("mktPrice", "marketPrice"),
        ("mktValue", "marketValue"),
    ];
    let mut all = position_rows_json(account, market);
    for positions in &mut all {
        positions["conid"] = json!(positions["conid"].to_string());
        let Some(positions) = positions.as_object_mut() else {
            continue;
        };
        for (old, new) in names {
            let value = positions.remove(old).unwrap_or_default();
            positions.insert(new.to_owned(), value);
        }
    }
    Value::Array(all)
}

/// Renders the day's profit and loss.
pub(super) fn daily_pnl_json(account: &Account, market: &mut Market) -> Value {
    let total = account.cash + positions_market_value(account, market);
    let deposits: Decimal = account.deposits.iter().map(|(_, cash)| cash).sum();
    let parts = json!({"rowType": 1, "dpl": decimal_to_json(total - account.initial_cash - deposits), "nl": decimal_to_json(total)});
    let part = format!("{}.Core", account_number(account));
    json!({"topic": "spl", "args": {part: parts}})
}

/// Returns the market value of all positions.
fn positions_market_value(account: &Account, market: &mut Market) -> Decimal {
    let positions = account.positions.iter();
    positions
        .map(|(symbol, positions)| market.position_value(symbol, positions.quantity))
        .sum()
}

pub(super) fn account_balances_json(account: &Account, market: &mut Market) -> Value {
    let positions = positions_market_value(account, market);
    let sums = json!({
        "cashbalance": decimal_to_json(account.cash),
        "netliquidationvalue": decimal_to_json(account.cash + positions),
        "stockmarketvalue": decimal_to_json(positions),
        "settledcash": decimal_to_json(account.cash),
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
        fn conid_round_trips_to_symbol(name in "[A-Z0-9]{1,8}( [A-Z])?") {
            assert_eq!(symbol_for_contract_id(contract_id_for_symbol(&name)), Some(name.replace(' ', ".")));
        }
    }
}

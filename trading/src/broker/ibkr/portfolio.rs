//! PURE: parsing of IBKR's balances and positions.

use rust_decimal::Decimal;
use serde_json::Value;

use crate::{
    broker::{
        AccountSnapshot, BrokerError, Position, parse_decimal, parse_decimal_or_zero, parse_id,
        parse_price,
    },
    instrument::{AssetClass, Instrument, USD},
};

/// Sums today's profit or loss over the account's segments. Returns `None` if none is reported.
pub(super) fn parse_daily_pnl(number: &str, profits: &Value) -> Option<Decimal> {
    let parts = profits.as_object()?.iter();
    let matching = parts.filter(|(part, _)| part.split('.').next() == Some(number));
    let matching = matching.filter(|(_, profit)| profit["dpl"].is_number());
    matching
        .map(|(_, profit)| parse_decimal_or_zero(&profit["dpl"]))
        .reduce(|sum, profit| sum + profit)
}

/// Parses the account's balances. A missing balance is an error rather than 0.
pub(super) fn parse_ledger_balances(ledger: &Value) -> Result<AccountSnapshot, BrokerError> {
    let sum = |name: &str| {
        let reason = format!("the broker did not report {name}");
        parse_decimal(&ledger["BASE"][name]).ok_or(BrokerError::OutcomeUnknown(reason))
    };
    Ok(AccountSnapshot {
        currency: infer_base_currency(ledger),
        usd_exchange_rate: parse_price(&ledger[USD]["exchangerate"]),
        cash: Some(sum("cashbalance")?),
        total_value: Some(sum("netliquidationvalue")?),
        ..AccountSnapshot::default()
    })
}

/// Infers the base currency from the ledger: it is the only one with an exchange rate of 1.
fn infer_base_currency(ledger: &Value) -> Option<String> {
    let all = ledger.as_object()?.iter();
    let own = all.filter(|(name, sums)| {
        *name != "BASE" && parse_decimal(&sums["exchangerate"]) == Some(Decimal::ONE)
    });
    let own: Vec<&String> = own.map(|(name, _)| name).collect();
    match own[..] {
        [own] => Some(own.clone()),
        _ => None,
    }
}

/// Parses a position from the cached or the uncached endpoint, whose field names differ. A missing
/// symbol or quantity is an error, so that the position is not mistaken for closed.
pub(super) fn parse_position(row: &Value) -> Result<Position, BrokerError> {
    let any = |names: [&str; 2]| names.into_iter().find_map(|name| parse_decimal(&row[name]));
    let symbol = ["description", "contractDesc"].map(|name| row[name].as_str());
    let symbol = symbol.into_iter().flatten().next();
    let (Some(symbol), Some(quantity)) = (symbol, parse_decimal(&row["position"])) else {
        let reason = "the broker reported a position without a symbol or quantity";
        return Err(BrokerError::OutcomeUnknown(reason.into()));
    };
    let worth = (
        any(["marketPrice", "mktPrice"]),
        any(["marketValue", "mktValue"]),
        parse_decimal(&row["unrealizedPnl"]),
    );
    let known = match worth {
        (Some(price), Some(value), Some(change)) => Some((price, value, change)),
        _ => None,
    };
    let (price, market_value, unrealized_pnl) = known
        .map(|(price, value, pnl)| (Some(price), Some(value), Some(pnl)))
        .unwrap_or_default();
    let instrument = parse_instrument(row);
    Ok(Position {
        symbol: match instrument.asset_class {
            AssetClass::Stock => symbol.replace(' ', "."),
            _ => symbol.to_owned(),
        },
        quantity,
        price,
        market_value,
        unrealized_pnl,
        instrument,
    })
}

/// Parses the instrument of a position, order or fill.
pub(super) fn parse_instrument(row: &Value) -> Instrument {
    let any = |names: &[&str]| names.iter().find_map(|name| row[*name].as_str());
    let asset_class = match any(&["secType", "assetClass", "sec_type"]) {
        None | Some("STK") => AssetClass::Stock,
        Some("OPT") => AssetClass::Option,
        Some("CRYPTO") => AssetClass::Crypto,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: parse_id(&row["conid"]),
        asset_class,
        currency: any(&["currency", "cashCcy"]).map(str::to_owned),
        contract_multiplier: parse_price(&row["multiplier"]),
        ..Instrument::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn daily_pnl_sums_segments_of_one_account() {
        let profits = json!({
            "U1.Core": {"dpl": -1.5, "upl": 300.0},
            "U1.Other": {"dpl": 4.0},
            "U12.Core": {"dpl": 100.0},
        });
        assert_eq!(parse_daily_pnl("U1", &profits), Some(Decimal::new(25, 1)));
        assert_eq!(parse_daily_pnl("U2", &profits), None);
    }

    #[test]
    fn missing_numbers_are_not_read_as_zero() {
        let ledger = json!({"BASE": {"cashbalance": 1.0, "netliquidationvalue": 2.5}});
        assert_eq!(
            parse_ledger_balances(&ledger).unwrap().total_value.unwrap(),
            Decimal::new(25, 1)
        );
        assert!(parse_ledger_balances(&json!({})).is_err());
        // Recorded on a paper account, from the paginated and the uncached endpoint.
        for recorded in [
            json!({"contractDesc": "BRK B", "position": 3.0, "mktPrice": 584.68, "mktValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
            json!({"description": "BRK B", "position": 3.0, "marketPrice": 584.68, "marketValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
        ] {
            let row = parse_position(&recorded).unwrap();
            assert_eq!((row.quantity, &*row.symbol), (3.into(), "BRK.B"));
            assert_eq!(row.market_value.unwrap(), Decimal::new(175_404, 2));
            assert!(row.price.is_some());
        }
        // Price fields are sometimes missing.
        let unpriced = json!({"contractDesc": "QQQ", "position": 3.0});
        assert!(parse_position(&unpriced).unwrap().price.is_none());
        assert!(parse_position(&json!({"contractDesc": "QQQ"})).is_err());
    }

    #[test]
    fn base_currency_has_exchange_rate_of_one() {
        let ledger = |own: f64| json!({"BASE": {"exchangerate": 1}, "ILS": {"exchangerate": own}, "USD": {"exchangerate": 3.7}});
        assert_eq!(infer_base_currency(&ledger(1.0)).as_deref(), Some("ILS"));
        assert_eq!(infer_base_currency(&ledger(0.9)), None);
    }
}

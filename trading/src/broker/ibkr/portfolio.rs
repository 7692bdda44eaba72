//! PURE: funds and positions of an account.

use rust_decimal::Decimal;
use serde_json::Value;

use crate::{
    broker::{Failure, Funds, Position, decimal, id_text, perhaps, price},
    instrument::{AssetClass, Instrument, USD},
};

/// What an account has won or lost today, in all its parts; none, if it is not said.
pub(super) fn today(number: &str, profits: &Value) -> Option<Decimal> {
    let parts = profits.as_object()?.iter();
    let its = parts.filter(|(part, _)| part.split('.').next() == Some(number));
    let its = its.filter(|(_, profit)| profit["dpl"].is_number());
    its.map(|(_, profit)| decimal(&profit["dpl"]))
        .reduce(|sum, profit| sum + profit)
}

/// What an account is worth. A sum that is missing is not 0: then it is not known, and that is a failure.
pub(super) fn funds(ledger: &Value) -> Result<Funds, Failure> {
    let sum = |name: &str| {
        let why = format!("the broker does not say its {name}");
        perhaps(&ledger["BASE"][name]).ok_or(Failure::Unclear(why))
    };
    Ok(Funds {
        currency: currency(ledger),
        dollar_rate: price(&ledger[USD]["exchangerate"]),
        cash: sum("cashbalance")?,
        total: sum("netliquidationvalue")?,
        ..Funds::default()
    })
}

/// The currency that the sums are in, as far as the ledger tells: those in others have a rate.
fn currency(ledger: &Value) -> Option<String> {
    let all = ledger.as_object()?.iter();
    let own = all.filter(|(name, sums)| {
        *name != "BASE" && perhaps(&sums["exchangerate"]) == Some(Decimal::ONE)
    });
    let own: Vec<&String> = own.map(|(name, _)| name).collect();
    match own[..] {
        [own] => Some(own.clone()),
        _ => None,
    }
}

/// What is held of a share. The list without a cache has other names than the one with pages. Shares that it does not
/// name are not sold: that is a failure, too.
pub(super) fn position(held: &Value) -> Result<Position, Failure> {
    let any = |names: [&str; 2]| names.into_iter().find_map(|name| perhaps(&held[name]));
    let symbol = ["description", "contractDesc"].map(|name| held[name].as_str());
    let symbol = symbol.into_iter().flatten().next();
    let (Some(symbol), Some(quantity)) = (symbol, perhaps(&held["position"])) else {
        let why = "the broker does not say what is held";
        return Err(Failure::Unclear(why.into()));
    };
    let worth = (
        any(["marketPrice", "mktPrice"]),
        any(["marketValue", "mktValue"]),
        perhaps(&held["unrealizedPnl"]),
    );
    let known = match worth {
        (Some(price), Some(value), Some(change)) => Some((price, value, change)),
        _ => None,
    };
    let (price, value, change) = known.unwrap_or_default();
    let instrument = instrument(held);
    Ok(Position {
        symbol: match instrument.class {
            AssetClass::Stock => symbol.replace(' ', "."),
            _ => symbol.to_owned(),
        },
        quantity,
        price,
        value,
        change,
        instrument,
        lacks_price: known.is_none(),
    })
}

/// The instrument of a position, an order or a fill.
pub(super) fn instrument(row: &Value) -> Instrument {
    let any = |names: &[&str]| names.iter().find_map(|name| row[*name].as_str());
    let class = match any(&["secType", "assetClass", "sec_type"]) {
        None | Some("STK") => AssetClass::Stock,
        Some("OPT") => AssetClass::Option,
        Some("CRYPTO") => AssetClass::Crypto,
        Some(_) => AssetClass::Other,
    };
    Instrument {
        id: id_text(&row["conid"]),
        class,
        currency: any(&["currency", "cashCcy"]).map(str::to_owned),
        multiplier: price(&row["multiplier"]),
        ..Instrument::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_was_won_today_is_that_of_the_account() {
        let profits = json!({
            "U1.Core": {"dpl": -1.5, "upl": 300.0},
            "U1.Other": {"dpl": 4.0},
            "U12.Core": {"dpl": 100.0},
        });
        assert_eq!(today("U1", &profits), Some(Decimal::new(25, 1)));
        assert_eq!(today("U2", &profits), None);
    }

    #[test]
    fn a_missing_number_is_not_0() {
        let ledger = json!({"BASE": {"cashbalance": 1.0, "netliquidationvalue": 2.5}});
        assert_eq!(funds(&ledger).unwrap().total, Decimal::new(25, 1));
        assert!(funds(&json!({})).is_err());
        // As recorded on a paper account: with pages, and without a cache.
        for recorded in [
            json!({"contractDesc": "BRK B", "position": 3.0, "mktPrice": 584.68, "mktValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
            json!({"description": "BRK B", "position": 3.0, "marketPrice": 584.68, "marketValue": 1754.04,
                   "unrealizedPnl": 1.1, "currency": "USD"}),
        ] {
            let held = position(&recorded).unwrap();
            assert_eq!((held.quantity, &*held.symbol), (3.into(), "BRK.B"));
            assert_eq!(held.value, Decimal::new(175_404, 2));
            assert!(!held.lacks_price);
        }
        // Such fields are missing now and then.
        let poor = json!({"contractDesc": "QQQ", "position": 3.0});
        assert!(position(&poor).unwrap().lacks_price);
        assert!(position(&json!({"contractDesc": "QQQ"})).is_err());
    }

    #[test]
    fn the_currency_is_the_one_without_a_rate() {
        let ledger = |own: f64| json!({"BASE": {"exchangerate": 1}, "ILS": {"exchangerate": own}, "USD": {"exchangerate": 3.7}});
        assert_eq!(currency(&ledger(1.0)).as_deref(), Some("ILS"));
        assert_eq!(currency(&ledger(0.9)), None);
    }
}

//! PURE: finds a symbol's contract in IBKR's stock search.

use serde::Deserialize;
use serde_json::Value;

use super::fields::{expect_list, parse_fields, text};
use crate::broker::{
    BrokerError,
    response::{id, lenient, required},
};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Company {
    #[serde(deserialize_with = "text")]
    name: Option<String>,
    #[serde(rename = "assetClass", deserialize_with = "text")]
    asset_class: Option<String>,
    contracts: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing {
    #[serde(deserialize_with = "id")]
    conid: Option<String>,
    #[serde(rename = "isUS", deserialize_with = "lenient")]
    is_us: Option<bool>,
}

/// Returns the contract id of the US stock with this symbol. Foreign listings may share the symbol.
/// An unreadable listing is an error, because it could be the intended stock.
pub(super) fn find_us_contract_id(symbol: &str, response: &Value) -> Result<u64, BrokerError> {
    let mut results = response.as_object().into_iter().flatten();
    let Some((_, companies)) = results.find(|(name, _)| **name == symbol.replace('.', " ")) else {
        let reason = format!("the broker returned no contract for {symbol}");
        return Err(BrokerError::OutcomeUnknown(reason));
    };
    let (mut ids, mut names) = (vec![], vec![]);
    for company in expect_list(companies, "the list of companies")? {
        let company: Company = parse_fields(company);
        if company.asset_class.is_some_and(|class| class != "STK") {
            continue;
        }
        for listing in expect_list(&company.contracts, "contracts")? {
            let listing: Listing = parse_fields(listing);
            if !required(listing.is_us, "isUS")? {
                continue;
            }
            let id: u64 = required(listing.conid.and_then(|id| id.parse().ok()), "conid")?;
            if !ids.contains(&id) {
                ids.push(id);
                names.push(company.name.clone().unwrap_or_else(|| "?".into()));
            }
        }
    }
    Err(BrokerError::Rejected(match ids[..] {
        [id] => return Ok(id),
        [] => format!("no US stock has the symbol {symbol}"),
        _ => format!("{symbol} matches several US stocks: {}", names.join(", ")),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn symbol_must_match_exactly_one_us_stock() {
        let contract = |companies: Value| find_us_contract_id("AAPL", &json!({"AAPL": companies}));
        // Recorded on a paper account in 2026.
        let real = json!([
            {"name": "APPLE INC", "assetClass": "STK", "contracts": [
                {"conid": 265_598, "exchange": "NASDAQ", "isUS": true},
                {"conid": 38_708_077, "exchange": "MEXI", "isUS": false},
                {"conid": 273_982_664, "exchange": "EBS", "isUS": false}]},
            {"name": "APPLE INC-CDR", "assetClass": "STK",
             "contracts": [{"conid": 532_640_894, "exchange": "TSE", "isUS": false}]},
        ]);
        assert_eq!(contract(real.clone()), Ok(265_598));
        let mut two = real;
        two[1]["contracts"][0]["isUS"] = json!(true);
        let error = contract(two).unwrap_err().to_string();
        assert!(error.contains("APPLE INC, APPLE INC-CDR"), "{error}");
        let foreign = json!([{"name": "A", "contracts": [{"conid": 1, "isUS": false}]}]);
        assert!(contract(foreign).is_err());
    }
}

//! Fills from Interactive Brokers' trade list, which covers seven days and is not paginated.

use std::collections::HashSet;

use serde_json::Value;

use super::{IbkrBroker, fees::base_execution_id, portfolio::parse_instrument};
use crate::{
    broker::{BrokerError, parse_decimal, parse_id},
    fill::Fill,
    instrument::AssetClass,
    order_types::Side,
    timestamp::now_ms,
};

/// Time for which the lookup of a fill's contract id is retried. After that, the fill is assumed
/// not to be in the US stock with its symbol.
const CONTRACT_LOOKUP_RETRY_WINDOW_MS: u64 = 24 * 3_600_000;

impl IbkrBroker {
    pub(super) async fn fetch_recent_fills(&self) -> Result<Vec<Fill>, BrokerError> {
        let account = &self.account_number_and_paper_flag().await?.0;
        let Value::Array(rows) = self.fetch_recent_trades().await? else {
            return Err(BrokerError::OutcomeUnknown(
                "invalid broker response: expected a list of trades".into(),
            ));
        };
        // A login may have several accounts.
        let is_own = |row: &&Value| row["account"].as_str().is_none_or(|of| of == account);
        let mut fills: Vec<Fill> = rows.iter().filter(is_own).filter_map(parse_fill).collect();
        // Rows have no currency, so only the contract id distinguishes a US stock from a foreign
        // one with the same symbol.
        let symbols = fills.iter().filter(|it| it.instrument.is_tradable());
        let symbols: HashSet<String> = symbols.map(|fill| fill.symbol.clone()).collect();
        for symbol in symbols {
            let is_of_symbol = |fill: &Fill| fill.symbol == symbol && fill.instrument.is_tradable();
            let contract = match self.resolve_contract_id(&symbol).await {
                Err(BrokerError::Rejected(_)) => None,
                // IBKR omits delisted symbols permanently, and others temporarily.
                Err(BrokerError::OutcomeUnknown(_)) => {
                    fills.retain(|fill| {
                        !is_of_symbol(fill)
                            || fill.executed_at + CONTRACT_LOOKUP_RETRY_WINDOW_MS < now_ms()
                    });
                    None
                }
                found => Some(found?.to_string()),
            };
            for fill in fills.iter_mut().filter(|fill| is_of_symbol(fill)) {
                match &contract {
                    Some(contract) => fill.instrument.mark_if_different_listing(Some(contract)),
                    None => fill.instrument.is_different_listing = true,
                }
            }
        }
        Ok(fills)
    }
}

fn parse_fill(row: &Value) -> Option<Fill> {
    let text = |name: &str| row[name].as_str().filter(|text| !text.is_empty());
    let (id, symbol) = (base_execution_id(text("execution_id")?), text("symbol")?);
    let instrument = parse_instrument(row);
    Some(Fill {
        id: id.to_owned(),
        broker_order_id: parse_id(&row["order_id"]).unwrap_or_default(),
        client_id: text("order_ref").map(str::to_owned),
        executed_at: row["trade_time_r"].as_u64()?,
        symbol: match (instrument.asset_class, text("contract_description_2")) {
            (AssetClass::Stock, _) => symbol.replace(' ', "."),
            // An option's `symbol` is that of its underlying.
            (_, Some(contract)) => format!("{symbol} {contract}"),
            (_, None) => format!("{symbol} {}", text("sec_type")?),
        },
        instrument,
        side: Side::parse_any_broker_format(text("side")?)?,
        quantity: parse_decimal(&row["size"])?.abs(),
        price: parse_decimal(&row["price"])?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The row is the example of `/iserver/account/trades` in the Web API's OpenAPI document.
    #[test]
    fn option_fill_is_distinct_from_its_underlying() {
        let mut row = json!({
            "execution_id": "0000e0d5.6576fd38.01.01", "symbol": "AAPL", "side": "S", "size": 5.0, "price": "192.26",
            "trade_time_r": 1_702_317_649_000_u64, "order_ref": "Order123", "contract_description_1": "AAPL",
            "sec_type": "STK", "conid": 265_598, "order_id": 17_437_897_932_u64,
        });
        let stock = parse_fill(&row).unwrap();
        assert_eq!((&*stock.symbol, stock.side), ("AAPL", Side::Sell));
        assert_eq!(
            (&*stock.broker_order_id, stock.executed_at),
            ("17437897932", 1_702_317_649_000)
        );
        row["sec_type"] = json!("OPT");
        let option = parse_fill(&row).unwrap();
        assert_eq!(option.symbol, "AAPL OPT");
        assert!(stock.instrument.is_tradable() && !option.instrument.is_tradable());
    }
}

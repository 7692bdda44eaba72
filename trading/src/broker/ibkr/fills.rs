//! Fills from Interactive Brokers' trade list, which covers seven days and is not paginated.

use std::{collections::HashSet, time::Duration};

use tidings_trading_common::timestamp::now_ms;

use super::IbkrBroker;
use crate::{
    broker::BrokerError,
    fill::{Fill, FillPage},
};

/// Time for which the lookup of a fill's contract id is retried. After that, the fill is assumed
/// not to be in the US stock with its symbol.
const CONTRACT_LOOKUP_RETRY_WINDOW_MS: u64 = 24 * 3_600_000;

impl IbkrBroker {
    pub(super) async fn fetch_recent_fills(&self) -> Result<FillPage, BrokerError> {
        let trades = self.fetch_recent_trades(Duration::ZERO).await?;
        let mut fills = trades.fills.clone();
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
        Ok(FillPage {
            fills,
            unreadable: trades.unreadable.clone(),
            next_page_token: None,
        })
    }
}

//! Fetches fills and their fees, which are Schwab's transactions of type `TRADE`.

use serde_json::Value;

use super::{
    GUARANTEED_HISTORY_MS, MAX_ROWS_PER_RESPONSE, MIN_QUERY_SPAN_MS, SchwabBroker,
    format_query_time,
    transactions::{Transaction, parse_transactions},
};
use crate::{
    broker::{BrokerError, rate_limit::Permit},
    fees::BrokerCharge,
    fill::FillPage,
};

/// Initial time span of a request. Schwab allows up to a year.
const MAX_QUERY_SPAN_MS: u64 = 30 * 24 * 3_600_000;

impl SchwabBroker {
    /// Fetches the trades of the longest span starting at `from_ms` that fits in one response. Also
    /// returns the end of the span, unless it reaches the present. Both times are by the broker's
    /// clock.
    async fn fetch_trade_rows(
        &self,
        from_ms: u64,
    ) -> Result<(Vec<Value>, Option<u64>), BrokerError> {
        let account = self.resolve_account_path().await?;
        let end_ms = self.client.broker_clock.now_ms() + 1_000;
        let mut span_ms = end_ms.saturating_sub(from_ms).min(MAX_QUERY_SPAN_MS);
        loop {
            let to_ms = from_ms + span_ms;
            let span = format!(
                "startDate={}&endDate={}",
                format_query_time(from_ms),
                format_query_time(to_ms)
            );
            let path = format!("{account}/transactions?{span}&types=TRADE");
            let rows: Vec<Value> = match self.client.fetch(&path, Permit::Wait).await {
                Ok(rows) => rows,
                Err(BrokerError::Rejected(_))
                    if from_ms + GUARANTEED_HISTORY_MS < end_ms - 3_600_000 =>
                {
                    return Ok((Vec::new(), Some(end_ms - GUARANTEED_HISTORY_MS)));
                }
                Err(error) => return Err(error),
            };
            if rows.len() < MAX_ROWS_PER_RESPONSE || span_ms < 2 * MIN_QUERY_SPAN_MS {
                return Ok((rows, (to_ms < end_ms).then_some(to_ms)));
            }
            span_ms /= 2;
        }
    }

    pub(super) async fn fetch_fill_transactions_page(
        &self,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        let from_ms = page.and_then(|token| token.parse().ok());
        let (rows, next) = self.fetch_trade_rows(from_ms.unwrap_or(since_ms)).await?;
        let fills = parse_transactions(&rows, Transaction::to_fills);
        Ok(FillPage {
            unreadable: fills.unreadable_fills(),
            fills: fills.report_to(&self.unreadable_rows).concat(),
            next_page_token: next.map(|ms| ms.to_string()),
        })
    }

    /// Fetches the trade fees since the given time, as far back as Schwab reports them.
    pub(super) async fn fetch_charges(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        let (mut all, mut next) = (vec![], Some(self.client.broker_clock.to_broker_time(since)));
        while let Some(from_ms) = next {
            let rows;
            (rows, next) = self.fetch_trade_rows(from_ms).await?;
            all.extend(
                parse_transactions(&rows, Transaction::to_charge).report_to(&self.unreadable_rows),
            );
        }
        Ok(all)
    }
}

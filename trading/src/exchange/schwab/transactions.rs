//! PURE: Schwab's transactions: trades with itemized fees, and cash transfers.

use std::time::{Duration, SystemTime};

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    super::{
        account::{Account, Trade},
        fees::{FeeSchedule, finra_taf_fee, sec_section_31_fee},
        instrument::multiplier,
        query_time,
    },
    quirks::Quirks,
    render::{account_number, instrument, order_number, timestamp},
};
use crate::{http, json_fields::decimal_to_json, order_types::Side};

/// Maximum number of transactions in a response, as documented by Schwab.
const MAX_TRANSACTIONS: usize = 3_000;
/// Maximum date range of a query: one year, as documented by Schwab.
const MAX_DATE_RANGE: Duration = Duration::from_secs(366 * 24 * 3_600);
/// An account's transaction ids count from this value.
const TRANSACTION_ID_BASE: usize = 80_000_000_000;

pub(super) struct TransactionQuery {
    from: SystemTime,
    to: SystemTime,
    types: Vec<String>,
}

impl TransactionQuery {
    pub(super) fn parse(request: &http::HttpRequest) -> Result<Self, String> {
        let text = |name| {
            let text: Option<String> = request.query(name)?;
            text.ok_or_else(|| format!("{name} is required"))
        };
        let (from, to) = (
            query_time(&text("startDate")?)?,
            query_time(&text("endDate")?)?,
        );
        if to
            .duration_since(from)
            .is_ok_and(|range| range > MAX_DATE_RANGE)
        {
            return Err("the date range is longer than a year".into());
        }
        Ok(Self {
            from,
            to,
            types: text("types")?.split(',').map(str::to_owned).collect(),
        })
    }

    /// Returns the matching transactions. A trade appears only once its fees are known.
    pub(super) fn execute(
        &self,
        account: &Account,
        fee_schedule: &FeeSchedule,
        quirks: &Quirks,
        now: SystemTime,
    ) -> Value {
        let trades = account.trades.iter().enumerate().rev();
        let is_selected = |kind: &str, at| {
            let is_within = (self.from..=self.to).contains(&quirks.broker_time(at));
            is_within && self.types.iter().any(|it| it == kind)
        };
        let trades = trades.filter(|(_, it)| {
            is_selected("TRADE", it.executed_at)
                && fee_schedule.is_fee_reported(it.executed_at, now)
        });
        let trades = trades.filter_map(|(at, trade)| {
            trade_transaction(account, TRANSACTION_ID_BASE + at + 1, trade, quirks)
        });
        let deposits = account.deposits.iter().enumerate();
        let transfers = deposits.filter_map(|(index, (at, cash))| {
            let kind = if cash.is_sign_negative() {
                "ACH_DISBURSEMENT"
            } else {
                "ACH_RECEIPT"
            };
            is_selected(kind, *at).then(|| {
                let time = timestamp(quirks.broker_time(*at));
                json!({"activityId": TRANSACTION_ID_BASE - index, "time": time, "type": kind, "status": "VALID",
                       "netAmount": decimal_to_json(*cash), "transferItems": []})
            })
        });
        trades.chain(transfers).take(MAX_TRANSACTIONS).collect()
    }
}

fn trade_transaction(
    account: &Account,
    id: usize,
    trade: &Trade,
    quirks: &Quirks,
) -> Option<Value> {
    let order = account.order(trade.order_id)?;
    let value = trade.quantity * trade.price * multiplier(&order.symbol);
    let (signed, change, sold) = match order.side {
        Side::Buy => (trade.quantity, -value, Decimal::ZERO),
        Side::Sell => (-trade.quantity, value, trade.quantity),
    };
    let fees = [
        ("COMMISSION", Decimal::ZERO),
        ("SEC_FEE", sec_section_31_fee(sold * trade.price)),
        ("OPT_REG_FEE", Decimal::ZERO),
        ("TAF_FEE", finra_taf_fee(sold)),
    ];
    let fees = fees.map(|(kind, fee)| (kind, fee.round_dp(2)));
    let mut items: Vec<Value> = fees
        .iter()
        .map(|(kind, fee)| {
            let currency = json!({"assetType": "CURRENCY", "status": "ACTIVE", "symbol": "CURRENCY_USD",
                                  "description": "USD currency", "instrumentId": 1, "closingPrice": 0});
            json!({"instrument": currency, "amount": decimal_to_json(*fee), "cost": decimal_to_json(-fee), "feeType": kind})
        })
        .collect();
    items.push(json!({
        "instrument": instrument(&order.symbol),
        "amount": decimal_to_json(signed),
        "cost": decimal_to_json(change),
        "price": decimal_to_json(trade.price),
        "positionEffect": if sold.is_zero() { "OPENING" } else { "CLOSING" },
    }));
    let at = timestamp(quirks.broker_time(trade.executed_at));
    let paid: Decimal = fees.iter().map(|(_, fee)| fee).sum();
    Some(json!({
        "activityId": id,
        "time": at,
        "accountNumber": account_number(account),
        "type": "TRADE",
        "status": "VALID",
        "subAccount": "MARGIN",
        "tradeDate": at,
        "positionId": id,
        "orderId": order_number(account, order.id),
        "netAmount": decimal_to_json(change - paid),
        "transferItems": items,
    }))
}

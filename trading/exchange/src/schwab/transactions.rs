//! PURE: Schwab's transactions: trades with itemized fees, and cash transfers.

use std::time::{Duration, SystemTime};

use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{http, json_fields::decimal_to_json, order_types::Side};

use super::{
    super::{
        account::{Account, Trade},
        fees::{FeeChargeTimes, finra_taf_fee, sec_section_31_fee},
        instrument::contract_multiplier,
    },
    error::RequestError,
    quirks::LoginQuirks,
    render::{account_number, format_timestamp, instrument_json, schwab_order_id},
    required_query, required_query_time,
};

/// Maximum number of transactions in a response, as documented by Schwab.
const MAX_TRANSACTIONS: usize = 3_000;
/// Maximum date range of a query: one year, as documented by Schwab.
const MAX_DATE_RANGE: Duration = Duration::from_secs(366 * 24 * 3_600);
/// An account's transaction ids count from this value.
const TRANSACTION_ID_BASE: usize = 80_000_000_000;

pub(super) struct TransactionQuery {
    start_time: SystemTime,
    end_time: SystemTime,
    transaction_types: Vec<String>,
}

impl TransactionQuery {
    pub(super) fn parse(request: &http::HttpRequest) -> Result<Self, RequestError> {
        let (start_time, end_time) = (
            required_query_time(request, "startDate")?,
            required_query_time(request, "endDate")?,
        );
        if end_time
            .duration_since(start_time)
            .is_ok_and(|range| range > MAX_DATE_RANGE)
        {
            return Err(RequestError::Rule("the date range is longer than a year"));
        }
        Ok(Self {
            start_time,
            end_time,
            transaction_types: required_query(request, "types")?
                .split(',')
                .map(str::to_owned)
                .collect(),
        })
    }

    /// Returns the matching transactions. A trade appears only once its fees are known.
    pub(super) fn execute(
        &self,
        account: &Account,
        fee_schedule: &FeeChargeTimes,
        quirks: &LoginQuirks,
        now: SystemTime,
    ) -> Value {
        let trades = account.trades.iter().enumerate().rev();
        let is_selected = |kind: &str, at| {
            let is_within = (self.start_time..=self.end_time).contains(&quirks.to_broker_time(at));
            is_within && self.transaction_types.iter().any(|it| it == kind)
        };
        let trades = trades.filter(|(_, it)| {
            is_selected("TRADE", it.executed_at)
                && fee_schedule.is_fee_reported(it.executed_at, now)
        });
        let trades = trades.filter_map(|(at, trade)| {
            render_trade_transaction(account, TRANSACTION_ID_BASE + at + 1, trade, quirks)
        });
        let deposits = account.deposits.iter().enumerate();
        let transfers = deposits.filter_map(|(index, (at, cash))| {
            let kind = if cash.is_sign_negative() {
                "ACH_DISBURSEMENT"
            } else {
                "ACH_RECEIPT"
            };
            is_selected(kind, *at).then(|| {
                let time = format_timestamp(quirks.to_broker_time(*at));
                json!({"activityId": TRANSACTION_ID_BASE - index, "time": time, "type": kind, "status": "VALID",
                       "netAmount": decimal_to_json(*cash), "transferItems": []})
            })
        });
        trades.chain(transfers).take(MAX_TRANSACTIONS).collect()
    }
}

fn render_trade_transaction(
    account: &Account,
    id: usize,
    trade: &Trade,
    quirks: &LoginQuirks,
) -> Option<Value> {
    let order = account.find_order(trade.order_id)?;
    let value = trade.quantity * trade.price * contract_multiplier(&order.symbol);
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
        "instrument": instrument_json(&order.symbol),
        "amount": decimal_to_json(signed),
        "cost": decimal_to_json(change),
        "price": decimal_to_json(trade.price),
        "positionEffect": if sold.is_zero() { "OPENING" } else { "CLOSING" },
    }));
    let at = format_timestamp(quirks.to_broker_time(trade.executed_at));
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
        "orderId": schwab_order_id(account, order.id),
        "netAmount": decimal_to_json(change - paid),
        "transferItems": items,
    }))
}

//! PURE: transactions: the shares that were traded, and beside them each fee; transfers of cash.

use std::time::{Duration, SystemTime};

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    super::{
        account::{Account, Trade},
        fees::{Charging, activity, section_31},
        instrument::multiplier,
        moment,
    },
    quirks::Manners,
    render::{instrument, moment_of, number, order_number},
};
use crate::{http, json_fields::shown, order_types::Side};

/// "Maximum number of transactions in response is 3000. Maximum date range is 1 year."
const MOST: (usize, Duration) = (3_000, Duration::from_secs(366 * 24 * 3_600));
/// The first transaction of an account has the next number.
const FIRST: usize = 80_000_000_000;

pub(super) struct TransactionQuery {
    from: SystemTime,
    to: SystemTime,
    types: Vec<String>,
}

impl TransactionQuery {
    pub(super) fn read(asked: &http::HttpRequest) -> Result<Self, String> {
        let text = |name| {
            let text: Option<String> = asked.query(name)?;
            text.ok_or_else(|| format!("{name} is required"))
        };
        let (from, to) = (moment(&text("startDate")?)?, moment(&text("endDate")?)?);
        if to.duration_since(from).is_ok_and(|range| range > MOST.1) {
            return Err("the date range is longer than a year".into());
        }
        Ok(Self {
            from,
            to,
            types: text("types")?.split(',').map(str::to_owned).collect(),
        })
    }

    /// A trade is there once its fees are.
    pub(super) fn of(
        &self,
        account: &Account,
        charging: &Charging,
        manners: &Manners,
        now: SystemTime,
    ) -> Value {
        let trades = account.trades.iter().enumerate().rev();
        let is_meant = |kind: &str, at| {
            let is_within = (self.from..=self.to).contains(&manners.theirs(at));
            is_within && self.types.iter().any(|it| it == kind)
        };
        let trades =
            trades.filter(|(_, it)| is_meant("TRADE", it.at) && charging.knows(it.at, now));
        let trades = trades.filter_map(|(at, trade)| show(account, FIRST + at + 1, trade, manners));
        let deposits = account.deposits.iter().enumerate();
        let transfers = deposits.filter_map(|(index, (at, cash))| {
            let kind = if cash.is_sign_negative() {
                "ACH_DISBURSEMENT"
            } else {
                "ACH_RECEIPT"
            };
            is_meant(kind, *at).then(|| {
                let time = moment_of(manners.theirs(*at));
                json!({"activityId": FIRST - index, "time": time, "type": kind, "status": "VALID",
                       "netAmount": shown(*cash), "transferItems": []})
            })
        });
        trades.chain(transfers).take(MOST.0).collect()
    }
}

fn show(account: &Account, id: usize, trade: &Trade, manners: &Manners) -> Option<Value> {
    let order = account.order(trade.order)?;
    let value = trade.quantity * trade.price * multiplier(&order.symbol);
    let (signed, change, sold) = match order.side {
        Side::Buy => (trade.quantity, -value, Decimal::ZERO),
        Side::Sell => (-trade.quantity, value, trade.quantity),
    };
    let fees = [
        ("COMMISSION", Decimal::ZERO),
        ("SEC_FEE", section_31(sold * trade.price)),
        ("OPT_REG_FEE", Decimal::ZERO),
        ("TAF_FEE", activity(sold)),
    ];
    let fees = fees.map(|(kind, fee)| (kind, fee.round_dp(2)));
    let mut items: Vec<Value> = fees
        .iter()
        .map(|(kind, fee)| {
            let currency = json!({"assetType": "CURRENCY", "status": "ACTIVE", "symbol": "CURRENCY_USD",
                                  "description": "USD currency", "instrumentId": 1, "closingPrice": 0});
            json!({"instrument": currency, "amount": shown(*fee), "cost": shown(-fee), "feeType": kind})
        })
        .collect();
    items.push(json!({
        "instrument": instrument(&order.symbol),
        "amount": shown(signed),
        "cost": shown(change),
        "price": shown(trade.price),
        "positionEffect": if sold.is_zero() { "OPENING" } else { "CLOSING" },
    }));
    let at = moment_of(manners.theirs(trade.at));
    let paid: Decimal = fees.iter().map(|(_, fee)| fee).sum();
    Some(json!({
        "activityId": id,
        "time": at,
        "accountNumber": number(account),
        "type": "TRADE",
        "status": "VALID",
        "subAccount": "MARGIN",
        "tradeDate": at,
        "positionId": id,
        "orderId": order_number(account, order.id),
        "netAmount": shown(change - paid),
        "transferItems": items,
    }))
}

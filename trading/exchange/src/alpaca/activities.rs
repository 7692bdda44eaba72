//! PURE: Alpaca's account activities: fills, daily fees, and cash transfers.

use std::{collections::BTreeMap, time::SystemTime};

use rust_decimal::Decimal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidings_trading_common::{
    hours::to_new_york_time, http, order_types::Side, timestamp::format_rfc3339,
};
use time::{OffsetDateTime, Time};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, Trade},
        fees::{
            FeeChargeTimes, consolidated_audit_trail_fee, finra_taf_fee, round_up_to_cent,
            sec_section_31_fee,
        },
        order::Order,
        parse_query_time,
    },
    ApiError,
};

const MAX_PAGE_SIZE: usize = 100;
/// All activity types that Alpaca documents. Only FILL, FEE, CSD and CSW occur here.
const ACTIVITY_TYPES: &str = "FILL FEE CFEE TRANS MISC ACATC ACATS CGD CSD CSW DIV DIVCGL DIVCGS DIVFEE DIVFT DIVNRA DIVROC DIVTW \
    DIVTXEX INT INTNRA INTTW JNL JNLC JNLS MA NC OPASN OPCA OPCSH OPEXC OPEXP OPTRD PTC PTR REORG SPIN SPLIT FOPT";

pub(super) struct ActivityQuery {
    /// Activity types to return; `None` for all.
    activity_types: Option<Vec<String>>,
    created_after: Option<SystemTime>,
    created_before: Option<SystemTime>,
    page_size: usize,
    is_oldest_first: bool,
    /// Id of the last activity on the previous page.
    page_token: Option<String>,
}

/// An entry in the activity list.
struct Activity {
    /// Activity id, which is also the sort key: it starts with the New York time, or with the date
    /// for a fee.
    id: String,
    created_at: SystemTime,
    activity_type: &'static str,
    body: Value,
}

impl ActivityQuery {
    pub(super) fn parse(request: &http::HttpRequest, kind: &[&str]) -> Result<Self, ApiError> {
        let text = |name| request.query::<String>(name);
        let kinds = match kind {
            [] => text("activity_types")?,
            [kind] => Some((*kind).to_owned()),
            _ => return Err(ApiError::RouteNotFound),
        };
        let activity_types: Option<Vec<String>> =
            kinds.map(|kinds| kinds.split(',').map(str::to_owned).collect());
        let is_unknown = |kind: &&String| !ACTIVITY_TYPES.split(' ').any(|known| known == **kind);
        if let Some(kind) = activity_types.iter().flatten().find(is_unknown) {
            return Err(ApiError::UnknownActivityType(kind.clone()));
        }
        // A date without a time means midnight.
        let time = |text: String| match text.len() {
            10 => parse_query_time(&format!("{text}T00:00:00Z")),
            _ => parse_query_time(&text),
        };
        let page_size = request.query("page_size")?.unwrap_or(MAX_PAGE_SIZE);
        if !(1..=MAX_PAGE_SIZE).contains(&page_size) {
            return Err(ApiError::InvalidRequest(format!(
                "invalid page_size: {page_size}"
            )));
        }
        Ok(Self {
            activity_types,
            created_after: text("after")?.map(time).transpose()?,
            created_before: text("until")?.map(time).transpose()?,
            page_size,
            is_oldest_first: text("direction")?.as_deref() == Some("asc"),
            page_token: text("page_token")?,
        })
    }

    pub(super) fn execute(
        &self,
        account: &Account,
        fee_schedule: &FeeChargeTimes,
        now: SystemTime,
    ) -> Value {
        let mut all: Vec<Activity> = account
            .trades
            .iter()
            .filter_map(|trade| {
                Some(activity_for_fill(
                    account.find_order(trade.order_id)?,
                    trade,
                ))
            })
            .chain(build_daily_fee_activities(account, fee_schedule, now))
            .chain(
                account
                    .deposits
                    .iter()
                    .map(|(at, cash)| activity_for_transfer(*at, *cash)),
            )
            .filter(|activity| self.matches(activity))
            .collect();
        all.sort_by(|one, other| match self.is_oldest_first {
            true => one.id.cmp(&other.id),
            false => other.id.cmp(&one.id),
        });
        all.into_iter()
            .take(self.page_size)
            .map(|activity| activity.body)
            .collect()
    }

    fn matches(&self, activity: &Activity) -> bool {
        let kinds = self.activity_types.as_ref();
        let is_next = |page_token: &String| match self.is_oldest_first {
            true => activity.id > *page_token,
            false => activity.id < *page_token,
        };
        kinds.is_none_or(|kinds| kinds.iter().any(|kind| kind == activity.activity_type))
            && self
                .created_after
                .is_none_or(|after| activity.created_at > after)
            && self
                .created_before
                .is_none_or(|until| activity.created_at < until)
            && self.page_token.as_ref().is_none_or(is_next)
    }
}

/// Formats a New York time as the prefix of an activity id.
fn format_activity_id_timestamp(at: OffsetDateTime) -> String {
    let ((hour, minute, second, ms), date) = (at.time().as_hms_milli(), at.date());
    let (month, day) = (u8::from(date.month()), date.day());
    format!(
        "{:04}{month:02}{day:02}{hour:02}{minute:02}{second:02}{ms:03}",
        date.year()
    )
}

fn activity_for_fill(order: &Order, trade: &Trade) -> Activity {
    let left = order.quantity - trade.cumulative_quantity;
    let id = activity_id(to_new_york_time(trade.executed_at.into()), trade.id);
    let body = json!({
        "id": id,
        "activity_type": "FILL",
        "transaction_time": format_rfc3339(trade.executed_at),
        "type": if left.is_zero() { "fill" } else { "partial_fill" },
        "price": trade.price,
        "qty": trade.quantity,
        "side": order.side.name(),
        "symbol": order.symbol,
        "leaves_qty": left,
        "order_id": order.id,
        "cum_qty": trade.cumulative_quantity,
    });
    Activity {
        id,
        created_at: trade.executed_at,
        activity_type: "FILL",
        body,
    }
}

fn activity_for_transfer(at: SystemTime, cash: Decimal) -> Activity {
    let activity_type = if cash.is_sign_negative() {
        "CSW"
    } else {
        "CSD"
    };
    let midnight = to_new_york_time(at.into()).replace_time(Time::MIDNIGHT);
    let unique = OffsetDateTime::from(at)
        .unix_timestamp_nanos()
        .unsigned_abs();
    let id = activity_id(midnight, Uuid::from_u128(unique));
    let body = json!({
        "id": id,
        "activity_type": activity_type,
        "date": midnight.date().to_string(),
        "created_at": format_rfc3339(at),
        "net_amount": cash,
        "status": "executed",
    });
    Activity {
        id,
        created_at: at,
        activity_type,
        body,
    }
}

/// Totals of one day's trades, on which fees are based.
#[derive(Default)]
struct DailyTradeTotals {
    trade_count: usize,
    shares_traded: Decimal,
    sale_count: usize,
    shares_sold: Decimal,
    sale_proceeds: Decimal,
}

/// Returns the fees charged so far: one sum per day and fee type, "rounded up to the nearest
/// penny".
fn build_daily_fee_activities(
    account: &Account,
    fee_schedule: &FeeChargeTimes,
    now: SystemTime,
) -> Vec<Activity> {
    let mut days: BTreeMap<SystemTime, DailyTradeTotals> = BTreeMap::new();
    for trade in &account.trades {
        let day = days
            .entry(fee_schedule.daily_fee_booking_time(trade.executed_at))
            .or_default();
        day.trade_count += 1;
        day.shares_traded += trade.quantity;
        let order = account.find_order(trade.order_id);
        if order.is_some_and(|order| order.side == Side::Sell) {
            day.sale_count += 1;
            day.shares_sold += trade.quantity;
            day.sale_proceeds += trade.quantity * trade.price;
        }
    }
    let charged = days.into_iter().filter(|(at, _)| *at <= now);
    let all = charged.flat_map(|(at, day)| {
        let DailyTradeTotals {
            trade_count,
            shares_traded,
            sale_count,
            shares_sold,
            sale_proceeds,
        } = day;
        let kinds = [
            (
                "REG",
                sec_section_31_fee(sale_proceeds),
                format!("${sale_proceeds}"),
            ),
            (
                "TAF",
                finra_taf_fee(shares_sold),
                format!("{shares_sold} shares ({sale_count} trades)"),
            ),
            (
                "CAT",
                consolidated_audit_trail_fee(shares_traded),
                format!("{trade_count} trades"),
            ),
        ];
        kinds.map(|(kind, fee, base)| {
            build_fee_activity(account, at, kind, round_up_to_cent(fee), &base)
        })
    });
    all.flatten().collect()
}

fn build_fee_activity(
    account: &Account,
    at: SystemTime,
    kind: &str,
    fee: Decimal,
    base: &str,
) -> Option<Activity> {
    if fee.is_zero() {
        return None;
    }
    let midnight = to_new_york_time(at.into()).replace_time(Time::MIDNIGHT);
    // Derive the id from a hash, so that it is stable across requests.
    let digest = Sha256::digest(format!("{} {kind} {}", account.id, format_rfc3339(at)));
    let unique: [u8; 16] = std::array::from_fn(|at| digest[at]);
    let unique = uuid::Builder::from_random_bytes(unique).into_uuid();
    let (id, date) = (activity_id(midnight, unique), midnight.date().to_string());
    let number = &account.number;
    let body = json!({
        "id": id,
        "activity_type": "FEE",
        "activity_sub_type": kind,
        "date": date,
        "created_at": format_rfc3339(at),
        "net_amount": -fee,
        "description": format!("{kind} fee for proceed of {base} on {date} by {number}"),
        "status": "executed",
        "currency": "USD",
    });
    Some(Activity {
        id,
        created_at: at,
        activity_type: "FEE",
        body,
    })
}

fn activity_id(at: OffsetDateTime, unique: Uuid) -> String {
    format!("{}::{unique}", format_activity_id_timestamp(at))
}

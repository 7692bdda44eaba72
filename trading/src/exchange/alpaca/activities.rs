//! PURE: account activities: trades, what was charged for a day of them, and transfers of cash.

use std::{collections::BTreeMap, time::SystemTime};

use rust_decimal::Decimal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use time::{OffsetDateTime, Time};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, Trade},
        fees::{Charging, activity, audit_trail, section_31, up},
        moment,
        order::Order,
    },
    Failure,
};
use crate::{hours::in_new_york, http, order_types::Side, timestamp::written};

/// Most that one answer lists.
const MOST: usize = 100;
/// All kinds in the broker's documents. Only FILL, FEE, CSD and CSW happen here.
const KINDS: &str = "FILL FEE CFEE TRANS MISC ACATC ACATS CGD CSD CSW DIV DIVCGL DIVCGS DIVFEE DIVFT DIVNRA DIVROC DIVTW \
    DIVTXEX INT INTNRA INTTW JNL JNLC JNLS MA NC OPASN OPCA OPCSH OPEXC OPEXP OPTRD PTC PTR REORG SPIN SPLIT FOPT";

pub(super) struct ActivityQuery {
    /// None, if all are wanted.
    kinds: Option<Vec<String>>,
    after: Option<SystemTime>,
    until: Option<SystemTime>,
    size: usize,
    is_oldest_first: bool,
    /// The last one of the page before.
    last: Option<String>,
}

/// Something that happened.
struct Activity {
    /// By it they are in order: it begins with the time in New York, or with the day of a fee.
    id: String,
    created: SystemTime,
    kind: &'static str,
    shown: Value,
}

impl ActivityQuery {
    pub(super) fn read(asked: &http::HttpRequest, kind: &[&str]) -> Result<Self, Failure> {
        let text = |name| asked.query::<String>(name);
        let kinds = match kind {
            [] => text("activity_types")?,
            [kind] => Some((*kind).to_owned()),
            _ => return Err(Failure::NoRoute),
        };
        let kinds: Option<Vec<String>> =
            kinds.map(|kinds| kinds.split(',').map(str::to_owned).collect());
        let is_unknown = |kind: &&String| !KINDS.split(' ').any(|known| known == **kind);
        if let Some(kind) = kinds.iter().flatten().find(is_unknown) {
            return Err(Failure::NoActivity(kind.clone()));
        }
        // A day alone begins at midnight.
        let time = |text: String| match text.len() {
            10 => moment(&format!("{text}T00:00:00Z")),
            _ => moment(&text),
        };
        let size = asked.query("page_size")?.unwrap_or(MOST);
        if !(1..=MOST).contains(&size) {
            return Err(Failure::Wrong(format!("invalid page_size: {size}")));
        }
        Ok(Self {
            kinds,
            after: text("after")?.map(time).transpose()?,
            until: text("until")?.map(time).transpose()?,
            size,
            is_oldest_first: text("direction")?.as_deref() == Some("asc"),
            last: text("page_token")?,
        })
    }

    pub(super) fn of(&self, account: &Account, charging: &Charging, now: SystemTime) -> Value {
        let mut all: Vec<Activity> = account
            .trades
            .iter()
            .filter_map(|trade| Some(fill(account.order(trade.order)?, trade)))
            .chain(fees(account, charging, now))
            .chain(
                account
                    .deposits
                    .iter()
                    .map(|(at, cash)| transfer(*at, *cash)),
            )
            .filter(|activity| self.wants(activity))
            .collect();
        all.sort_by(|one, other| match self.is_oldest_first {
            true => one.id.cmp(&other.id),
            false => other.id.cmp(&one.id),
        });
        all.into_iter()
            .take(self.size)
            .map(|activity| activity.shown)
            .collect()
    }

    fn wants(&self, activity: &Activity) -> bool {
        let kinds = self.kinds.as_ref();
        let is_next = |last: &String| match self.is_oldest_first {
            true => activity.id > *last,
            false => activity.id < *last,
        };
        kinds.is_none_or(|kinds| kinds.iter().any(|kind| kind == activity.kind))
            && self.after.is_none_or(|after| activity.created > after)
            && self.until.is_none_or(|until| activity.created < until)
            && self.last.as_ref().is_none_or(is_next)
    }
}

/// The time in New York, as names of activities begin.
fn digits(at: OffsetDateTime) -> String {
    let ((hour, minute, second, ms), date) = (at.time().as_hms_milli(), at.date());
    let (month, day) = (u8::from(date.month()), date.day());
    format!(
        "{:04}{month:02}{day:02}{hour:02}{minute:02}{second:02}{ms:03}",
        date.year()
    )
}

fn fill(order: &Order, trade: &Trade) -> Activity {
    let left = order.quantity - trade.filled;
    let id = named(in_new_york(trade.at.into()), trade.id);
    let shown = json!({
        "id": id,
        "activity_type": "FILL",
        "transaction_time": written(trade.at),
        "type": if left.is_zero() { "fill" } else { "partial_fill" },
        "price": trade.price,
        "qty": trade.quantity,
        "side": order.side.name(),
        "symbol": order.symbol,
        "leaves_qty": left,
        "order_id": order.id,
        "cum_qty": trade.filled,
    });
    Activity {
        id,
        created: trade.at,
        kind: "FILL",
        shown,
    }
}

fn transfer(at: SystemTime, cash: Decimal) -> Activity {
    let kind = if cash.is_sign_negative() {
        "CSW"
    } else {
        "CSD"
    };
    let midnight = in_new_york(at.into()).replace_time(Time::MIDNIGHT);
    let unique = OffsetDateTime::from(at)
        .unix_timestamp_nanos()
        .unsigned_abs();
    let id = named(midnight, Uuid::from_u128(unique));
    let shown = json!({
        "id": id,
        "activity_type": kind,
        "date": midnight.date().to_string(),
        "created_at": written(at),
        "net_amount": cash,
        "status": "executed",
    });
    Activity {
        id,
        created: at,
        kind,
        shown,
    }
}

/// What is charged for the trades of a day.
#[derive(Default)]
struct Day {
    trades: usize,
    shares: Decimal,
    sales: usize,
    sold: Decimal,
    value: Decimal,
}

/// What was charged until now: for each day and kind one sum, "rounded up to the nearest penny".
fn fees(account: &Account, charging: &Charging, now: SystemTime) -> Vec<Activity> {
    let mut days: BTreeMap<SystemTime, Day> = BTreeMap::new();
    for trade in &account.trades {
        let day = days.entry(charging.evening(trade.at)).or_default();
        day.trades += 1;
        day.shares += trade.quantity;
        let order = account.order(trade.order);
        if order.is_some_and(|order| order.side == Side::Sell) {
            day.sales += 1;
            day.sold += trade.quantity;
            day.value += trade.quantity * trade.price;
        }
    }
    let charged = days.into_iter().filter(|(at, _)| *at <= now);
    let all = charged.flat_map(|(at, day)| {
        let Day {
            trades,
            shares,
            sales,
            sold,
            value,
        } = day;
        let kinds = [
            ("REG", section_31(value), format!("${value}")),
            (
                "TAF",
                activity(sold),
                format!("{sold} shares ({sales} trades)"),
            ),
            ("CAT", audit_trail(shares), format!("{trades} trades")),
        ];
        kinds.map(|(kind, fee, base)| charge(account, at, kind, up(fee), &base))
    });
    all.flatten().collect()
}

fn charge(
    account: &Account,
    at: SystemTime,
    kind: &str,
    fee: Decimal,
    base: &str,
) -> Option<Activity> {
    if fee.is_zero() {
        return None;
    }
    let midnight = in_new_york(at.into()).replace_time(Time::MIDNIGHT);
    // The same whenever it is asked for.
    let digest = Sha256::digest(format!("{} {kind} {}", account.id, written(at)));
    let unique: [u8; 16] = std::array::from_fn(|at| digest[at]);
    let unique = uuid::Builder::from_random_bytes(unique).into_uuid();
    let (id, date) = (named(midnight, unique), midnight.date().to_string());
    let number = &account.number;
    let shown = json!({
        "id": id,
        "activity_type": "FEE",
        "activity_sub_type": kind,
        "date": date,
        "created_at": written(at),
        "net_amount": -fee,
        "description": format!("{kind} fee for proceed of {base} on {date} by {number}"),
        "status": "executed",
        "currency": "USD",
    });
    Some(Activity {
        id,
        created: at,
        kind: "FEE",
        shown,
    })
}

fn named(at: OffsetDateTime, unique: Uuid) -> String {
    format!("{}::{unique}", digits(at))
}

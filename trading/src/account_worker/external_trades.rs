//! The log of an account's fills, and the external trades among them: those made in the broker's
//! own app, or by the broker after a margin call.
//!
//! | file | content |
//! |---|---|
//! | `elsewhere-NAME` | what external orders had filled when the account was first read |
//! | `elsewhere-NAME.all` | the external trades, in the order in which the user is notified |
//! | `fills-NAME.all` | all fills, own ones too |
//! | `fills-NAME` | the [`Cursor`] |
//!
//! A trade is identified by its order and that order's total after it. So the broker's record of
//! fills and its lists of orders can both report it, and it counts once. Files are written in the
//! order above: after a crash, a fill is read again and adds no second trade.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    fs, io,
    path::{Path, PathBuf},
};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::{
    files,
    fill::Fill,
    instrument::Instrument,
    ledger::{Trade, trading_day},
    order::{FillTotals, ListedOrder},
    order_types::Side,
    timestamp,
};

/// No broker keeps an order open for longer.
const ORDER_LIFETIME_MS: u64 = 181 * 24 * 3_600_000;
/// How far back the fills are read in a folder of a release that did not read them. Own orders from
/// before may be in the archive, and would be taken for external ones.
const UPGRADE_WINDOW_MS: u64 = 7 * 24 * 3_600_000;
/// The longest that any broker's fills are read again.
const MAX_OVERLAP_MS: u64 = 7 * 24 * 3_600_000;
/// See [`FillLog::add_orders`].
const MAX_DEFERRALS: u32 = 5;

/// A trade of an order that this program has not placed.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ExternalTrade {
    /// The broker's id of the order.
    #[serde(rename = "id")]
    pub(crate) order: String,
    pub(crate) symbol: String,
    #[serde(default)]
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    /// The order's total after this trade.
    pub(crate) filled: Decimal,
    pub(crate) at: u64,
}

impl ExternalTrade {
    pub(crate) fn trade_id(&self) -> String {
        format!("elsewhere:{}:{}", self.order, self.filled.normalize())
    }
}

/// An order's total before the log began.
#[derive(Debug, Deserialize, Serialize)]
struct BaselineTotals {
    filled: Decimal,
    cost: Decimal,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct FillCursor {
    /// Earlier fills belong to the baseline.
    since_ms: u64,
    /// All fills up to here are in the log, unless the broker lists them late.
    read_until_ms: u64,
    /// Number of external trades of which the user was notified.
    notified: usize,
}

/// The totals of an external order.
#[derive(Clone, Copy, Debug, Default)]
struct ExternalOrderTotals {
    /// In the baseline and the trades.
    reported: FillTotals,
    /// In the baseline and the fills.
    in_fills: Decimal,
}

#[derive(Debug)]
pub(super) struct FillLog {
    paths: FillLogPaths,
    /// None until the baseline is taken.
    cursor: Option<FillCursor>,
    /// By the broker's id of the order.
    totals: HashMap<String, ExternalOrderTotals>,
    baseline_orders: HashSet<String>,
    /// The times of the fills that the broker may list again, by their ids.
    recent: HashMap<String, u64>,
    unnotified: VecDeque<ExternalTrade>,
    /// When orders were last added in this run, and how often that was put off since.
    orders_added_ms: u64,
    deferrals: u32,
}

/// The files of a [`FillLog`]. Those that only grow can be read while it is in use.
#[derive(Clone, Debug)]
pub(super) struct FillLogPaths {
    baseline: PathBuf,
    trades: PathBuf,
    fills: PathBuf,
    cursor: PathBuf,
}

impl FillLogPaths {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            baseline: dir.join(format!("elsewhere-{account}")),
            trades: dir.join(format!("elsewhere-{account}.all")),
            fills: dir.join(format!("fills-{account}.all")),
            cursor: dir.join(format!("fills-{account}")),
        }
    }

    pub(super) fn external_trades(&self) -> io::Result<Vec<Trade>> {
        let (mut trades, mut ids) = (Vec::new(), HashSet::new());
        files::read_lines(&self.trades, |trade: ExternalTrade| {
            // Earlier releases wrote a trade again after a crash.
            if ids.insert(trade.trade_id()) {
                trades.push(Trade {
                    at: trade.at,
                    id: trade.trade_id(),
                    order: trade.order,
                    symbol: trade.symbol,
                    instrument: trade.instrument,
                    side: trade.side,
                    quantity: trade.quantity,
                    cost: trade.cost,
                    filled: trade.filled,
                    is_external: true,
                    ..Trade::default()
                });
            }
        })?;
        Ok(trades)
    }

    pub(super) fn read_fills(&self, visit: impl FnMut(Fill)) -> io::Result<()> {
        files::read_lines(&self.fills, visit)
    }
}

impl FillLog {
    pub(super) fn open(paths: FillLogPaths, now_ms: u64) -> io::Result<Self> {
        let mut log = Self {
            paths,
            cursor: None,
            totals: HashMap::new(),
            baseline_orders: HashSet::new(),
            recent: HashMap::new(),
            unnotified: VecDeque::new(),
            orders_added_ms: 0,
            deferrals: 0,
        };
        let Some(baseline) = files::read_if_exists(&log.paths.baseline)? else {
            return Ok(log);
        };
        let baseline: BTreeMap<String, BaselineTotals> =
            serde_json::from_slice(&baseline).unwrap_or_default();
        for (order, BaselineTotals { filled, cost }) in baseline {
            let reported = FillTotals {
                quantity: filled,
                cost,
            };
            let in_fills = filled;
            log.baseline_orders.insert(order.clone());
            log.totals
                .insert(order, ExternalOrderTotals { reported, in_fills });
        }
        let stored = files::read_if_exists(&log.paths.cursor)?;
        let cursor = match stored.and_then(|text| serde_json::from_slice(&text).ok()) {
            Some(cursor) => cursor,
            None => log.upgrade(now_ms)?,
        };
        log.load(cursor)?;
        Ok(log)
    }

    /// Earlier releases had no cursor. They wrote a trade once the user was notified, and the
    /// baseline with it.
    fn upgrade(&mut self, now_ms: u64) -> io::Result<FillCursor> {
        let written_ms = timestamp::to_ms(fs::metadata(&self.paths.baseline)?.modified()?);
        let since_ms = written_ms.clamp(now_ms.saturating_sub(UPGRADE_WINDOW_MS), now_ms);
        let mut notified = 0;
        files::read_lines(&self.paths.trades, |_: ExternalTrade| notified += 1)?;
        let cursor = FillCursor {
            since_ms,
            read_until_ms: since_ms,
            notified,
        };
        self.store(cursor)?;
        Ok(cursor)
    }

    fn load(&mut self, cursor: FillCursor) -> io::Result<()> {
        let mut count = 0;
        files::read_lines(&self.paths.trades, |trade: ExternalTrade| {
            if trade.at + ORDER_LIFETIME_MS > cursor.read_until_ms {
                let totals = self.totals.entry(trade.order.clone()).or_default();
                totals.add(&trade);
            }
            count += 1;
            if count > cursor.notified {
                self.unnotified.push_back(trade);
            }
        })?;
        self.paths.read_fills(|fill| {
            if let Some(totals) = self.totals.get_mut(&fill.order) {
                totals.in_fills += fill.quantity;
            }
            if fill.at + MAX_OVERLAP_MS >= cursor.read_until_ms {
                self.recent.insert(fill.id, fill.at);
            }
        })?;
        // Somebody may have moved the trades away.
        let notified = cursor.notified.min(count);
        self.cursor = Some(FillCursor { notified, ..cursor });
        Ok(())
    }

    /// Takes the baseline from the external orders that were listed after `since_ms`, unless there is one.
    pub(super) fn take_baseline(
        &mut self,
        orders: &[ListedOrder],
        since_ms: u64,
    ) -> io::Result<()> {
        if self.cursor.is_some() {
            return Ok(());
        }
        let reports = orders.iter().map(|order| &order.report);
        let earlier = reports.filter(|report| report.filled_at.is_none_or(|at| at < since_ms));
        let baseline = earlier
            .filter(|report| !report.filled.is_zero())
            .map(|report| {
                let (filled, cost) = (report.filled, report.cost);
                (&report.id, BaselineTotals { filled, cost })
            });
        let baseline = serde_json::to_vec(&baseline.collect::<BTreeMap<_, _>>())?;
        let cursor = FillCursor {
            since_ms,
            read_until_ms: since_ms,
            notified: 0,
        };
        files::write_atomic(&self.paths.cursor, &serde_json::to_vec(&cursor)?)?;
        files::write_atomic(&self.paths.baseline, &baseline)?;
        *self = Self::open(self.paths.clone(), since_ms)?;
        Ok(())
    }

    /// The time from which to read, at a broker that may list a fill so late. None before [`Self::begin`].
    pub(super) fn read_from(&self, overlap_ms: u64) -> Option<u64> {
        let cursor = self.cursor?;
        let overlap_ms = overlap_ms.min(MAX_OVERLAP_MS);
        let from_ms = cursor.read_until_ms.saturating_sub(overlap_ms);
        // Some brokers round times down to the second.
        Some(from_ms.max(cursor.since_ms / 1_000 * 1_000))
    }

    /// False also for a fill that is too old to be recognized if it was read before.
    pub(super) fn is_new(&self, fill: &Fill) -> bool {
        let is_recent = self
            .read_from(MAX_OVERLAP_MS)
            .is_some_and(|ms| fill.at >= ms);
        let is_earlier = self.cursor.is_some_and(|cursor| fill.at < cursor.since_ms);
        let is_in_baseline = is_earlier && self.baseline_orders.contains(&fill.order);
        is_recent && !is_in_baseline && !self.recent.contains_key(&fill.id)
    }

    /// Appends new fills, oldest first, each with whether its order is external.
    pub(super) fn add_fills(&mut self, fills: &[(Fill, bool)]) -> io::Result<()> {
        let mut changed: HashMap<&str, ExternalOrderTotals> = HashMap::new();
        let mut trades = Vec::new();
        for (fill, _) in fills.iter().filter(|(_, is_external)| *is_external) {
            let stored = || self.totals.get(&fill.order).copied().unwrap_or_default();
            let totals = changed.entry(&fill.order).or_insert_with(stored);
            totals.in_fills += fill.quantity;
            let quantity = totals.in_fills - totals.reported.quantity;
            if quantity > Decimal::ZERO {
                let trade = ExternalTrade {
                    order: fill.order.clone(),
                    symbol: fill.symbol.clone(),
                    instrument: fill.instrument.clone(),
                    side: fill.side,
                    quantity,
                    cost: quantity.saturating_mul(fill.price),
                    filled: totals.in_fills,
                    at: fill.at,
                };
                totals.add(&trade);
                trades.push(trade);
            }
        }
        self.add_trades(trades)?;
        files::append_lines(&self.paths.fills, fills.iter().map(|(fill, _)| fill))?;
        let changed = changed.into_iter();
        self.totals
            .extend(changed.map(|(order, totals)| (order.to_owned(), totals)));
        let ids = fills.iter().map(|(fill, _)| (fill.id.clone(), fill.at));
        self.recent.extend(ids);
        Ok(())
    }

    /// Appends what external orders have filled beyond their trades: a broker may show a fill in its
    /// order long before it lists it.
    ///
    /// An order shows only its total. So if the fills could not be read and that total may be of
    /// several days, this waits for a few more attempts.
    pub(super) fn add_orders(
        &mut self,
        orders: &[ListedOrder],
        now_ms: u64,
        were_fills_read: bool,
    ) -> io::Result<()> {
        let Some(cursor) = self.cursor else {
            return Ok(());
        };
        let is_from_today =
            trading_day(self.orders_added_ms.max(cursor.read_until_ms)) == trading_day(now_ms);
        if !were_fills_read && !is_from_today && self.deferrals < MAX_DEFERRALS {
            self.deferrals += 1;
            return Ok(());
        }
        (self.orders_added_ms, self.deferrals) = (now_ms, 0);
        let mut seen = HashSet::new();
        // An order that has just ended is in both lists, and the later one knows more.
        let orders = orders.iter().rev().filter(|it| seen.insert(&it.report.id));
        let trades = orders.filter(|order| !order.is_spread).filter_map(|order| {
            let report = &order.report;
            let totals = self.totals.get(&report.id).copied().unwrap_or_default();
            let side = order.known_side()?;
            (report.filled > totals.reported.quantity).then(|| ExternalTrade {
                order: report.id.clone(),
                symbol: order.symbol.clone(),
                instrument: order.instrument.clone(),
                side,
                quantity: report.filled - totals.reported.quantity,
                cost: report.cost.saturating_sub(totals.reported.cost),
                filled: report.filled,
                at: report.filled_at.unwrap_or(now_ms),
            })
        });
        let mut trades: Vec<ExternalTrade> = trades.collect();
        trades.sort_by_key(|trade| trade.at);
        self.add_trades(trades)
    }

    fn add_trades(&mut self, trades: Vec<ExternalTrade>) -> io::Result<()> {
        files::append_lines(&self.paths.trades, &trades)?;
        for trade in trades {
            let totals = self.totals.entry(trade.order.clone()).or_default();
            totals.add(&trade);
            self.unnotified.push_back(trade);
        }
        Ok(())
    }

    /// Records that all fills up to a time have been read.
    pub(super) fn advance(&mut self, read_until_ms: u64) -> io::Result<()> {
        let Some(cursor) = self.cursor.filter(|it| it.read_until_ms < read_until_ms) else {
            return Ok(());
        };
        self.store(FillCursor {
            read_until_ms,
            ..cursor
        })?;
        self.recent
            .retain(|_, at| *at + MAX_OVERLAP_MS >= read_until_ms);
        Ok(())
    }

    pub(super) fn next_unnotified(&self) -> Option<&ExternalTrade> {
        self.unnotified.front()
    }

    /// Records that the user was notified of [`Self::next_unnotified`].
    pub(super) fn mark_notified(&mut self) -> io::Result<()> {
        let Some((cursor, _)) = self.cursor.zip(self.unnotified.pop_front()) else {
            return Ok(());
        };
        let notified = cursor.notified + 1;
        self.store(FillCursor { notified, ..cursor })
    }

    fn store(&mut self, cursor: FillCursor) -> io::Result<()> {
        self.cursor = Some(cursor);
        files::write_atomic(&self.paths.cursor, &serde_json::to_vec(&cursor)?)
    }
}

impl ExternalOrderTotals {
    fn add(&mut self, trade: &ExternalTrade) {
        if trade.filled > self.reported.quantity {
            self.reported.quantity = trade.filled;
            self.reported.cost = self.reported.cost.saturating_add(trade.cost);
        }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "external-trade")
            .assert_round_trip::<ExternalTrade>()
            .assert_covers::<Instrument>();
        Samples::load("trader", "external-baseline").assert_round_trip::<BaselineTotals>();
        Samples::load("trader", "external-cursor").assert_round_trip::<FillCursor>();
    }
}

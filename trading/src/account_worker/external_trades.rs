//! Log of an account's fills, and of the external trades among them: those made in the broker's
//! app, or by the broker after a margin call.
//!
//! | file | content |
//! |---|---|
//! | `elsewhere-NAME` | baseline: fills of external orders when the account was first read |
//! | `elsewhere-NAME.all` | external trades, in notification order |
//! | `fills-NAME.all` | all fills, including our own |
//! | `fills-NAME` | the `FillCursor` |
//!
//! A trade is identified by its order and that order's cumulative quantity, so it counts once even
//! if both the fill list and the order list report it. Files are written in the order above: after
//! a crash, a fill is read again but adds no second trade.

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

/// Longest time for which any broker keeps an order open.
const ORDER_LIFETIME_MS: u64 = 181 * 24 * 3_600_000;
/// How far back fills are read after upgrading from a release that did not read them. Our own
/// earlier orders may be archived, and would be mistaken for external ones.
const UPGRADE_WINDOW_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum overlap by which a broker's fills are read again.
const MAX_OVERLAP_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of times that `FillLog::add_orders` waits for the fills to be read.
const MAX_DEFERRALS: u32 = 5;

/// Trade of an order that was placed outside the trader.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ExternalTrade {
    /// The broker's order id.
    #[serde(rename = "id")]
    pub(crate) order: String,
    pub(crate) symbol: String,
    #[serde(default)]
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    /// The order's cumulative quantity after this trade.
    pub(crate) filled: Decimal,
    pub(crate) at: u64,
}

impl ExternalTrade {
    pub(crate) fn trade_id(&self) -> String {
        format!("elsewhere:{}:{}", self.order, self.filled.normalize())
    }
}

/// An order's filled quantity and cost before the log began.
#[derive(Debug, Deserialize, Serialize)]
struct BaselineTotals {
    filled: Decimal,
    cost: Decimal,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct FillCursor {
    /// Start of the log. Earlier fills belong to the baseline.
    since_ms: u64,
    /// Watermark: all fills up to this time are in the log, unless the broker lists them late.
    read_until_ms: u64,
    /// Number of external trades that the user has been notified of.
    notified: usize,
}

/// Cumulative fills of an external order.
#[derive(Clone, Copy, Debug, Default)]
struct ExternalOrderTotals {
    /// Total of the baseline and the logged trades.
    reported: FillTotals,
    /// Quantity in the baseline and the logged fills.
    in_fills: Decimal,
}

#[derive(Debug)]
pub(super) struct FillLog {
    paths: FillLogPaths,
    /// `None` until the baseline is taken.
    cursor: Option<FillCursor>,
    /// Totals by broker order id.
    totals: HashMap<String, ExternalOrderTotals>,
    baseline_orders: HashSet<String>,
    /// Times of the fills that the broker may list again, by fill id, for deduplication.
    recent: HashMap<String, u64>,
    unnotified: VecDeque<ExternalTrade>,
    /// Time at which `add_orders` last ran in this process; `deferrals` counts its postponements
    /// since.
    orders_added_ms: u64,
    deferrals: u32,
}

/// File paths of a `FillLog`. The append-only files can be read while the log is in use.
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
            // Earlier releases could write a trade twice after a crash.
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

    /// Creates the cursor for files from an earlier release. Those wrote each trade, and the
    /// baseline, only after notifying the user.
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
        // The trades file may have been moved away.
        let notified = cursor.notified.min(count);
        self.cursor = Some(FillCursor { notified, ..cursor });
        Ok(())
    }

    /// Takes the baseline from the external orders listed after `since_ms`, unless one exists.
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

    /// Returns the time from which to read fills, given how late the broker may list one. Returns
    /// `None` until the baseline is taken.
    pub(super) fn read_from(&self, overlap_ms: u64) -> Option<u64> {
        let cursor = self.cursor?;
        let overlap_ms = overlap_ms.min(MAX_OVERLAP_MS);
        let from_ms = cursor.read_until_ms.saturating_sub(overlap_ms);
        // Some brokers round times down to the second.
        Some(from_ms.max(cursor.since_ms / 1_000 * 1_000))
    }

    /// Returns whether a fill is not in the log yet. Fills too old to deduplicate count as not new.
    pub(super) fn is_new(&self, fill: &Fill) -> bool {
        let is_recent = self
            .read_from(MAX_OVERLAP_MS)
            .is_some_and(|ms| fill.at >= ms);
        let is_earlier = self.cursor.is_some_and(|cursor| fill.at < cursor.since_ms);
        let is_in_baseline = is_earlier && self.baseline_orders.contains(&fill.order);
        is_recent && !is_in_baseline && !self.recent.contains_key(&fill.id)
    }

    /// Appends new fills, oldest first. Each is paired with whether its order is external.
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

    /// Appends trades for whatever external orders have filled beyond the logged trades. A broker
    /// may show a fill in the order long before it lists the fill itself.
    ///
    /// An order shows only its total. If the fills could not be read and that total may span
    /// several days, this is deferred for a few attempts.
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
        // An order that has just ended is in both lists, and the later entry is more current.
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

    /// Advances the watermark up to which all fills have been read.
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

    /// Records that the user was notified of the oldest unnotified trade.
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
    use tidings_test_support::golden::Samples;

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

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
use tidings_common::files;
use tidings_trading_common::{instrument::Instrument, order_types::Side, timestamp};

use crate::{
    book::SharesAt,
    fill::Fill,
    json_lines::{append_json_lines, read_json_lines},
    ledger::{Trade, new_york_date},
    order::{FillTotals, ListedOrder, OrderReport},
    restore::read_restore_time,
};

mod lost_orders;

pub(super) use lost_orders::LostOrder;
use lost_orders::LostOrders;

/// Longest time for which any broker keeps an order open.
const MAX_ORDER_LIFETIME_MS: u64 = 181 * 24 * 3_600_000;
/// How far back fills are read after upgrading from a release that did not read them. The trader's
/// own earlier orders may be archived, and would be mistaken for external ones.
const POST_UPGRADE_FILL_LOOKBACK_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum time before the cursor from which fills are read again, to catch those that the broker
/// lists late.
const MAX_LATE_FILL_LOOKBACK_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of times that `FillLog::add_trades_from_order_totals` is postponed because the
/// broker's fills could not be read.
const MAX_ORDER_TOTALS_SYNC_DEFERRALS: u32 = 5;

/// Number of external stock trades against which exits are judged. The oldest is forgotten first.
const MAX_STOCK_TRADES: usize = 10_000;

/// Trade of an order that was placed outside the trader, or that a restore has lost.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct ExternalTrade {
    /// The broker's order id.
    #[serde(rename = "id")]
    pub(crate) broker_order_id: String,
    pub(crate) symbol: String,
    #[serde(default)]
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    /// The order's cumulative quantity after this trade.
    #[serde(rename = "filled")]
    pub(crate) cumulative_quantity: Decimal,
    #[serde(rename = "at")]
    pub(crate) traded_at: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_order: Option<LostOrder>,
}

impl ExternalTrade {
    pub(crate) fn trade_id(&self) -> String {
        if let Some(order) = &self.lost_order {
            return format!("{}:{}", order.id, order.filled.normalize());
        }
        self.external_trade_id()
    }

    /// Returns the id that the trade has if another program placed its order.
    pub(crate) fn external_trade_id(&self) -> String {
        format!(
            "elsewhere:{}:{}",
            self.broker_order_id,
            self.cumulative_quantity.normalize()
        )
    }
}

/// Quantity and cost that an external order had already filled when the fill log began.
#[derive(Debug, Deserialize, Serialize)]
struct PreexistingFillTotals {
    #[serde(rename = "filled")]
    filled_quantity: Decimal,
    cost: Decimal,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct FillCursor {
    /// Time at which the fill log began. Earlier fills belong to the baseline and are not reported
    /// as trades.
    #[serde(rename = "since_ms")]
    log_start_ms: u64,
    /// Watermark: all fills up to this time are in the log, unless the broker lists them late.
    read_until_ms: u64,
    /// Number of external trades that the user has been notified of.
    #[serde(rename = "notified")]
    notified_trade_count: usize,
}

/// Cumulative fills of an external order.
#[derive(Clone, Copy, Debug, Default)]
struct ExternalOrderTotals {
    /// Quantity and cost filled before the log began, plus those of the logged external trades.
    logged_trade_totals: FillTotals,
    /// Quantity filled before the log began, plus that of the logged individual fills.
    logged_fill_quantity: Decimal,
}

#[derive(Debug)]
pub(super) struct FillLog {
    paths: FillLogPaths,
    /// Read and notification progress. `None` until `save_preexisting_fills` has started the log.
    cursor: Option<FillCursor>,
    /// Totals by broker order id.
    totals_by_order_id: HashMap<String, ExternalOrderTotals>,
    preexisting_order_ids: HashSet<String>,
    /// Times of the fills that the broker may list again, by fill id, for deduplication.
    recent_fill_time_by_id: HashMap<String, u64>,
    pub(super) unnotified_trades: VecDeque<ExternalTrade>,
    stock_trades: StockTrades,
    pub(super) lost_orders: LostOrders,
    /// Time at which `add_trades_from_order_totals` last ran in this process.
    /// `totals_sync_deferral_count` counts its postponements since.
    last_order_totals_sync_at: u64,
    totals_sync_deferral_count: u32,
}

/// The latest external trades of US stocks, with their symbols.
#[derive(Debug, Default)]
struct StockTrades(VecDeque<(String, SharesAt)>);

/// File paths of a `FillLog`. The append-only files can be read while the log is in use.
#[derive(Clone, Debug)]
pub(super) struct FillLogPaths {
    data_dir: PathBuf,
    preexisting_fills_file: PathBuf,
    trades_file: PathBuf,
    fills_file: PathBuf,
    cursor_file: PathBuf,
}

impl FillLogPaths {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            data_dir: dir.to_owned(),
            preexisting_fills_file: dir.join(format!("elsewhere-{account}")),
            trades_file: dir.join(format!("elsewhere-{account}.all")),
            fills_file: dir.join(format!("fills-{account}.all")),
            cursor_file: dir.join(format!("fills-{account}")),
        }
    }

    pub(super) fn read_external_trades(&self) -> io::Result<Vec<Trade>> {
        let (mut trades, mut ids) = (Vec::new(), HashSet::new());
        read_json_lines(&self.trades_file, |trade: ExternalTrade| {
            // Earlier releases could write a trade twice after a crash.
            if ids.insert(trade.trade_id()) {
                trades.push(Trade {
                    traded_at: trade.traded_at,
                    id: trade.trade_id(),
                    order_id: trade.broker_order_id,
                    symbol: trade.symbol,
                    instrument: trade.instrument,
                    side: trade.side,
                    quantity: trade.quantity,
                    cost: trade.cost,
                    cumulative_quantity: trade.cumulative_quantity,
                    is_from_external_order: true,
                    lost_order_id: trade.lost_order.map(|order| order.id),
                    ..Trade::default()
                });
            }
        })?;
        Ok(trades)
    }

    pub(super) fn read_fills(&self, visit: impl FnMut(Fill)) -> io::Result<()> {
        read_json_lines(&self.fills_file, visit)
    }
}

impl FillLog {
    pub(super) fn open(paths: FillLogPaths, now_ms: u64) -> io::Result<Self> {
        let lost_orders = LostOrders::new(read_restore_time(&paths.data_dir)?);
        let mut log = Self {
            paths,
            cursor: None,
            totals_by_order_id: HashMap::new(),
            preexisting_order_ids: HashSet::new(),
            recent_fill_time_by_id: HashMap::new(),
            unnotified_trades: VecDeque::new(),
            stock_trades: StockTrades::default(),
            lost_orders,
            last_order_totals_sync_at: 0,
            totals_sync_deferral_count: 0,
        };
        let Some(baseline) = files::read_if_exists(&log.paths.preexisting_fills_file)? else {
            return Ok(log);
        };
        let baseline: BTreeMap<String, PreexistingFillTotals> =
            serde_json::from_slice(&baseline).unwrap_or_default();
        for (
            order,
            PreexistingFillTotals {
                filled_quantity,
                cost,
            },
        ) in baseline
        {
            let logged_trade_totals = FillTotals {
                quantity: filled_quantity,
                cost,
            };
            let logged_fill_quantity = filled_quantity;
            log.preexisting_order_ids.insert(order.clone());
            log.totals_by_order_id.insert(
                order,
                ExternalOrderTotals {
                    logged_trade_totals,
                    logged_fill_quantity,
                },
            );
        }
        let stored = files::read_if_exists(&log.paths.cursor_file)?;
        let cursor = match stored.and_then(|text| serde_json::from_slice(&text).ok()) {
            Some(cursor) => cursor,
            None => log.create_cursor_for_legacy_files(now_ms)?,
        };
        log.load_trades_and_fills(cursor)?;
        Ok(log)
    }

    /// Creates the cursor for files from an earlier release. Those wrote each trade, and the
    /// baseline, only after notifying the user.
    fn create_cursor_for_legacy_files(&mut self, now_ms: u64) -> io::Result<FillCursor> {
        let written_ms =
            timestamp::to_unix_ms(fs::metadata(&self.paths.preexisting_fills_file)?.modified()?);
        let log_start_ms =
            written_ms.clamp(now_ms.saturating_sub(POST_UPGRADE_FILL_LOOKBACK_MS), now_ms);
        let mut notified_trade_count = 0;
        read_json_lines(&self.paths.trades_file, |_: ExternalTrade| {
            notified_trade_count += 1
        })?;
        let cursor = FillCursor {
            log_start_ms,
            read_until_ms: log_start_ms,
            notified_trade_count,
        };
        self.save_cursor(cursor)?;
        Ok(cursor)
    }

    fn load_trades_and_fills(&mut self, cursor: FillCursor) -> io::Result<()> {
        let mut count = 0;
        read_json_lines(&self.paths.trades_file, |trade: ExternalTrade| {
            if trade.traded_at + MAX_ORDER_LIFETIME_MS > cursor.read_until_ms {
                let totals = self
                    .totals_by_order_id
                    .entry(trade.broker_order_id.clone())
                    .or_default();
                totals.add_trade(&trade);
                self.lost_orders.record_trade(&trade);
                self.stock_trades.record(&trade);
            }
            count += 1;
            if count > cursor.notified_trade_count {
                self.unnotified_trades.push_back(trade);
            }
        })?;
        self.paths.read_fills(|fill| {
            if let Some(totals) = self.totals_by_order_id.get_mut(&fill.broker_order_id) {
                totals.logged_fill_quantity += fill.quantity;
            }
            if fill.executed_at + MAX_LATE_FILL_LOOKBACK_MS >= cursor.read_until_ms {
                self.recent_fill_time_by_id
                    .insert(fill.id, fill.executed_at);
            }
        })?;
        // The trades file may have been moved away.
        let notified_trade_count = cursor.notified_trade_count.min(count);
        self.cursor = Some(FillCursor {
            notified_trade_count,
            ..cursor
        });
        Ok(())
    }

    /// Starts the log at `log_start_ms` by saving what the external `orders` had filled before then
    /// as the baseline. Does nothing if the log has already started.
    pub(super) fn save_preexisting_fills(
        &mut self,
        orders: &[ListedOrder],
        log_start_ms: u64,
    ) -> io::Result<()> {
        if self.cursor.is_some() {
            return Ok(());
        }
        let reports = orders.iter().map(|order| &order.report);
        let earlier = reports.filter(|report| report.filled_at.is_none_or(|at| at < log_start_ms));
        let baseline = earlier
            .filter(|report| !report.filled_quantity.is_zero())
            .map(|report| {
                let (filled_quantity, cost) = (report.filled_quantity, report.filled_cost);
                (
                    &report.id,
                    PreexistingFillTotals {
                        filled_quantity,
                        cost,
                    },
                )
            });
        let baseline = serde_json::to_vec(&baseline.collect::<BTreeMap<_, _>>())?;
        let cursor = FillCursor {
            log_start_ms,
            read_until_ms: log_start_ms,
            notified_trade_count: 0,
        };
        files::write_atomic(&self.paths.cursor_file, &serde_json::to_vec(&cursor)?)?;
        files::write_atomic(&self.paths.preexisting_fills_file, &baseline)?;
        *self = Self::open(self.paths.clone(), log_start_ms)?;
        Ok(())
    }

    /// Returns the time from which to read fills, given how late the broker may list one. Returns
    /// `None` until the baseline is taken.
    pub(super) fn next_read_start_ms(&self, overlap_ms: u64) -> Option<u64> {
        let cursor = self.cursor?;
        let overlap_ms = overlap_ms.min(MAX_LATE_FILL_LOOKBACK_MS);
        let from_ms = cursor.read_until_ms.saturating_sub(overlap_ms);
        // Some brokers round times down to the second.
        Some(from_ms.max(cursor.log_start_ms / 1_000 * 1_000))
    }

    /// Returns whether a fill is not in the log yet. Fills too old to deduplicate count as not new.
    pub(super) fn is_new_fill(&self, fill: &Fill) -> bool {
        let is_recent = self
            .next_read_start_ms(MAX_LATE_FILL_LOOKBACK_MS)
            .is_some_and(|ms| fill.executed_at >= ms);
        let is_earlier = self
            .cursor
            .is_some_and(|cursor| fill.executed_at < cursor.log_start_ms);
        let is_in_baseline =
            is_earlier && self.preexisting_order_ids.contains(&fill.broker_order_id);
        is_recent && !is_in_baseline && !self.recent_fill_time_by_id.contains_key(&fill.id)
    }

    /// Returns whether an order shows more fills than its logged trades and the baseline.
    pub(super) fn has_unlogged_fills(&self, report: &OrderReport) -> bool {
        let logged = self
            .totals_by_order_id
            .get(&report.id)
            .copied()
            .unwrap_or_default();
        report.filled_quantity > logged.logged_trade_totals.quantity
    }

    /// Notes in the report of an own order which of its fills are logged as external trades.
    pub(super) fn mark_external_fills(&self, report: &mut OrderReport) {
        let totals = self.totals_by_order_id.get(&report.id);
        let totals = totals.filter(|_| !self.preexisting_order_ids.contains(&report.id));
        report.externally_announced = totals.map(|it| match it.logged_trade_totals {
            // The two costs may differ by rounding, which is no correction.
            logged if logged.quantity >= report.filled_quantity => report.fill_totals(),
            logged => logged,
        });
        for leg in &mut report.exit_legs {
            self.mark_external_fills(leg);
        }
    }

    /// Appends new fills, oldest first. Each is paired with whether its order is external.
    pub(super) fn add_fills(&mut self, fills: &[(Fill, bool)]) -> io::Result<()> {
        let mut changed: HashMap<&str, ExternalOrderTotals> = HashMap::new();
        let mut trades = Vec::new();
        for (fill, _) in fills.iter().filter(|(_, is_external)| *is_external) {
            let stored = || {
                self.totals_by_order_id
                    .get(&fill.broker_order_id)
                    .copied()
                    .unwrap_or_default()
            };
            let totals = changed.entry(&fill.broker_order_id).or_insert_with(stored);
            totals.logged_fill_quantity += fill.quantity;
            let quantity = totals.logged_fill_quantity - totals.logged_trade_totals.quantity;
            if quantity > Decimal::ZERO {
                let trade = ExternalTrade {
                    broker_order_id: fill.broker_order_id.clone(),
                    symbol: fill.symbol.clone(),
                    instrument: fill.instrument.clone(),
                    side: fill.side,
                    quantity,
                    cost: quantity.saturating_mul(fill.price),
                    cumulative_quantity: totals.logged_fill_quantity,
                    traded_at: fill.executed_at,
                    lost_order: None,
                };
                totals.add_trade(&trade);
                trades.push(trade);
            }
        }
        self.add_trades(trades)?;
        append_json_lines(&self.paths.fills_file, fills.iter().map(|(fill, _)| fill))?;
        let changed = changed.into_iter();
        self.totals_by_order_id
            .extend(changed.map(|(order, totals)| (order.to_owned(), totals)));
        let ids = fills
            .iter()
            .map(|(fill, _)| (fill.id.clone(), fill.executed_at));
        self.recent_fill_time_by_id.extend(ids);
        Ok(())
    }

    /// Appends a trade for each external order whose filled total exceeds its logged trades. A
    /// broker may show a fill in the order long before it lists the fill itself.
    ///
    /// An order shows only its total. If the fills could not be read and that total may span
    /// several days, the call is postponed for a few attempts.
    pub(super) fn add_trades_from_order_totals(
        &mut self,
        orders: &[ListedOrder],
        now_ms: u64,
        were_fills_read: bool,
    ) -> io::Result<()> {
        let Some(cursor) = self.cursor else {
            return Ok(());
        };
        let is_from_today = new_york_date(self.last_order_totals_sync_at.max(cursor.read_until_ms))
            == new_york_date(now_ms);
        if !were_fills_read
            && !is_from_today
            && self.totals_sync_deferral_count < MAX_ORDER_TOTALS_SYNC_DEFERRALS
        {
            self.totals_sync_deferral_count += 1;
            return Ok(());
        }
        (
            self.last_order_totals_sync_at,
            self.totals_sync_deferral_count,
        ) = (now_ms, 0);
        let mut seen = HashSet::new();
        // An order that has just ended is in both lists, and the later entry is more current.
        let orders = orders.iter().rev().filter(|it| seen.insert(&it.report.id));
        let trades = orders
            .filter(|order| !order.is_multi_instrument)
            .filter_map(|order| {
                let report = &order.report;
                let totals = self
                    .totals_by_order_id
                    .get(&report.id)
                    .copied()
                    .unwrap_or_default();
                let side = order.parsed_side()?;
                (report.filled_quantity > totals.logged_trade_totals.quantity).then(|| {
                    ExternalTrade {
                        broker_order_id: report.id.clone(),
                        symbol: order.symbol.clone(),
                        instrument: order.instrument.clone(),
                        side,
                        quantity: report.filled_quantity - totals.logged_trade_totals.quantity,
                        cost: report
                            .filled_cost
                            .saturating_sub(totals.logged_trade_totals.cost),
                        cumulative_quantity: report.filled_quantity,
                        traded_at: report.filled_at.unwrap_or(now_ms),
                        lost_order: None,
                    }
                })
            });
        let mut trades: Vec<ExternalTrade> = trades.collect();
        trades.sort_by_key(|trade| trade.traded_at);
        self.add_trades(trades)
    }

    fn add_trades(&mut self, trades: Vec<ExternalTrade>) -> io::Result<()> {
        let trades = self.lost_orders.identify(trades);
        append_json_lines(&self.paths.trades_file, &trades)?;
        for trade in trades {
            self.stock_trades.record(&trade);
            self.lost_orders.record_trade(&trade);
            let totals = self
                .totals_by_order_id
                .entry(trade.broker_order_id.clone())
                .or_default();
            totals.add_trade(&trade);
            self.unnotified_trades.push_back(trade);
        }
        Ok(())
    }

    /// Advances the watermark up to which all fills have been read.
    pub(super) fn advance_cursor(&mut self, read_until_ms: u64) -> io::Result<()> {
        let Some(cursor) = self.cursor.filter(|it| it.read_until_ms < read_until_ms) else {
            return Ok(());
        };
        self.save_cursor(FillCursor {
            read_until_ms,
            ..cursor
        })?;
        self.recent_fill_time_by_id
            .retain(|_, at| *at + MAX_LATE_FILL_LOOKBACK_MS >= read_until_ms);
        Ok(())
    }

    pub(super) fn stock_trades_by_symbol(&self) -> HashMap<String, Vec<SharesAt>> {
        let mut all: HashMap<_, Vec<_>> = HashMap::new();
        for (symbol, trade) in &self.stock_trades.0 {
            all.entry(symbol.clone()).or_default().push(*trade);
        }
        all
    }

    pub(super) fn next_unnotified_trade(&self) -> Option<&ExternalTrade> {
        self.unnotified_trades.front()
    }

    /// Records that the user was notified of the oldest unnotified trade.
    pub(super) fn mark_oldest_trade_notified(&mut self) -> io::Result<()> {
        let Some((cursor, _)) = self.cursor.zip(self.unnotified_trades.pop_front()) else {
            return Ok(());
        };
        let notified_trade_count = cursor.notified_trade_count + 1;
        self.save_cursor(FillCursor {
            notified_trade_count,
            ..cursor
        })
    }

    fn save_cursor(&mut self, cursor: FillCursor) -> io::Result<()> {
        self.cursor = Some(cursor);
        files::write_atomic(&self.paths.cursor_file, &serde_json::to_vec(&cursor)?)
    }
}

impl StockTrades {
    fn record(&mut self, trade: &ExternalTrade) {
        if !trade.instrument.is_tradable() {
            return;
        }
        if self.0.len() == MAX_STOCK_TRADES {
            self.0.pop_front();
        }
        let shares = SharesAt {
            quantity: -trade.quantity * trade.side.sign_of_position_to_close(),
            at: trade.traded_at,
        };
        self.0.push_back((trade.symbol.clone(), shares));
    }
}

impl ExternalOrderTotals {
    fn add_trade(&mut self, trade: &ExternalTrade) {
        if trade.cumulative_quantity > self.logged_trade_totals.quantity {
            self.logged_trade_totals.quantity = trade.cumulative_quantity;
            self.logged_trade_totals.cost =
                self.logged_trade_totals.cost.saturating_add(trade.cost);
        }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "external-trade")
            .assert_round_trip::<ExternalTrade>()
            .assert_covers_fields_and_variants::<Instrument>();
        GoldenSamples::load("trader", "external-baseline")
            .assert_round_trip::<PreexistingFillTotals>();
        GoldenSamples::load("trader", "external-cursor").assert_round_trip::<FillCursor>();
    }
}

//! Foreign trades, made elsewhere: in the broker's own app, or by the broker itself for want of a
//! margin.
//!
//! What was told is kept in a file, so that each is told once, also after a restart.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Desk, files, lock, now_ms};
use crate::{
    book::Book,
    fees::Fee,
    instrument::Instrument,
    ledger::Trade,
    order::{Listed, State},
    order_types::Side,
};

/// A broker lists the orders of the last day; longer nothing has to be remembered, in ms.
const KEPT: u64 = 7 * 24 * 3_600_000;

/// A trade that was not made here.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Foreign {
    /// The broker's name for the order.
    pub(crate) id: String,
    pub(crate) symbol: String,
    #[serde(default)]
    pub(crate) instrument: Instrument,
    pub(crate) side: Side,
    pub(crate) quantity: Decimal,
    pub(crate) cost: Decimal,
    /// Of the order, in all.
    pub(crate) filled: Decimal,
    pub(crate) at: u64,
}

impl Foreign {
    /// The same whenever it is told.
    pub(crate) fn trade_id(&self) -> String {
        format!("elsewhere:{}:{}", self.id, self.filled.normalize())
    }
}

/// How much of an order was told.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
struct ToldFills {
    at: u64,
    filled: Decimal,
    cost: Decimal,
}

#[derive(Debug, Default)]
struct Trades {
    /// By the broker's name for the order; none, before the first look.
    told: Option<BTreeMap<String, ToldFills>>,
    waiting: VecDeque<Foreign>,
    /// What the first list of open orders had, until there is one of those that have ended.
    first: Vec<Listed>,
}

#[derive(Debug)]
pub(super) struct Foreigners {
    path: PathBuf,
    state: Mutex<Trades>,
    is_new: Notify,
    /// Has all that were told, a line for each.
    all: PathBuf,
}

impl Foreigners {
    pub(super) fn open(folder: &Path, account: &str) -> Self {
        let path = folder.join(format!("elsewhere-{account}"));
        let told = files::read(&path).ok().flatten();
        let told = told.and_then(|text| serde_json::from_slice(&text).ok());
        Self {
            path,
            state: Mutex::new(Trades {
                told,
                waiting: VecDeque::new(),
                first: vec![],
            }),
            is_new: Notify::new(),
            all: folder.join(format!("elsewhere-{account}.all")),
        }
    }

    /// Takes in orders that are none of ours, open ones or those that have ended. What is in the first list of each
    /// was there before.
    fn see(&self, strange: &[Listed], is_open: bool, now: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        let is_first = state.told.is_none();
        if is_first && is_open {
            state.first = strange.to_vec();
            return Ok(());
        }
        let first = std::mem::take(&mut state.first);
        let told = state.told.clone().unwrap_or_default();
        let mut new = Vec::new();
        for order in first.iter().chain(strange) {
            let view = &order.view;
            if state.waiting.iter().any(|it| it.id == view.id) {
                // What was traded before comes first.
                continue;
            }
            let told = told.get(&view.id);
            let (filled, cost) = told.map_or((Decimal::ZERO, Decimal::ZERO), |told| {
                (told.filled, told.cost)
            });
            if view.filled > filled {
                new.push(Foreign {
                    id: view.id.clone(),
                    symbol: order.symbol.clone(),
                    instrument: order.instrument.clone(),
                    side: order.known_side().unwrap_or(Side::Sell),
                    quantity: view.filled - filled,
                    cost: view.cost - cost,
                    filled: view.filled,
                    at: now,
                });
            }
        }
        if is_first {
            let all = new.iter().map(|it| (it.id.clone(), ToldFills::of(it)));
            let all: BTreeMap<String, ToldFills> = all.collect();
            files::write(&self.path, &serde_json::to_vec(&all)?)?;
            state.told = Some(all);
        } else if !new.is_empty() {
            state.waiting.extend(new);
            drop(state);
            self.is_new.notify_one();
        }
        Ok(())
    }

    fn is_told(&self, trade: &Foreign) -> io::Result<()> {
        let mut state = lock(&self.state);
        let mut told = state.told.clone().unwrap_or_default();
        let before = told.get(&trade.id).map_or(Decimal::ZERO, |told| told.cost);
        let mut now = ToldFills::of(trade);
        now.cost += before;
        told.insert(trade.id.clone(), now);
        told.retain(|_, it| it.at + KEPT > trade.at);
        let line = serde_json::to_vec(trade)?;
        let noted = files::append_line(&self.all, line);
        let kept = files::write(&self.path, &serde_json::to_vec(&told)?);
        // Until the next start it is known all the same.
        state.told = Some(told);
        state.waiting.retain(|it| it != trade);
        noted.and(kept)
    }

    /// All that were told.
    fn all(&self) -> io::Result<Vec<Foreign>> {
        let mut all: Vec<Foreign> = files::read_lines(&self.all)?;
        // Whoever died before noting that it was told has told it again.
        let mut known = std::collections::HashSet::new();
        all.retain(|trade| known.insert((trade.id.clone(), trade.filled.normalize())));
        Ok(all)
    }
}

impl ToldFills {
    fn of(trade: &Foreign) -> Self {
        Self {
            at: trade.at,
            filled: trade.filled,
            cost: trade.cost,
        }
    }
}

/// What of a list was certainly not sent from here.
fn strange(book: &Book, listed: &[Listed]) -> Vec<Listed> {
    let is_named = |name: &str| {
        let name = name.split('/').next().unwrap_or_default();
        !name.is_empty() && book.order(name).is_some()
    };
    let mut ours = book.taken();
    let named = listed.iter().filter(|it| is_named(&it.name));
    ours.extend(named.map(|it| it.view.id.clone()));
    // What has replaced one of ours in the broker's own app is ours, and what it has replaced.
    loop {
        let pairs = listed
            .iter()
            .filter_map(|it| Some((&it.view.id, it.replaces.as_ref()?)));
        let halves = pairs.filter(|(new, old)| ours.contains(*new) != ours.contains(*old));
        let missing: Vec<String> = halves
            .flat_map(|(new, old)| [new.clone(), old.clone()])
            .collect();
        if missing.is_empty() {
            break;
        }
        ours.extend(missing);
    }
    // The broker may have such an order without our knowing its name.
    let may_be_ours = |listed: &Listed| {
        let mut unknown = book.orders().filter(|order| {
            let is_pair = order.wish.or_stop.is_some();
            let has_exits = order.has_exits() && (is_pair || !order.filled.is_zero());
            let seen = order.seen.as_ref();
            let has_seen = seen.is_some_and(|seen| !seen.legs.is_empty());
            matches!(order.state, State::Unknown | State::AskPerson) || has_exits && !has_seen
        });
        listed.instrument.is_tradable() && unknown.any(|order| order.wish.symbol == listed.symbol)
    };
    let strange = listed
        .iter()
        .filter(|it| !ours.contains(&it.view.id) && !may_be_ours(it));
    strange.cloned().collect()
}

impl Desk {
    /// Looks for trades that were made elsewhere in lists of orders.
    pub(super) fn look_elsewhere(&self, listed: &[Listed], is_open: bool) {
        let strange = strange(&self.book(), listed);
        if let Err(error) = self.foreigners.see(&strange, is_open, now_ms()) {
            self.says(&format!("trades from elsewhere cannot be kept: {error}"));
        }
    }

    /// A trade from elsewhere that its owner is to be told.
    pub(crate) async fn next_foreign(&self) -> Foreign {
        loop {
            let next = lock(&self.foreigners.state).waiting.front().cloned();
            match next {
                Some(trade) => return trade,
                None => self.foreigners.is_new.notified().await,
            }
        }
    }

    /// All trades from elsewhere that its owner was told, for the books.
    pub(crate) fn foreign_trades(&self) -> io::Result<Vec<Trade>> {
        let all = self.foreigners.all()?.into_iter().map(|it| Trade {
            at: it.at,
            id: it.trade_id(),
            order: it.id,
            symbol: it.symbol,
            instrument: it.instrument,
            side: it.side,
            quantity: it.quantity,
            cost: it.cost,
            filled: it.filled,
            elsewhere: true,
            fee: Fee::Unknown,
        });
        Ok(all.collect())
    }

    /// Its owner was told.
    pub(crate) fn told_foreign(&self, trade: &Foreign) {
        self.fees.has_traded();
        if let Err(error) = self.foreigners.is_told(trade) {
            self.says(&format!("trades from elsewhere may be told twice: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::View;

    fn listed(id: &str, filled: i64) -> Listed {
        Listed {
            symbol: "AAPL".into(),
            side: "SELL".into(),
            view: View {
                id: id.into(),
                filled: filled.into(),
                cost: (filled * 150).into(),
                ..View::default()
            },
            ..Listed::default()
        }
    }

    #[test]
    fn each_trade_is_told_once_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Foreigners::open(folder.path(), "ann");
        let next = |it: &Foreigners| lock(&it.state).waiting.front().cloned();
        let trades = open();
        // It was made before anybody looked.
        trades.see(&[listed("part", 2)], true, 1).unwrap();
        trades.see(&[listed("old", 5)], false, 1).unwrap();
        assert_eq!(next(&trades), None);
        let part = [listed("part", 2), listed("old", 5), listed("new", 4)];
        trades.see(&part, true, 2).unwrap();
        trades.see(&part, false, 3).unwrap();
        let first = next(&trades).unwrap();
        assert_eq!((first.quantity, first.side), (4.into(), Side::Sell));
        // It dies before that was told.
        let trades = open();
        trades.see(&part, false, 4).unwrap();
        let first = next(&trades).unwrap();
        trades.is_told(&first).unwrap();
        assert_eq!(next(&trades), None);
        let trades = open();
        trades
            .see(&[listed("old", 5), listed("new", 10)], false, 5)
            .unwrap();
        let rest = next(&trades).unwrap();
        assert_eq!(rest.quantity, 6.into());
        assert_eq!(rest.cost, 900.into());
        assert_eq!(rest.filled, 10.into());
        trades.is_told(&rest).unwrap();
        trades.see(&[listed("new", 10)], false, 6).unwrap();
        assert_eq!(next(&open()), None);
        let all = open().all().unwrap();
        let all: Vec<Decimal> = all.iter().map(|trade| trade.quantity).collect();
        assert_eq!(all, [4.into(), 6.into()]);
    }
}

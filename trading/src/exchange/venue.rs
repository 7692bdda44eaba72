//! The trading floor: all accounts and prices, and the time that moves them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant, SystemTime},
};

use fastrand::Rng;
use rust_decimal::Decimal;
use tokio::sync::broadcast::{Receiver, Sender, error::RecvError};

use super::{
    Settings,
    account::{Account, Happened},
    alpaca::oauth::TOKEN_PREFIX,
    consent::{Codes, Login},
    faults::Faults,
    ibkr,
    market::Market,
    schwab,
};
use crate::locks::lock;

/// How often prices move and orders are filled.
const STEP: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);
/// What happened and was not yet sent; a stream that is further behind misses some.
const BEHIND: usize = 1000;

pub(super) struct Floor(Mutex<State>);

pub(super) struct State {
    settings: Settings,
    pub(super) market: Market,
    members: BTreeMap<String, Member>,
    pub(super) codes: Codes,
    /// The access tokens of Alpaca's OAuth logins.
    pub(super) alpaca_tokens: BTreeMap<String, Login>,
    pub(super) schwab: schwab::Logins,
    pub(super) ibkr: ibkr::Sessions,
}

/// An account, and how its owner is dealt with.
pub(super) struct Member {
    secret: String,
    pub(super) account: Account,
    pub(super) faults: Faults,
    pub(super) updates: Sender<Happened>,
    /// The requests of the last minute.
    asked: VecDeque<Instant>,
}

/// How many requests an account may still make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Room {
    pub(super) limit: u32,
    pub(super) left: u32,
    /// When there is more.
    pub(super) more_at: SystemTime,
    pub(super) is_over: bool,
}

impl Floor {
    pub(super) fn new(settings: Settings) -> Self {
        Self(Mutex::new(State {
            market: Market::new(settings.seed),
            settings,
            members: BTreeMap::new(),
            codes: Codes::default(),
            alpaca_tokens: BTreeMap::new(),
            schwab: schwab::Logins::default(),
            ibkr: ibkr::Sessions::default(),
        }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Lets time pass.
    pub(super) async fn run(&self) {
        let mut steps = tokio::time::interval(STEP);
        loop {
            steps.tick().await;
            let now = SystemTime::now();
            let State {
                market, members, ..
            } = &mut *self.lock();
            let is_open = market.hours.opens(now.into()).is_none();
            market.step();
            for member in members.values_mut() {
                if is_open {
                    member.account.trade(|symbol| market.quote(symbol), now);
                }
                member.tell();
            }
        }
    }
}

impl State {
    /// The account of this key, opened by whoever names it first; none if the secret is another.
    pub(super) fn enter(&mut self, key: &str, secret: &str) -> Option<(&mut Market, &mut Member)> {
        let member = self
            .members
            .entry(key.to_owned())
            .or_insert_with(|| Member {
                secret: secret.to_owned(),
                account: Account::new(
                    number(key),
                    self.settings.cash,
                    Rng::new(),
                    SystemTime::now(),
                ),
                faults: Faults::default(),
                updates: Sender::new(BEHIND),
                asked: VecDeque::new(),
            });
        (member.secret == secret).then_some((&mut self.market, member))
    }

    /// Replaces an access token by the key and the secret that it stands for; none, if it was revoked.
    pub(super) fn resolve(&self, login: Login) -> Option<Login> {
        match login.0.starts_with(TOKEN_PREFIX) && login.1.is_empty() {
            true => self.alpaca_tokens.get(&login.0).cloned(),
            false => Some(login),
        }
    }

    /// Splits shares, for all who hold them.
    pub(super) fn split(&mut self, symbol: &str, into: Decimal) {
        self.market.split(symbol, into);
        for member in self.members.values_mut() {
            member.account.split(symbol, into);
        }
    }

    /// Counts a request where the broker takes so many within a time.
    pub(super) fn count(&mut self, key: &str, brokers: (u32, Duration)) -> Option<Room> {
        let (limit, within) = self.settings.rate.map_or(brokers, |rate| (rate, MINUTE));
        let member = self.members.get_mut(key)?;
        (limit > 0).then(|| member.count(limit, within, Instant::now()))
    }
}

/// The number of an account, the same whenever the exchange is opened. So begin accounts on paper.
fn number(key: &str) -> String {
    format!("PA{:08X}", crc32fast::hash(key.as_bytes()))
}

/// What happens next; nothing, where nobody listens.
pub(super) async fn next(updates: Option<&mut Receiver<Happened>>) -> Happened {
    if let Some(updates) = updates {
        loop {
            match updates.recv().await {
                Ok(happened) => return happened,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => break,
            }
        }
    }
    std::future::pending().await
}

impl Member {
    /// Tells the streams what has happened.
    pub(super) fn tell(&mut self) {
        for happened in self.account.take_happened() {
            if !self.faults.of_update() {
                // Nobody may be listening.
                let _ = self.updates.send(happened);
            }
        }
    }

    fn count(&mut self, limit: u32, within: Duration, now: Instant) -> Room {
        while self.asked.front().is_some_and(|at| now - *at >= within) {
            self.asked.pop_front();
        }
        let is_over = self.asked.len() >= limit as usize;
        if !is_over {
            self.asked.push_back(now);
        }
        let waits = self.asked.front().map_or(within, |at| within - (now - *at));
        Room {
            limit,
            left: limit - self.asked.len() as u32,
            more_at: SystemTime::now() + waits,
            is_over,
        }
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;

    #[test]
    fn the_limit_holds_for_each_minute_and_each_account() {
        let settings = Settings {
            seed: 1,
            cash: Decimal::ONE_HUNDRED,
            rate: Some(2),
        };
        let floor = Floor::new(settings);
        let mut state = floor.lock();
        assert!(state.enter("a", "secret").is_some());
        assert!(state.enter("a", "other").is_none());
        let (_, member) = state.enter("a", "secret").unwrap();
        let begin = Instant::now();
        let mut left = |seconds| {
            let room = member.count(2, MINUTE, begin + Duration::from_secs(seconds));
            (room.left, room.is_over)
        };
        assert_eq!(
            [left(0), left(30), left(59)],
            [(1, false), (0, false), (0, true)]
        );
        assert_eq!([left(60), left(61)], [(0, false), (0, true)]);
        state.enter("b", "secret").unwrap();
        assert_eq!(state.count("b", (9, MINUTE)).map(|room| room.left), Some(1));
    }
}

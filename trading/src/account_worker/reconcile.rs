//! Watching the account at the broker: that it is the one that was meant, and what happens there.

use std::{
    convert::Infallible,
    fs, io,
    time::{Duration, Instant},
};

use super::{AccountStanding, Desk, LONGEST, PAUSE, files, lock, now_ms};
use crate::{
    order::{Listed, Touched},
    settings::Environment,
};

/// From one look at all orders of the account to the next.
const REVIEW: Duration = Duration::from_secs(60);
/// Those that have ended are looked at once in so many times, unless one has ended of late.
const ENDED: u32 = 10;

impl Desk {
    /// Asks the broker whose money this account is about.
    pub(super) async fn confirm(&self) {
        let funds = loop {
            match self.funds().await {
                Ok(funds) => break funds,
                Err(failure) => self.rest(&failure).await,
            }
        };
        self.went_well();
        let _ = self.known.set(funds.number.clone());
        let is_live = self.account.environment == Environment::Live;
        // A key of the wrong environment must not bind the name to its account.
        let chosen = self.account.number.as_ref();
        let unmet_number = chosen.filter(|number| **number != funds.number);
        let is_meant = funds.is_live == is_live && unmet_number.is_none();
        let other = is_meant
            .then(|| self.other_account(&funds.number))
            .flatten();
        let standing = match (funds.is_live, is_live) {
            _ if other.is_some() => AccountStanding::Wrong(format!(
                "the orders of {} were at the broker's account {}, and its key is for {}: give the new account a \
                 name of its own",
                self.name,
                other.unwrap_or_default(),
                funds.number
            )),
            _ if unmet_number.is_some() => AccountStanding::Wrong(format!(
                "its number is {}, and its key is for account {}",
                chosen.map_or("", String::as_str),
                funds.number
            )),
            (true, false) => AccountStanding::Wrong(format!(
                "account {} is about real money: nothing is sent unless its environment is \"live\"",
                funds.number
            )),
            (false, true) => AccountStanding::Wrong(format!(
                "account {} is on paper, and its environment is \"live\"",
                funds.number
            )),
            _ => AccountStanding::Good,
        };
        if let AccountStanding::Wrong(why) = &standing {
            self.says(why);
        }
        *lock(&self.standing) = standing;
        self.record_positions(&funds.positions);
        self.decide();
    }

    /// The broker's account that this one was before, if it was another. The first is kept.
    fn other_account(&self, number: &str) -> Option<String> {
        match fs::read_to_string(&self.number) {
            // An empty one says nothing.
            Ok(before) if !before.is_empty() => (before != number).then_some(before),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Some(error.to_string()),
            _ => {
                let kept = files::write(&self.number, number.as_bytes());
                kept.err().map(|error| error.to_string())
            }
        }
    }

    pub(super) async fn listen(&self) -> Infallible {
        let mut pause = PAUSE;
        loop {
            let changed = |touched: Option<Touched<'_>>| {
                match touched {
                    None => {
                        self.book().look_soon();
                        // Also to orders that were made elsewhere.
                        self.is_strange.notify_one();
                    }
                    Some(touched) if self.book().touch(&touched) => {}
                    Some(_) => self.is_strange.notify_one(),
                }
                self.changed.notify_waiters();
            };
            let begun = Instant::now();
            // Looks go on without it.
            let _ = self.broker.listen(&changed).await;
            pause = match begun.elapsed() > LONGEST {
                true => PAUSE,
                false => (pause * 2).min(LONGEST),
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Polls what no own order waits for: external orders, orders that have ended, and fills.
    pub(super) async fn review(&self) {
        // Anything may have happened before the start.
        let mut is_due = true;
        let mut last_error = None;
        for round in 0_u32.. {
            if self.standing() == AccountStanding::Good {
                is_due |= round.is_multiple_of(ENDED) || self.book().has_ended_lately(now_ms());
                is_due = !self.reconcile(is_due, &mut last_error).await;
                if round.is_multiple_of(ENDED) {
                    self.ask_restriction().await;
                }
            }
            let strange = tokio::time::timeout(REVIEW, self.is_strange.notified()).await;
            is_due |= strange.is_ok();
            // Whoever is busy elsewhere takes few requests from here.
            tokio::time::sleep(PAUSE * 10).await;
        }
    }

    /// Lists the open orders. If it is due or an external one has fills, also lists those that have
    /// ended, and records the fills. Returns false if that must be repeated.
    async fn reconcile(&self, is_due: bool, last_error: &mut Option<String>) -> bool {
        let listed_at = now_ms();
        let open = self.broker.list(true).await;
        self.heard(&open);
        let Ok(mut listed) = open else {
            return false;
        };
        let external = {
            let mut book = self.book();
            book.settle(&listed);
            book.strange(listed.clone())
        };
        let has_fills = external.iter().any(|order| !order.view.filled.is_zero());
        *lock(&self.elsewhere) = external;
        self.changed.notify_waiters();
        if !is_due && !has_fills {
            return true;
        }
        let Ok(ended) = self.broker.list(false).await else {
            return false;
        };
        self.learn_of(&ended);
        listed.extend(ended);
        let recorded = self.record_fills(&listed, listed_at).await;
        let error = recorded.as_ref().err().map(ToString::to_string);
        if let Some(error) = error.as_ref().filter(|_| last_error.is_none()) {
            self.says(error);
        }
        *last_error = error;
        recorded.unwrap_or(false)
    }

    fn learn_of(&self, ended: &[Listed]) {
        let mut book = self.book();
        for (id, event) in book.reviewed(ended, now_ms()) {
            // Nothing follows from it but what its owner is told, and that waits for the disk.
            drop(self.record(&mut book, &id, event));
        }
    }
}

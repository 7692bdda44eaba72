//! Market hours of an account, and what else an order may wait for.

use std::{convert::Infallible, sync::Mutex, time::Duration};

use time::OffsetDateTime;
use tokio::time::sleep;

use super::{Desk, lock, now_ms};
use crate::{
    hours::Hours,
    order::{Order, State},
    order_types::TimeInForce,
};

/// The broker is asked again after so long, as a day may change; and after a failure.
const ASKED: (Duration, Duration) = (Duration::from_secs(3_600), Duration::from_secs(60));
/// Within this time an order does not wait for anything, in ms.
const PROMPT: u64 = 1_000;

/// What the broker said last of its market.
#[derive(Debug, Default)]
pub(super) struct Market(Mutex<Option<Hours>>);

impl Desk {
    /// Keeps in mind when the market is open.
    pub(super) async fn watch_hours(&self) -> Infallible {
        loop {
            let hours = match self.shut_out() {
                Some(_) => None,
                None => self.broker.hours().await.ok().flatten(),
            };
            if hours.is_some() {
                *lock(&self.market.0) = hours;
            }
            let until = hours.and_then(Hours::until);
            let left = until.map(|until| (until - OffsetDateTime::now_utc()).unsigned_abs());
            // A moment later it is certain.
            let left = left.map(|left| left + Duration::from_secs(1));
            let pause = match hours {
                Some(_) => left.map_or(ASKED.0, |left| left.min(ASKED.0)),
                None => ASKED.1,
            };
            sleep(pause).await;
        }
    }

    /// For what an order waits, if the market is closed.
    fn closed(&self) -> Option<String> {
        let hours = *lock(&self.market.0);
        hours?.waits(OffsetDateTime::now_utc())
    }

    /// Why an order is not filled yet, where that is not its price.
    pub(crate) fn waits(&self, order: &Order) -> Option<String> {
        if order.state.is_final() || order.state == State::AskPerson {
            return None;
        }
        let closed = || {
            let may_wait = matches!(
                order.wish.holds,
                TimeInForce::Day | TimeInForce::UntilCanceled
            );
            self.closed().filter(|_| may_wait)
        };
        if order.state != State::Queued {
            return closed();
        }
        let is_in_doubt = self.book().is_in_doubt(order);
        let like = || "it is not known yet what became of an order like it".to_owned();
        let turn = || "its turn comes: the broker takes only so many requests a minute".to_owned();
        let waits = now_ms().saturating_sub(order.created) > PROMPT;
        let holds = self.holds_back().or_else(|| is_in_doubt.then(like));
        holds.or_else(closed).or_else(|| waits.then(turn))
    }
}

//! The work on an account's orders: does each next step at the broker.

use std::{collections::HashSet, time::Duration};

use super::{Desk, now_ms};
use crate::{
    book::{Book, Next},
    broker::Failure,
    journal::Lost,
    order::{Event, Order, Step, View},
};

impl Desk {
    /// Does what comes next, or waits for it.
    pub(super) async fn work(&self) -> Result<(), Lost> {
        let changed = self.changed.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let next = self.book().next(now_ms());
        match next {
            Next::Nothing => changed.await,
            Next::At(at) => {
                let wait = Duration::from_millis(at.saturating_sub(now_ms()));
                let _ = tokio::time::timeout(wait, changed).await;
            }
            Next::Do(id, step) => {
                self.broker.ready().await;
                if step == Step::Send {
                    self.look_again(&id).await?;
                    self.apply_halt();
                }
                self.act(&id).await?;
            }
        }
        Ok(())
    }

    /// Does what comes next; an order is sent only if it is the one that was looked at.
    async fn act(&self, looked_at: &str) -> Result<(), Lost> {
        let now = now_ms();
        // What is decided is in the journal before anything else can be.
        let (id, step, order, written) = {
            let mut book = self.book();
            let Next::Do(id, step) = book.next(now) else {
                return Ok(());
            };
            if step == Step::Send && id != looked_at {
                return Ok(());
            }
            book.asks(&id, step, now);
            let order = book.order(&id);
            let is_new_end = order.is_some_and(Order::begins_to_end);
            let event = match step {
                Step::Refuse(why) => {
                    let why = order.map_or_else(|| why.to_owned(), |order| order.too_late(why));
                    Some(Event::Refused(self.late(&why)))
                }
                Step::Send => Some(Event::Sending),
                Step::Cancel if is_new_end => Some(Event::Ending),
                Step::Drop => Some(Event::CancelWanted),
                _ => None,
            };
            let written = event.map(|event| self.record(&mut book, &id, event));
            let Some(order) = book.order(&id).cloned() else {
                return Ok(());
            };
            (id, step, order, written)
        };
        if let Some(written) = written {
            written.await?;
        }
        let failure = match step {
            Step::Refuse(_) | Step::Drop => return Ok(()),
            Step::Warn(quantity) => return self.doubt(&order, quantity).await,
            Step::Compare => match self.compare(&order).await? {
                Some(failure) => failure,
                None => return Ok(()),
            },
            // The disk was slow, or somebody quick.
            Step::Send if !self.may_still_send(&id) => return Ok(()),
            Step::Send => match self.broker.send(&order).await {
                Ok(view) => return self.learn(&id, Some(view)).await,
                Err(Failure::Rejected(why)) => {
                    self.went_well();
                    return self.happens(&id, Event::Rejected(why)).await;
                }
                Err(Failure::NotFree(why)) => {
                    self.went_well();
                    let event = |book: &mut Book| match book.may_get_free(&id, now_ms()) {
                        true => Some(Event::Unsent(why)),
                        false => Some(Event::Rejected(why)),
                    };
                    return self.follows(&id, event).await.map(drop);
                }
                Err(failure) => {
                    let event = match &failure {
                        Failure::Unsent(why) => Event::Unsent(why.clone()),
                        Failure::Person { .. } => Event::Unsent(failure.for_user()),
                        // The broker's word that it has done nothing.
                        Failure::Busy(_) | Failure::Login(_)
                            if !order.capabilities.is_repeatable =>
                        {
                            Event::Unsent(failure.to_string())
                        }
                        failure => Event::Unanswered(failure.to_string()),
                    };
                    self.happens(&id, event).await?;
                    failure
                }
            },
            Step::Look => match self.broker.look(&order, &self.taken(&order)).await {
                Err(Failure::Several(ids)) => {
                    self.says(&format!("which of {} is {id}?", ids.join(", ")));
                    return self.happens(&id, Event::Several(ids)).await;
                }
                Ok(view) => return self.learn(&id, view).await,
                Err(taken @ Failure::Taken) => {
                    let rejected = Event::Rejected(taken.to_string());
                    drop(self.record(&mut self.book(), &id, rejected));
                    return self.happens(&id, Event::NotPlaced).await;
                }
                Err(failure) => failure,
            },
            Step::Recall(which) => {
                let Some(former) = order.recalled(which) else {
                    return Ok(());
                };
                match self.broker.look(&former, &HashSet::new()).await {
                    Ok(view) => return self.learn_late(&id, which, view).await,
                    // Nothing more can be said of it.
                    Err(Failure::Several(_) | Failure::Taken) => {
                        return self.learn_late(&id, which, None).await;
                    }
                    Err(failure) => failure,
                }
            }
            Step::Change => {
                let kind = order.wants.as_ref().map(|terms| terms.kind);
                let kind = kind.unwrap_or(order.wish.kind);
                match self.broker.change(&order, kind).await {
                    Ok(()) => return Ok(()),
                    Err(Failure::Rejected(why) | Failure::NotFree(why)) => {
                        self.went_well();
                        self.book().is_unchanged(&id, why);
                        return Ok(());
                    }
                    Err(failure) => failure,
                }
            }
            Step::Cancel => {
                // Without an id, a broker may take it for all orders.
                let Some(seen) = order.seen.filter(|seen| !seen.id.is_empty()) else {
                    return Ok(());
                };
                match self.broker.cancel(&seen.id).await {
                    // If it cannot be canceled, the next look says why.
                    Ok(()) | Err(Failure::Rejected(_)) => return Ok(()),
                    Err(failure) => failure,
                }
            }
        };
        self.rest(&failure).await;
        Ok(())
    }

    /// Takes in what the broker has of an order that another one was before.
    async fn learn_late(&self, id: &str, which: usize, view: Option<View>) -> Result<(), Lost> {
        self.went_well();
        let recalled = |book: &mut Book| book.recalled(id, which, view, now_ms());
        self.follows(id, recalled).await.map(drop)
    }

    /// What the broker has of other orders, where it cannot tell them, or their exits, apart.
    fn taken(&self, order: &Order) -> HashSet<String> {
        let is_whole = |seen: &View| !order.has_exits() || !seen.legs.is_empty();
        let has_name = order.capabilities.is_repeatable;
        match has_name && (!order.has_exits() || order.seen.as_ref().is_some_and(is_whole)) {
            true => HashSet::new(),
            false => self.book().taken(),
        }
    }

    fn may_still_send(&self, id: &str) -> bool {
        let book = self.book();
        let order = book.order(id);
        order.is_some_and(|order| book.may_leave(order) && order.may_be_sent(now_ms()))
    }

    /// Takes in what the broker has.
    async fn learn(&self, id: &str, view: Option<View>) -> Result<(), Lost> {
        self.went_well();
        let looked = |book: &mut Book| book.looked(id, view, now_ms());
        self.follows(id, looked).await.map(drop)
    }
}

//! Orders that are replaced at the broker, by this program or in the broker's own app.

use std::collections::HashSet;

use hyper::{Method, header};
use serde_json::Value;

use super::{
    OPEN, Schwab,
    groups::{GroupChange, Replaced, changed, group, numbered, pair_of},
    parse::{all, id, moment, view},
};
use crate::{
    broker::{Broker, Failure},
    client::ClientResponse,
    order::{LATE, Order, Standing, View},
    order_types::Kind,
};

/// The number of an order that an answer names.
pub(super) fn named(answer: &ClientResponse) -> Option<String> {
    let place = answer.headers.get(header::LOCATION)?.to_str().ok()?;
    place.rsplit('/').next().map(str::to_owned)
}

impl Schwab {
    /// What the broker has of an order that it has shown before under this number, or of the one in its place.
    pub(super) async fn follow(
        &self,
        order: &Order,
        number: &str,
        taken: &HashSet<String>,
    ) -> Result<Option<View>, Failure> {
        let Some(found) = self.order(number).await? else {
            return Ok(None);
        };
        let old = numbered(&found, number).unwrap_or(&found);
        let mut seen = view(old)?;
        let is_pair = order.wish.or_stop.is_some();
        if is_pair {
            seen.legs = self.stop_of(order, &found, number).await?;
        }
        let is_replaced = |view: &View| view.standing == Standing::Replaced;
        let was_open = order.seen.as_ref().is_some_and(View::is_open);
        let is_moved = is_replaced(&seen) || is_pair && seen.legs.iter().any(is_replaced);
        match was_open && is_moved {
            true => self.next(order, old, seen, taken).await.map(Some),
            false => Ok(Some(seen)),
        }
    }

    /// The stop that goes with an order which takes the profit of held shares.
    async fn stop_of(
        &self,
        order: &Order,
        found: &Value,
        number: &str,
    ) -> Result<Vec<View>, Failure> {
        if let Some(pair) = pair_of(std::slice::from_ref(found), number) {
            return Ok(view(pair)?.legs);
        }
        self.ready().await;
        let known = order.seen.as_ref().and_then(|seen| seen.legs.first());
        let Some(stop) = known else {
            let all = self.last(OPEN).await?;
            let pair = pair_of(&all, number).map(view).transpose()?;
            return Ok(pair.map(|pair| pair.legs).unwrap_or_default());
        };
        let Some(found) = self.order(&stop.id).await? else {
            return Ok(vec![stop.clone()]);
        };
        let found = numbered(&found, &stop.id).unwrap_or(&found);
        Ok(vec![view(found)?])
    }

    /// The order in the place of one that the broker calls replaced, or that one, if there is none.
    async fn next(
        &self,
        order: &Order,
        old: &Value,
        seen: View,
        taken: &HashSet<String>,
    ) -> Result<View, Failure> {
        self.ready().await;
        let found = self.last(OPEN).await?;
        let replaced = Replaced {
            order,
            old,
            taken,
            named: self.seen_orders.moved(&seen.id),
        };
        let Some(new) = replaced.by(&found) else {
            let is_late = |at: u64| self.link.clock.now() > at + LATE;
            return match moment(&old["closeTime"]).is_none_or(is_late) {
                true => Ok(seen),
                // Lists may lag behind.
                false => Err(Failure::Unclear(format!(
                    "the broker has replaced {}, and does not show by what",
                    seen.id
                ))),
            };
        };
        let mut new = view(new)?;
        for (leg, old) in new.legs.iter_mut().zip(&seen.legs) {
            leg.after = Some(old.clone().into());
        }
        new.after = Some(Box::new(View {
            legs: vec![],
            ..seen
        }));
        Ok(new)
    }

    /// Has the broker put the same orders with other prices in the place of one, and of those that belong to it.
    pub(super) async fn replace(&self, order: &Order, kind: Kind) -> Result<(), Failure> {
        let missing = || Failure::Unclear("the broker does not show the order".into());
        let seen = order.seen.as_ref().ok_or_else(missing)?;
        let found = self.last(OPEN).await?;
        let group = found.iter().find_map(|found| group(found, &seen.id));
        let group = group.ok_or_else(missing)?;
        let wanted = GroupChange {
            number: &seen.id,
            kind,
            quantity: order.wanted_quantity(),
        };
        let body = changed(group, &wanted).map_err(Failure::Rejected)?;
        let number = id(group).ok_or_else(missing)?;
        let path = format!("{}/orders/{number}", self.account().await?);
        self.ready().await;
        let answer = self.link.ask(Method::PUT, &path, Some(&body)).await?;
        let Some(new) = named(&answer) else {
            return Ok(());
        };
        self.seen_orders
            .moves(all(group).into_iter().filter_map(id), &new);
        self.ready().await;
        // It takes all that it can read, and rejects it then.
        let found = self.order(&new).await?;
        let rejected = found.iter().flat_map(all).filter_map(|it| view(it).ok());
        let mut rejected = rejected.filter(|it| it.standing == Standing::Rejected);
        match rejected.next() {
            Some(rejected) => Err(Failure::Rejected(rejected.status)),
            None => Ok(()),
        }
    }
}

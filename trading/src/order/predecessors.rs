//! PURE: former orders at the broker, in whose place others were put for one order of ours.
//!
//! Brokers call an order canceled for good, and yet people have seen fills come after that. So such orders are looked
//! at for a while, and what they have filled counts. So it is with those that the broker itself has replaced.

use std::ops::Add;

use rust_decimal::Decimal;

use super::{Fills, LATE, News, NewsKind, Order, State, Terms, Traded, View, cost_of_part};

/// So long after its end an order is looked at again, in ms.
const AGAIN: [u64; 5] = [1_000, 4_000, 15_000, 45_000, 120_000];

#[derive(Clone, Debug)]
pub(super) struct Former {
    /// The last that the broker said of it.
    pub(super) view: View,
    /// For how much it was.
    pub(super) quantity: Decimal,
    pub(super) ended: u64,
    /// What is not kept: how often it was looked at since then, and whether something has happened to it.
    pub(super) looks: u32,
    must_look: bool,
}

/// When an order is looked at next that ended then and was looked at so often since.
pub(super) fn again(ended: u64, looks: u32, now: u64) -> Option<u64> {
    let at = ended + AGAIN.get(looks as usize)?;
    // After a restart, nobody knows how often it was looked at.
    (now < at + LATE).then_some(at)
}

impl Former {
    pub(super) fn new(view: View, quantity: Decimal, ended: u64) -> Self {
        Self {
            view,
            quantity,
            ended,
            looks: 0,
            must_look: false,
        }
    }
}

impl Order {
    /// What it has filled as another order.
    pub(super) fn earlier(&self) -> Fills {
        let all = self.former.iter().map(|former| former.view.fills());
        all.fold(Fills::default(), Add::add)
    }

    /// Which former one is to be looked at, and when.
    pub(super) fn recalls(&self, now: u64) -> Option<(u64, usize)> {
        let last = self.former.len().checked_sub(1)?;
        let all = self.former.iter().enumerate();
        let next = all.filter_map(|(which, former)| {
            // Before anything takes its place.
            let is_needed = which == last && self.state == State::Queued && former.looks == 0;
            match former.must_look {
                true => Some((0, which)),
                false if is_needed => Some((former.ended + AGAIN[0], which)),
                false => Some((again(former.ended, former.looks, now)?, which)),
            }
        });
        next.min()
    }

    /// Whether a view is that of another order, which the broker has put in its place.
    pub(super) fn is_passed_on(&self, view: &View) -> bool {
        let seen = self.seen.as_ref().zip(view.after.as_ref());
        seen.is_some_and(|(seen, old)| seen.id == old.id)
    }

    /// Takes in that it is another order there, if that is so.
    pub(super) fn pass_on(&mut self, view: &View, at: u64) {
        if self.is_passed_on(view)
            && let Some(old) = view.after.as_deref()
        {
            let former = Former::new(old.clone(), self.quantity(), at);
            self.former.push(former);
            self.share = None;
        }
    }

    /// As which order the broker knows a former one.
    pub(crate) fn recalled(&self, which: usize) -> Option<Self> {
        let former = self.former.get(which)?;
        let mut order = self.clone();
        order.former.truncate(which);
        order.share = Some(former.quantity);
        order.seen = Some(former.view.clone());
        Some(order)
    }

    /// Takes in that a former one was looked at; says whether there is something new.
    pub(crate) fn is_recalled(&mut self, which: usize, view: Option<&View>) -> bool {
        let Some(former) = self.former.get_mut(which) else {
            return false;
        };
        former.looks += 1;
        former.must_look = false;
        view.is_some_and(|view| view.id == former.view.id && view.filled > former.view.filled)
    }

    /// Those former ones of which a list says that more is filled than is known.
    pub(crate) fn filled_late<'a>(
        &self,
        listed: impl Fn(&str) -> Option<&'a View>,
    ) -> impl Iterator<Item = View> {
        self.former.iter().filter_map(move |former| {
            // The list has the order alone, and not what it had replaced.
            let is_alone = former.view.replaced.is_none();
            let listed = listed(&former.view.id).filter(|_| is_alone)?;
            (listed.filled > former.view.filled).then(|| listed.clone())
        })
    }

    /// Has a former one looked at at once, if it has this name at the broker.
    pub(crate) fn recall_soon(&mut self, id: &str) -> bool {
        let former = self.former.iter_mut().find(|former| former.view.id == id);
        former.map(|former| former.must_look = true).is_some()
    }

    /// Takes in what a former one has filled after its end.
    pub(super) fn was_filled(&mut self, which: usize, view: &View, at: u64) -> Vec<News> {
        let former = &mut self.former[which];
        let (before, after) = (former.view.fills(), view.fills());
        if after.quantity <= before.quantity {
            return vec![];
        }
        former.view = view.clone();
        let quantity = after.quantity - before.quantity;
        self.filled += quantity;
        self.cost += after.cost - before.cost;
        let filled = NewsKind::Filled(Traded {
            quantity,
            cost: cost_of_part(before, after, view.is_average),
            filled: self.filled,
            filled_at: view.filled_at,
        });
        let mut news = vec![self.news(&self.so_far(), at, filled)];
        if self.wish.exits.is_some() {
            // Those of that part have ended with it.
            let name = format!("unprotected:{}", self.so_far());
            news.push(self.news(&name, at, NewsKind::Unprotected(quantity)));
        }
        self.wants_less();
        news
    }

    /// Less is wanted of what is in its place, if that would be too much.
    fn wants_less(&mut self) {
        let is_enough = self.filled >= self.wish.quantity;
        match self.state {
            State::Queued if is_enough => self.state = State::Filled,
            State::Unknown | State::Working if self.wants.is_none() => {
                let all = self.earlier().quantity + self.quantity();
                self.wants = (all > self.wish.quantity).then_some(Terms {
                    kind: self.wish.kind,
                    quantity: self.wish.quantity,
                    valid_until: u64::MAX,
                });
            }
            _ => {}
        }
    }
}

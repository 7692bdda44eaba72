//! PURE: how events, and what the broker says, change an order.

use super::{
    Event, Fills, Former, LATE, News, NewsKind, Order, Standing, State, Terms, Traded, View,
    cost_of_part,
};

/// Nothing waits longer to be sent, in ms, unless it stops a loss.
const DAY: u64 = 24 * 3_600_000;

impl Order {
    /// Takes in what happened; says what the user is to be told.
    pub(crate) fn apply(&mut self, event: &Event, at: u64) -> Vec<News> {
        self.updated = at;
        match event {
            Event::Sending => {
                self.share = Some(self.quantity());
                self.sends += 1;
                self.sent = at;
                (self.tries, self.absent, self.delay) = (0, None, None);
                self.state = State::Unknown;
            }
            Event::Seen(view) => return self.see(view, at),
            Event::Rejected(why) if self.state == State::Unknown && self.sends == 1 => {
                return self.ends_as(State::Rejected, why.clone(), at);
            }
            // An earlier request may have been taken, and be the reason: look for it.
            Event::Rejected(why) => self.rejected = Some(why.clone()),
            Event::Refused(why) if self.state == State::Queued => {
                return self.ends_as(State::Refused, why.clone(), at);
            }
            Event::NotPlaced if matches!(self.state, State::Unknown | State::Working) => {
                (self.gone, self.wants) = (at, None);
                if self.filled >= self.wish.quantity {
                    // Those that it was before have done it.
                    self.state = State::Filled;
                    return vec![];
                }
                let why = match (self.rejected.clone(), self.delay.take()) {
                    (Some(why), _) => why,
                    (None, Some(delay)) => format!("the broker does not have it: {delay}"),
                    (None, None) => "the broker does not have it".into(),
                };
                let news = self.ends_as(State::NotPlaced, why, at);
                return if self.wants_cancel { vec![] } else { news };
            }
            Event::CancelWanted => {
                self.wants_cancel = true;
                self.look_soon();
                if self.state == State::Queued {
                    self.state = State::Canceled;
                }
            }
            Event::Unsent(why) if self.state == State::Unknown && self.sends == 1 => {
                (self.sends, self.state, self.share) = (0, State::Queued, None);
                self.unsent += 1;
                self.delay = Some(why.clone());
            }
            Event::Unanswered(why) => self.delay = Some(why.clone()),
            Event::Several(ids) if self.state == State::Unknown => {
                (self.state, self.chosen) = (State::AskPerson, None);
                self.reason = Some(match &ids[..] {
                    [] => "the broker does not have the order that was named".into(),
                    ids => format!("the broker has several such orders: {}", ids.join(", ")),
                });
            }
            Event::Settled(id) if matches!(self.state, State::Unknown | State::AskPerson) => {
                self.reason = None;
                let Some(id) = id else {
                    self.gone = at;
                    let why = "the broker does not have it, as a person says";
                    return self.ends_as(State::NotPlaced, why.into(), at);
                };
                (self.chosen, self.state) = (Some(id.clone()), State::Unknown);
                self.look_soon();
            }
            Event::ReplaceWanted(terms) if self.state == State::Queued => self.take(terms),
            Event::ReplaceWanted(terms) if !self.state.is_final() => {
                (self.wants, self.wanted) = (Some(terms.clone()), at);
                (self.unchanged, self.reason) = (None, None);
                self.look_soon();
                if !self.is_ending {
                    self.canceled = 0;
                }
            }
            Event::Ending => self.is_ending = true,
            Event::Refused(why) if self.wants.is_some() => {
                (self.wants, self.reason) = (None, Some(why.clone()));
            }
            Event::Corrected(view) => return self.correct(view, at),
            Event::Unprotected(quantity) => {
                self.has_warned = true;
                // Nothing is held any more.
                if !quantity.is_zero() {
                    return vec![self.news("unprotected", at, NewsKind::Unprotected(*quantity))];
                }
            }
            Event::Refused(_) | Event::NotPlaced => {}
            Event::Unsent(_) | Event::Several(_) | Event::Settled(_) => {}
            Event::ReplaceWanted(_) | Event::Wanted(_) | Event::Told(_) => {}
        }
        vec![]
    }

    /// Takes in what the broker says when it is asked; gives what is new.
    pub(crate) fn is_there(&mut self, view: View, now: u64) -> Option<Event> {
        (self.absent, self.there) = (None, now);
        if self.is_passed_on(&view) {
            return Some(Event::Seen(view));
        }
        if self.former.iter().any(|former| former.view.id == view.id) {
            return None;
        }
        let said = self.fills(&view);
        if said.quantity > self.filled || (said.quantity, said.cost) == (self.filled, self.cost) {
            self.odd = None;
            let is_back = self.state == State::NotPlaced;
            return (is_back || self.seen.as_ref() != Some(&view)).then_some(Event::Seen(view));
        }
        // An old answer says that, too, but not for long.
        match self.odd {
            Some((since, odd)) if odd == said => {
                (now >= since + LATE).then_some(Event::Corrected(view))
            }
            _ => {
                self.odd = Some((now, said));
                None
            }
        }
    }

    /// Whether the broker has said after this time that it has it, or is done with it.
    pub(crate) fn is_known_since(&self, at: u64) -> bool {
        self.state.is_final() || self.there > at
    }

    /// Takes in that the broker was asked, and does not have it. Gives what follows from that.
    pub(crate) fn is_missing(&mut self, now: u64) -> Option<Event> {
        if self.chosen.is_some() && self.state == State::Unknown {
            // Whoever has named it has erred.
            return Some(Event::Several(vec![]));
        }
        let since = *self.absent.get_or_insert(now);
        let is_over = match self.state {
            State::Unknown => {
                let is_given_up = !self.capabilities.is_repeatable || !self.may_be_sent(now);
                now >= self.sent + LATE && is_given_up
            }
            // The broker had it, and has forgotten it.
            State::Working => now >= since + LATE,
            _ => false,
        };
        is_over.then_some(Event::NotPlaced)
    }

    fn see(&mut self, view: &View, at: u64) -> Vec<News> {
        self.pass_on(view, at);
        let mut all = self.former.iter();
        if let Some(which) = all.position(|former| former.view.id == view.id) {
            return self.was_filled(which, view, at);
        }
        let mut news = Vec::new();
        let before = Fills {
            quantity: self.filled,
            cost: self.cost,
        };
        let after = self.fills(view);
        if after.quantity > before.quantity {
            let filled = NewsKind::Filled(Traded {
                quantity: after.quantity - before.quantity,
                cost: view
                    .part
                    .filter(|part| part.quantity == after.quantity - before.quantity)
                    .map_or_else(
                        || cost_of_part(before, after, view.is_average),
                        |it| it.cost,
                    ),
                filled: after.quantity,
                filled_at: view.filled_at,
            });
            (self.filled, self.cost) = (after.quantity, after.cost);
            news.push(self.news(&self.so_far(), at, filled));
        }
        let was_over = self.state.is_final() && self.state != State::NotPlaced;
        if after.quantity < before.quantity || was_over && view.standing == Standing::Open {
            // Something newer is known.
            return news;
        }
        if self.state != State::Working && view.is_open() {
            self.look_soon();
        }
        self.is_changed(view);
        self.absent = None;
        self.seen = Some(View {
            part: None,
            after: None,
            ..view.clone()
        });
        if was_over && view.standing != Standing::Filled {
            return news;
        }
        news.extend(self.stand(view, at));
        news
    }

    /// Takes in what the order is for now: somebody has changed it at the broker, or put another one in its place.
    fn is_changed(&mut self, view: &View) {
        let earlier = self.earlier().quantity;
        let (quantity, limit, stop) = match (&view.replaced, &view.now) {
            (Some(replaced), _) => (replaced.quantity, replaced.limit, replaced.stop),
            (None, Some(now)) => (now.quantity, now.limit, now.stop),
            (None, None) => return,
        };
        let before = self.wish.quantity;
        let terms = Terms {
            kind: self.wish.kind.at(stop, limit),
            quantity: match quantity == self.quantity() {
                true => before,
                false => earlier + quantity,
            },
            valid_until: self.wish.valid_until,
        };
        if (terms.kind, terms.quantity) != (self.wish.kind, before) {
            self.take(&terms);
            self.share = Some(quantity);
        }
        let Some(wants) = &mut self.wants else { return };
        if wants.quantity == before {
            // Only other prices were wanted.
            wants.quantity = terms.quantity;
        }
        let is_done = (wants.kind, wants.quantity) == (terms.kind, earlier + quantity);
        if is_done && !self.is_ending && view.is_open() {
            self.wants = None;
        }
    }

    /// Takes in how far the broker has come with it.
    fn stand(&mut self, view: &View, at: u64) -> Vec<News> {
        let (mut wants, mut standing) = (None, view.standing);
        if self.wish.or_stop.is_some()
            && !self.wants_cancel
            && standing == Standing::Canceled
            && view.legs.iter().any(View::is_open)
        {
            // The stop may have ended it: that is not told yet.
            standing = Standing::Open;
        }
        if standing != Standing::Open {
            wants = self.wants.take();
            self.ended = Some(at);
            (self.tries, self.must_look) = (0, false);
        }
        // Somebody has put another order in its place already.
        let wants = wants.filter(|_| standing != Standing::Replaced);
        // One exit ends the other.
        let is_closed = self.wish.or_stop.is_some()
            && view
                .legs
                .iter()
                .any(|leg| !leg.is_open() && !leg.filled.is_zero());
        let is_leg = self.is_leg || is_closed;
        let (state, is_wanted) = match standing {
            Standing::Filled => (State::Filled, true),
            Standing::Open => (State::Working, true),
            Standing::Canceled => (State::Canceled, self.wants_cancel || is_leg),
            Standing::Replaced => (State::Canceled, is_leg),
            Standing::Expired => (State::Expired, false),
            Standing::Rejected => (State::Rejected, false),
        };
        (self.state, self.reason) = (state, None);
        // An exit that has ended with the other would sell what is not held any more.
        match wants.filter(|_| state == State::Canceled && !self.wants_cancel && !is_leg) {
            Some(terms) => self.go_on(&terms, view, at).into_iter().collect(),
            None if is_wanted => vec![],
            None => self.ends_as(state, format!("the broker says: {}", view.status), at),
        }
    }

    /// Puts another order in the place of one that the broker has ended.
    fn go_on(&mut self, terms: &Terms, view: &View, at: u64) -> Option<News> {
        self.is_ending = false;
        let quantity = self.quantity();
        let former = Former::new(view.clone(), quantity, at);
        if self.filled >= terms.quantity {
            self.state = State::Filled;
            self.wish.quantity = self.filled;
            return None;
        }
        if self.wish.exits.is_some() && !self.filled.is_zero() {
            // The exits of that part have ended with it.
            let why = "a part of it was filled before it could be replaced";
            return Some(self.fail(State::Canceled, why.into(), at));
        }
        self.take(terms);
        // The broker may have taken a weekend to end it, and a position must not stay without its stop.
        let time = terms.valid_until.saturating_sub(self.wanted).min(DAY);
        self.wish.valid_until = match self.has_guard() {
            true => u64::MAX,
            false => at + time,
        };
        self.former.push(former);
        (self.state, self.seen, self.rejected) = (State::Queued, None, None);
        (self.sends, self.sent, self.unsent) = (0, 0, 0);
        (self.canceled, self.chosen, self.share) = (0, None, None);
        (self.delay, self.ended, self.has_warned) = (None, None, false);
        None
    }

    /// It has ended without being done. If it was to take the place of a stop, a position may be left without one.
    fn ends_as(&mut self, state: State, why: String, at: u64) -> Vec<News> {
        let mut news = vec![self.fail(state, why, at)];
        // Whatever exits the broker has are watched by themselves.
        let is_alone = !self.is_leg && self.seen.as_ref().is_none_or(|it| it.legs.is_empty());
        let is_missed = !self.former.is_empty() && self.has_guard() && is_alone && !self.has_warned;
        if is_missed && !self.wants_cancel {
            self.has_warned = true;
            news.push(self.news("unprotected", at, NewsKind::Unprotected(self.left())));
        }
        news
    }

    /// Takes in fills that the broker has taken back or priced anew.
    fn correct(&mut self, view: &View, at: u64) -> Vec<News> {
        let Fills { quantity, cost } = self.fills(view);
        let corrected = NewsKind::Corrected(Traded {
            quantity: quantity - self.filled,
            cost: cost - self.cost,
            filled: quantity,
            filled_at: None,
        });
        (self.filled, self.cost, self.odd) = (quantity, cost, None);
        self.corrections += 1;
        self.seen = Some(view.clone());
        let news = self.news(&self.so_far(), at, corrected);
        [news].into_iter().chain(self.stand(view, at)).collect()
    }
}

//! PURE: the next step for an order, and when it is due.

use rust_decimal::Decimal;

use super::{Order, Standing, State, Step, Terms, predecessors::again};

/// A request may reach the broker this long after it was sent, in ms.
pub(crate) const LATE: u64 = 70_000;
/// Of an order that is not there, the broker is asked this long, in ms.
const SEARCHED: u64 = 24 * 3_600_000;
/// From one look to the next: at first, at most, and for what is not there, in ms.
const LOOKS: (u64, u64, u64) = (200, 10_000, 60_000);
/// From one request to cancel to the next, in ms.
const CANCELS: u64 = 2_000;
/// So long it holds that an order closes no more than is held, and so soon that is asked again, in ms.
const COMPARED: (u64, u64) = (10_000, 1_000);

impl Order {
    /// What is to be done, and when. `poll` lies between looks at an order that the broker has.
    pub(crate) fn next(&self, now: u64, poll: u64, may_send: bool) -> Option<(u64, Step)> {
        let recalls = self.recalls(now);
        let recalls = recalls.map(|(at, which)| (at, Step::Recall(which)));
        let step = self.step(now, poll, may_send);
        [step, recalls]
            .into_iter()
            .flatten()
            .min_by_key(|(at, _)| *at)
    }

    /// The same for the order that it is now.
    pub(crate) fn step(&self, now: u64, poll: u64, may_send: bool) -> Option<(u64, Step)> {
        let (first, most, rare) = LOOKS;
        let pause = |times: u32| (first << times.min(10)).min(most);
        let is_late = |terms: &Terms| now > terms.valid_until && !self.is_ending;
        // While nothing new may be sent, nothing ends for it.
        let is_unwanted = self.wants_cancel || may_send && self.wants.is_some();
        let may_send = may_send && self.may_be_sent(now);
        match self.state {
            // What it was before may have been filled after all.
            State::Queued if self.former.last().is_some_and(|former| former.looks == 0) => None,
            State::Queued if may_send && self.may_not_open() && !self.is_compared(now) => {
                let again = self.compared + COMPARED.1;
                Some((again.max(self.created), Step::Compare))
            }
            State::Queued if may_send && self.unsent == 0 => Some((self.created, Step::Send)),
            State::Queued if may_send => Some((self.sent + pause(self.unsent), Step::Send)),
            State::Queued => {
                let why = "it could not be sent in time";
                Some((self.wish.valid_until.saturating_add(1), Step::Refuse(why)))
            }
            State::Unknown
                if may_send && self.absent.is_some() && self.capabilities.is_repeatable =>
            {
                Some((self.sent + pause(self.sends), Step::Send))
            }
            State::Unknown if self.tries == 0 => Some((self.sent, Step::Look)),
            State::Unknown => Some((self.asked + pause(self.tries), Step::Look)),
            State::Working if self.wants.as_ref().is_some_and(is_late) => {
                Some((0, Step::Refuse("it could not be replaced in time")))
            }
            State::Working if is_unwanted && self.canceled == 0 => Some((0, self.ends())),
            State::Working if is_unwanted && self.must_look => {
                Some((self.asked + first, Step::Look))
            }
            State::Working if is_unwanted => {
                // Some wait for the exchange to open.
                let pause = (CANCELS << (self.tries / 2).min(10)).min(rare);
                Some((self.canceled + pause, self.ends()))
            }
            State::Working => Some((self.asked + poll, Step::Look)),
            State::NotPlaced if now < self.gone + SEARCHED => Some((self.asked + rare, Step::Look)),
            State::AskPerson | State::Refused | State::NotPlaced => None,
            State::Filled | State::Canceled | State::Expired | State::Rejected => {
                let at = match self.must_look {
                    true => 0,
                    false => again(self.may_be_filled()?, self.tries, now)?,
                };
                Some((at, Step::Look))
            }
        }
    }

    /// Since when it has ended at the broker without being filled as a whole there: the rest may still come.
    pub(crate) fn may_be_filled(&self) -> Option<u64> {
        let is_whole = self.seen.as_ref()?.standing == Standing::Filled;
        self.ended.filter(|_| !is_whole)
    }

    /// How the broker is asked for what is wanted in its place.
    fn ends(&self) -> Step {
        match self.is_changing() {
            true => Step::Change,
            false => Step::Cancel,
        }
    }

    /// Whether the broker is to give it other prices while it stands.
    pub(crate) fn is_changing(&self) -> bool {
        let is_changed = |terms: &Terms| match self.stands_alone() {
            true => self.is_changeable(terms) && self.unchanged.is_none(),
            // The exits of a position cannot be sent anew, and held shares keep their stop.
            false => self.is_leg || self.is_changeable(terms),
        };
        let wants = self.wants.as_ref();
        !self.wants_cancel && !self.is_ending && wants.is_some_and(is_changed)
    }

    fn is_compared(&self, now: u64) -> bool {
        self.is_covered && now < self.compared + COMPARED.0
    }

    /// Takes in why the account does not hold enough for an order that only closes, if that is so.
    pub(crate) fn is_compared_with(&mut self, lack: Option<String>, now: u64) {
        (self.compared, self.is_covered) = (now, lack.is_none());
        self.delay = lack;
    }

    /// Whether it is still wanted, not too late, and not too much after what was filled meanwhile.
    pub(crate) fn may_be_sent(&self, now: u64) -> bool {
        let is_too_much = self.earlier().quantity + self.quantity() > self.wish.quantity;
        let is_wanted = !self.wants_cancel && !is_too_much;
        is_wanted && self.rejected.is_none() && now <= self.wish.valid_until
    }

    /// Takes in that the broker is being asked for something.
    pub(crate) fn asks(&mut self, step: Step, now: u64) {
        if matches!(
            step,
            Step::Recall(_) | Step::Compare | Step::Warn(_) | Step::Drop
        ) {
            return;
        }
        self.asked = now;
        self.tries += 1;
        self.must_look = matches!(step, Step::Cancel | Step::Change);
        if self.must_look {
            self.canceled = now;
        }
    }

    /// Whether nothing else would end with it.
    fn stands_alone(&self) -> bool {
        !self.is_leg && self.wish.or_stop.is_none()
    }

    /// The broker does not change it in place. Exits are asked for again, others are canceled for a new one.
    pub(crate) fn is_unchanged(&mut self, why: String) {
        self.unchanged = Some(why);
        if self.stands_alone() {
            (self.canceled, self.must_look) = (0, false);
        }
    }

    /// Has the broker asked at once.
    pub(crate) fn look_soon(&mut self) {
        (self.asked, self.tries, self.must_look) = (0, 0, true);
    }

    /// Since when a stop is missing that was to take the place of another one, and for how many shares.
    pub(crate) fn is_missed(&self) -> Option<(u64, Decimal)> {
        let waits = matches!(self.state, State::Queued | State::Unknown);
        let is_missed = waits && self.has_guard() && !self.has_warned;
        let since = self.former.last()?.ended;
        is_missed.then(|| (since, self.left()))
    }
}

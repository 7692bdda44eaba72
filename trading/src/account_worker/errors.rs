//! Trouble that keeps orders from going out, as their users are told it.

use super::{AccountStanding, Desk, lock};
use crate::broker::Failure;

impl Desk {
    /// Why the broker takes nothing now, if that is so.
    pub(super) fn ails(&self) -> Option<String> {
        let trouble = lock(&self.trouble).clone().or_else(|| self.shut_out());
        trouble.map(|failure| failure.for_user())
    }

    /// Why something was not done in time: who is told only that it was late looks for the reason in vain. Does not look
    /// into the book.
    pub(super) fn late(&self, what: &str) -> String {
        let why = match self.standing() {
            _ if self.is_halted() => Some("halted".into()),
            AccountStanding::Wrong(why) => Some(why),
            _ => self.ails(),
        };
        let why = why.filter(|why| !what.contains(why));
        why.map_or_else(|| what.to_owned(), |why| format!("{what}: {why}"))
    }

    /// Somebody has logged in at the broker: what was wrong may be over.
    pub(crate) fn has_login(&self) {
        lock(&self.trouble).take_if(|trouble| trouble.is_login());
        let mut standing = lock(&self.standing);
        if *standing == AccountStanding::Disconnected {
            *standing = AccountStanding::Asked;
        }
        drop(standing);
        self.login.notify_waiters();
        self.is_strange.notify_one();
        self.changed.notify_waiters();
    }

    /// Takes in whether the broker answers, without waiting for anything.
    pub(super) fn heard<T>(&self, answer: &Result<T, Failure>) {
        let is_over = lock(&self.trouble).as_ref().is_some_and(Failure::is_login);
        match answer {
            Ok(_) if is_over => self.went_well(),
            // Nobody may have an order now that would meet it.
            Err(failure) if failure.is_login() => self.notes(failure),
            _ => {}
        }
    }

    /// Keeps what is wrong in mind, and says it once.
    pub(super) fn notes(&self, failure: &Failure) {
        let before = lock(&self.trouble).replace(failure.clone());
        if before.as_ref() != Some(failure) {
            self.says(&failure.to_string());
        }
    }

    /// Why the broker takes no orders, or only some, as it said when it was last asked.
    pub(crate) fn restriction(&self) -> Option<String> {
        lock(&self.restriction).clone()
    }

    pub(super) async fn ask_restriction(&self) {
        let Ok(found) = self.broker.restriction().await else {
            return;
        };
        let before = std::mem::replace(&mut *lock(&self.restriction), found.clone());
        match found {
            Some(why) if before.as_ref() != Some(&why) => {
                self.says(&format!("the broker restricts it: {why}"));
            }
            None if before.is_some() => self.says("the broker no longer restricts it"),
            _ => {}
        }
    }

    /// The broker's number for the account, once it is known.
    pub(crate) fn number(&self) -> Option<&str> {
        self.known.get().map(String::as_str)
    }
}

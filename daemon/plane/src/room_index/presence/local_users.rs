//! PURE: the users of this node, by room, and what has changed since a peer heard.
//!
//! Each change has a number. A user counts by its last change only, so a peer that heard nothing gets no
//! more than there are users, and those who left a short while ago.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::Person;

/// Changes in one message. Tests see more of them.
const PAGE: usize = if cfg!(test) { 3 } else { 1000 };

/// Some changes of a node, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The number after which they come; 0 for whoever knows nothing, or too little to go on.
    pub(crate) after: u64,
    /// The number of the last.
    pub(crate) upto: u64,
    /// Who, and whether they are there.
    pub(crate) changes: Vec<(Person, bool)>,
}

/// How much a peer has heard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heard {
    /// All changes up to this number.
    pub(crate) upto: u64,
    /// What was forgotten already when it heard the first.
    base: u64,
}

#[derive(Debug, Default)]
pub(super) struct Own {
    people: HashMap<Person, Entry>,
    /// Whose last change has which number.
    changes: BTreeMap<u64, Person>,
    /// Of these, those who have left.
    left: BTreeMap<u64, Person>,
    /// The number of the last change.
    last: u64,
    /// Up to here it is forgotten who left.
    forgotten: u64,
}

#[derive(Debug, Default)]
struct Entry {
    sockets: usize,
    changed: u64,
}

impl Own {
    /// A socket has come; true if it is the user's first.
    pub(super) fn enter(&mut self, person: &Person) -> bool {
        let entry = self.people.entry(person.clone()).or_default();
        entry.sockets += 1;
        let is_first = entry.sockets == 1;
        if is_first {
            self.note(person);
        }
        is_first
    }

    /// A socket has gone; true if it was the user's last.
    pub(super) fn leave(&mut self, person: &Person) -> bool {
        let entry = self.people.get_mut(person);
        let Some(entry) = entry.filter(|entry| entry.sockets > 0) else {
            return false;
        };
        entry.sockets -= 1;
        let is_last = entry.sockets == 0;
        if is_last {
            self.note(person);
        }
        is_last
    }

    fn note(&mut self, person: &Person) {
        let Some(entry) = self.people.get_mut(person) else {
            return;
        };
        self.last += 1;
        self.changes.remove(&entry.changed);
        self.left.remove(&entry.changed);
        entry.changed = self.last;
        self.changes.insert(self.last, person.clone());
        if entry.sockets == 0 {
            self.left.insert(self.last, person.clone());
        }
    }

    /// What a peer is to hear next: all, if it may not know of somebody who left and is forgotten. With it,
    /// how much it has heard before.
    pub(super) fn page(&self, heard: Heard) -> (Page, Heard) {
        let has_missed = self.forgotten > heard.upto.max(heard.base);
        let heard = match heard.upto == 0 || has_missed || heard.upto > self.last {
            true => Heard {
                upto: 0,
                base: self.forgotten,
            },
            false => heard,
        };
        let changes = self.changes.range(heard.upto + 1..).take(PAGE);
        let (numbers, changes): (Vec<u64>, Vec<_>) = changes
            .map(|(number, person)| (*number, (person.clone(), self.people[person].sockets > 0)))
            .unzip();
        let is_last = changes.len() < PAGE;
        let upto = numbers.last().copied().filter(|_| !is_last);
        let page = Page {
            after: heard.upto,
            upto: upto.unwrap_or(self.last),
            changes,
        };
        (page, heard)
    }

    /// Everybody knows who left up to this number.
    pub(super) fn forget(&mut self, number: u64) {
        while let Some(first) = self.left.first_entry()
            && *first.key() <= number
        {
            let (changed, person) = first.remove_entry();
            self.changes.remove(&changed);
            self.people.remove(&person);
            self.forgotten = changed;
        }
    }
}

//! Namespaces by number, so that rooms are found without comparing two names.
//!
//! Those that the operator has named are few and stay. Others are there for as long as somebody is in
//! them: what clients make up must not fill the memory.

use std::{
    collections::HashMap,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use crate::event::NamespaceId;

/// Namespaces that a node has at once.
const MAX_NAMESPACES: usize = 10_000;

/// The number of no namespace: nobody is in it.
pub(crate) const NOWHERE: NamespaceId = 0;

/// The namespaces that are used on this node.
#[derive(Debug, Default)]
pub(crate) struct Namespaces(RwLock<Known>);

#[derive(Debug, Default)]
struct Known {
    by_name: HashMap<Arc<str>, Named>,
    names: HashMap<NamespaceId, Arc<str>>,
    /// The latest number. None is given twice: what is on its way must not reach another namespace.
    latest: NamespaceId,
}

#[derive(Debug)]
struct Named {
    number: NamespaceId,
    /// Sockets in it; none of a namespace that stays.
    guests: Option<usize>,
}

impl Namespaces {
    /// The number of a name that is in use.
    pub(crate) fn find(&self, name: &str) -> Option<NamespaceId> {
        self.read().by_name.get(name).map(|named| named.number)
    }

    /// The name of a number.
    pub(crate) fn name(&self, number: NamespaceId) -> Option<Arc<str>> {
        self.read().names.get(&number).cloned()
    }

    /// All of them.
    pub(crate) fn all(&self) -> Vec<(NamespaceId, Arc<str>)> {
        let known = self.read();
        let names = known.names.iter();
        names
            .map(|(number, name)| (*number, name.clone()))
            .collect()
    }

    /// The number of a name that stays, new if need be; `None` when there are too many.
    pub(crate) fn intern(&self, name: &str) -> Option<NamespaceId> {
        if let Some(number) = self.find(name) {
            return Some(number);
        }
        self.write().named(name, None).map(|named| named.number)
    }

    /// The same for a socket that comes into a namespace which may go with it.
    pub(crate) fn enter(&self, name: &str) -> Option<NamespaceId> {
        let mut known = self.write();
        let named = known.named(name, Some(0))?;
        named.guests = named.guests.map(|guests| guests + 1);
        Some(named.number)
    }

    /// A socket has gone, however it came.
    pub(crate) fn leave(&self, name: &str) {
        let may_go = |named: &Named| named.guests.is_some();
        if !self.read().by_name.get(name).is_some_and(may_go) {
            return;
        }
        let mut known = self.write();
        let Some(named) = known.by_name.get_mut(name) else {
            return;
        };
        named.guests = named.guests.map(|guests| guests.saturating_sub(1));
        if named.guests == Some(0) {
            let number = named.number;
            known.by_name.remove(name);
            known.names.remove(&number);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn named(&mut self, name: &str, guests: Option<usize>) -> Option<&mut Named> {
        if !self.by_name.contains_key(name) {
            let number = self.latest.checked_add(1)?;
            if self.names.len() >= MAX_NAMESPACES {
                return None;
            }
            let name: Arc<str> = name.into();
            self.latest = number;
            self.names.insert(number, name.clone());
            self.by_name.insert(name, Named { number, guests });
        }
        self.by_name.get_mut(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_clients_make_up_goes_with_them() {
        let namespaces = Namespaces::default();
        let main = namespaces.intern("/");
        for n in 0..2 * MAX_NAMESPACES {
            let name = format!("/made-up-{n}");
            let (one, other) = (namespaces.enter(&name), namespaces.enter(&name));
            assert!(one.is_some() && one == other && one != main);
            namespaces.leave(&name);
            assert_eq!(namespaces.find(&name), one);
            namespaces.leave(&name);
            assert_eq!(namespaces.find(&name), None);
        }
        assert_eq!(namespaces.all(), [(main.unwrap(), "/".into())]);
    }

    #[test]
    fn there_are_so_many_at_once() {
        let namespaces = Namespaces::default();
        let entered = (0..=MAX_NAMESPACES).map(|n| namespaces.enter(&format!("/{n}")));
        assert_eq!(entered.flatten().count(), MAX_NAMESPACES);
        namespaces.leave("/0");
        assert!(namespaces.intern("/stays").is_some());
    }
}

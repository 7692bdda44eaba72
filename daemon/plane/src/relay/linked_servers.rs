//! What backends say to one another, whichever node each is linked with.

use bytes::{BufMut, Bytes, BytesMut};

use super::Relay;
use crate::{
    event::length_prefixed::{put_list, take_list, text},
    hub::Local,
    linked_servers::{Backends, message::ToBackend},
};

/// The first byte on the way between nodes. Forwarded emits begin with a smaller one.
const WORD: u8 = 2;

/// What one backend says to another, or to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// Who says it.
    pub from: String,
    /// To whom; to all others, if nobody is named.
    pub to: Option<String>,
    /// What; if it is nothing, that it is gone.
    pub body: Option<Bytes>,
}

impl Word {
    /// Whether it is one, whole or not.
    pub(super) fn is_one(bytes: &[u8]) -> bool {
        bytes.first() == Some(&WORD)
    }

    /// As it travels: a list of texts and bytes, those that are not there left empty, a flag before the
    /// body.
    fn encode(&self) -> Bytes {
        let to = self.to.as_deref().unwrap_or_default();
        let body = self.body.as_deref().unwrap_or_default();
        let mut bytes = BytesMut::with_capacity(32 + self.from.len() + to.len() + body.len());
        bytes.put_u8(WORD);
        bytes.put_u8(u8::from(self.body.is_some()));
        let parts = [self.from.as_bytes(), to.as_bytes(), body];
        put_list(&mut bytes, parts.into_iter());
        bytes.freeze()
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let says = *bytes.get(1)? != 0;
        let parts = take_list(&mut bytes.slice(2..))?;
        let [from, to, body] = <[Bytes; 3]>::try_from(parts).ok()?;
        Some(Self {
            from: text(from)?,
            to: text(to).map(|to| Some(to).filter(|to| !to.is_empty()))?,
            body: says.then_some(body),
        })
    }

    /// Says it to those that it is for, of the ones that are linked here.
    fn tell(&self, backends: &Backends) {
        let linked = backends.linked();
        let is_here = linked.iter().any(|it| *it.about.id == *self.from);
        if self.body.is_none() && is_here {
            // It was linked with several nodes and has lost one of them.
            return;
        }
        for backend in linked {
            let id = &*backend.about.id;
            if *id == *self.from || self.to.as_ref().is_some_and(|to| **to != *id) {
                continue;
            }
            let from = self.from.as_str().into();
            backend.say(match &self.body {
                Some(body) => ToBackend::Relayed(from, body.clone()),
                None => ToBackend::Lost(from),
            });
        }
    }
}

impl Relay {
    /// A backend that is linked here says something to others, here and at the peers. Never waits.
    pub fn say_to_backends(&self, local: &Local, word: &Word) {
        word.tell(&local.backends);
        self.peers.forward_word(&word.encode());
    }

    /// One that is linked with a peer does.
    pub(super) fn heard_of_backend(&self, local: &Local, bytes: &Bytes) {
        match Word::decode(bytes) {
            Some(word) => word.tell(&local.backends),
            None => tracing::warn!("a peer passed on what no backend can have said"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_bounds::{spoilt, within};

    use super::*;

    proptest! {
        #[test]
        fn words_come_back(
            from in "[a-z]{1,9}",
            to in proptest::option::of("[a-z]{1,9}"),
            body in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..20)),
        ) {
            let word = Word { from, to, body: body.map(Bytes::from) };
            let bytes = word.encode();
            assert!(Word::is_one(&bytes));
            for len in 0..bytes.len() {
                prop_assert_eq!(Word::decode(&bytes.slice(..len)), None);
            }
            prop_assert_eq!(Word::decode(&bytes), Some(word));
        }

        #[test]
        fn whatever_comes_takes_little_memory(
            bytes in spoilt(("[a-z]{0,9}", "[a-z]{0,9}").prop_map(|(from, body)| {
                Word { from, to: None, body: Some(body.into()) }.encode().into()
            })),
        ) {
            within(60, &bytes, || Word::decode(&Bytes::copy_from_slice(&bytes)).is_some());
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = Word::decode(&bytes.into());
        }
    }
}

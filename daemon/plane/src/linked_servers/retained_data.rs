//! PURE: what backends kept with clients that are gone and may come back.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use bytes::Bytes;

/// Bytes that all of them may take up. Those that left first are forgotten first.
const LIMIT: usize = 16 << 20;

/// Bytes of one without data.
const ENTRY: usize = 200;

/// By their sockets' ids.
#[derive(Debug, Default)]
pub(super) struct Parted {
    numbers: HashMap<Arc<str>, u64>,
    kept: BTreeMap<u64, (Arc<str>, Option<Bytes>)>,
    next: u64,
    bytes: usize,
}

fn size(data: Option<&Bytes>) -> usize {
    ENTRY + data.map_or(0, Bytes::len)
}

impl Parted {
    /// A client leaves.
    pub(super) fn leave(&mut self, id: Arc<str>, data: Option<Bytes>) {
        self.come_back(&id);
        self.bytes += size(data.as_ref());
        self.numbers.insert(id.clone(), self.next);
        self.kept.insert(self.next, (id, data));
        self.next += 1;
        while self.bytes > LIMIT
            && let Some((_, (id, data))) = self.kept.pop_first()
        {
            self.bytes -= size(data.as_ref());
            self.numbers.remove(&id);
        }
    }

    /// It is here again: what was kept, which may be nothing. `None` if that is not known any more.
    pub(super) fn come_back(&mut self, id: &str) -> Option<Option<Bytes>> {
        let number = self.numbers.remove(id)?;
        let (_, data) = self.kept.remove(&number)?;
        self.bytes -= size(data.as_ref());
        Some(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_has_what_was_kept_unless_too_many_left_since() {
        let mut parted = Parted::default();
        let data = Some(Bytes::from(vec![0; LIMIT / 4]));
        parted.leave("first".into(), data.clone());
        parted.leave("empty".into(), None);
        parted.leave("second".into(), data.clone());
        assert_eq!(parted.come_back("empty"), Some(None));
        assert_eq!(parted.come_back("empty"), None);
        for id in ["third", "fourth", "fourth"] {
            parted.leave(id.into(), data.clone());
        }
        assert_eq!(parted.come_back("first"), None);
        assert_eq!(parted.come_back("fourth"), Some(data));
        assert_eq!(parted.numbers.len(), parted.kept.len());
        let left = parted.kept.values().map(|(_, data)| size(data.as_ref()));
        assert_eq!(parted.bytes, left.sum::<usize>());
    }
}

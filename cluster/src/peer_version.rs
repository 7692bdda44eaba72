//! PURE: which versions a node works with, and the peers that it has refused for theirs.

use std::{collections::BTreeMap, sync::Arc};

use crate::proto::{Hello, PROBE_PROTOCOL_VERSION};

/// The minor number of the oldest version `0.x` that may be a peer.
pub(crate) const OLDEST_MINOR_VERSION: u32 = 5;

/// The minor number of the last version whose hello names no version.
const LAST_UNNAMED_MINOR_VERSION: u32 = 4;

/// Time for which a refusal is reported. A node that is still wanted is dialed again sooner.
pub(crate) const REFUSAL_TTL_MS: u64 = 15_000;

/// Returns the minor number of a version that is too old to be a peer's, and `None` for any other.
pub(crate) fn minor_if_too_old(version: &str) -> Option<u32> {
    let minor = version.strip_prefix("0.")?.split('.').next()?.parse().ok();
    minor.filter(|it| *it < OLDEST_MINOR_VERSION)
}

/// Like [`minor_if_too_old`], for the sender of a hello. A probe names no version, but is no node.
pub(crate) fn minor_in_hello_if_too_old(hello: &Hello) -> Option<u32> {
    match &hello.program_version {
        Some(version) => minor_if_too_old(version),
        None if hello.protocol_version == PROBE_PROTOCOL_VERSION => None,
        None => Some(LAST_UNNAMED_MINOR_VERSION),
    }
}

/// The nodes that were refused lately, each with the time of its last refusal.
#[derive(Default)]
pub(crate) struct RefusedPeers(BTreeMap<Arc<str>, u64>);

impl RefusedPeers {
    /// Records a refusal. Returns its description, unless it continues an earlier one.
    pub(crate) fn record(&mut self, name: Arc<str>, now_ms: u64) -> Option<String> {
        self.0.retain(|_, at_ms| now_ms < *at_ms + REFUSAL_TTL_MS);
        let description = describe(&name);
        self.0.insert(name, now_ms).is_none().then_some(description)
    }

    /// Forgets a node that now runs a supported version.
    pub(crate) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Returns a sentence for each node, which says what to do.
    pub(crate) fn describe(&self, now_ms: u64) -> Vec<String> {
        let refused = self.0.iter();
        refused
            .filter(|(_, at_ms)| now_ms < **at_ms + REFUSAL_TTL_MS)
            .map(|(name, _)| describe(name))
            .collect()
    }
}

fn describe(name: &str) -> String {
    format!(
        "node {name} is refused, because its version is older than 0.{OLDEST_MINOR_VERSION}; stop \
         all nodes, upgrade them and start them, or upgrade all of them one version at a time"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::fixtures::test_hello;

    #[test]
    fn only_versions_before_the_previous_one_are_too_old() {
        for (version, minor) in [("0.1", 1), ("0.2.0", 2), ("0.4.0+85957f34", 4)] {
            assert_eq!(minor_if_too_old(version), Some(minor), "{version}");
        }
        for version in ["0.5.0+ae2b5725", "0.6.0-rc.1", "0.10.0", "1.0.0", "10.3.0"] {
            assert_eq!(minor_if_too_old(version), None, "{version}");
        }
    }

    #[test]
    fn hello_without_a_version_is_too_old_unless_it_is_a_probe() {
        let mut hello = test_hello("a", 1, 1);
        hello.program_version = Some("0.5.0+ae2b5725".into());
        assert_eq!(minor_in_hello_if_too_old(&hello), None);
        hello.program_version = None;
        assert_eq!(minor_in_hello_if_too_old(&hello), Some(4));
        hello.protocol_version = PROBE_PROTOCOL_VERSION;
        assert_eq!(minor_in_hello_if_too_old(&hello), None);
    }

    #[test]
    fn refusal_is_logged_once_and_reported_while_it_recurs() {
        let mut refused = RefusedPeers::default();
        let mut record = |now_ms| refused.record("b".into(), now_ms);
        let description = record(0).unwrap();
        assert_eq!(record(REFUSAL_TTL_MS - 1), None);
        assert_eq!(refused.describe(REFUSAL_TTL_MS), [description]);
        assert!(refused.describe(2 * REFUSAL_TTL_MS).is_empty());
        refused.remove("b");
        assert!(refused.describe(REFUSAL_TTL_MS).is_empty());
    }
}
